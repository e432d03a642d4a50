// Draws the fleet map: sites with their nodes, and the links between them. Every state has its own shape or line style,
// so colour is never the only cue.

import { h, icon, redraw } from './dom.js';
import { duration, known, plural, rank } from './format.js';
import { labelOf } from './labels.js';
import { nodeUrl } from './nodes.js';
import { labelPlace, linksOf, MOST_LINKED, NARROW, ring, sitesOf } from './sites.js';
import { unreportedNodes } from './unreported.js';

/**
 * @import {Box, Link, Site, State, Strand} from './sites.js'
 * @typedef {{name: string, severity: string, label: string, role: string}} Dot
 * @typedef {{severity: string, words: string}} Note
 * @typedef {{name: string, severity: string, lan: string, dots: Dot[], notes: Note[]}} Card
 */

/** @type {Record<State, string>} */
const WORDS = {
  direct: 'direct',
  relayed: 'relayed',
  backup: 'on backup',
  impaired: 'impaired',
  dead: 'down',
  unknown: 'unknown',
};
// Sizes in pixels. They must match fleet.css.
const [HEIGHT, CARD_HEAD, NOTE, PILL, STRAND] = [384, 34, 17, 22, 6];
const MOST_NOTES = 3;
// Above this many nodes, redraws are throttled: such a fleet changes constantly and is slow to process.
const LARGE = 200;
const LARGE_EVERY_MS = 2000;

let drawnAt = -Infinity;

/**
 * @param {HTMLElement} target
 * @param {Api.FleetView} fleet
 * @param {number} width the target's width in pixels, scaled to the default font size
 */
export function drawMap(target, fleet, width) {
  if (fleet.nodes.length > LARGE && performance.now() - drawnAt < LARGE_EVERY_MS) return;
  drawnAt = performance.now();
  const { sites, single } = sitesOf(fleet.nodes, unreportedNodes(fleet));
  const links = linksOf(fleet, sites);
  const linked = sites.length > 1 && sites.length <= MOST_LINKED;
  const cards = sites.map((site) => card(fleet, site, links, linked));
  const lines = linked ? links.filter(({ a, b }) => a !== b) : [];
  const signature = JSON.stringify([cards, lines], (key, value) => (key === 'rtt' ? duration(value) : value));
  redraw(target, [signature, width], () => {
    if (!sites.length) return [h('p.empty', {}, 'Sites and their links appear here.')];
    return linked
      ? [picture(cards, lines, width, single), legend(lines)]
      : [h('div.site-grid', { tabindex: 0, role: 'group', 'aria-label': 'All sites' }, cards.map(cardBody))];
  });
}

/**
 * @param {Api.FleetView} fleet
 * @param {Site} site
 * @param {Link[]} links
 * @param {boolean} linked whether the map draws lines between sites
 * @returns {Card}
 */
function card(fleet, site, links, linked) {
  const { quorum } = fleet;
  const members = quorum.members.filter(({ node }) => site.nodes.some(({ name }) => name === node));
  const role = (/** @type {string} */ name) =>
    name === quorum.leader ? 'leader' : members.some(({ node }) => node === name) ? 'member' : '';
  const dots = site.nodes.map((node) => ({
    name: node.name,
    severity: node.severity ?? 'unknown',
    label: node.label ?? '',
    role: role(node.name),
  }));
  const fault = fleet.faults.find(({ scope, targets }) => scope === 'site' && targets.includes(site.name));
  const lan = links.find(({ a, b }) => a === site.name && b === site.name);
  const marked = dots
    .filter(({ severity, label }) => severity !== 'ok' && label !== fault?.label)
    .sort((a, b) => rank(b.severity) - rank(a.severity));
  /** @type {Note[]} */
  const notes = fault ? [{ severity: known(fault.severity), words: fault.label }] : [];
  if (marked.length && fleet.observer.state !== 'blind') {
    const [{ name, severity, label }] = marked;
    const more = marked.length > 1 ? ` +${marked.length - 1}` : '';
    notes.push({ severity, words: dots.length === 1 ? label : `${labelOf(name)}${more}: ${label}` });
  }
  if (!notes.length) {
    const own = linked ? [lan] : links.filter(({ a, b }) => a === site.name || b === site.name);
    const bad = own
      .flatMap((link) => link?.strands ?? [])
      .filter(({ severity }) => severity !== 'ok' && severity !== 'unknown');
    const [worst] = bad.sort((a, b) => rank(b.severity) - rank(a.severity));
    const pairs = bad.reduce((sum, strand) => sum + (strand.state === worst.state ? strand.pairs : 0), 0);
    // If the map has no lines, skip this note while a fault names nodes.
    // Otherwise one site's fault would mark every site.
    if (worst && (linked || !fleet.faults.some(({ nodes }) => nodes.length)))
      notes.push({ severity: worst.severity, words: `${plural(pairs, 'pair')} ${WORDS[worst.state]}` });
  }
  if (members.length && !fleet.faults.some(({ label_by_node: labels }) => Object.hasOwn(labels, marked[0]?.name))) {
    const leads = members.some(({ node }) => node === quorum.leader);
    notes.push({ severity: 'ok', words: leads ? '★ etcd leader' : etcdWords(members) });
  }
  return {
    name: site.name,
    severity: fault ? known(fault.severity) : 'ok',
    lan: lan?.rtt == null ? '' : duration(lan.rtt),
    dots,
    notes: notes.slice(0, MOST_NOTES),
  };
}

