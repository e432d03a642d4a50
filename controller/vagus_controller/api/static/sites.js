// Groups the fleet into sites and links, and computes their positions on the map. This module does not use the DOM.

import { isGone } from './faults.js';
import { rank, SMALL_FLEET } from './format.js';
import { labelOf } from './labels.js';
import { figures, moved } from './pairs.js';

/**
 * @typedef {'dead' | 'backup' | 'impaired' | 'relayed' | 'direct' | 'unknown'} State
 * @typedef {{state: State, severity: string, pairs: number}} Strand the pairs of a link that share one state
 * @typedef {{a: string, b: string, strands: Strand[], pairs: number, rtt: number | null}} Link
 * @typedef {{name: string, nodes: Api.NodeView[]}} Site
 * @typedef {{x: number, y: number, width: number, height: number}} Box a rectangle whose centre is at x, y
 */

/** @type {State[]} */
const WORST_FIRST = ['dead', 'backup', 'impaired', 'relayed', 'direct', 'unknown'];
// Maximum number of sites for which the map draws lines. More lines would be unreadable.
export const MOST_LINKED = 8;
// Up to this many nodes without a site are shown under their own names. More would crowd out the real sites.
const MOST_UNGROUPED = 3;
export const OTHER_NODES = 'other nodes';
// Below this width in pixels, the map uses its phone layout.
export const NARROW = 480;

/** @type {WeakMap<Api.PairView, {state: State, severity: string, rtt: number | null}>} */
const states = new WeakMap();

/**
 * Return the current state, severity and round-trip time of the path that carries a pair's traffic.
 * @param {Api.PairView} pair
 */
function stateOf(pair) {
  let found = states.get(pair);
  if (!found) {
    const path = pair.paths.find((each) => each.path === pair.assigned);
    const severity = pair.severity ?? 'unknown';
    /** @type {State} */
    let state = path?.transport === 'relayed' ? 'relayed' : 'direct';
    if (pair.cut_off) state = 'dead';
    else if (!path || path.verdict.state === 'unknown') state = 'unknown';
    else if (moved(pair)) state = 'backup';
    else if (rank(severity) >= rank('warning')) state = 'impaired';
    found = {
      state,
      severity: state === 'direct' || state === 'relayed' ? 'ok' : severity,
      rtt: path && state !== 'unknown' ? figures(path).rtt : null,
    };
    states.set(pair, found);
  }
  return found;
}

/**
 * Return whether a fleet is shown site by site, without a map or a matrix. Those need most nodes to be peers, but each
 * monitored node of a large fleet has only a few.
 * @param {Api.FleetView} fleet
 */
export const isShownBySite = ({ nodes, pairs }) =>
  nodes.length > SMALL_FLEET && pairs.length < (nodes.length * (nodes.length - 1)) / 4;

/**
 * Map each node's name to the site under which it is shown.
 * @param {Api.NodeView[]} nodes
 */
export function siteNames(nodes) {
  const few = nodes.filter(({ site }) => !site).length <= MOST_UNGROUPED;
  return new Map(nodes.map(({ name, site }) => [name, site || (few ? labelOf(name) : OTHER_NODES)]));
}

/**
 * Group nodes into sites, sorted by name. If a small fleet has only one site, or none, each node becomes its own site
 * so that the links between nodes are visible.
 * @param {Api.NodeView[]} reported
 * @param {Api.NodeView[]} unreported nodes that have never reported, so that their site is unknown
 * @returns {{sites: Site[], single: boolean}}
 */
export function sitesOf(reported, unreported) {
  const nodes = [...reported, ...unreported];
  const single = nodes.length <= MOST_LINKED && new Set(reported.map(({ site }) => site)).size === 1;
  const names = siteNames(reported);
  /** @type {Map<string, Site>} */
  const found = new Map();
  for (const node of nodes) {
    const name = single ? labelOf(node.name) : (names.get(node.name) ?? OTHER_NODES);
    const site = found.get(name) ?? { name, nodes: [] };
    site.nodes.push(node);
    found.set(name, site);
  }
  return { sites: [...found.values()].sort((a, b) => a.name.localeCompare(b.name)), single };
}

/**
 * Return one link for every two sites that share pairs, and one for the pairs within each site. Pairs with a down or
 * offline node count only if the link has no other pairs, because the node itself already shows the failure.
 * @param {Api.FleetView} fleet
 * @param {Site[]} sites
 * @returns {Link[]}
 */
