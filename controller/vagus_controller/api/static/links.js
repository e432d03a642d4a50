// The links card: pairs of nodes over their paths. A small fleet shows every pair; a large one a matrix of its sites, one
// level down the matrix of two sites' nodes (at once where all are at one site), and the pairs that need attention.

import { since } from './ages.js';
import { phone } from './commands.js';
import { h, icon, redraw, replaceChildren, withCode } from './dom.js';
import { ABSENT, closed, duration, known, plural, rank, sentence, share, worst } from './format.js';
import { labelOf, pairLabel } from './labels.js';
import {
  figures,
  idleNote,
  isAsleep,
  lastCheck,
  matches,
  moved,
  needsAttention,
  pairUrl,
  pathShape,
  pathState,
  senders,
  standing,
  standingAge,
  summaryOf,
} from './pairs.js';
import { pathLabel, primaryLabel } from './pathlabels.js';
import { isShownBySite, OTHER_NODES, siteNames } from './sites.js';
import { transport, transportLines } from './transports.js';

// Above this many pairs only those that need attention are listed, below a matrix.
const MANY_PAIRS = 40;
// A phone's rows are tall, so it lists this many pairs that need attention, and the others on request.
const PHONE_ROWS = 2;
const MOST_ROWS = 30;
// The rows of pairs that a fleet that is shown by site gets at first.
const FEW_ROWS = 10;
const MOST_SITES = 100;
const MOST_CELLS = 10_000;

export const hasManyPairs = (fleet) => phone.matches || fleet.pairs.length > MANY_PAIRS;

const MOOD_WORDS = {
  __proto__: null,
  ok: 'healthy',
  info: 'moved',
  warning: 'needs attention',
  critical: 'critical',
  unknown: 'unknown',
};

// Draws into `place(id)` what is another: count, sites, nodes (of two sites) and pairs.
// `ui`: {filter: text, site: null | site, sites: null | [site, site], all: bool, morePairs: rows}
export function drawLinks(place, fleet, ui) {
  const many = hasManyPairs(fleet);
  const bySite = isShownBySite(fleet);
  const isSelection = Boolean(ui.filter || ui.sites) || ui.site !== null;
  const isBrief = phone.matches && !ui.all && !isSelection;
  learnSites(fleet.nodes);
  // A fault of many pairs is one row, until somebody asks for its pairs.
  const folded =
    many && !ui.all && !isSelection
      ? fleet.faults.filter((fault) => fault.scope !== 'pair' && ['link', 'move', 'liveness'].includes(fault.kind))
      : [];
  const explained = (pair) => folded.some(({ id }) => pair.fault_ids.includes(id));
  // A pair of witnesses has no backup by design, which is no reason to list it.
  const isNotable = bySite || isBrief ? (pair) => rank(pair.severity) > rank('info') || moved(pair) : needsAttention;
  replaceChildren(place('links-faults'), ...folded.map(faultRow));
  const wanted = fleet.pairs.filter(
    (pair) =>
      (!many || ui.all || isSelection || (isNotable(pair) && !explained(pair))) &&
      (ui.site === null || pair.nodes.some((name) => siteOf(name) === ui.site)) &&
      (!ui.sites || sameSites(ui.sites, siteOf(pair.nodes[0]), siteOf(pair.nodes[1]))) &&
      (!ui.filter || matches(ui.filter, ...pair.nodes, ...pair.nodes.map(labelOf), ...pair.nodes.map(siteOf))),
  );
  const words = counted(fleet.pairs, isSelection ? wanted.length : 0);
  redraw(place('links-count'), [words], () => [h('span', {}, words)]);
  replaceChildren(place('links-transports'), isBrief ? [] : transportLines(fleet));
  const cells = fleet.pairs.length > MANY_PAIRS && !bySite ? siteCells(fleet.pairs) : null;
  redraw(place('links-sites'), [cells && signature(cells), String(ui.sites)], () => [cells && siteMatrix(cells, ui)]);
  const two = ui.sites ?? (ui.filter ? null : onlySite(cells));
  const inner = fleet.pairs.length <= MANY_PAIRS || !two ? [] : ui.sites ? wanted : fleet.pairs;
  redraw(place('links-nodes'), [String(ui.sites), ...inner.map(seen)], () => [
    inner.length > 0 && nodeMatrix(inner, two),
    ui.sites && chosen(ui.sites),
  ]);
  if (many) wanted.sort((a, b) => rank(b.severity) - rank(a.severity));
  const rows = isBrief ? PHONE_ROWS : bySite ? FEW_ROWS : MOST_ROWS;
  const shown = many ? wanted.slice(0, rows + ui.morePairs) : wanted;
  const offersMore = bySite || phone.matches;
  const left = wanted.length - shown.length;
  redraw(place('links-pairs'), [many, offersMore, isBrief, isSelection, left, folded.length, ...shown], () => [
    shown.length > 0 && pairTable(shown),
    left > 0 &&
      offersMore &&
      h('button.older', { type: 'button', 'data-key': 'more', 'data-action': 'morePairs' }, `Show more (${left} left)`),
    left > 0 &&
      !offersMore &&
      h(
        'p.empty',
        { 'data-key': 'rest' },
        `${plural(left, 'more pair')} not shown. ${place('links-sites').firstChild ? 'Choose a cell above, or filter' : 'Filter'} by node or site.`,
      ),
    fleet.pairs.length > 0 &&
      !shown.length &&
      !folded.length &&
      h('p.empty', { 'data-key': 'none' }, isSelection ? 'No pair matches the filter.' : 'No pair needs attention.'),
  ]);
}

