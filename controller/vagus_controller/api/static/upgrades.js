// Shows the release that the controller offers, the nodes that do not run it yet, and the rollout's progress.

import * as api from './api.js';
import { foldedAdvice, withCommands } from './commands.js';
import { ask } from './dialog.js';
import { h, icon, replaceChildren } from './dom.js';
import { closed } from './format.js';
import { labelOf } from './labels.js';
import { drawSoon } from './store.js';
import { toast } from './toast.js';

/** @param {string} id */
const place = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const REFRESH_MS = 2000;
/** @type {Record<string, [string, string]>} */
const STATES = {
  running: ['unknown', 'The rollout is running'],
  done: ['ok', 'The last rollout is done'],
  failed: ['warning', 'The last rollout is incomplete'],
};
const NAMES_SHOWN = 12;

/** @type {Api.UpgradesView | null} */
let shown = null;

export async function loadUpgrades() {
  shown = await api.upgrades();
  drawSoon();
}

// Ignore polling errors: the page's banner already reports an unreachable controller.
setInterval(() => shown?.version && !document.hidden && loadUpgrades().catch(() => {}), REFRESH_MS);

/** @param {string[]} names */
const listed = (names) =>
  names.slice(0, NAMES_SHOWN).map(labelOf).join(', ') +
  (names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : '');
/** @type {(severity: string, words: string) => HTMLElement} */
const status = (severity, words) => h('p.status-line', {}, icon(severity, severity, 14), closed(words));

/** @param {Api.FleetView} fleet */
export function drawUpgrades(fleet) {
  place('upgrades-card').hidden = !shown?.version;
  if (!shown?.version) return;
  const { version, nodes, rollout, waiting = [], forgetful = [] } = shown;
  const running = rollout?.state === 'running';
  const behind = fleet.nodes.filter((node) => node.version !== version).map((node) => node.name);
  const online = new Set(fleet.nodes.filter((node) => node.online).map((node) => node.name));
  const done = fleet.nodes.length - behind.length;
  const closedOff = behind.filter((name) => online.has(name) && !nodes.some((node) => node.name === name));
  const remedy = 'Run `sudo vagus-agent upgrade --allow-remote` there, which gives this controller root access.';
  replaceChildren(
    place('upgrades'),
    behind.length
      ? status('unknown', `Not on release ${version}: ${listed(behind)}`)
      : status('ok', `All nodes run release ${version}`),
    closedOff.length > 0 &&
      h(
        'p.muted',
        {},
        `Not accepting remote upgrades: ${listed(closedOff)}. `,
        foldedAdvice(remedy) || withCommands(remedy),
      ),
    waiting.length > 0 && h('p.muted', {}, `Upgrading on return: ${listed(waiting)}.`),
    forgetful.length > 0 && status('warning', `Losing each upgrade at boot, and left out: ${listed(forgetful)}`),
    rollout && status(...STATES[rollout.state]),
    (running || waiting.length > 0) &&
      h(
        'p',
        {},
        h('progress', { value: done, max: fleet.nodes.length, 'aria-label': 'Upgraded nodes' }),
        ` ${done} of ${fleet.nodes.length} nodes run ${version}.`,
      ),
  );
  const output = place('rollout');
  const text = rollout?.lines.join('\n') ?? '';
  output.hidden = text === '';
  if (output.textContent !== text) {
    output.textContent = text;
    output.scrollTop = output.scrollHeight;
  }
  const canWait = fleet.nodes.some(
    (node) => node.monitored && !node.online && node.version !== version && !waiting.includes(node.name),
  );
  place('upgrade').hidden =
    running || !(canWait || nodes.some(({ state }) => state.active !== version || state.on_trial));
  place('cancel-upgrades').hidden = running || waiting.length === 0;
  place('roll-back').hidden =
    running || !nodes.some(({ state }) => !state.controller && state.previous && state.previous !== state.active);
  place('stop-rollout').hidden = !running;
}

place('upgrade').addEventListener('click', () =>
  ask({
    title: `Upgrade nodes to ${shown?.version}`,
    consequence: [
      'No traffic moves. A node that is not healthy afterwards is rolled back, and a bad release stops the rollout.',
      'Monitored nodes go in batches, or later if they are off. Other nodes go one at a time.',
    ],
    reason: true,
    force: 'Start even if an incident is open or a node is missing',
    confirm: 'Upgrade',
    /** @param {{reason: string, force: boolean}} asked */
    async act({ reason, force }) {
      await api.startRollout({ force: force ? reason : '' });
      await loadUpgrades();
    },
  }),
);

place('roll-back').addEventListener('click', () =>
  ask({
    title: 'Roll nodes back',
    consequence: ['Each node goes back to its previous release. A controller’s machine is left out.'],
    confirm: 'Roll back',
    async act() {
      await api.startRollout({ rollback: true });
      await loadUpgrades();
    },
  }),
);

place('cancel-upgrades').addEventListener('click', () =>
  api.cancelWaitingUpgrades().then(loadUpgrades, (error) => toast(error.message, 'critical')),
);
place('stop-rollout').addEventListener('click', () =>
  api.stopRollout().then(loadUpgrades, (error) => toast(error.message, 'critical')),
);
