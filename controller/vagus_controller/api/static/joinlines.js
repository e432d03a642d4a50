// Dialogs that create, list and revoke shared join lines. One such line adds many machines as monitored nodes.

import { call } from './api.js';
import { ask } from './dialog.js';
import { h } from './dom.js';
import { plural } from './format.js';
import { frugalChoice } from './frugal.js';
import { remoteUpgradesChoice } from './remoteupgrades.js';

const DAY_S = 86400;

/** @typedef {(made: {name: string, line: string}, note: string) => void} ShowLine */

/**
 * Return the button in the Add node dialog that leads here.
 * @param {ShowLine} showLine displays a new line
 */
export function manyMachinesButton(showLine) {
  const button = h('button.quiet', { type: 'button' }, 'Add many machines…');
  button.addEventListener('click', () => {
    button.closest('dialog').close();
    askForLine(showLine);
  });
  return h('p', {}, button);
}

/** @param {ShowLine} showLine */
function askForLine(showLine) {
  const count = h('input', { type: 'number', min: 1, max: 500, value: 10, required: true });
  const days = h('input', { type: 'number', min: 1, max: 365, value: 7, required: true });
  const site = h('input', { maxlength: 64, autocomplete: 'off' });
  const frugal = frugalChoice();
  const upgrades = remoteUpgradesChoice();
  const existing = h('div.dialog-words', { 'aria-live': 'polite' });
  ask({
    title: 'Add many machines',
    consequence: [
      'You get one line for an SD card image or cloud-init. Each machine that runs it becomes a monitored node with its own name and keys.',
      h('label', {}, 'Number of machines ', count),
      h('label', {}, 'Days until the line expires ', days),
      h('label', {}, 'Site, such as Tokyo ', site),
      upgrades.label,
      ...frugal.fields,
      existing,
    ],
    confirm: 'Create line',
    async act() {
      const made = await call('POST', '/join-lines', {
        count: Number(count.value),
        expires_in_s: Number(days.value) * DAY_S,
        site: site.value.trim(),
        allow_upgrades: upgrades.box.checked,
        frugal: frugal.box.checked,
      });
      // Wait until this dialog has closed.
      setTimeout(() =>
        showLine(
          { name: `up to ${plural(made.count, 'machine')}`, line: made.line },
          'Anyone who has the line can add nodes.',
        ),
      );
    },
  });
  drawLines(existing);
}

/**
 * Run `change`, if there is one, and then list the lines, newest first.
 * @param {HTMLElement} target
 */
async function drawLines(target, change = async () => {}) {
  const problems = [];
  /** @type {Api.SharedLineView[]} */
  let lines = [];
  await change().catch((error) => problems.push(error.message));
  try {
    lines = await call('GET', '/join-lines');
  } catch (error) {
    problems.push(/** @type {Error} */ (error).message);
  }
  const rows = lines.reverse().map((line) => lineRow(line, target));
  target.replaceChildren(
    ...(rows.length ? [h('h3', {}, 'Existing lines'), ...rows] : []),
    ...problems.map((problem) => h('p.trouble', {}, problem)),
  );
}

/**
 * @param {Api.SharedLineView} line
 * @param {HTMLElement} target
 */
function lineRow(line, target) {
  const isOpen = line.state === 'valid' || line.state === 'used-up';
  const until = new Date(line.ends_at * 1000).toLocaleDateString(undefined, { dateStyle: 'medium' });
  const state = line.state === 'valid' ? `valid until ${until}` : line.state.replace('-', ' ');
  const revoke = h('button.quiet', { type: 'button', 'aria-label': `Revoke line ${line.id}` }, 'Revoke');
  revoke.addEventListener('click', () =>
    drawLines(target, () => call('DELETE', `/join-lines/${encodeURIComponent(line.id)}`)),
  );
  const facts = [line.site, `${line.nodes.length} of ${line.count} used`, state].filter(Boolean).join(' · ');
  return h(
    'div.card-head',
    { 'data-state': line.state },
    h('span.grow', {}, h('code', {}, line.id), ' ', facts),
    isOpen && revoke,
  );
}