function faultRow(fault) {
  const severity = known(fault.severity);
  return h(
    'p.chosen',
    {},
    icon(severity, severity, 14),
    h('span.grow', {}, withCode(closed(fault.text))),
    h('button', { type: 'button', 'data-action': 'pairs' }, 'List pairs'),
  );
}

// Each node's site by its name, and each pair's two sites by its: they hardly ever change, and are asked for at each draw.
const sites = new Map();
const sitesOfPairs = new Map();

function learnSites(nodes) {
  for (const [name, site] of siteNames(nodes)) {
    if (sites.get(name) === site) continue;
    sites.set(name, site);
    sitesOfPairs.clear();
  }
}

const siteOf = (name) => sites.get(name) ?? OTHER_NODES;

// "site\nsite", the lesser first.
function sitesOf(pair) {
  let found = sitesOfPairs.get(pair.name);
  if (found === undefined) {
    found = pair.nodes.map(siteOf).sort().join('\n');
    sitesOfPairs.set(pair.name, found);
  }
  return found;
}

function chosen([a, b]) {
  const button = h('button', { type: 'button', 'data-action': 'sites', 'data-a': a, 'data-b': b }, 'Show all sites');
  return h(
    'p.chosen',
    { 'data-key': 'chosen' },
    h('span', {}, `Only ${a === b ? `within ${a}` : `${a} and ${b}`}.`),
    ' ',
    button,
  );
}

function counted(pairs, shown) {
  let troubled = 0;
  let away = 0;
  for (const pair of pairs) {
    // What is moved is no better than "info".
    const place = rank(pair.severity);
    if (place > 1) troubled += 1;
    if (place > 0 && moved(pair)) away += 1;
  }
  const parts = [plural(pairs.length, 'pair')];
  parts.push(troubled ? `${troubled} ${troubled === 1 ? 'needs' : 'need'} attention` : 'none needs attention');
  if (away || !troubled) parts.push(away ? `${away} on the backup` : `all on ${primaryLabel()}`);
  const idle = pairs.filter(isAsleep).length;
  if (idle) parts.push(`${idle} idle`);
  if (shown && shown < pairs.length) parts.push(`${shown} selected`);
  return parts.join(' · ');
}

const sameSites = ([a, b], c, d) => (a === c && b === d) || (a === d && b === c);

// --- pairs × paths -----------------------------------------------------------------------------------------------------

function pairTable(pairs) {
  const paths = [...new Set(pairs.flatMap((pair) => pair.paths.map((path) => path.path)))];
  const heading = (title) => h('th', { scope: 'col', role: 'columnheader' }, title);
  return h(
    'table.pairs',
    { role: 'table', 'aria-label': 'Pairs and their paths', 'data-key': 'pairs' },
    h(
      'thead',
      { role: 'rowgroup' },
      h(
        'tr',
        { role: 'row' },
        heading('Pair'),
        paths.map((path) => heading(pathLabel(path))),
        heading('Traffic'),
      ),
    ),
    h(
      'tbody',
      { role: 'rowgroup' },
      pairs.map((pair) => pairRow(pair, paths)),
    ),
  );
}

