// Lists the incidents of a large fleet. Nodes with the same fault share one entry, which links to their incidents.

import { h, withCode } from './dom.js';
import { closed, plural, sentence } from './format.js';
import { incidentList, listIcon } from './incidentlines.js';

// Fewer incidents than this get a line each.
const MIN_GROUP = 3;

/**
 * Return a key that is the same for incidents in which nodes have the same fault, at any stage of that fault.
 * @param {Api.IncidentView} incident
 */
export function faultKey({ id, cause, troubles }) {
  if (cause.kind === 'liveness' || cause.kind === 'load') return cause.kind;
  if (cause.scope !== 'node') return String(id);
  return [
    cause.kind,
    cause.kind === 'link' ? cause.path : cause.state,
    troubles.find((trouble) => trouble.is_cause)?.name,
  ].join('\n');
}

/**
 * Return the list of `incidents`, in their order. A group stands where its first incident would.
 * @param {Api.IncidentView[]} incidents
 * @param {string} none the text for an empty list
 * @param {number} heard when the page received the incidents
 */
export function groupedList(incidents, none, heard) {
  /** @type {Map<string, Api.IncidentView[]>} */
  const groups = new Map();
  for (const one of incidents) {
    const key = one.cause.scope === 'node' ? [faultKey(one), one.cause.state, one.severity].join('\n') : String(one.id);
    if (!groups.get(key)?.push(one)) groups.set(key, [one]);
  }
  if (!groups.size) return incidentList([], none, heard);
  const entries = [...groups].flatMap(([key, same]) =>
    same.length < MIN_GROUP ? [...incidentList(same, '', heard).children] : [groupLine(key, same)],
  );
  return h('ul.incident-lines', { 'data-key': 'list' }, entries);
}

/** @param {string} key @param {Api.IncidentView[]} same */
function groupLine(key, same) {
  const [first] = same;
  const acknowledged = same.filter((one) => one.state === 'open' && one.acknowledged_by).length;
  const title = `${sentence(first.title, first.subject)}, and the same in ${plural(same.length - 1, 'more incident')}`;
  return h(
    'li',
    { 'data-key': key },
    listIcon(first),
    h(
      'div',
      {},
      h('p', {}, h('a.title', { href: `/incidents?like=${first.id}` }, withCode(closed(title)))),
      acknowledged > 0 && h('p.muted', {}, `${acknowledged} of ${same.length} are acknowledged.`),
    ),
  );
}
