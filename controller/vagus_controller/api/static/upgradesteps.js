// Shows on the fleet page what an upgrade has left to do. The controller decides which steps remain.

import { call } from './api.js';
import { copyButton, withCommands } from './commands.js';
import { h, redraw, withCode } from './dom.js';
import { toast } from './toast.js';

const POLL_MS = 5000;

const section = /** @type {HTMLElement} */ (document.getElementById('upgrade-steps'));
let timer = 0;

/** Draw the steps, and keep them up to date for as long as any remain or may still appear. */
export async function loadUpgradeSteps() {
  /** @type {Api.UpgradeStepsView} */
  let view;
  try {
    view = await call('GET', '/upgrades/steps');
  } catch {
    // The banners report a lost connection, and the page calls this function again when it reconnects.
    return;
  }
  const steps = view.steps ?? [];
  section.hidden = steps.length === 0;
  redraw(section, [JSON.stringify(steps)], () => [
    h('h2', {}, 'Left to do after the upgrade'),
    h('ul', {}, steps.map(item)),
  ]);
  clearTimeout(timer);
  if (steps.length > 0 || view.is_complete === false) timer = window.setTimeout(loadUpgradeSteps, POLL_MS);
}

/** @param {Api.UpgradeStepView} step */
function item({ code, nodes, text, command, alternative }) {
  const isCounted = !nodes.every((name) => text.includes(name));
  return h(
    'li',
    { 'data-step': code },
    h(
      'div',
      {},
      h('p', {}, withCode(text), ' ', h('code.step-command', {}, command), copyButton(command, 'Copy the command')),
      alternative ? h('p.muted', {}, withCommands(alternative)) : null,
      isCounted ? h('details', {}, h('summary', {}, 'Which nodes?'), h('p.muted', {}, nodes.join(', '))) : null,
    ),
    h(
      'button',
      { type: 'button', 'data-dismiss': code, 'data-command': true, title: 'Hide this step until the next upgrade' },
      'Dismiss',
    ),
  );
}

section.addEventListener('click', async (event) => {
  const code = /** @type {HTMLElement} */ (event.target).dataset.dismiss;
  if (!code) return;
  try {
    await call('DELETE', `/upgrades/steps/${encodeURIComponent(code)}`);
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'critical');
  }
  loadUpgradeSteps();
});
