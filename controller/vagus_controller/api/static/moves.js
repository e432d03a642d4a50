// Moves that a person asks for, with what comes of them.

import * as api from './api.js';
import { ask } from './dialog.js';
import { h, icon, withCode } from './dom.js';
import { isGone } from './faults.js';
import { closed, sentence } from './format.js';
import { labelOf, pairLabel } from './labels.js';
import { moveWarnings } from './movewarnings.js';
import { allPathsDown, home, notProven, pairUrl, pathState, summaryOf } from './pairs.js';
import { pathLabel, pathName, primaryLabel } from './pathlabels.js';
import { covering } from './pauses.js';
import { named, store } from './store.js';
import { toast } from './toast.js';

// What an operator may do now: switch over to each other path, or fail back. The buttons are for `onMoveClick`.
export function moveButtons(pair) {
  if (allPathsDown(pair)) return [];
  const approve = h(
    'button.primary',
    { type: 'button', 'data-command': true, 'data-action': 'approve', 'data-pair': pair.name, 'data-key': 'approve' },
    'Approve the move',
  );
  // With two paths, any other button would offer the same move.
  if (pair.status === 'recommended' && pair.paths.length === 2) return [approve];
  const buttons = pair.paths
    .filter((path) => path.path !== pair.assigned && path.path !== home(pair))
    .map((path) => button(pair, path.path, `Switch over to ${pathLabel(path.path)}`));
  if (pair.assigned !== home(pair) && pathState(pair.paths[0]) !== 'down')
    buttons.push(button(pair, home(pair), `Fail back to ${pathLabel(home(pair))}`));
  if (pair.status === 'recommended') buttons.unshift(approve);
  return buttons;
}

const MOST_BLOCKED = 3;

// Moves that wait for approval, or that something blocks, with the buttons that end the wait. Null: there is none. What
// waits for a pause to end is told by that, as long as its traffic arrives.
export function blockedList(fleet) {
  const held = [...fleet.pauses, ...(fleet.windows ?? [])];
  const paused = (pair) => pair.nodes.some((name) => covering(held, named(fleet.nodes, name) ?? { name }).length > 0);
  const waits = ({ status }) => status === 'recommended' || status === 'waiting';
  const blocked = fleet.pairs
    .filter(
      (pair) =>
        waits(pair) &&
        !allPathsDown(pair) &&
        (pair.cut_off || !paused(pair)) &&
        !pair.nodes.some((name) => isGone(named(fleet.nodes, name))),
    )
    .sort((a, b) => b.cut_off - a.cut_off);
  // Many share a cause, which the headline has; the Failover page lists them.
  if (!blocked.length || blocked.length > MOST_BLOCKED) return null;
  return h(
    'ul.pauses',
    { 'data-key': 'blocked' },
    blocked.map((pair) => {
      const severity = pair.status_severity;
      return h(
        'li',
        { 'data-key': pair.name },
        icon(severity, severity, 16),
        h(
          'p',
          {},
          h(
            'strong',
            {},
            pair.status === 'waiting' ? 'Failover blocked: ' : 'Needs approval: ',
            h('a', { href: pairUrl(pair) }, pairLabel(pair.name)),
            '. ',
          ),
          withCode(summaryOf(pair).text),
        ),
        h('div.actions', { 'data-command': true }, moveButtons(pair)),
      );
    }),
  );
}

// Asks, and then carries out the recommended move of the pair `name`.
export function askApproval(name) {
  const pair = store.fleet && named(store.fleet.pairs, name);
  if (!pair) return;
  ask({
    title: `Approve the move of ${pairLabel(pair.name)}`,
    consequence: [
      closed(sentence(pair.reason)),
      `Traffic leaves ${pathName(pair.assigned)} within about a second. Both nodes test the new path with real packets, and go back if it fails.`,
      ...moveWarnings([pair]),
    ],
    reason: true,
    confirm: 'Approve',
    async act({ reason }) {
      await api.approve(name, reason);
      toast(`The move of ${pairLabel(pair.name)} has started.`);
    },
  });
}

// Asks, and then rehearses failover and failback of a pair.
export function askDrill(name) {
  const pair = store.fleet && named(store.fleet.pairs, name);
  if (!pair) return;
  ask({
    title: `Drill ${pairLabel(pair.name)}`,
    consequence: [
      'This pair moves to the backup for about 5 s and back. Both ends verify the path and measure any gap in traffic.',
      `The drill stops at the first problem, with traffic back on ${primaryLabel()}. It starts only in a healthy fleet.`,
      ...moveWarnings([pair]),
    ],
    reason: true,
    confirm: 'Start the drill',
    async act({ reason }) {
      await api.drill('pair', name, reason);
      toast(`The drill of ${pairLabel(pair.name)} has started.`);
    },
  });
}

// Clicks on the buttons above, wherever they stand.
export function onMoveClick(event) {
  const { action, pair, path } = event.target.closest('button[data-action]')?.dataset ?? {};
  if (action === 'move') askMove(pair, path);
  else if (action === 'approve') askApproval(pair);
  else if (action === 'drill') askDrill(pair);
}

function button(pair, path, words) {
  return h(
    'button',
    {
      type: 'button',
      'data-command': true,
      'data-action': 'move',
      'data-pair': pair.name,
      'data-path': path,
      'data-key': path,
    },
    words,
  );
}

// Asks, and then moves the pair `name` to the path `to`; a failback, when that is its primary.
export function askMove(name, to) {
  const pair = store.fleet && named(store.fleet.pairs, name);
  if (!pair) return;
  const [a, b] = pair.nodes.map(labelOf);
  const back = to === home(pair);
  const target = pair.paths.find((path) => path.path === to);
  const warnings = moveWarnings([pair]);
  const consequence = [
    `Traffic between ${a} and ${b} moves from ${pathName(pair.assigned)} to ${pathName(to)} within about a second. Open connections stay open${warnings.length ? ', except those named below' : ''}.`,
    back
      ? `Automatic failover then covers this pair again.`
      : `The pair stays on ${pathName(to)} until an operator fails it back to ${pathName(home(pair))}.`,
    ...warnings,
  ];
  if (target && !target.proven) consequence.push(`${notProven(target)} Traffic may be lost.`);
  ask({
    title: back ? `Fail back ${a} ↔ ${b} to ${pathLabel(to)}` : `Switch over ${a} ↔ ${b} to ${pathLabel(to)}`,
    consequence,
    warn: target && !target.proven,
    reason: true,
    force: !back && target && !target.proven ? `Switch over although ${pathLabel(to)} is not proven` : '',
    confirm: back ? 'Fail back' : 'Switch over',
    async act({ reason, force }) {
      await (back ? api.failback(name, reason) : api.switchover(name, to, reason, force));
      toast(`${back ? 'Failback' : 'Switchover'} of ${a} ↔ ${b} to ${pathLabel(to)} has started.`);
    },
  });
}
