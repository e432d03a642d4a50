// The times at which an incident's cause occurred.

import { since } from './ages.js';
import { h, icon } from './dom.js';
import { duration, known } from './format.js';
import { when } from './history.js';

const MOST_UNFOLDED = 5;

/** Return whether a recurring incident is between two occurrences. @param {Api.IncidentView} incident */
export const isDormant = ({ state, recurring, troubles }) => state === 'open' && recurring && troubles.every(({ over }) => over);

/** @param {Api.IncidentView} incident @param {number} heard when the page received the incident */
export function occurrenceList({ occurrences, times }, heard) {
  const rows = occurrences.toReversed().map(({ at, lasted_s: lastedS, severity, ongoing }) =>
    h('li', {}, when(at), icon(known(severity), known(severity), 14), h('span', {}, ongoing ? ['Ongoing for ', since(lastedS, heard)] : `Lasted ${duration(Math.max(lastedS, 1))}`, severity === 'critical' && ', critical')),
  );
  const folded = rows.slice(MOST_UNFOLDED);
  return [
    h('ol.history', {}, rows.slice(0, MOST_UNFOLDED)),
    folded.length > 0 && h('details.consequences', { 'data-key': 'earlier' }, h('summary', {}, `Show ${folded.length} more`), h('ol.history', {}, folded), times > rows.length && h('p.muted', {}, `Only the latest ${rows.length} are kept.`)),
  ];
}

/** Return the periods that a chart marks for an incident. @param {Api.IncidentView} incident @param {string} words */
export function incidentSpans({ at, began_at: beganAt, ended_at: endedAt, worst, occurrences }, words) {
  if (occurrences.length < 2) return [{ from: Math.min(at, beganAt ?? at), until: endedAt, severity: worst, words }];
  return occurrences.map((one) => ({ from: one.at, until: one.ongoing ? null : one.at + one.lasted_s, severity: one.severity, words }));
}
