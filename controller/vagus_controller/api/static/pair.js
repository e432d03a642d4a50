// One pair: both ends' views of all its paths side by side, why it is where it is, and what a person may ask for.

import { since } from './ages.js';
import * as api from './api.js';
import { withAdvice } from './commands.js';
import { h, icon, replaceChildren } from './dom.js';
import { faultsOfPair } from './faults.js';
import { ABSENT, closed, duration, plural, sentence, share, text } from './format.js';
import { labelOf, pairLabel } from './labels.js';
import { moveButtons, onMoveClick } from './moves.js';
import { OverTime, ofPair } from './overtime.js';
import { PairCharts } from './paircharts.js';
import {
  actualPath,
  figures,
  isAsleep,
  lastCheck,
  lastDrill,
  needsAttention,
  notProven,
  ORIGINS,
  pathShape,
  pathState,
  roundTrip,
  senders,
  standing,
  standingAge,
  stateAge,
  summaryOf,
} from './pairs.js';
import { pathLabel, pathName } from './pathlabels.js';
import { evidence } from './quorum.js';
import { page, subject } from './shell.js';
import { drawSoon, listen, named } from './store.js';
import { faultLines, faultLink, labelled, whatIsNext, whatToDo } from './summary.js';
import { Timeline } from './timeline.js';
import { transport } from './transports.js';

const TIMELINE_ENTRIES = 5;
const IDLE_CHARTS =
  'This pair is idle. Between its checks, the round trip stays at the last result, and packet loss is not measured.';

const place = (id) => document.getElementById(id);
const asked = subject();
const reversed = asked.split('--').reverse().join('--');

const time = new OverTime(place('range'), {
  load: async (words) => ofPair(await api.pairHistory(drawn?.name ?? asked, words)),
  subject: () => drawn?.name ?? asked,
  file: api.pairFile(asked),
});
const charts = new PairCharts(place('charts'), place('ways'), time);
const timeline = new Timeline(place('timeline'), () => ({ subject: drawn.name, limit: TIMELINE_ENTRIES }), {
  showTitles: false,
});

let why = null;
let trouble = '';
let drawn = null;

// At most one question at a time; news meanwhile bring another one.
let asking = false;
let again = false;

async function ask() {
  if (asking) {
    again = true;
    return;
  }
  asking = true;
  again = false;
  try {
    why = await api.why(drawn?.name ?? asked);
    trouble = '';
  } catch (error) {
    trouble = error.message;
  }
  asking = false;
  drawSoon();
  if (again) setTimeout(ask, 1000);
}

for (const topic of ['event', 'ledger']) {
  listen(topic, (entry) => {
    if (entry.subject.split('/')[0] !== drawn?.name) return;
    ask();
    timeline.loadSoon();
    time.again();
  });
}

function draw(fleet) {
  const pair = named(fleet.pairs, asked) ?? named(fleet.pairs, reversed);
  place('missing').hidden = Boolean(pair);
  place('known').hidden = !pair;
  const nodes = pair?.nodes ?? asked.split('--');
  replaceChildren(place('name'), ...joined(nodes));
  if (!pair) {
    replaceChildren(place('actions'));
    replaceChildren(
      place('missing'),
      h(
        'p.empty',
        {},
        `There is no pair ${asked}. A pair appears when two agents name each other as peers. `,
        h('a', { href: '/' }, 'Back to the fleet'),
      ),
    );
    return;
  }
  // What the policy looks at changes with the pair.
  if (
    drawn === null ||
    drawn.status !== pair.status ||
    drawn.assigned !== pair.assigned ||
    drawn.reason !== pair.reason
  )
    ask();
  const first = drawn === null;
  drawn = pair;
  if (first) {
    time.refresh();
    timeline.load();
  }
  replaceChildren(
    place('actions'),
    ...moveButtons(pair),
    !pair.cut_off &&
      h(
        'button',
        { type: 'button', 'data-command': true, 'data-action': 'drill', 'data-pair': pair.name, 'data-key': 'drill' },
        'Drill',
      ),
  );
  replaceChildren(place('standing'), ...standingBody(fleet, pair));
  replaceChildren(place('paths'), ...pair.paths.map((path) => pathCard(pair, path)));
  drawTime(pair);
  timeline.draw('Nothing has happened to this pair yet.');
  replaceChildren(place('routing'), ...routingFacts(fleet, pair));
  drawWhy();
  place('all').href = `/events?${new URLSearchParams({ subject: pair.name })}`;
}

