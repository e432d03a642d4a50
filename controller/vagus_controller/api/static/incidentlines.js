// What there is to say of incidents and of the verdicts in them, from their views; see views.py.

import { since } from './ages.js';
import { h, icon, withCode } from './dom.js';
import { remarks } from './faultlist.js';
import { atMost, closed, duration, known, plural, sentence, subjectWords } from './format.js';
import { ignoreButton } from './health.js';
import { when } from './history.js';
import { labelOf } from './labels.js';
import { isDormant } from './occurrences.js';
import { named } from './store.js';

export const incidentUrl = (id) => `/incidents/${id}`;

const pairOf = (subject) => subject.split('/')[0];

// Where a verdict's subject has a page: one of the fleet's pairs, or one of its paths, or one of its nodes.
export function subjectLink(subject, fleet) {
  const name = pairOf(subject);
  if (fleet && named(fleet.pairs, name))
    return h('a', { href: `/pairs/${encodeURIComponent(name)}` }, subjectWords(subject));
  return fleet?.nodes.some((node) => node.name === subject)
    ? h('a', { href: `/nodes/${encodeURIComponent(subject)}` }, labelOf(subject))
    : subject;
}

// In the records of releases before 0.10, the cause can begin before `at`.
export const startOf = ({ at, began_at: beganAt }) => Math.min(at, beganAt ?? at);

export function describeStart(incident) {
  const { recurring, occurrences } = incident;
  return [
    'Began at ',
    when(startOf(incident)),
    recurring && occurrences.length > 1 && [', and last occurred at ', when(occurrences.at(-1).at)],
  ];
}

// How it stands: "open for 3 min", "ended after 5 min".
export function standing(incident, heard) {
  const lastedS = incident.at - startOf(incident) + incident.duration_s;
  const onAndOff =
    incident.reopened > 0 && incident.duration_s - (incident.lasted_s ?? Infinity) > 1 ? ' on and off' : '';
  if (incident.state === 'open') return ['open for ', since(lastedS, heard), onAndOff];
  if (incident.state === 'merged')
    return ['part of ', h('a', { href: incidentUrl(incident.merged_into) }, `incident ${incident.merged_into}`)];
  const after = ` after ${duration(lastedS)}${onAndOff}`;
  return incident.state === 'resolved' ? [`resolved by ${incident.resolved_by}${after}`] : [`ended${after}`];
}

// A merged incident has not recovered: its problems went on in another one.
export const severityOf = ({ state, severity }) =>
  state === 'open' ? known(severity) : state === 'merged' ? 'info' : 'ok';

// In a list, a closed incident that was critical keeps that icon.
export function listIcon(one) {
  const severity = one.state !== 'open' && one.worst === 'critical' ? 'critical' : severityOf(one);
  return icon(severity, severity, 18);
}

// Move each merged incident into the `parts` of the one that took it, if that one is among `incidents` too.
export function foldMerged(incidents) {
  const byId = new Map(incidents.map((one) => [one.id, { ...one, parts: [] }]));
  return [...byId.values()].filter((one) => {
    const chain = new Set([one]);
    for (const each of chain)
      if (each.state === 'merged' && byId.has(each.merged_into)) chain.add(byId.get(each.merged_into));
    const taker = [...chain].at(-1);
    if (taker !== one) taker.parts.push(one);
    return taker === one;
  });
}

export function incidentList(incidents, none, heard) {
  if (!incidents.length) return h('p.empty', {}, none);
  return h(
    'ul.incident-lines',
    { 'data-key': 'list' },
    incidents.map((one) => line(one, heard)),
  );
}

// How many of its verdicts are its cause; what an older controller wrote tells it by those that are listed.
export const causesOf = (one) => one.causes_total ?? one.troubles.filter((trouble) => trouble.is_cause).length;

function line(one, heard) {
  const severity = isDormant(one) ? severityOf(one) : known(one.worst);
  return h(
    'li',
    { 'data-key': one.id },
    listIcon(one),
    h(
      'div',
      {},
      h('p', {}, h('a.title', { href: incidentUrl(one.id) }, withCode(closed(sentence(one.title, one.subject))))),
      h(
        'p',
        {},
        remarks([
          describeStart(one),
          standing(one, heard),
          one.state === 'open' && severity === one.severity ? severity : `was ${severity}`,
          `#${one.id}`,
        ]),
      ),
      h(
        'p.muted',
        {},
        isDormant(one) && 'The last occurrence has ended. ',
        one.did && withCode(`${closed(sentence(one.did))} `),
        one.acknowledged_by && one.state === 'open' && `${one.acknowledged_by} is on it.`,
      ),
      one.parts?.length > 0 &&
        h(
          'details.fold',
          {},
          h('summary', {}, `Includes ${plural(one.parts.length, 'merged incident')}`),
          incidentList(one.parts, '', heard),
        ),
    ),
  );
}