function pairRow(pair, paths) {
  const [a, b] = pair.nodes;
  return h(
    'tr',
    { role: 'row', 'data-key': pair.name },
    h(
      'th',
      { scope: 'row', role: 'rowheader' },
      h(
        'a.pair-name',
        { href: pairUrl(pair) },
        h('span', {}, labelOf(a)),
        h('span.between', { 'aria-label': 'and' }, ' ↔ '),
        h('span', {}, labelOf(b)),
      ),
    ),
    paths.map((name) =>
      pathCell(
        pair,
        pair.paths.find((path) => path.path === name),
        name,
      ),
    ),
    standingCell(pair),
  );
}

function pathCell(pair, path, name) {
  if (!path)
    return h(
      'td.no-path',
      { role: 'cell' },
      h('span.muted', { 'aria-hidden': 'true' }, ABSENT),
      h('span.sr', {}, 'not set up'),
    );
  const { rtt, loss } = figures(path);
  const severity = path.severity;
  const carriers = senders(pair, path.path);
  const carries = carriers.length > 0;
  const facts =
    path.verdict.state === 'unknown' ? [] : [duration(rtt), loss > 0 ? `${share(loss)} loss` : ABSENT, transport(path)];
  return h(
    'td',
    { role: 'cell', 'data-label': pathLabel(name), 'data-path': name, 'data-carries': carries ? 'yes' : 'no' },
    h(
      `span.path.${severity}`,
      {},
      h(
        'span.path-top',
        {},
        icon(pathShape(path), severity, 14),
        h('span.path-state', {}, sentence(pathState(path))),
        h('span.path-facts', {}, facts.filter((fact) => fact !== ABSENT).join(' · ')),
      ),
      lastCheck(path) && h('span.muted.idle', {}, idleNote(lastCheck(path), pair)),
      carries
        ? pair.paths.length > 1 &&
            h('span.tag.traffic', {}, carriers.length === 2 ? 'in use' : `${carriers[0]} sends here`)
        : h(
            `span.standby${path.proven ? '.proven' : ''}`,
            {},
            path.proven ? '✓ ready for traffic' : severity === 'unknown' ? 'state unknown' : 'not ready for traffic',
          ),
    ),
  );
}

const MOVED_BY = { __proto__: null, auto: 'vagus', reflex: 'the agents', operator: 'an operator' };

function standingCell(pair) {
  const [shape, severity, words] = standing(pair);
  const waits = pair.status === 'waiting' || pair.status === 'recommended';
  return h(
    'td.standing',
    { role: 'cell', 'data-label': 'Traffic' },
    h('span.status-line', {}, icon(shape, severity, 14), h('span', {}, words)),
    h(
      'span.muted.below',
      {},
      'for ',
      since(standingAge(pair), pair.heard),
      MOVED_BY[pair.origin] && `, moved by ${MOVED_BY[pair.origin]}`,
    ),
    waits && summaryOf(pair).brief && h('span.below.text-warning', {}, closed(sentence(summaryOf(pair).brief))),
  );
}

// --- sites × sites -----------------------------------------------------------------------------------------------------

// "site\nsite" → the worst of its pairs, how many are impaired or moved, and how many there are.
function siteCells(pairs) {
  const cells = new Map();
  for (const pair of pairs) {
    const key = sitesOf(pair);
    let cell = cells.get(key);
    if (!cell) cells.set(key, (cell = { worst: 'ok', troubled: 0, total: 0 }));
    const severity = pair.severity;
    cell.total += 1;
    if (severity === 'ok') continue;
    cell.troubled += 1;
    cell.worst = worst([cell.worst, severity]);
  }
  return cells;
}

// [site, site], where all pairs are within one.
function onlySite(cells) {
  if (cells?.size !== 1) return null;
  const [[one, other]] = [...cells.keys()].map((key) => key.split('\n'));
  return one === other ? [one, other] : null;
}

const signature = (cells) =>
  [...cells].map(([key, cell]) => `${key} ${cell.worst} ${cell.troubled} ${cell.total}`).join('\n');

function siteMatrix(cells, ui) {
  const names = [...new Set([...cells.keys()].flatMap((key) => key.split('\n')))].sort();
  if (names.length < 2 || names.length > MOST_SITES) return null;
  return matrix({
    key: 'sites',
    caption:
      'Each cell shows the worst state between two sites, and how many pairs have a problem or have moved. Choose a cell to see its nodes.',
    label: 'Sites by sites',
    dense: names.length > 12,
    lines: names,
    columns: names,
    cell(a, b) {
      const cell = a < b ? null : cells.get(`${b}\n${a}`);
      return cell && siteButton(b, a, cell, ui);
    },
  });
}