/** @param {Api.MemberView[]} members the etcd members at one site */
function etcdWords(members) {
  const down = members.filter((member) => member.severity === 'critical').length;
  if (members.length > 1) return down ? `etcd: ${down} of ${members.length} down` : `${members.length} etcd members`;
  return down ? 'etcd member down' : 'etcd member';
}

const isCrowded = (/** @type {Card} */ { dots }) => dots.length > 10;

/** @param {Card} site */
function cardBody(site) {
  const dot = (/** @type {Dot} */ { name, severity, label, role }) => {
    const words = `${labelOf(name)}: ${label}${role && `, etcd ${role}`}`;
    // The dots are left out of the tab order, because keyboard users reach the nodes through the table next to the map.
    return h(
      'a.dot',
      {
        href: nodeUrl(name),
        title: words,
        'aria-label': words,
        'data-etcd': role || null,
        'data-key': name,
        tabindex: -1,
      },
      icon(severity === 'ok' ? 'up' : severity, severity),
    );
  };
  return h(
    `div.site.${site.severity}${isCrowded(site) ? '.crowded' : ''}`,
    { 'data-key': site.name, 'data-site': site.name },
    h(
      'p.site-head',
      {},
      h('strong', { title: site.name }, site.name),
      site.lan && h('span.muted', { title: 'Round trip within the site' }, site.lan),
    ),
    h(
      'p.dots',
      {},
      site.dots.map(dot),
      site.dots.length === 1 &&
        labelOf(site.dots[0].name) !== site.name &&
        h('span.site-note.muted', {}, labelOf(site.dots[0].name)),
    ),
    site.notes.map(({ severity, words }) =>
      h(`p.site-note.${severity === 'ok' ? 'muted' : `text-${severity}`}`, { title: words }, words),
    ),
  );
}

/**
 * @param {Card[]} cards
 * @param {Link[]} links
 * @param {number} width
 * @param {boolean} single whether each card shows a single node instead of a site
 */
function picture(cards, links, width, single) {
  const cardWidth = Math.min(144, Math.floor(width * (cards.length > 6 ? 0.27 : 0.33)));
  const heights = cards.map((site) => {
    const dot = isCrowded(site) ? 16 : 20;
    return (
      CARD_HEAD +
      dot * Math.ceil(site.dots.length / Math.max(1, Math.floor((cardWidth - 16) / dot))) +
      NOTE * site.notes.length
    );
  });
  const tallest = Math.max(...heights);
  const levels = Math.ceil(cards.length / 2);
  const height = Math.round(
    Math.max(
      [0, 0.65, 1][Math.min(levels, 3) - 1] * HEIGHT * (width < NARROW ? 1.15 : 1),
      levels * (tallest + PILL + 8) - PILL,
    ),
  );
  const centres = ring(cards.length, width, height, { width: cardWidth, height: tallest });
  const boxes = new Map(
    cards.map(({ name }, index) => [name, { ...centres[index], width: cardWidth, height: heights[index] }]),
  );
  const ends = (/** @type {Link} */ { a, b }) => /** @type {[Box, Box]} */ ([boxes.get(a), boxes.get(b)]);
  const length = (/** @type {Link} */ link) =>
    Math.hypot(ends(link)[0].x - ends(link)[1].x, ends(link)[0].y - ends(link)[1].y);
  const taken = [...boxes.values()];
  // Place the labels of short lines first, because they have the least room.
  const pills = [...links]
    .sort((a, b) => length(a) - length(b))
    .map((link) => {
      const { words, body } = pill(link, single);
      const box = labelPlace(
        ...ends(link),
        { width: Math.round(14 + 7 * words), height: PILL },
        taken,
        links.filter((other) => other !== link).map(ends),
      );
      taken.push(box);
      return place(box, `${link.a}\n${link.b}`, body);
    });
  return h(
    'svg.map',
    {
      viewBox: `0 0 ${width} ${height}`,
      'data-peak': cards.length % 2 === 1,
      role: 'group',
      'aria-label': 'Sites and the links between them',
    },
    h(
      'g',
      { 'aria-hidden': 'true' },
      links.map((link) => strands(link, ...ends(link))),
    ),
    h(
      'g',
      {},
      cards.map((site) => place(/** @type {Box} */ (boxes.get(site.name)), site.name, cardBody(site))),
    ),
    h('g', {}, pills),
  );
}

