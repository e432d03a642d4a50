// The links of a node: each peer, the path that its traffic takes, what was wanted, and every path's state.

import { withAdvice } from './commands.js';
import { h, icon } from './dom.js';
import { ABSENT, closed, duration, rank, sentence, share, stateLabel } from './format.js';
import { labelOf } from './labels.js';
import { nodeUrl } from './nodes.js';
import { idleNote, pairUrl, roundTrip, standing } from './pairs.js';
import { pathLabel, pathName } from './pathlabels.js';
import { transport } from './transports.js';

const MOST_ROWS = 20;
const COLUMNS = ['Peer', 'Path in use', 'Path that vagus chose', 'This node’s test results', 'Last move', 'Pair'];
// These columns are hidden in a fleet that only monitors, where vagus sets no routes.
const isAboutFailover = (column) => [1, 2, 4].includes(column);

// Of many, those that need attention first, and the rest folded.
export function linksBody(node, pairs, agent) {
  if (!pairs.length) return [h('p.empty', {}, 'This node has no peers.')];
  if (pairs.length <= MOST_ROWS) return [table(node, pairs, agent)];
  const sorted = [...pairs].sort((a, b) => rank(b.severity) - rank(a.severity));
  const rest = sorted.slice(MOST_ROWS);
  return [
    table(node, sorted.slice(0, MOST_ROWS), agent),
    h('details.rest', { 'data-key': 'rest' }, h('summary', {}, `${rest.length} more`), table(node, rest, agent)),
  ];
}

function table(node, pairs, agent) {
  return h(
    'table.cards',
    { role: 'table', 'aria-label': `Links of ${labelOf(node.name)}`, 'data-key': 'table' },
    h(
      'thead',
      { role: 'rowgroup' },
      h(
        'tr',
        { role: 'row' },
        COLUMNS.map((title, column) =>
          h('th', { scope: 'col', role: 'columnheader', 'data-failover': isAboutFailover(column) }, title),
        ),
      ),
    ),
    h(
      'tbody',
      { role: 'rowgroup' },
      pairs.map((pair) => row(node, pair, agent)),
    ),
  );
}

function row(node, pair, agent) {
  const end = pair.nodes.indexOf(node.name);
  const peer = pair.nodes[1 - end];
  const observed = pair.observed[end];
  const reflex = agent?.steering?.reflex[peer];
  const [shape, severity, words] = standing(pair);
  const trial = agent?.steering?.trials[peer];
  const cell = (column, ...content) =>
    h('td', { role: 'cell', 'data-label': COLUMNS[column], 'data-failover': isAboutFailover(column) }, content);
  return h(
    'tr',
    { role: 'row', 'data-key': pair.name },
    h('th', { scope: 'row', role: 'rowheader' }, h('a', { href: nodeUrl(peer) }, labelOf(peer))),
    cell(
      1,
      observed ? pathLabel(observed) : h('span.warn-text', {}, 'no vagus route'),
      observed && observed !== pair.assigned && h('span.warn-text.below', {}, 'not the assigned path'),
      reflex && h('span.muted.below', {}, 'moved by the agent'),
    ),
    cell(
      2,
      h('span.status-line', {}, icon(shape, severity, 14), pathLabel(pair.assigned)),
      pair.status !== 'settled' && h('span.muted.below', {}, words),
    ),
    cell(
      3,
      h(
        'ul.list',
        {},
        pair.paths.map((path) => pathLine(node, pair, path, end)),
      ),
    ),
    cell(4, trial ? trialWords(trial) : ABSENT),
    h('td', { role: 'cell' }, h('a', { href: pairUrl(pair) }, 'Details')),
  );
}

function pathLine(node, pair, path, end) {
  // The last report of a silent node says nothing about its links now.
  const { link, severity } = node.stale ? { link: null, severity: 'unknown' } : path.ends[end];
  const facts = link
    ? [
        roundTrip(link) != null && duration(link.rtt_s),
        link.state !== 'down' && link.loss_10s != null && `${share(link.loss_10s)} loss`,
        link.state !== 'down' && (link.transport || link.relay) && transport(link),
      ]
        .filter(Boolean)
        .join(' · ')
    : 'is in an unknown state';
  return h(
    'li',
    { 'data-key': path.path },
    icon(link?.state ?? 'unknown', severity, 14),
    h(
      'span',
      {},
      h('strong', {}, pathLabel(path.path)),
      link ? ` ${stateLabel(link.state)} ` : ' ',
      h('span.muted', {}, facts),
      link?.asleep && h('span.muted.idle', {}, idleNote(link, pair)),
      link?.obstacle && h('span.warn-text.below', {}, withAdvice(closed(sentence(link.obstacle)))),
    ),
  );
}

function trialWords(trial) {
  const words = `${sentence(trial.state)} on ${pathName(trial.path)}.`;
  return trial.state === 'failed'
    ? h('span.warn-text', {}, words, trial.reason && ` ${closed(sentence(trial.reason))}`)
    : words;
}