function matrix({ key, caption, label, dense, lines, columns, cell }) {
  return h(
    'div.scroll',
    { 'data-key': key, tabindex: '0', role: 'region', 'aria-label': label },
    h(
      `table.matrix${dense ? '.dense' : ''}`,
      {},
      h('caption', {}, caption),
      h(
        'thead',
        {},
        h(
          'tr',
          {},
          h('td', {}),
          columns.map((name) => h('th', { scope: 'col', 'data-key': name }, h('span', {}, name))),
        ),
      ),
      h(
        'tbody',
        {},
        lines.map((line) =>
          h(
            'tr',
            { 'data-key': line },
            h('th', { scope: 'row' }, line),
            columns.map((column) => h('td', { 'data-key': column }, cell(line, column))),
          ),
        ),
      ),
    ),
  );
}

function siteButton(a, b, cell, ui) {
  const label = `${a} and ${b}: ${MOOD_WORDS[cell.worst]}, ${cell.troubled} of ${plural(cell.total, 'pair')} impaired or moved`;
  return h(
    `button.cell.${cell.worst}`,
    {
      type: 'button',
      'data-action': 'sites',
      'data-a': a,
      'data-b': b,
      'aria-pressed': ui.sites && sameSites(ui.sites, a, b) ? 'true' : 'false',
      'aria-label': label,
      title: label,
    },
    icon(cell.worst === 'ok' ? 'up' : cell.worst, cell.worst, 14),
    h('span', {}, cell.troubled ? cell.troubled : ''),
  );
}

const seals = new WeakMap();

// What the matrix of nodes shows of a pair: another text when that is another.
function seen(pair) {
  let found = seals.get(pair);
  if (found === undefined) {
    found = [
      pair.name,
      pair.observed,
      pair.severity,
      ...pair.paths.map((path) => [
        path.path,
        path.verdict.state,
        path.verdict.severity,
        path.severity,
        transport(path),
        Boolean(lastCheck(path)),
      ]),
    ].join(' ');
    seals.set(pair, found);
  }
  return found;
}

// --- nodes × nodes of two sites ----------------------------------------------------------------------------------------

function nodeMatrix(pairs, [one, other]) {
  const cells = new Map();
  const lines = new Set();
  const columns = new Set();
  for (const pair of pairs) {
    const [a, b] = (siteOf(pair.nodes[0]) === one ? pair.nodes : [pair.nodes[1], pair.nodes[0]]).map(labelOf);
    lines.add(a);
    columns.add(b);
    cells.set(`${a}\n${b}`, pair);
    if (one === other) {
      lines.add(b);
      columns.add(a);
      cells.set(`${b}\n${a}`, pair);
    }
  }
  if (!cells.size || lines.size * columns.size > MOST_CELLS) return null;
  return matrix({
    key: 'nodes',
    caption: `Each cell shows the paths of one pair ${one === other ? `within ${one}` : `between ${one} and ${other}`}, ${primaryLabel()} first. A frame marks the path in use, and a diamond marks a relayed path.`,
    label: 'Nodes by nodes',
    dense: columns.size > 6,
    lines: [...lines].sort(),
    columns: [...columns].sort(),
    cell(a, b) {
      const pair = cells.get(`${a}\n${b}`);
      return pair && (one !== other || a > b) && pairLink(pair);
    },
  });
}

function pairLink(pair) {
  const states = pair.paths.map(
    (path) =>
      `${pathLabel(path.path)} ${path.verdict.state}${lastCheck(path) ? ', idle' : ''}${path.transport ? `, ${transport(path)}` : ''}${senders(pair, path.path).length ? ', traffic' : ''}`,
  );
  const label = `${pairLabel(pair.name)}: ${states.join('; ')}`;
  return h(
    `a.cell.${pair.severity}`,
    { href: pairUrl(pair), 'aria-label': label, title: label },
    pair.paths.map((path) =>
      h(
        'span.glyph',
        { 'data-carries': senders(pair, path.path).length ? 'yes' : 'no' },
        icon(pathShape(path), path.severity, 12),
      ),
    ),
  );
}
