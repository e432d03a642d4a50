// Draws the top of the fleet page: the worst fault with its advice, then one row for each other fault.

import { since } from './ages.js';
import { foldedAdvice, phone, withCommands } from './commands.js';
import { h, icon, redraw, withCode } from './dom.js';
import { faultFacts, remarks } from './faultlist.js';
import { acknowledgedBy, details, healthFaultOf, inOrder, isLastKnown, machineOf } from './faults.js';
import { closed, known, plural, sentence } from './format.js';
import { ignoreButton } from './health.js';
import { labelOf } from './labels.js';
import { nodeUrl } from './nodes.js';
import { MOODS } from './shell.js';
import { named } from './store.js';
import { faultLink } from './summary.js';

// Maximum number of extra fault rows shown unfolded. More would push the fleet below the fold.
const MOST_ROWS = 2;
// Maximum number of folded rows. The Incidents page has the rest.
const MOST_FOLDED = 30;
// A machine with more faults than this gets one row for all but its worst, so that it cannot hide other nodes' faults.
const MOST_OF_A_MACHINE = 3;

/**
 * @param {HTMLElement} target
 * @param {Api.FleetView} fleet
 */
export function drawHeadline(target, fleet) {
  const severity = known(fleet.severity);
  const faults = inOrder(fleet, fleet.faults);
  const [first] = faults;
  const empty = fleet.nodes.length ? '' : firstStep();
  const signature = JSON.stringify(faults, (key, value) =>
    key === 'since_s' && value !== null ? Math.round(fleet.heard / 5000 - value / 5) : value,
  );
  const extras = faults
    .map((fault) => [acknowledgedBy(fleet, fault), Object.values(ruleButtonOf(fleet, fault)?.dataset ?? {})])
    .join();
  const ignored = fleet.nodes.flatMap((node) => node.ignored_faults.map((fault) => ({ node, fault })));
  redraw(
    target,
    [
      phone.matches,
      severity,
      fleet.summary,
      signature,
      extras,
      empty,
      ignored.map(({ fault }) => [fault.title, fault.rule]).join(),
    ],
    () => {
      const others = otherRows(fleet, faults);
      const folded = others.slice(MOST_ROWS, MOST_ROWS + MOST_FOLDED);
      const rest = countFaults(others.slice(MOST_ROWS + MOST_FOLDED));
      const advice = first?.advice || empty;
      const remedy = foldedAdvice(advice, others.length > 0 && Boolean(first.advice));
      const who = first && acknowledgedBy(fleet, first);
      return [
        icon(severity, severity, 36),
        h(
          'div.headline-words',
          {},
          h('h1', { 'aria-live': 'polite' }, withCode(closed(first?.text ?? fleet.summary))),
          // The heading of a healthy fleet already says that all is well.
          (severity !== 'ok' || advice) &&
            h(
              'p.advice',
              {},
              h(
                `span.mood.${severity}`,
                {},
                Reflect.get(MOODS, severity),
                severity !== 'info' &&
                  first?.since_s != null && [' for ', since(first.since_s, fleet.heard, 'duration')],
              ),
              advice && !remedy && h('span.next-step', {}, ' ', h('strong', {}, 'What to do: '), withCommands(advice)),
              who && h('span.muted', {}, ` ${who} is on it.`),
              first && [faultLink(first), ' ', ruleButtonOf(fleet, first)],
              ' ',
              remedy,
            ),
          others.length > 0 && h('ul.faults', {}, others.slice(0, MOST_ROWS)),
          others.length > MOST_ROWS &&
            h(
              'details.fold.more-faults',
              { 'data-key': 'more' },
              h('summary', {}, plural(countFaults(others.slice(MOST_ROWS)), 'more fault')),
              h('ul.faults', {}, folded),
              rest > 0 && h('a', { href: '/incidents' }, `${rest} more under Incidents`),
            ),
          ignored.length > 0 && ignoredList(ignored),
        ),
      ];
    },
  );
}

const firstStep = () =>
  document.body.dataset.joins === 'yes'
    ? 'Add your first node: “Add node” gives you a line to paste on it.'
    : 'Set up an agent on a node; it appears here with its first report.';

/** @param {Api.FleetView} fleet @param {Api.FaultView} fault */
function ruleButtonOf(fleet, fault) {
  const node = machineOf(fault) && named(fleet.nodes, machineOf(fault));
  const own = node && healthFaultOf(node, fault);
  return (own && ignoreButton(node, own)) || null;
}

/** @param {{node: Api.NodeView, fault: Api.HealthFaultView}[]} ignored */
function ignoredList(ignored) {
  const rows = ignored
    .slice(0, MOST_FOLDED)
    .map(({ node, fault }) =>
      h(
        'li',
        {},
        icon('info', 'info', 16),
        h(
          'p',
          {},
          h('a', { href: nodeUrl(node.name) }, withCode(sentence(fault.title, node.name))),
          ' ',
          ignoreButton(node, fault),
        ),
      ),
    );
  const rest = ignored.length - rows.length;
  return h(
    'details.fold.more-faults',
    { 'data-key': 'ignored' },
    h('summary', {}, plural(ignored.length, 'ignored fault')),
    h('ul.faults', {}, rows),
    rest > 0 && h('p.muted', {}, `${rest} more are on their nodes' pages.`),
  );
}

/** @param {HTMLElement[]} rows */
const countFaults = (rows) => rows.reduce((sum, { dataset }) => sum + Number(dataset.faults ?? 1), 0);

/**
 * Return the rows for all faults but the first. Pauses are left out, because they have rows of their own with buttons.
 * @param {Api.FleetView} fleet @param {Api.FaultView[]} faults
 */
function otherRows(fleet, faults) {
  return faults.slice(1).flatMap((fault) => {
    if (fault.kind === 'pause') return [];
    const node = machineOf(fault);
    const same = node ? faults.filter((other) => machineOf(other) === node) : [];
    const sign = icon(known(fault.severity), known(fault.severity), 16);
    if (same.length > MOST_OF_A_MACHINE && fault !== same[0]) {
      const more = h(
        'p',
        {},
        h(
          'strong',
          {},
          h('a', { href: nodeUrl(node) }, `${plural(same.length - 1, 'more fault')} on ${labelOf(node)}`),
        ),
      );
      return fault === same[1] ? [h('li', { 'data-key': node, 'data-faults': same.length - 1 }, sign, more)] : [];
    }
    const facts = remarks(faultFacts(fleet, fault, fleet.heard, details(fault)));
    const advice = isLastKnown(fleet, fault) ? '' : fault.advice;
    return [
      h(
        'li',
        { 'data-key': fault.id },
        sign,
        h(
          'p',
          {},
          h('strong', {}, withCode(closed(fault.text))),
          ' ',
          facts,
          ' ',
          ruleButtonOf(fleet, fault),
          ' ',
          foldedAdvice(advice, true),
        ),
      ),
    ];
  });
}
