// Draws a large fleet as one tile for each site, the worst first. Choosing a tile shows that site's nodes and pairs.

import { h, icon, redraw } from './dom.js';
import { plural, rank, worst } from './format.js';
import { OTHER_NODES, siteNames } from './sites.js';
import { unreportedNodes } from './unreported.js';

// More tiles than this are shown only on request, so that the card stays short on a phone.
const MOST_TILES = 30;
const ORDER = new Intl.Collator('en', { numeric: true });

/** @typedef {{name: string, nodes: number, troubled: number, severity: string, labels: string[]}} Tile */

/**
 * @param {HTMLElement} target
 * @param {Api.FleetView} fleet
 * @param {{site: string | null, allSites: boolean}} ui
 */
export function drawSiteTiles(target, fleet, ui) {
  const tiles = tilesOf(fleet);
  redraw(target, [JSON.stringify(tiles), ui.site, ui.allSites], () => {
    const shown = tiles.filter(({ name }, index) => ui.allSites || index < MOST_TILES || name === ui.site);
    return [
      h(
        'div.site-grid',
        { role: 'group', 'aria-label': 'All sites' },
        shown.map((each) => tile(each, ui.site)),
      ),
      shown.length < tiles.length &&
        h('button.older', { type: 'button', 'data-action': 'allSites' }, `Show all ${tiles.length} sites`),
    ];
  });
}

/** @param {Api.FleetView} fleet */
function tilesOf(fleet) {
  const sites = siteNames(fleet.nodes);
  /** @type {Map<string, Tile>} */
  const tiles = new Map();
  for (const node of [...fleet.nodes, ...unreportedNodes(fleet)]) {
    const name = sites.get(node.name) ?? OTHER_NODES;
    const found = tiles.get(name) ?? { name, nodes: 0, troubled: 0, severity: 'ok', labels: [] };
    tiles.set(name, found);
    found.nodes += 1;
    if (node.severity === 'ok') continue;
    found.troubled += 1;
    found.labels = [
      ...new Set(
        rank(node.severity) > rank(found.severity) ? [node.label, ...found.labels] : [...found.labels, node.label],
      ),
    ];
    found.severity = worst([found.severity, node.severity]);
  }
  // A fault between two healthy nodes belongs to no node, so it marks the sites at both ends.
  const healthy = new Set(fleet.nodes.filter(({ severity }) => severity === 'ok').map(({ name }) => name));
  for (const pair of fleet.pairs) {
    if (rank(pair.severity) < rank('warning') || !pair.nodes.every((name) => healthy.has(name))) continue;
    for (const found of pair.nodes.map((name) => tiles.get(sites.get(name) ?? OTHER_NODES))) {
      if (found && rank(pair.severity) > rank(found.severity))
        Object.assign(found, { severity: pair.severity, labels: ['Link problem', ...found.labels] });
    }
  }
  return [...tiles.values()].sort(
    (a, b) => rank(b.severity) - rank(a.severity) || b.troubled - a.troubled || ORDER.compare(a.name, b.name),
  );
}

/**
 * @param {Tile} site
 * @param {string | null} chosen
 */
function tile({ name, nodes, troubled, severity, labels }, chosen) {
  return h(
    `button.site.tile.${severity}`,
    {
      type: 'button',
      'data-key': name,
      'data-action': 'site',
      'data-site': name,
      'aria-pressed': String(name === chosen),
    },
    h(
      'span.site-head',
      {},
      icon(severity === 'ok' ? 'up' : severity, severity, 14),
      h('strong', { title: name }, name),
    ),
    h('span.site-note.muted', {}, troubled ? `${troubled} of ${plural(nodes, 'node')}` : plural(nodes, 'node')),
    labels.length > 0 &&
      h(
        `span.site-note.text-${severity}`,
        { title: labels.join(', ') },
        labels[0],
        labels.length > 1 && ` +${labels.length - 1}`,
      ),
  );
}
