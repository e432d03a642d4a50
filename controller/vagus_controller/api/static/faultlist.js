// A list of faults, one row each, with its time, its advice and its Ignore button.

import { since } from './ages.js';
import { h, icon, withCode } from './dom.js';
import { acknowledgedBy, details, healthFaultOf, inOrder, isLastKnown } from './faults.js';
import { closed, known, plural, sentence } from './format.js';
import { ignoreButton } from './health.js';
import { whatToDo } from './summary.js';

// More rows than this would push the rest of the page out of sight, so they are folded.
const MOST_ROWS = 5;

/**
 * `facts` are short remarks beside the title, such as the time.
 * @typedef {{key: string, severity: string, title: string, facts: unknown[], detail?: string, advice?: string, button?: unknown}} Row
 */

/** @param {unknown[]} facts */
export const remarks = (facts) =>
  h(
    'span.muted.remarks',
    {},
    facts.filter(Boolean).map((fact, index) => [index > 0 && ' · ', h('span', {}, fact)]),
  );

/** @param {Row} row */
function faultRow({ key, severity, title, facts, detail, advice, button }) {
  return h(
    'li',
    { 'data-key': key },
    icon(known(severity), known(severity), 18),
    h('p.fault-head', {}, title && [h('strong', {}, withCode(sentence(title))), ' '], remarks(facts)),
    h('div.fault-body', {}, detail && h('p', {}, withCode(closed(detail))), whatToDo(advice)),
    button,
  );
}

/** @param {Row[]} rows the most urgent first */
export function faultList(rows) {
  const shown = rows.length > MOST_ROWS + 1 ? MOST_ROWS : rows.length;
  const list = (/** @type {Row[]} */ part) => h('ul.fault-list', {}, part.map(faultRow));
  return (
    rows.length > 0 &&
    h(
      'section.card.fault-card',
      { 'aria-label': 'Faults', 'data-key': 'faults' },
      list(rows.slice(0, shown)),
      shown < rows.length &&
        h('details.fold', {}, h('summary', {}, plural(rows.length - shown, 'more fault')), list(rows.slice(shown))),
    )
  );
}

/**
 * Return a fault's age, who acknowledged it, and the link to its details.
 * @param {Api.FleetView} fleet
 * @param {{since_s: number | null, incident: number | null}} fault
 * @param {number} heard when the page received the fault
 * @param {{href: string, words: string} | null} link
 */
export function faultFacts(fleet, fault, heard, link) {
  const who = acknowledgedBy(fleet, fault);
  return [
    fault.since_s !== null && ['Began ', since(fault.since_s, heard, 'ago')],
    who && `${who} is on it`,
    link && link.href !== location.pathname && h('a', { href: link.href }, link.words),
  ];
}

/**
 * Return the rows of a node's page: its own faults, the `related` faults of the fleet, and its ignored faults.
 * @param {Api.FleetView} fleet @param {Api.NodeView} node @param {Api.FaultView[]} own @param {Api.FaultView[]} related
 * @returns {Row[]}
 */
export function nodeRows(fleet, node, own, related) {
  const ofMachine = (/** @type {Api.HealthFaultView} */ fault) => ({
    ...fault,
    key: `${fault.code} ${fault.subject}`,
    facts: faultFacts(
      fleet,
      fault,
      node.heard,
      fault.incident === null ? null : { href: `/incidents/${fault.incident}`, words: `Incident ${fault.incident}` },
    ),
    button: ignoreButton(node, fault),
  });
  const ofIgnored = (/** @type {Api.HealthFaultView} */ fault) => ({
    ...ofMachine(fault),
    key: `ignored ${fault.code} ${fault.subject}`,
    severity: 'info',
    title: `Ignored: ${fault.title}`,
    detail: [!node.stale && fault.detail, fault.rule && `The rule covers ${node.coverage[fault.rule]}.`]
      .filter(Boolean)
      .join(' '),
    advice: '',
  });
  const ofFleet = (/** @type {Api.FaultView} */ fault) => ({
    ...fault,
    key: fault.id,
    title: isLastKnown(fleet, fault) ? `Last known: ${fault.text}` : fault.text,
    detail:
      fault.kind === 'liveness' && own.includes(fault) && !Object.hasOwn(fault.label_by_node, node.name)
        ? sentence(node.liveness.reason)
        : '',
    advice: isLastKnown(fleet, fault) ? '' : adviceFor(node.name, fault),
    facts: faultFacts(fleet, fault, fleet.heard, details(fault)),
  });
  const newestFirst = node.health.toSorted((a, b) => (a.since_s ?? 0) - (b.since_s ?? 0));
  const rows = inOrder(fleet, [
    ...own.filter((fault) => !healthFaultOf(node, fault)).map(ofFleet),
    ...newestFirst.map(ofMachine),
  ]);
  // A fault and its consequences share an incident, and stay together.
  const together = new Set(
    rows.flatMap((row) =>
      row.incident === null
        ? [row]
        : causeFirst(
            fleet,
            rows.filter(({ incident }) => incident === row.incident),
          ),
    ),
  );
  return [...together, ...related.map(ofFleet), ...node.ignored_faults.map(ofIgnored)];
}

/**
 * @template {{incident: number | null, code?: string}} T
 * @param {Api.FleetView} fleet @param {T[]} rows the rows of one incident
 */
function causeFirst(fleet, rows) {
  const cause = fleet.incidents.find(({ id }) => id === rows[0].incident)?.cause.state;
  const isEffect = (/** @type {T} */ { code }) => Number(code !== undefined && code !== cause);
  return rows.sort((a, b) => isEffect(a) - isEffect(b));
}

/**
 * Return the advice that belongs on a node's page. A fault that only other nodes cause has none.
 * @param {string} node @param {Api.FaultView} fault
 */
const adviceFor = (node, { nodes, advice, advice_by_node: byNode }) =>
  nodes.length && !nodes.includes(node) ? '' : Object.hasOwn(byNode, node) ? byNode[node] : advice;
