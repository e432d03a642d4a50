// Lines of history: events and decisions.

import { withAdvice } from './commands.js';
import { h, icon, withCode } from './dom.js';
import { clock, closed, known, plural, sentence, subjectWords } from './format.js';
import { labelOf } from './labels.js';

// `entries` with `more` in their places: by id, newest first, none twice, at most `most`.
export function merged(entries, more, most = Infinity) {
  const byId = new Map([...entries, ...more].map((entry) => [entry.id, entry]));
  return [...byId.values()].sort((a, b) => b.id - a.id).slice(0, most);
}

// A decision about the fleet; the ledger also says who came and went, and what became of users and tokens.
const aboutFleet = (entry) => !['sign-in', 'sign-out', 'accounts'].includes(entry.action);

// Trying out a check or a channel decides nothing.
export const isDecision = (entry) => aboutFleet(entry) && !['test', 'trial'].includes(entry.action);

export const emptyText = (kind, about, period) =>
  `No ${kind}${about ? ` about ${subjectWords(about)}${period}` : period || ' yet'}.`;

// `about`: whom the list was filtered for, "" for all. An empty list of one name says nothing of the others.
export function eventsList(entries, about = '', period = '') {
  if (!entries.length) return h('p.empty', {}, emptyText('events', about, period));
  return h('ol.history', { 'data-key': 'list' }, entries.map(eventLine));
}

// The subject of a line, beside or above its text. `note` follows the text in a muted colour.
export function entryBody(subject, words, note, render = withAdvice) {
  return h(
    'span.entry',
    {},
    subject && [h('strong', {}, subject), ' '],
    h('span', {}, render(words), note && h('span.muted', {}, withCode(` ${note}`))),
  );
}

// The same as the heading of a folded entry, which cannot contain buttons.
export const entrySummary = (subject, words, note) => h('summary', {}, entryBody(subject, words, note, withCode));

function eventLine(entry) {
  const severity = known(entry.severity);
  const source =
    entry.source !== entry.subject && entry.source !== 'controller' && `Reported by ${labelOf(entry.source)}.`;
  return h(
    'li',
    { 'data-key': entry.id },
    when(entry.at),
    icon(severity === 'ok' ? 'up' : severity, severity, 14),
    entryBody(subjectWords(entry.subject), closed(sentence(entry.summary || entry.text, entry.subject)), source),
  );
}

export function ledgerList(entries, about = '', period = '') {
  if (!entries.length) return h('p.empty', {}, emptyText('decisions', about, period));
  return h(
    'ol.history.decisions',
    { 'data-key': 'list' },
    entries.map((entry) => ledgerLine(entry)),
  );
}

// Decisions within this time, of one kind and by one decider, are one fault's.
const TOGETHER_S = 15;

const isAboutPair = ({ subject }) => subject.includes('--');

// Return the group that `entry` belongs to, if any. Decisions about other pairs may lie in between, but no decision
// about the same pair or about the fleet, because the list would then show them in the wrong order.
function groupOf(groups, entry) {
  if (!isAboutPair(entry)) return undefined;
  for (let index = groups.length - 1; index >= 0; index -= 1) {
    const last = groups[index].at(-1);
    if (!isAboutPair(last)) return undefined;
    if (actionLabel(last.action) === actionLabel(entry.action) && last.who === entry.who)
      return last.at - entry.at < TOGETHER_S ? groups[index] : undefined;
    if (groups[index].some(({ subject }) => subject === entry.subject)) return undefined;
  }
  return undefined;
}

// Return the newest `most` lines. Similar decisions about several pairs share one line.
export function foldedLedger(entries, most) {
  const runs = [];
  for (const entry of entries) {
    const group = groupOf(runs, entry);
    if (group) group.push(entry);
    else runs.push([entry]);
  }
  const lines = runs.slice(0, most);
  return lines.length
    ? h(
        'ol.history.decisions',
        { 'data-key': 'list' },
        lines.map((run) => (run.length > 1 ? runLine(run) : ledgerLine(run[0]))),
      )
    : ledgerList([]);
}

// Labels for the ledger actions whose codes mean little to an operator.
const ACTIONS = {
  __proto__: null,
  adopt: 'failover',
  revert: 'rollback',
  hold: 'blocked',
  refuse: 'refused',
  restart: 'Tailscale restart',
};

export const actionLabel = (action) => ACTIONS[action] ?? action;

const decidedBy = ({ who }) => who !== 'vagus' && `By ${who}.`;

function runLine(run) {
  const [newest] = run;
  const subjects = [...new Set(run.map((entry) => entry.subject))];
  const reasons = new Set(run.map((entry) => entry.reason));
  const shared = subjects[0]
    .split('--')
    .find((node) => subjects.every((subject) => subject.split('--').includes(node)));
  const several = shared ? `${labelOf(shared)} ↔ ${plural(subjects.length, 'peer')}` : plural(subjects.length, 'pair');
  const title = subjects.length === 1 ? subjectWords(subjects[0]) : several;
  const words =
    reasons.size === 1
      ? closed(sentence(newest.reason, newest.subject))
      : `For ${subjectWords(newest.subject)}, ${closed(newest.reason)}`;
  return h(
    'li',
    { 'data-key': `run ${run.at(-1).id}` },
    when(newest.at),
    h('span.chip', {}, actionLabel(newest.action)),
    h('details.expands', {}, entrySummary(title, words, decidedBy(newest)), ledgerList(run)),
  );
}

function ledgerLine(entry) {
  const outcome = entry.outcome !== 'done' && closed(sentence(entry.outcome, entry.subject));
  const note = [outcome, decidedBy(entry)].filter(Boolean).join(' ');
  const body = (entry.evidence.length ? entrySummary : entryBody)(
    aboutFleet(entry) ? subjectWords(entry.subject) : entry.subject,
    closed(
      entry.action === 'pause'
        ? `Automatic moves were paused. Reason: ${entry.reason}`
        : sentence(entry.summary || entry.reason, entry.subject),
    ),
    note,
  );
  const evidence =
    entry.evidence.length > 0 &&
    h(
      'ul.evidence',
      {},
      entry.evidence.map((line) => h('li', {}, withCode(line))),
    );
  return h(
    'li',
    { 'data-key': entry.id },
    when(entry.at),
    h('span.chip', {}, actionLabel(entry.action)),
    evidence ? h('details.expands', {}, body, evidence) : body,
  );
}

export function when(at) {
  return h(
    'time',
    { datetime: new Date(at * 1000).toISOString(), title: new Date(at * 1000).toISOString() },
    clock(at),
  );
}

// Events and decisions in one list, oldest first.
export function rowList(events, ledger) {
  const rows = [
    ...events.map((entry) => [entry.at, eventLine(entry)]),
    ...ledger.map((entry) => [entry.at, ledgerLine(entry)]),
  ];
  // Events and decisions are numbered separately, so their ids can collide.
  for (const [, line] of rows.slice(events.length)) line.dataset.key = `ledger ${line.dataset.key}`;
  return h(
    'ol.history.decisions',
    { 'data-key': 'rows' },
    rows.sort(([a], [b]) => a - b).map(([, line]) => line),
  );
}
