// Groups the pairs of the Failover page by their state and its cause, so that each cause is explained once.

import { h, icon, withCode } from './dom.js';
import { faultsOfPair } from './faults.js';
import { closed, plural, rank } from './format.js';
import { isCutOff, standing, summaryOf } from './pairs.js';
import { faultLink } from './summary.js';

// A larger group has a button that folds its rows.
const MOST_UNFOLDED = 5;

/** @typedef {{key: string, fault: Api.FaultView | undefined, pairs: Api.PairView[]}} Group */

/** @param {Api.PairView} pair */
const isAtRest = (pair) =>
  pair.status === 'settled' && pair.origin === 'default' && !pair.cut_off && !pair.unreachable.length;

/** @param {Api.FleetView} fleet @param {Api.PairView} pair */
function causeOf(fleet, pair) {
  const faults = faultsOfPair(fleet, pair);
  if (pair.unreachable.length) return faults.find(({ kind }) => kind === 'liveness');
  // A fault of the standby path alone has moved nothing.
  return !pair.cut_off && pair.paths[0]?.severity === 'ok' ? undefined : faults.find(({ kind }) => kind !== 'liveness');
}

/** Return what must be equal for one explanation to fit two pairs. @param {Api.PairView} pair */
function situationOf(pair) {
  if (isAtRest(pair) || pair.unreachable.length) return '';
  const { state, brief } = summaryOf(pair);
  // The brief of a pair that is about to fail back counts the seconds.
  return [state, state === 'failed-over' ? '' : brief, ...pair.paths.map((path) => path.verdict.state)].join();
}

/** @param {Group} group */
const urgency = ({ pairs: [pair] }) => (isCutOff(pair) ? 100 : isAtRest(pair) ? -1 : rank(pair.status_severity));

/**
 * Return the groups, with the cut-off pairs first.
 * @param {Api.FleetView} fleet @param {Api.PairView[]} pairs
 */
export function groupPairs(fleet, pairs) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  for (const pair of pairs) {
    const fault = isAtRest(pair) ? undefined : causeOf(fleet, pair);
    const key = [standing(pair)[2], isAtRest(pair), fault?.id, situationOf(pair)].join('|');
    const group = groups.get(key) ?? { key, fault, pairs: [] };
    group.pairs.push(pair);
    groups.set(key, group);
  }
  return [...groups.values()].sort((a, b) => urgency(b) - urgency(a) || b.pairs.length - a.pairs.length);
}

/** @param {Group} group */
export const isFoldable = ({ pairs }) => pairs.length > MOST_UNFOLDED;

/** @param {Group} group @param {boolean} isFolded */
export function groupHeading(group, isFolded) {
  const { key, fault, pairs } = group;
  const [shape, severity, words] = standing(pairs[0]);
  const { text, next } = summaryOf(pairs[0]);
  const others =
    pairs.length > 1
      ? ` The same applies to the other ${pairs.length > 2 ? plural(pairs.length - 1, 'pair') : 'pair'}.`
      : '';
  const explanation = pairs[0].unreachable.length ? next : `${text} ${next}${others}`;
  return h(
    'div.pair-group',
    {},
    icon(shape, severity, 16),
    h(
      'div',
      {},
      h(
        'p',
        {},
        h('strong', {}, `${words}: ${plural(pairs.length, 'pair')}.`),
        fault && [' ', withCode(closed(fault.title)), faultLink(fault)],
      ),
      !isAtRest(pairs[0]) && h('p.muted', {}, withCode(explanation)),
    ),
    isFoldable(group) &&
      h(
        'button.small',
        { type: 'button', 'data-group': key, 'aria-expanded': String(!isFolded) },
        isFolded ? 'List pairs' : 'Hide pairs',
      ),
  );
}
