// Pauses: where automatic moves are off for now.

import * as api from './api.js';
import { ask } from './dialog.js';
import { h, icon } from './dom.js';
import { closed, duration, joinAnd, sentence } from './format.js';
import { where } from './forms.js';
import { labelOf } from './labels.js';
import { elapsed, named, store } from './store.js';
import { toast } from './toast.js';
import { withZone } from './zones.js';

const SCOPES = {
  __proto__: null,
  fleet: () => 'The whole fleet',
  site: (target) => `Site ${target}`,
  node: (target) => `Node ${labelOf(target)}`,
};
// As on the failover console.
const LASTS = [
  ['900', '15 minutes'],
  ['3600', '1 hour'],
  ['14400', '4 hours'],
  ['86400', '1 day'],
];

export function pausesBody(fleet) {
  return [heldList(fleet) ?? h('p.muted', {}, 'Nothing is paused, and no maintenance window is open.')];
}

// What stops automatic moves, of the fleet or of one node: pauses, with the button that ends them, and maintenance windows.
export function heldList(fleet, node = null) {
  const windows = covering(fleet.windows ?? [], node);
  const pauses = pauseList(fleet, covering(fleet.pauses, node));
  if (!windows.length) return pauses;
  return [
    pauses,
    h(
      'ul.pauses',
      {},
      windows.map(({ scope, target, at, reason }) =>
        h(
          'li',
          { 'data-key': `${scope} ${target} ${at}` },
          icon('warning', 'warning', 16),
          h(
            'p',
            {},
            h('strong', {}, `${(SCOPES[scope] ?? ((name) => name))(target)} is in a maintenance window. `),
            reason && `${closed(sentence(reason))} `,
            h(
              'span.muted',
              {},
              `${sentence(withZone(at))}. Until it ends, notifications are held back and nothing moves automatically.`,
            ),
          ),
          h('a', { href: '/settings/silences', 'data-command': true }, 'Change'),
        ),
      ),
    ),
  ];
}

// Those of the pauses or windows that cover the node; without one, all.
export function covering(held, node) {
  if (!node) return held;
  const names = { __proto__: null, fleet: '', site: node.site, node: node.name };
  return held.filter(({ scope, target }) => names[scope] === target);
}

function pauseList(fleet, pauses) {
  if (!pauses.length) return null;
  return h(
    'ul.pauses',
    {},
    pauses.map((pause) =>
      h(
        'li',
        { 'data-key': pause.id },
        icon('warning', 'warning', 16),
        h(
          'p',
          {},
          h('strong', {}, `Automatic failover is paused for ${where(pause)}. `),
          pause.reason && `Reason: ${closed(pause.reason)} `,
          h(
            'span.muted',
            {},
            `The pause was set by ${pause.who} and ends in ${duration(Math.max(0, pause.expires_s - elapsed(fleet)))}.`,
          ),
        ),
        h('button', { type: 'button', 'data-action': 'resume', 'data-id': pause.id, 'data-command': true }, 'Resume'),
      ),
    ),
  );
}

export const pauseButton = (node) =>
  h(
    'button',
    { type: 'button', 'data-action': 'pause', 'data-node': node.name, 'data-key': 'pause' },
    'Pause failover',
  );

// What a pause of `place` means.
export const pauseMeans = (place) =>
  `automatic failover is off for ${place}, even if a path goes down. Plans and drills there stop. Agents that lose every controller still move their own traffic. You still get notifications; to hold them back, choose Silence… on the node’s page.`;

// Clicks on the buttons above.
export function onPauseClick(event) {
  const { action, id, node } = event.target.closest('button[data-action]')?.dataset ?? {};
  if (action === 'resume') askResume(Number(id));
  else if (action === 'pause' && named(store.fleet.nodes, node)) askPause(node);
}

// Say what ending the pause changes. Another pause or a window may cover the same pairs.
function describeResume(pause, fleet) {
  const isCovered = (held, pair) =>
    pair.nodes.some((name) => covering(held, named(fleet.nodes, name) ?? { name }).length > 0);
  const pairs = fleet.pairs.filter((pair) => isCovered([pause], pair));
  const others = [...fleet.pauses, ...(fleet.windows ?? [])].filter(
    (one) => one !== pause && pairs.some((pair) => isCovered([one], pair)),
  );
  const names = joinAnd([
    ...new Set(
      others.map((one) => `${fleet.pauses.includes(one) ? 'another pause' : 'a maintenance window'} of ${where(one)}`),
    ),
  ]);
  const freed = pairs.filter((pair) => !isCovered(others, pair)).length;
  const effect =
    fleet.mode === 'recommend' ? 'Each move still waits for approval.' : 'Traffic may move within seconds.';
  if (!others.length) return `Failover of ${where(pause)} starts again at once. ${effect}`;
  if (!freed) return `This pause ends, but automatic failover of ${where(pause)} stays off, because of ${names}.`;
  return `Failover starts again for ${freed} of ${pairs.length} pairs. ${effect} It stays off for the rest, because of ${names}.`;
}

function askResume(id) {
  const pause = store.fleet.pauses.find((one) => one.id === id);
  if (!pause) return;
  ask({
    title: 'Resume',
    consequence: [describeResume(pause, store.fleet)],
    confirm: 'Resume',
    async act() {
      await api.resume(id);
      toast('Pause ended.');
    },
  });
}

function askPause(node) {
  ask({
    title: `Pause node ${labelOf(node)}`,
    consequence: [`During the pause, ${pauseMeans(`node ${labelOf(node)}`)}`],
    warn: true,
    choice: { title: 'For', options: LASTS, first: 1 },
    reason: 'required',
    confirm: 'Pause',
    async act({ reason, choice }) {
      await api.pause('node', node, reason, Number(choice));
      toast(`Node ${labelOf(node)} is paused for ${LASTS.find(([value]) => value === choice)[1]}.`);
    },
  });
}