const joined = ([a, b]) => [
  h('a', { href: `/nodes/${encodeURIComponent(a)}` }, labelOf(a)),
  h('span.between', { 'aria-label': 'and' }, ' ↔ '),
  h('a', { href: `/nodes/${encodeURIComponent(b ?? '')}` }, labelOf(b ?? '')),
];

function standingBody(fleet, pair) {
  const [shape, severity, words] = standing(pair);
  const summary = summaryOf(pair);
  const fault = needsAttention(pair) && faultsOfPair(fleet, pair)[0];
  return [
    h(
      'p.state-line',
      {},
      icon(pair.cut_off ? severity : shape, severity, 22),
      h('span', {}, words),
      h('span.muted.for', {}, 'for ', since(standingAge(pair), pair.heard)),
    ),
    h('p', {}, withAdvice(summary.text), fault && faultLink(fault)),
    // The pair may be safe while the cause, such as Tailscale on one node, still needs fixing.
    whatToDo(summary.advice || fault?.advice),
    whatIsNext([pair]),
    ...faultLines(fleet.faults.filter(({ dormant, targets }) => dormant && targets.includes(pair.name))),
    h(
      `p.${pair.drill?.ok === false ? 'warn-text' : 'muted'}`,
      { 'data-key': 'drill', 'data-failover': true },
      lastDrill(pair.drill),
    ),
  ];
}

function routingFacts(fleet, pair) {
  const actual = closed(sentence(actualPath(fleet, pair), pair.name));
  return [
    h('p', {}, pair.assigned && `The pair is assigned to ${pathName(pair.assigned)} ${ORIGINS[pair.origin]}. `, actual),
    pair.origin !== 'default' && pair.reason && labelled('Reason', closed(pair.reason)),
    pair.copies &&
      h(
        'p',
        { 'data-key': 'copies' },
        withAdvice(pair.copies.text),
        pair.copies.rescued > 0 &&
          ` Since the agents started, copies carried ${plural(pair.copies.rescued, 'packet')} that would have been lost.`,
      ),
  ];
}

// --- paths -------------------------------------------------------------------------------------------------------------

const FIGURES = [
  ['State', (link, _pair, severity) => h('span.status-line', {}, icon(link.state, severity, 14), sentence(link.state))],
  ['Transport', transport],
  ['Round trip', (link) => duration(roundTrip(link))],
  ['Jitter', (link) => duration(link.state === 'down' ? null : link.jitter_s)],
  ['Loss, 10 s', (link) => share(link.loss_10s)],
  ['Loss, 60 s', (link) => share(link.loss_60s)],
  ['Last reply', (link, pair) => since(link.proven_s, pair.heard, 'ago')],
  ['State at the other end', (link) => text(link.peer_state)],
  ['In this state for', (link, pair) => since(link.since_s ?? 0, pair.heard)],
];

