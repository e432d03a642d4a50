// The lines at the top of a page: what is happening, what the user should do, and what vagus does next.

import { foldedAdvice, withCommands } from './commands.js';
import { h, withCode } from './dom.js';
import { details } from './faults.js';
import { closed, rank } from './format.js';
import { pairLabel } from './labels.js';

// More advice than this hides the most urgent step.
const MAX_FAULTS = 3;

/**
 * @param {string} label
 * @param {...unknown} content
 */
export const labelled = (label, ...content) => h('p', { 'data-key': label }, h('strong', {}, `${label}: `), ...content);

/** @param {string | undefined} advice empty if the user need not act */
export const whatToDo = (advice) =>
  advice ? foldedAdvice(advice) || labelled('What to do', withCommands(advice)) : null;

/**
 * Return a link to the page that has more on a fault, with a space before it.
 * @param {Api.FaultView} fault
 */
export function faultLink(fault) {
  const more = details(fault);
  return more && more.href !== location.pathname && [' ', h('a', { href: more.href }, more.words)];
}

/**
 * Return paragraphs for the worst faults, each with its own advice.
 * @param {Api.FaultView[]} faults the most urgent first
 */
export function faultLines(faults) {
  const shown = faults.slice(0, MAX_FAULTS);
  if (shown.length === 1)
    return [h('p', {}, withCode(closed(shown[0].text)), faultLink(shown[0])), whatToDo(shown[0].advice)];
  return shown.map((fault) =>
    h(
      'p',
      { 'data-key': fault.id },
      withCode(closed(fault.text)),
      faultLink(fault),
      ' ',
      foldedAdvice(fault.advice, true),
    ),
  );
}

/**
 * Return what vagus does next for these pairs, or null. If the answers differ, the worst pair's answer is shown.
 * @param {Api.PairView[]} pairs
 */
export function whatIsNext(pairs) {
  const pending = pairs
    .filter((pair) => pair.summary?.next && pair.summary.state !== 'ok')
    .sort((a, b) => rank(b.severity) - rank(a.severity));
  if (!pending.length) return null;
  const next = pending[0].summary?.next;
  const shared = pending.every((pair) => pair.summary?.next === next);
  return labelled(shared ? 'Next' : `Next for ${pairLabel(pending[0].name)}`, withCode(next ?? ''));
}
