// Draws the top of the fleet page: the worst fault with its advice, then one row for each other fault.

import { since } from './ages.js';
import { h, icon, redraw, withCode } from './dom.js';
import { closed, known, plural } from './format.js';
import { MOODS } from './shell.js';
import { faultLink } from './summary.js';

// Maximum number of extra fault rows shown unfolded. More would push the fleet below the fold.
const MOST_ROWS = 2;

/**
 * @param {HTMLElement} target
 * @param {Api.FleetView} fleet
 */
export function drawHeadline(target, fleet) {
  const severity = known(fleet.severity);
  const [first, ...rest] = fleet.faults;
  // Leave out pauses, which are shown in separate rows with buttons.
  const others = rest.filter(({ kind }) => kind !== 'pause');
  const empty = fleet.nodes.length ? '' : firstStep();
  const signature = JSON.stringify(fleet.faults, (key, value) => (key === 'since_s' && value !== null ? Math.round(fleet.heard / 5000 - value / 5) : value));
  redraw(target, [severity, fleet.summary, signature, empty], () => [
    icon(severity, severity, 36),
    h(
      'div.headline-words',
      {},
      h('h1', { 'aria-live': 'polite' }, closed(first?.text ?? fleet.summary)),
      h(
        'p.advice',
        {},
        h(`span.mood.${severity}`, {}, Reflect.get(MOODS, severity), severity !== 'info' && first?.since_s != null && [' for ', since(first.since_s, fleet.heard, 'duration')]),
        ' ',
        h('strong', {}, 'What to do: '),
        withCode(first?.advice || empty || 'nothing.'),
        first && faultLink(first),
      ),
      others.length > 0 && rows(others.slice(0, MOST_ROWS)),
      others.length > MOST_ROWS && h('details.more-faults', { 'data-key': 'more' }, h('summary', {}, plural(others.length - MOST_ROWS, 'more fault')), rows(others.slice(MOST_ROWS))),
    ),
  ]);
}

const firstStep = () =>
  document.body.dataset.joins === 'yes' ? 'Add your first node: “Add node” gives you a line to paste on it.' : 'Set up an agent on a node; it appears here with its first report.';

/** @param {Api.FaultView[]} faults */
function rows(faults) {
  const row = (/** @type {Api.FaultView} */ fault) =>
    h('li', {}, icon(known(fault.severity), known(fault.severity), 16), h('p', {}, h('strong', {}, closed(fault.text)), ' ', withCode(fault.advice), faultLink(fault)));
  return h('ul.faults', {}, faults.map(row));
}
