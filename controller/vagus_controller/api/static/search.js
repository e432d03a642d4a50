// The search field of the pages Events and Incidents.

import { call } from './api.js';
import { joinAnd } from './format.js';
import { labelOf, nameOf } from './labels.js';

const MOST_NAMED = 5;

/** @param {Api.FleetView | null} fleet @param {string} typed */
const isNode = (fleet, typed) => Boolean(fleet?.nodes.some(({ name }) => name === nameOf(typed).toLowerCase()));

/**
 * Return the subject under which the events of a typed node, pair or check are stored.
 * @param {Api.FleetView | null} fleet @param {string} typed
 */
export async function eventSubject(fleet, typed) {
  if (!typed || isNode(fleet, typed)) return nameOf(typed);
  // The request for the events reports a controller that does not answer.
  /** @type {Api.ServiceCheckView[]} */
  const checks = await call('GET', '/checks').catch(() => []);
  return checks.find(({ name }) => name.toLowerCase() === typed.toLowerCase())?.subject ?? nameOf(typed);
}

/**
 * Name the nodes that a search for a site, or for part of a name, leaves out.
 * @param {Api.FleetView} fleet @param {string} typed
 */
export function drawSearchHint(fleet, typed) {
  const isLike = (/** @type {string} */ name) => name.toLowerCase().includes(typed.toLowerCase());
  const nodes = !typed || isNode(fleet, typed) ? [] : fleet.nodes.filter(({ name, site }) => [name, labelOf(name), site].some(isLike));
  const names = nodes.slice(0, MOST_NAMED).map(({ name }) => labelOf(name));
  if (nodes.length > MOST_NAMED) names.push(`${nodes.length - MOST_NAMED} more`);
  const hint = /** @type {HTMLElement} */ (document.getElementById('search-hint'));
  hint.textContent = `No node is called “${typed}”. To see what happened on ${joinAnd(names)}, search for a node’s full name.`;
  hint.hidden = !nodes.length;
}