export function linksOf(fleet, sites) {
  const places = new Map(sites.flatMap(({ nodes }, index) => nodes.map((node) => [node.name, { index, node }])));
  const blind = fleet.observer.state === 'blind';
  /** @type {Map<number, Record<'present' | 'gone', ReturnType<typeof stateOf>[]>>} */
  const between = new Map();
  for (const pair of fleet.pairs) {
    const [a, b] = [places.get(pair.nodes[0]), places.get(pair.nodes[1])];
    if (!a || !b) continue;
    const key = Math.min(a.index, b.index) * sites.length + Math.max(a.index, b.index);
    const found = between.get(key) ?? { present: [], gone: [] };
    between.set(key, found);
    const gone = isGone(a.node) || isGone(b.node);
    // A stopped agent answers no probes, but its routes still carry traffic.
    const untested = blind || (gone && a.node.liveness.state !== 'node down' && b.node.liveness.state !== 'node down');
    found[gone ? 'gone' : 'present'].push(
      untested ? { state: 'unknown', severity: 'unknown', rtt: null } : stateOf(pair),
    );
  }
  return [...between].map(([key, { present, gone }]) => {
    const pairs = present.length ? present : gone;
    const trips = pairs.flatMap(({ rtt }) => rtt ?? []).sort((a, b) => a - b);
    const strands = WORST_FIRST.flatMap((state) => {
      const same = pairs.filter((pair) => pair.state === state);
      const severity = same.reduce((top, pair) => (rank(pair.severity) > rank(top) ? pair.severity : top), 'ok');
      return same.length ? { state, severity, pairs: same.length } : [];
    });
    return {
      a: sites[Math.floor(key / sites.length)].name,
      b: sites[key % sites.length].name,
      strands,
      pairs: pairs.length,
      rtt: trips[trips.length >> 1] ?? null,
    };
  });
}

/**
 * Return the centres of `count` boxes on a ring that is stretched to fill the area.
 * @param {number} count
 * @param {number} width
 * @param {number} height
 * @param {{width: number, height: number}} box the size of the largest box
 */
export function ring(count, width, height, box) {
  // With an odd count, one box sits at the top. With an even count, the boxes form rows of two.
  const start = count % 2 ? 0 : -Math.PI / count;
  const angles = Array.from({ length: count }, (_, index) => start + (2 * Math.PI * index) / count);
  const spread = (/** @type {number[]} */ values, /** @type {number} */ size, /** @type {number} */ own) => {
    const [low, high] = [Math.min(...values), Math.max(...values)];
    return values.map((value) =>
      Math.round(high - low < 0.01 ? size / 2 : own / 2 + 2 + ((value - low) / (high - low)) * (size - own - 4)),
    );
  };
  // Evenly spaced rows leave the lines between neighbours long enough for a label.
  const ys = spread(
    angles.map((angle) => Math.round(100 * Math.acos(Math.cos(angle)))),
    height,
    box.height,
  );
  // On a phone, push the boxes towards the edges to leave room for the labels.
  const xs = angles.map(Math.sin).map((x) => Math.sign(x) * Math.abs(x) ** (width < NARROW ? 0.4 : 0.85));
  return spread(
    xs.map((x) => Math.round(100 * x)),
    width,
    box.width,
  ).map((x, index) => ({ x, y: ys[index] }));
}

/**
 * Return the position on a line where a label overlaps the `taken` boxes and other lines least, preferring the middle.
 * @param {Box} from
 * @param {Box} to
 * @param {{width: number, height: number}} size
 * @param {Box[]} taken
 * @param {[Box, Box][]} lines
 * @returns {Box}
 */
export function labelPlace(from, to, size, taken, lines) {
  const overlap = (/** @type {Box} */ one) =>
    taken.reduce(
      (sum, other) =>
        sum +
        Math.max(0, (one.width + other.width) / 2 + 2 - Math.abs(one.x - other.x)) *
          Math.max(0, (one.height + other.height) / 2 + 2 - Math.abs(one.y - other.y)),
      0,
    );
  const crosses = (/** @type {Box} */ one, /** @type {[Box, Box]} */ [a, b]) => {
    const [dx, dy] = [b.x - a.x, b.y - a.y];
    return (
      Math.abs(dx * (one.y - a.y) - dy * (one.x - a.x)) <
      (Math.abs(dy) * one.width * 0.7 + Math.abs(dx) * one.height) / 2
    );
  };
  const cost = (/** @type {Box} */ one) => overlap(one) + 30 * lines.filter((line) => crosses(one, line)).length;
  const places = [0.5, 0.46, 0.54, 0.42, 0.58, 0.38, 0.62, 0.34, 0.66, 0.3, 0.7, 0.26, 0.74, 0.22, 0.78].map(
    (along) => ({
      ...size,
      x: Math.round(from.x + along * (to.x - from.x)),
      y: Math.round(from.y + along * (to.y - from.y)),
    }),
  );
  return places.reduce((best, place) => (cost(place) < cost(best) ? place : best));
}
