// What there is to say of incidents and of the verdicts in them, from their views; see views.py.

import { since } from './ages.js';
import { h, icon, withCode } from './dom.js';
import { atMost, closed, duration, known, sentence, subjectWords } from './format.js';
import { when } from './history.js';
import { named } from './store.js';

export const incidentUrl = (id) => `/incidents/${id}`;

const pairOf = (subject) => subject.split('/')[0];

// Where a verdict's subject has a page: one of the fleet's pairs, or one of its paths, or one of its nodes.
export function subjectLink(subject, fleet) {
  const name = pairOf(subject);
  if (fleet && named(fleet.pairs, name)) return h('a', { href: `/pairs/${encodeURIComponent(name)}` }, subjectWords(subject));
  return fleet?.nodes.some((node) => node.name === subject) ? h('a', { href: `/nodes/${encodeURIComponent(subject)}` }, subject) : subject;
}

// How it stands: "open for 3 min", "ended after 5 min".
export function standing(incident, heard) {
  if (incident.state === 'open') return ['open for ', since(incident.duration_s, heard)];
  if (incident.state === 'merged') return ['part of ', h('a', { href: incidentUrl(incident.merged_into) }, `incident ${incident.merged_into}`)];
  const after = ` after ${duration(incident.duration_s)}`;
  return incident.state === 'resolved' ? [`resolved by ${incident.resolved_by}${after}`] : [`ended${after}`];
}

export const severityOf = (incident) => (incident.state === 'open' ? known(incident.severity) : 'ok');

export function incidentList(incidents, none, heard) {
  if (!incidents.length) return h('p.empty', {}, none);
  return h('ul.incident-lines', { 'data-key': 'list' }, incidents.map((one) => line(one, heard)));
}

// How many of its verdicts are its cause; what an older controller wrote tells it by those that are listed.
export const causesOf = (one) => one.causes_total ?? one.troubles.filter((trouble) => trouble.is_cause).length;

function line(one, heard) {
  const severity = severityOf(one);
  return h(
    'li',
    { 'data-key': one.id },
    icon(severity, severity, 18),
    h(
      'div',
      {},
      h('p', {}, one.state !== 'open' && h('span.muted', {}, 'Closed: '), h('a.title', { href: incidentUrl(one.id) }, closed(sentence(one.title, one.subject))), ' ', h('span.muted', {}, `#${one.id} · ${known(one.worst)} · `, ...standing(one, heard))),
      h(
        'p.muted',
        {},
        'Began at ',
        when(one.at),
        '. ',
        one.did ? `${closed(sentence(one.did))} ` : 'vagus moved no traffic. ',
        one.acknowledged_by && one.state === 'open' && `${one.acknowledged_by} is on it.`,
      ),
    ),
  );
}

// No icon is worse than `limit`: a link that is down counts as critical on its own, even if its traffic has moved.
export function troubleList(troubles, fleet, heard, limit) {
  return h('ul.incident-lines', {}, troubles.map((one) => trouble(one, fleet, heard, limit)));
}

function trouble(one, fleet, heard, limit) {
  const severity = one.over ? 'ok' : atMost(known(one.severity), limit);
  return h(
    'li',
    { 'data-key': `${one.kind} ${one.subject}` },
    icon(severity, severity, 16),
    h(
      'div',
      {},
      h('p', { class: one.over ? 'over' : null }, h('strong', {}, one.kind === 'quorum' ? 'etcd' : one.kind === 'controller' ? 'The controller' : subjectLink(one.subject, fleet)), ' ', h('span.muted', {}, one.over ? 'has recovered' : ['has had this problem for ', since(one.since_s, heard), ':'])),
      h('p', { class: one.over ? 'over' : null }, withCode(closed(one.over ? `Before that, vagus reported “${one.reason}”` : sentence(one.reason, one.subject)))),
    ),
  );
}
