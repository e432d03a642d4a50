// Lines of history: events and decisions.

import { h, icon } from './dom.js';
import { clock, closed, known, sentence, subjectWords } from './format.js';

// `entries` with `more` in their places: by id, newest first, none twice, at most `most`.
export function merged(entries, more, most = Infinity) {
  const byId = new Map([...entries, ...more].map((entry) => [entry.id, entry]));
  return [...byId.values()].sort((a, b) => b.id - a.id).slice(0, most);
}

// A decision about the fleet; the ledger also says who came and went, and what became of users and tokens.
export const aboutFleet = (entry) => !['sign-in', 'sign-out', 'accounts'].includes(entry.action);

// `about`: whom the list was filtered for, "" for all. An empty list of one name says nothing of the others.
export function eventsList(entries, about = '') {
  if (!entries.length) return h('p.empty', {}, about ? `No event about ${subjectWords(about)}.` : 'No events yet.');
  return h('ol.history', { 'data-key': 'list' }, entries.map(eventLine));
}

function eventLine(entry) {
  const severity = known(entry.severity);
  return h(
    'li',
    { 'data-key': entry.id },
    when(entry.at),
    icon(severity === 'ok' ? 'up' : severity, severity, 14),
    h(
      'p',
      {},
      h('strong', {}, subjectWords(entry.subject)),
      ` ${closed(entry.text)} `,
      h('span.muted', {}, entry.source === entry.subject ? entry.kind : `${entry.kind}, from ${entry.source}`),
    ),
  );
}

export function ledgerList(entries, about = '') {
  if (!entries.length) return h('p.empty', {}, about ? `No decision about ${subjectWords(about)}.` : 'No decision yet.');
  return h('ol.history.decisions', { 'data-key': 'list' }, entries.map((entry) => ledgerLine(entry)));
}

// Decisions within this time, of one kind and by one decider, are one fault's.
const TOGETHER_S = 15;
const FOLD_FROM = 4;

// The newest `most` lines, where a run of like decisions is one line.
export function foldedLedger(entries, most) {
  const runs = [];
  for (const entry of entries) {
    const last = runs.at(-1)?.at(-1);
    if (last && last.action === entry.action && last.who === entry.who && entry.subject.includes('--') && last.at - entry.at < TOGETHER_S) runs.at(-1).push(entry);
    else runs.push([entry]);
  }
  const lines = runs.flatMap((run) => (run.length < FOLD_FROM ? run.map((entry) => [entry, 0]) : [[run[0], run.length - 1]])).slice(0, most);
  return lines.length ? h('ol.history.decisions', { 'data-key': 'list' }, lines.map(([entry, more]) => ledgerLine(entry, more))) : ledgerList([]);
}

function ledgerLine(entry, more = 0) {
  return h(
    'li',
    { 'data-key': entry.id },
    when(entry.at),
    h('span.chip', {}, entry.action),
    h(
      'div',
      {},
      h('p', {}, h('strong', {}, aboutFleet(entry) ? subjectWords(entry.subject) : entry.subject, more > 0 && ` and ${more} more`), ` ${closed(sentence(entry.reason))} `, h('span.muted', {}, `by ${entry.who}`)),
      entry.outcome && h('p.muted', {}, closed(sentence(entry.outcome))),
      entry.evidence.length > 0 &&
        h('details.why', {}, h('summary', {}, 'Evidence'), h('ul.evidence', {}, entry.evidence.map((line) => h('li', {}, line)))),
    ),
  );
}

export function when(at) {
  return h('time', { datetime: new Date(at * 1000).toISOString(), title: new Date(at * 1000).toISOString() }, clock(at));
}

// Both, as one line of time, newest first.
export function timeline(events, ledger) {
  const lines = [
    ...events.map((entry) => [entry.at, 'e', entry.id, eventLine(entry)]),
    ...ledger.map((entry) => [entry.at, 'l', entry.id, ledgerLine(entry)]),
  ].sort(([a], [b]) => b - a);
  if (!lines.length) return h('p.empty', {}, 'No events or decisions yet.');
  return h(
    'ol.history.timeline',
    { 'data-key': 'list' },
    lines.map(([, kind, id, line]) => {
      line.dataset.key = kind + id;
      return line;
    }),
  );
}