function pathCard(pair, path) {
  const severity = path.severity;
  const carriers = senders(pair, path.path);
  const proof = evidence(path.verdict);
  return h(
    'section.card.path-card',
    { 'data-key': path.path, 'aria-label': pathLabel(path.path), 'data-carries': carriers.length ? 'yes' : 'no' },
    h(
      'div.card-head',
      {},
      h('h2', {}, path.path === 'backup' ? 'Backup' : pathLabel(path.path)),
      carriers.length > 0 &&
        pair.paths.length > 1 &&
        h('span.tag', {}, carriers.length === 2 ? 'in use' : `in use by ${carriers[0]}`),
    ),
    h(
      'p.state-line',
      {},
      icon(pathShape(path), severity, 20),
      h('span', {}, sentence(pathState(path))),
      h('span.muted.for', {}, 'for ', since(stateAge(path), pair.heard)),
    ),
    pathFacts(path),
    // A path that is down needs no second explanation of why it is not proven.
    !path.proven && !path.unusable
      ? h('p.note.warning', {}, icon('warning', 'warning', 16), h('span', {}, withAdvice(notProven(path))))
      : h(
          'p',
          {},
          path.proven && path.verdict.severity === 'ok'
            ? describeProof(pair, path)
            : withAdvice(closed(sentence(path.verdict.reason))),
        ),
    h(
      'details.fold',
      { 'data-key': 'measurements' },
      h('summary', {}, 'Measurements'),
      h(
        'table.ends',
        { role: 'table', 'aria-label': `${pair.name} over ${pathLabel(path.path)}, both ends` },
        h(
          'thead',
          {},
          h(
            'tr',
            {},
            h('td', {}),
            path.ends.map((end) => h('th', { scope: 'col' }, `seen from ${labelOf(end.node)}`)),
          ),
        ),
        h(
          'tbody',
          {},
          FIGURES.map(([title, show]) =>
            h(
              'tr',
              { 'data-key': title },
              h('th', { scope: 'row' }, title),
              path.ends.map((end) =>
                h('td', {}, end.link ? show(end.link, pair, end.severity) : title === 'State' ? 'no report' : ABSENT),
              ),
            ),
          ),
        ),
      ),
      path.idle_interval_s > 1 &&
        !lastCheck(path) &&
        h(
          'p.muted.below',
          {},
          `This ${path.metered ? 'metered ' : ''}path is probed every ${duration(path.idle_interval_s)} while idle, so detecting a cut can take that much longer.`,
        ),
      // The evidence has their reasons.
      path.ends.map((end) =>
        [!proof && end.link?.reason, end.link?.obstacle]
          .filter(Boolean)
          .map((words) => h('p.muted.below', {}, withAdvice(`${labelOf(end.node)}: ${closed(words)}`))),
      ),
      proof,
    ),
  );
}

function describeProof(pair, path) {
  const link = lastCheck(path);
  if (!link) return 'Test packets get through in both directions, so this path is proven.';
  return [
    'The last check passed ',
    since(link.proven_s, pair.heard, 'ago'),
    `. While the pair is idle, this path is checked every ${duration(link.every_s)}. Traffic wakes it at once.`,
  ];
}

function pathFacts(path) {
  const { rtt, loss } = figures(path);
  if (rtt === null) return null;
  const facts = [
    `${duration(rtt)} round trip`,
    loss !== null && `${share(loss)} loss`,
    path.transport && transport(path),
  ];
  return h(
    'p.muted',
    { 'data-key': 'facts' },
    (path.verdict.state === 'unknown' || lastCheck(path)) && 'Last measured: ',
    facts.filter(Boolean).join(' · '),
  );
}

function drawTime(pair) {
  place('charts-trouble').textContent = time.trouble && `${time.trouble} Retrying in 15 s.`;
  place('charts-trouble').hidden = time.trouble === '';
  const empty = time.data && !time.data.at.length;
  place('charts-words').textContent = time.loading
    ? 'Loading…'
    : empty
      ? 'There is no data for this period. The controller was off, or the pair did not exist yet.'
      : isAsleep(pair)
        ? IDLE_CHARTS
        : '';
  place('charts').classList.toggle('loading', time.loading);
  charts.draw(pair);
}

// --- why ---------------------------------------------------------------------------------------------------------------

const CHECKS = {
  __proto__: null,
  pass: ['ok', 'ok', 'Passes'],
  block: ['warning', 'warning', 'Blocks'],
  info: ['info', 'info', ''],
};

function drawWhy() {
  place('trouble').textContent = trouble;
  place('trouble').hidden = trouble === '';
  if (!why) return;
  const checks = why.checks.map((check) => {
    const [shape, severity, words] = CHECKS[check.result] ?? CHECKS.info;
    return h(
      'li',
      {},
      icon(shape, severity, 16),
      h('p', {}, words && h('span.sr', {}, `${words}: `), withAdvice(closed(sentence(check.text)))),
    );
  });
  replaceChildren(
    place('checks'),
    checks.length
      ? h('ol.checks', {}, checks)
      : h('p.empty', {}, 'This pair has only one path, so there is nothing to decide.'),
  );
}

document.addEventListener('click', onMoveClick);

function opened() {
  ask();
  if (drawn) timeline.load();
}

page({ draw, opened, title: () => pairLabel(asked) });
