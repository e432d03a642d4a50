// Lists the traffic that a move would interrupt, for the dialogs that confirm a move.

import { h } from './dom.js';

const MAX_SHOWN = 5;

/**
 * Return a paragraph for each warning about these pairs, with open sessions first.
 * @param {Api.PairView[]} pairs
 */
export function moveWarnings(pairs) {
  const warnings = pairs.flatMap((pair) => pair.move_warnings ?? []);
  warnings.sort((a, b) => Number(b.code === 'tailscale-session') - Number(a.code === 'tailscale-session'));
  const texts = [...new Set(warnings.map((warning) => warning.text))];
  const more = texts.length > MAX_SHOWN ? ['The Survival page lists the other warnings.'] : [];
  const lines = [...texts.slice(0, MAX_SHOWN), ...more].map((text) => h('p.warn-text', {}, text));
  return lines.length ? [h('div', {}, lines)] : [];
}
