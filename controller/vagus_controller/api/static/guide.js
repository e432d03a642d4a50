// Draws the guide for a new fleet on the fleet page. The controller decides which steps are done.

import { call } from './api.js';
import { h, icon, replaceChildren, withCode } from './dom.js';
import { toast } from './toast.js';

const POLL_MS = 2000;

const section = /** @type {HTMLElement} */ (document.getElementById('guide'));
const addNode = /** @type {HTMLElement} */ (document.getElementById('add-node'));
let timer = 0;

/** Draw the guide, and keep it up to date for as long as it is active. */
export async function loadGuide() {
  /** @type {Api.GuideView} */
  let guide;
  try {
    guide = await call('GET', '/guide');
  } catch {
    // The banners report a lost connection, and the page calls this function again when it reconnects.
    return;
  }
  draw(guide);
  clearTimeout(timer);
  if (guide.active) timer = window.setTimeout(loadGuide, POLL_MS);
}

/** Put the guide last during a fault, and otherwise below the nodes. @param {Api.FleetView} fleet */
export function placeGuide({ severity }) {
  const previous = document.getElementById(
    severity === 'warning' || severity === 'critical' ? 'ledger-card' : 'nodes-card',
  );
  if (section.previousElementSibling !== previous) previous?.after(section);
}

/** @param {Api.GuideView} guide */
function draw({ active, steps, next }) {
  section.hidden = !active;
  if (!active) {
    replaceChildren(section);
    return;
  }
  const done = steps.filter((step) => step.done).length;
  replaceChildren(
    section,
    h(
      'div.card-head',
      {},
      h('h2', {}, `Getting started: ${done} of ${steps.length} steps done`),
      h('button.quiet', { type: 'button', 'data-guide': 'hide', 'data-command': true }, 'Hide this guide'),
    ),
    h(
      'ol',
      {},
      steps.map((step) => item(step, step.code === next?.code)),
    ),
  );
}

/**
 * @param {Api.GuideStep} step
 * @param {boolean} isNext
 */
function item(step, isNext) {
  return h(
    step.done ? 'li.done' : 'li',
    { 'data-step': step.code, 'aria-current': isNext && 'step' },
    h('p.status-line', {}, step.done ? icon('ok', 'ok') : icon('unknown'), control(step)),
    step.done ? h('p.sr', {}, 'Done.') : isNext && h('p.muted', {}, withCode(step.text)),
  );
}

/** @param {Api.GuideStep} step */
function control({ code, title, page }) {
  if (code !== 'nodes') return h('a', { href: page }, title);
  // A fleet that is installed with Ansible has no join lines.
  return addNode.hidden || document.body.dataset.role === 'viewer'
    ? title
    : h('button', { type: 'button', 'data-guide': 'add' }, title);
}

section.addEventListener('click', async (event) => {
  const action = /** @type {HTMLElement} */ (event.target).dataset.guide;
  if (action === 'add') addNode.click();
  if (action !== 'hide') return;
  try {
    await call('DELETE', '/guide');
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'critical');
  }
  loadGuide();
});