/**
 * @param {Box} box
 * @param {string} key
 * @param {Element} body
 */
const place = ({ x, y, width, height }, key, body) =>
  h(
    'foreignObject',
    { x: Math.round(x - width / 2), y: Math.round(y - height / 2), width, height, 'data-key': key },
    body,
  );

/**
 * Draw a link as parallel lines, one for each state that its pairs are in.
 * @param {Link} link
 * @param {Box} from
 * @param {Box} to
 */
function strands(link, from, to) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  return link.strands.map((strand, index) => {
    const aside = (STRAND * (index - (link.strands.length - 1) / 2)) / length;
    const [dx, dy] = [aside * (from.y - to.y), aside * (to.x - from.x)];
    return line(
      strand,
      `M${(from.x + dx).toFixed(1)} ${(from.y + dy).toFixed(1)}L${(to.x + dx).toFixed(1)} ${(to.y + dy).toFixed(1)}`,
    );
  });
}

/**
 * @param {Omit<Strand, 'pairs'>} strand
 * @param {string} d
 */
const line = ({ state, severity }, d) =>
  h(`g.strand.${state}.is-${severity}`, {}, h('path', { d }), state === 'backup' && h('path.core', { d }));

/**
 * Return a link's label element (`body`) and its width in characters (`words`).
 * @param {Link} link
 * @param {boolean} single
 */
function pill({ a, b, strands: parts, pairs, rtt }, single) {
  const [worst] = parts;
  const partlyDead = worst.state === 'dead' && parts.length > 1;
  const text = partlyDead
    ? `${worst.pairs} down`
    : rtt === null || worst.state === 'dead'
      ? WORDS[worst.state]
      : duration(rtt);
  const counts = parts.map(({ state, pairs: count }) => (pairs > 1 ? `${count} ${WORDS[state]}` : WORDS[state]));
  const label = `${a} ↔ ${b}: ${counts.join(', ')}${rtt === null ? '' : `; round trip ${duration(rtt)}`}`;
  const attributes = { title: label, 'aria-label': label, 'data-state': worst.state };
  const content = [worst.state === 'dead' && icon('down', 'critical', 11), text];
  const body = single
    ? h(
        `a.pill.is-${worst.severity}`,
        { ...attributes, href: `/pairs/${encodeURIComponent([a, b].sort().join('--'))}` },
        content,
      )
    : h(
        `button.pill.is-${worst.severity}`,
        { ...attributes, type: 'button', 'data-action': 'link', 'data-a': a, 'data-b': b },
        content,
      );
  return { words: text.length + (worst.state === 'dead' ? 2 : 0), body };
}

/** @param {Link[]} links */
function legend(links) {
  const shown = links.flatMap((link) => link.strands);
  /** @type {Omit<Strand, 'pairs'>[]} */
  const usual = [
    { state: 'direct', severity: 'ok' },
    { state: 'relayed', severity: 'ok' },
    { state: 'backup', severity: 'warning' },
    { state: 'dead', severity: 'critical' },
  ];
  const keys = new Map([...usual, ...shown].map((strand) => [strand.state, strand]));
  return h(
    'ul.legend',
    {},
    [...keys.values()].map((strand) =>
      h(
        'li',
        {},
        h('svg', { viewBox: '0 0 26 10', width: 26, height: 10, 'aria-hidden': 'true' }, line(strand, 'M1 5H25')),
        WORDS[strand.state],
      ),
    ),
    h('li', {}, h('span.dot', { 'data-etcd': 'member' }, icon('up', 'ok')), 'etcd member'),
  );
}