export const isMachineFault = ({ kind }) => kind === 'machine';

// Return the rows of `faultList` for an incident's machine faults. Records from before release 0.7 have only a `reason`.
export function machineRows(incident, fleet) {
  // Checks that fail together share one title, which is out of date once they have recovered.
  const isCompanion = (one) => !one.is_cause && one.name?.startsWith('check:') && one.state === incident.cause.state;
  const shown = incident.troubles.filter((one) => !(isCompanion(one) && one.over));
  const repeatsCause = (one) => isCompanion(one) && one !== shown.find((other) => other.title === one.title);
  const faults = incident.troubles.filter((one) => isMachineFault(one) && !repeatsCause(one));
  return faults.map((one) => {
    const node = named(fleet.nodes, one.subject);
    const isOver = one.over || incident.state === 'over';
    const detail = one.title ? one.detail : sentence(one.reason, one.subject);
    // A rule with a pattern, or one for the whole subject, may ignore the fault too.
    const rule =
      node?.ignored_faults.find(({ code, subject }) => code === one.state && subject === one.name && isOver)?.rule ||
      (node?.ignored.includes(one.name) ? one.name : one.rule);
    const isIgnored = node?.ignored.includes(rule);
    return {
      key: `${one.subject} ${one.state} ${one.name}`,
      severity: isIgnored || isDormant(incident) ? 'info' : isOver ? 'ok' : one.severity,
      // The page's heading already names the cause.
      title:
        one.title !== incident.title && !(incident.recurring && one.is_cause)
          ? one.title
          : faults.length > 1
            ? 'Cause'
            : '',
      facts: [
        one.is_cause && causesOf(incident) === 1 ? describeStart(incident) : describeOwnStart(one, incident),
        isIgnored ? 'ignored' : isOver && incident.state === 'open' && !isDormant(incident) && 'ended',
        node &&
          one.is_cause &&
          h('a', { href: `/nodes/${encodeURIComponent(node.name)}` }, `Show ${labelOf(node.name)}`),
      ],
      detail: detail && (isOver || incident.state !== 'open') ? `At the time: ${detail}` : detail,
      advice: isOver || isIgnored ? '' : one.advice,
      button: node && ignoreButton(node, { rule, subject: one.name, title: one.title }),
    };
  });
}

// `since_s` counts up to the moment at which the record was made, which is known only while the incident is open.
function describeOwnStart(one, { state, at, duration_s: durationS, troubles }) {
  if (state === 'open') return [one.is_cause ? 'Since ' : 'Followed at ', when(at + durationS - one.since_s)];
  const laterS = troubles.find((other) => other.is_cause)?.since_s - one.since_s;
  return !one.is_cause && laterS >= 1 && `Followed ${duration(laterS)} later`;
}

// No icon is worse than `limit`: a link that is down counts as critical on its own, even if its traffic has moved.
export function troubleList(troubles, fleet, heard, limit, mayReturn = false, isClosed = false) {
  return h(
    'ul.incident-lines',
    {},
    troubles.map((one) => trouble(one, fleet, heard, limit, mayReturn, isClosed)),
  );
}

const describeEnd = (one, mayReturn) =>
  one.recovered === false ? 'was not seen to recover' : mayReturn ? 'is fine for now' : 'has recovered';

function trouble(one, fleet, heard, limit, mayReturn, isClosed) {
  const severity = one.over ? 'ok' : atMost(known(one.severity), limit);
  return h(
    'li',
    { 'data-key': `${one.kind} ${one.subject}` },
    icon(severity, severity, 16),
    h(
      'div',
      {},
      h(
        'p',
        { class: one.over ? 'over' : null },
        h(
          'strong',
          {},
          one.kind === 'quorum'
            ? 'etcd'
            : one.kind === 'controller'
              ? 'The controller'
              : subjectLink(one.subject, fleet),
        ),
        ' ',
        h(
          'span.muted',
          {},
          one.over
            ? describeEnd(one, mayReturn)
            : isClosed
              ? 'still had this problem when the incident was closed:'
              : ['has had this problem for ', since(one.since_s, heard), ':'],
        ),
      ),
      h(
        'p',
        { class: one.over ? 'over' : null },
        withCode(closed(one.over ? `Before that, vagus reported “${one.reason}”` : sentence(one.reason, one.subject))),
      ),
    ),
  );
}
