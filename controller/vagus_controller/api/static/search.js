// The search field of the pages Events and Incidents.

import { call } from './api.js';
import { joinAnd } from './format.js';
import { labelOf, nameOf } from './labels.js';

const MOST_NAMED = 5;

/** @param {Api.FleetView | null} fleet @param {string} typed */
const isNode = (fleet, typed) => Boolean(fleet?.nodes.some(({ name }) => name === nameOf(typed).toLowerCase()));

/**
 * Return the API's filter for a search: the subject of a typed node, pair or check, or else the text to look for.
 * @param {Api.FleetView | null} fleet @param {string} typed
 * @returns {Promise<{subject?: string, text?: string, check?: string}>} `check` is the subject of a check's events
 */
export async function readFilter(fleet, typed) {
  if (!typed || isNode(fleet, typed) || nameOf(typed).includes('--')) return { subject: nameOf(typed) };
  // The request for the events reports a controller that does not answer.
  /** @type {Api.ServiceCheckView[]} */
  const checks = await call('GET', '/checks').catch(() => []);
  const check = checks.find(({ name }) => name.toLowerCase() === typed.toLowerCase());
  return check ? { subject: typed, check: check.subject } : { text: typed };
}

/**
 * Name the nodes that a search for a site, or for part of a name, leaves out.
 * @param {Api.FleetView} fleet @param {string} typed
 */
export function drawSearchHint(fleet, typed) {
  const isLike = (/** @type {string} */ name) => name.toLowerCase().includes(typed.toLowerCase());
  const nodes =
    !typed || isNode(fleet, typed)
      ? []
      : fleet.nodes.filter(({ name, site }) => [name, labelOf(name), site].some(isLike));
  const names = nodes.slice(0, MOST_NAMED).map(({ name }) => labelOf(name));
  if (nodes.length > MOST_NAMED) names.push(`${nodes.length - MOST_NAMED} more`);
  const hint = /** @type {HTMLElement} */ (document.getElementById('search-hint'));
  hint.textContent = nodes.length
    ? `No node is called “${typed}”. To see what happened on ${joinAnd(names)}, search for a node’s full name.`
    : '';
  hint.hidden = !nodes.length;
}
