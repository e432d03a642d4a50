// The times at which an incident's cause occurred.

import { since } from './ages.js';
import { h, icon, withCode } from './dom.js';
import { closed, duration, known, sentence } from './format.js';
import { when } from './history.js';

const MOST_UNFOLDED = 5;
const MOST_PHASES = 12;

/** Return whether a recurring incident is between two occurrences. @param {Api.IncidentView} incident */
export const isDormant = ({ state, recurring, troubles }) =>
  state === 'open' && recurring && troubles.every(({ over }) => over);

/** Return the phases as a list in words, with the critical ones in bold. @param {Api.PhaseView[]} phases @param {number} heard */
function phaseWords(phases, heard) {
  const shown = phases
    .slice(-MOST_PHASES)
    .map(({ label, lasted_s: lastedS, severity, ongoing }) =>
      h(
        severity === 'critical' ? 'strong' : 'span',
        {},
        `${label} `,
        ongoing ? [since(lastedS, heard), ' so far'] : duration(Math.max(lastedS, 1)),
      ),
    );
  return [phases.length > MOST_PHASES && '…, ', shown.map((phase, index) => [index > 0 && ', ', phase]), '.'];
}

/** Return the line with the phases of the latest occurrence, if it has any. @param {Api.IncidentView} incident @param {number} heard */
export function phaseLine({ occurrences }, heard) {
  const phases = occurrences.at(-1)?.phases ?? [];
  return (
    phases.length > 0 &&
    h(
      'p',
      { 'data-key': 'phases' },
      occurrences.length > 1 ? 'Phases of the latest occurrence: ' : 'Phases: ',
      phaseWords(phases, heard),
    )
  );
}

/** @param {Api.OccurrenceView} occurrence @param {string} subject @param {number} heard */
function occurrenceRow(
  { at, lasted_s: lastedS, severity, ongoing, title, did, acknowledged_by: who, phases },
  subject,
  heard,
) {
  const story = [title, did, who && `acknowledged by ${who}`]
    .filter(Boolean)
    .map((words) => closed(sentence(words, subject)));
  return h(
    'li',
    {},
    when(at),
    icon(known(severity), known(severity), 14),
    h(
      'div',
      {},
      h(
        'p',
        {},
        ongoing ? ['Ongoing for ', since(lastedS, heard)] : `Lasted ${duration(Math.max(lastedS, 1))}`,
        severity === 'critical' && ', critical',
        phases?.length > 0 && [': ', phaseWords(phases, heard)],
      ),
      story.length > 0 && h('p.muted', {}, withCode(story.join(' '))),
    ),
  );
}

/** @param {Api.IncidentView} incident @param {number} heard when the page received the incident */
export function occurrenceList({ occurrences, times, subject }, heard) {
  const rows = occurrences.toReversed().map((one) => occurrenceRow(one, subject, heard));
  const folded = rows.slice(MOST_UNFOLDED);
  return [
    h('ol.history', {}, rows.slice(0, MOST_UNFOLDED)),
    folded.length > 0 &&
      h(
        'details.consequences',
        { 'data-key': 'earlier' },
        h('summary', {}, `Show ${folded.length} more`),
        h('ol.history', {}, folded),
        times > rows.length && h('p.muted', {}, `Only the latest ${rows.length} are kept.`),
      ),
  ];
}

/** Return the periods that a chart marks for an incident. @param {Api.IncidentView} incident @param {string} words */
export function incidentSpans({ at, began_at: beganAt, ended_at: endedAt, worst, occurrences }, words) {
  if (occurrences.length < 2) return [{ from: Math.min(at, beganAt ?? at), until: endedAt, severity: worst, words }];
  return occurrences.map((one) => ({
    from: one.at,
    until: one.ongoing ? null : one.at + one.lasted_s,
    severity: one.severity,
    words,
  }));
}
