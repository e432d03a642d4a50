// Adding a node: a name, and then the line that is pasted on the machine. And removing one that was added so.

import { call } from './api.js';
import { copy } from './clipboard.js';
import { copyButton } from './commands.js';
import { ask } from './dialog.js';
import { h } from './dom.js';
import { manyMachinesButton } from './joinlines.js';
import { joinStatus } from './joinwatch.js';
import { frugalChoice } from './frugal.js';
import { labelOf } from './labels.js';
import { remoteUpgradesChoice } from './remoteupgrades.js';

// The controller's last answer to GET /joining.
let joining = { nodes: [], monitor_only: false, can_monitor: false, failover_refusal: '' };

async function load() {
  const answer = await call('GET', '/joining');
  joining = answer;
  return answer;
}

// Shows the button where this controller adds nodes.
export async function offer(button) {
  button.addEventListener('click', () => wanted());
  try {
    button.hidden = !(await load()).possible;
    document.body.dataset.joins = button.hidden ? 'no' : 'yes';
  } catch {
    // The banners say what is wrong with the controller.
  }
}

function wanted() {
  const name = h('input', { maxlength: 64, autocomplete: 'off', spellcheck: 'false', required: true });
  const site = h('input', { maxlength: 64, autocomplete: 'off' });
  const again = h('input', { type: 'checkbox' });
  const frugal = frugalChoice();
  const upgrades = remoteUpgradesChoice();
  const endpoint = h('input', {
    maxlength: 260,
    autocomplete: 'off',
    spellcheck: 'false',
    placeholder: 'home.example.org:51820',
  });
  const kind = h(
    'select',
    {},
    new Option('Monitor and fail over', 'failover'),
    new Option('Only monitor', 'monitored'),
  );
  kind.value = joining.monitor_only ? 'monitored' : 'failover';
  // Without a choice, a known node keeps its kind, and a new one follows the fleet.
  let isChosen = false;
  kind.addEventListener('change', () => {
    isChosen = true;
  });
  frugal.box.addEventListener('change', () => {
    kind.value = 'monitored';
    kind.disabled = frugal.box.checked;
    isChosen = true;
  });
  const instead = h('button.quiet', { type: 'button', hidden: true }, 'Monitor it instead');
  instead.addEventListener('click', () => {
    kind.value = 'monitored';
    endpoint.value = '';
    isChosen = true;
    instead.closest('form').requestSubmit();
  });
  ask({
    title: 'Add a node',
    consequence: [
      'You get a line to paste on the machine. It works once, for an hour.',
      h('label', {}, 'Name, such as Garage ', name),
      h('label', {}, 'Site, such as Home ', site),
      h('label', { hidden: !joining.can_monitor }, 'What vagus does ', kind),
      upgrades.label,
      ...(joining.can_monitor ? frugal.fields : []),
      h(
        'details',
        {},
        h('summary', {}, 'Options'),
        h(
          'label',
          {},
          'Public endpoint, if a router forwards a port to its UDP 51820. Only one node needs one ',
          endpoint,
        ),
        h('label.check', {}, again, ' Re-enrol an existing node (new disk or new machine)'),
      ),
      instead,
      ...(joining.can_monitor ? [manyMachinesButton(told)] : []),
    ],
    confirm: 'Create line',
    async act() {
      const monitored = isChosen ? kind.value === 'monitored' : null;
      try {
        const made = await call('POST', '/joining', {
          name: name.value.trim(),
          site: site.value.trim(),
          endpoint: endpoint.value.trim(),
          again: again.checked,
          monitored,
          allow_upgrades: upgrades.box.checked,
          frugal: frugal.box.checked,
        });
        const typed = name.value.trim();
        // When this dialog has closed.
        setTimeout(() =>
          told({ ...made, name: typed === made.name ? typed : `${typed} (${made.name})` }, undefined, joinStatus(made)),
        );
      } catch (error) {
        await load().catch(() => {});
        instead.hidden = !(kind.value === 'failover' && joining.can_monitor && joining.failover_refusal);
        throw error;
      }
    },
  });
}

function told(made, effect = 'The node appears here a few seconds later.', status = null) {
  const line = h('code.secret', { tabindex: 0 }, made.line);
  ask({
    title: `Run this on ${labelOf(made.name)}`,
    consequence: [
      h('div.join-line', {}, line, copyButton(made.line, 'Copy the line')),
      `${effect} This line is shown only once.`,
      ...(status ? [status] : []),
    ],
    confirm: 'Copy and close',
    async act() {
      if (!(await copy(made.line)))
        throw new Error('This browser blocks clipboard access. Select the line and copy it.');
    },
  });
}

// Learns which nodes can be removed here, and calls `draw` when it knows.
export async function learn(draw) {
  try {
    await load();
    draw();
  } catch {
    // As above.
  }
}

const joined = (name) => joining.nodes.find((node) => node.name === name && node.joined_at !== null);

// Returns the button that changes a node between failover and monitoring, or false if it cannot be changed here.
export function failoverButton({ name, monitored }) {
  const entry = joined(name);
  if (!entry || !joining.can_monitor || (entry.on_controller && !monitored)) return false;
  return h(
    'button.quiet',
    { type: 'button', 'data-failover-node': name, 'data-turn': monitored ? 'on' : 'off' },
    monitored ? 'Turn failover on' : 'Only monitor',
  );
}

document.addEventListener('click', (event) => {
  const button = event.target.closest('button[data-failover-node]');
  if (!button) return;
  const name = button.dataset.failoverNode;
  const enabled = button.dataset.turn === 'on';
  ask({
    title: enabled ? `Turn failover on for ${labelOf(name)}` : `Only monitor ${labelOf(name)}`,
    consequence: [
      enabled
        ? 'The node gets a backup, and its traffic moves there when Tailscale fails.'
        : 'The node loses its backup, and is cut off when Tailscale fails.',
      'You get a line to paste on the node. Open connections survive the change.',
      h(
        'p',
        {},
        'The same in a terminal: ',
        h('code', {}, enabled ? `sudo vagusctl nodes failover on ${name}` : `sudo vagusctl nodes failover off ${name}`),
      ),
    ],
    confirm: 'Create line',
    async act() {
      const made = await call('POST', `/joining/${encodeURIComponent(name)}/failover`, { enabled });
      if (made.line) setTimeout(() => told(made, 'Nothing changes until the line has run.'));
    },
  });
});

export const removeButton = (name) =>
  Boolean(joined(name)) && h('button.quiet', { type: 'button', 'data-remove': name }, 'Remove node');

document.addEventListener('click', (event) => {
  const name = event.target.closest('button[data-remove]')?.dataset.remove;
  if (!name) return;
  ask({
    title: `Remove ${labelOf(name)}`,
    consequence: [
      'Within seconds the other nodes drop it, vagus stops routing its traffic, and its broker password is revoked. Files on the node stay.',
      'The controller restarts for a second, which moves no traffic.',
    ],
    warn: true,
    confirm: 'Remove node',
    async act() {
      await call('DELETE', `/joining/${encodeURIComponent(name)}`);
      location.assign('/');
    },
  });
});
