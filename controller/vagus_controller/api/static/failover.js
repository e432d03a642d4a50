// The failover console: what is assigned, what waits for a person, plans and drills as they go, and what may be asked for.

import { since } from './ages.js';
import * as api from './api.js';
import { ask } from './dialog.js';
import { h, icon, redraw, replaceChildren, withCode } from './dom.js';
import { closed, known, plural, sentence, text, worst } from './format.js';
import { asked, changedFields, choices, drawTargets, onSubmit, where } from './forms.js';
import { foldedLedger, isDecision, merged } from './history.js';
import { labelOf, pairLabel } from './labels.js';
import { moveButtons, onMoveClick } from './moves.js';
import { moveWarnings } from './movewarnings.js';
import { groupHeading, groupPairs, isFoldable } from './pairgroups.js';
import { actualPath, home, isCutOff, matches, moved, pairUrl } from './pairs.js';
import { pathLabel, primaryLabel } from './pathlabels.js';
import { covering, onPauseClick, pauseMeans, pausesBody } from './pauses.js';
import { isBusy, progressBody, rehearsal, withPairs } from './plans.js';
import { page } from './shell.js';
import { drawSoon, listen, named, store } from './store.js';
import { faultLines, whatIsNext } from './summary.js';
import { Table } from './table.js';
import { toast } from './toast.js';

const LATEST = 20;
// Enough ledger entries for one fault of all pairs of 20 nodes.
const ENTRIES = 200;
// While something is under way, its stages are asked for this often.
const WATCH_MS = 1000;

const place = (id) => document.getElementById(id);
const joined = (pair) => pairLabel(pair.name);

let plans = [];
let drills = [];
let ledger = [];
let trouble = '';

async function load() {
  const heard = performance.now();
  try {
    [plans, drills] = await Promise.all([api.plans(), api.drills()]);
    for (const one of [...plans, ...drills]) one.heard = heard;
    trouble = '';
  } catch (error) {
    trouble = error.message;
  }
  drawSoon();
}

async function loadLedger() {
  try {
    ledger = merged(ledger, (await api.ledger({ limit: ENTRIES })).filter(isDecision), ENTRIES);
  } catch (error) {
    trouble = error.message;
  }
  drawSoon();
}

listen('ledger', (entry) => {
  if (!isDecision(entry)) return;
  ledger = merged(ledger, [entry], ENTRIES);
  load();
});

setInterval(() => {
  const moving = store.fleet?.pairs.some((pair) => pair.status === 'moving');
  if (!document.hidden && (moving || isBusy(plans, drills))) load();
}, WATCH_MS);

const MODES = {
  __proto__: null,
  auto: 'Automatic failover is on. You can also move any pair yourself.',
  monitor: 'Monitoring only: no traffic fails over. The Survival page shows how to turn failover on.',
  recommend: 'vagus only recommends moves. Each one waits for an operator’s approval.',
};

const assignments = new Table(place('assignments'), {
  label: 'Path of each pair',
  columns: [
    {
      title: 'Pair',
      value: (pair) => pair.name,
      cell: (pair) => h('a.pair-name', { href: pairUrl(pair) }, joined(pair)),
    },
    { title: 'Path that vagus chose', value: (pair) => pair.assigned, cell: (pair) => text(pathLabel(pair.assigned)) },
    { title: 'Path in use', cell: (pair) => actualPath(store.fleet, pair) },
    { title: 'Last move', value: (pair) => pair.since_s, cell: lastMove },
    { title: 'Actions', cell: (pair) => h('div.actions', { 'data-command': true }, moveButtons(pair)) },
  ],
  key: (pair) => pair.name,
});

// The groups that the user has folded or unfolded, by key.
const folds = new Map();

function drawPairs(fleet, pairs, isSelection) {
  assignments.showGroups(
    groupPairs(fleet, pairs).map((group) => {
      const isFolded = isFoldable(group) && (folds.get(group.key) ?? (!isSelection && !isCutOff(group.pairs[0])));
      return { key: group.key, heading: () => groupHeading(group, isFolded), items: isFolded ? [] : group.pairs };
    }),
  );
}

place('assignments').addEventListener('click', (event) => {
  const button = event.target.closest('button[data-group]');
  if (!button) return;
  folds.set(button.dataset.group, button.getAttribute('aria-expanded') === 'true');
  drawSoon();
});

const ORIGINS = { __proto__: null, auto: 'vagus', operator: 'an operator', reflex: 'the agents' };

function lastMove(pair) {
  if (pair.origin === 'default') return ['no move in the last ', since(pair.since_s, pair.heard)];
  return [`by ${ORIGINS[pair.origin] ?? pair.origin}, `, since(pair.since_s, pair.heard, 'ago')];
}

const restless = (pair) => moved(pair) || pair.observed.includes('') || pair.status !== 'settled';

function draw(fleet) {
  place('trouble').textContent = trouble;
  place('trouble').hidden = trouble === '';
  const held =
    !fleet.monitor_only && [...fleet.pauses, ...(fleet.windows ?? [])].some(({ scope }) => scope === 'fleet');
  place('mode').textContent = held
    ? 'Automatic failover is paused. You can still move any pair yourself.'
    : (MODES[fleet.monitor_only ? 'monitor' : fleet.mode] ?? fleet.mode);
  replaceChildren(place('standing'), ...standingBody(fleet));
  const asked = fleet.pairs.filter((pair) => pair.status === 'recommended');
  place('waiting-for-you').hidden = asked.length === 0;
  replaceChildren(place('asked'), h('ul.asked', {}, asked.map(askedLine)));
  replaceChildren(place('progress'), ...progressBody(plans, drills));
  const every = place('all').checked || place('filter').value !== '';
  const shown = fleet.pairs.filter(
    (pair) =>
      (every || restless(pair) || pair.cut_off || pair.unreachable.length > 0) &&
      matches(place('filter').value, ...pair.nodes, ...pair.nodes.map(labelOf)),
  );
  place('no-pairs').textContent =
    place('filter').value !== '' ? 'No pair matches the filter.' : 'No pair has moved or is waiting to move.';
  place('no-pairs').hidden = shown.length > 0;
  drawPairs(fleet, shown, every);
  place('assignments').hidden = shown.length === 0;
  replaceChildren(place('pauses'), ...pausesBody(fleet));
  redraw(place('ledger'), [ledger], () => [foldedLedger(ledger, LATEST)]);
  for (const form of forms) drawTargets(form, fleet);
  drawPaths(fleet);
}

const FAILOVER_FAULTS = new Set(['controller', 'link', 'move', 'approval', 'single-path', 'pause']);

function standingBody(fleet) {
  const lost = fleet.pairs.some((pair) => pair.cut_off);
  const faults = fleet.faults.filter((fault) => FAILOVER_FAULTS.has(fault.kind) || (lost && fault.kind === 'liveness'));
  const severity = worst(
    [...fleet.pairs.map((pair) => pair.status_severity), ...faults.map((fault) => fault.severity)].map(known),
  );
  return [
    h(
      'p.state-line',
      {},
      icon(severity, severity, 22),
      h(
        'span',
        {},
        fleet.observer.state === 'blind' ? 'The state of the pairs is unknown' : describePairs(fleet.pairs),
      ),
    ),
    ...faultLines(faults),
    whatIsNext(fleet.pairs.filter(restless)),
  ];
}

function describePairs(pairs) {
  if (!pairs.length) return 'There are no pairs yet';
  const subject = (count) =>
    pairs.length === 1
      ? 'The only pair is'
      : count === pairs.length
        ? `All ${count} pairs are`
        : `${count} of ${pairs.length} pairs ${count === 1 ? 'is' : 'are'}`;
  const away = pairs.filter(moved).length;
  const lost = pairs.filter(isCutOff).length;
  const gone = pairs.filter((pair) => pair.unreachable.length).length;
  const have = gone === 1 ? 'has' : 'have';
  if (lost) return `${subject(lost)} cut off${gone ? `, and another ${gone} ${have} an unreachable node` : ''}`;
  if (gone)
    return `${pairs.length === 1 ? 'The only pair' : `${gone} of ${pairs.length} pairs`} ${have} an unreachable node`;
  return away ? `${subject(away)} on the backup` : `${subject(pairs.length)} on ${primaryLabel()}`;
}

function askedLine(pair) {
  return h(
    'li',
    { 'data-key': pair.name },
    icon('warning', 'warning', 18),
    h(
      'div',
      {},
      h('p', {}, h('a.pair-name', { href: pairUrl(pair) }, joined(pair))),
      h('p', {}, withCode(closed(sentence(pair.reason)))),
    ),
    h('div.actions', { 'data-command': true }, moveButtons(pair)),
  );
}

// --- forms -------------------------------------------------------------------------------------------------------------

const forms = ['move', 'drill', 'pause'].map(place);

function drawPaths(fleet) {
  const paths = [...new Set(fleet.pairs.flatMap((pair) => pair.paths.map((path) => path.path)))];
  choices(
    place('move').elements.path,
    [...paths.map((path) => [path, pathLabel(path)]), ['', 'each pair’s first path']],
    1,
  );
}

function wantedMove() {
  const { path, reason, force } = place('move').elements;
  return { ...asked(place('move')), path: path.value, reason: reason.value.trim(), force: force.checked };
}

const forget = () => place('rehearsal').replaceChildren();

// A dry run describes only the values that it was made with.
place('move').addEventListener('input', forget);

onSubmit(place('move'), async () => {
  const wanted = wantedMove();
  forget();
  const plan = await api.plan({ ...wanted, dry_run: true });
  if (Object.keys(changedFields(wanted, wantedMove())).length) return;
  replaceChildren(
    place('rehearsal'),
    plan.stages.length
      ? rehearsal(plan, actionOf(plan, wanted))
      : h('p', {}, 'Nothing has to move, because none of these pairs is on a backup.'),
  );
  place('rehearsal')
    .querySelector('[data-action="carry-out"]')
    ?.addEventListener('click', () => carryOut(plan, wanted));
  place('rehearsal').querySelector('[data-action="forget"]')?.addEventListener('click', forget);
});

const stepsOf = (plan) => plan.stages.flatMap((stage) => stage.steps);
const isFailback = (plan) =>
  stepsOf(plan).every(({ pair, path }) => path === home(named(store.fleet.pairs, pair) ?? { paths: [] }));

function actionOf(plan, { path }) {
  const pairs = plural(stepsOf(plan).length, 'pair');
  return path && !isFailback(plan) ? `Move ${pairs} to ${pathLabel(path)}` : `Fail back ${pairs}`;
}

function carryOut(plan, wanted) {
  const count = stepsOf(plan).length;
  const moving = new Set(stepsOf(plan).map((step) => step.pair));
  const warnings = moveWarnings((store.fleet?.pairs ?? []).filter((pair) => moving.has(pair.name)));
  ask({
    title: sentence(withPairs(plan.what)),
    consequence: [
      `Traffic of ${plural(count, 'pair')} moves in ${plural(plan.stages.length, 'stage')}. Both nodes of each pair test the new path with real packets, and go back if it fails. Open connections stay open${warnings.length ? ', except those named below' : ''}.`,
      wanted.path && !isFailback(plan)
        ? 'These pairs stay there until an operator fails them back.'
        : 'Automatic failover then covers these pairs again.',
      ...warnings,
      ...(wanted.force ? ['This includes paths that are not proven, so traffic may be lost.'] : []),
    ],
    warn: wanted.force,
    confirm: actionOf(plan, wanted),
    async act() {
      // Name the pairs, because the scope may cover others by now.
      await api.plan({ ...wanted, scope: '', target: '', pairs: [...moving], dry_run: false });
      forget();
      load();
      toast('The plan has started.');
    },
  });
}

place('drill').addEventListener('submit', (event) => {
  event.preventDefault();
  const { scope, target } = asked(event.target);
  const reason = event.target.elements.reason.value.trim();
  const inScope = (name) => covering([{ scope, target }], named(store.fleet.nodes, name) ?? { name }).length > 0;
  const pairs = (store.fleet?.pairs ?? []).filter((pair) =>
    scope === 'pair' ? pair.name === target : pair.nodes.some(inScope),
  );
  ask({
    title: `Drill ${scope === 'pair' ? pairLabel(target) : where({ scope, target })}`,
    consequence: [
      'One pair at a time moves to the backup for about 5 s and back. Both ends verify the path and measure any gap in traffic.',
      `The drill stops at the first problem, with traffic back on ${primaryLabel()}. It starts only in a healthy fleet.`,
      ...moveWarnings(pairs),
    ],
    confirm: 'Start the drill',
    async act() {
      await api.drill(scope, target, reason || 'requested on the page');
      load();
      toast('The drill has started.');
    },
  });
});

place('pause').addEventListener('submit', (event) => {
  event.preventDefault();
  const form = event.target;
  const wanted = asked(form);
  const { reason, seconds } = form.elements;
  const lasts = seconds.selectedOptions[0].textContent;
  ask({
    title: `Pause ${where(wanted)}`,
    consequence: [`For ${lasts}, ${pauseMeans(where(wanted))}`],
    warn: true,
    confirm: `Pause for ${lasts}`,
    async act() {
      await api.pause(wanted.scope, wanted.target, reason.value.trim(), Number(seconds.value));
      reason.value = '';
      toast(`${sentence(where(wanted))} is paused for ${lasts}.`);
    },
  });
});

for (const form of forms) form.addEventListener('change', () => store.fleet && drawTargets(form, store.fleet));
for (const id of ['filter', 'all']) place(id).addEventListener('input', drawSoon);
document.addEventListener('click', onMoveClick);
document.addEventListener('click', onPauseClick);

page({
  draw,
  opened() {
    load();
    loadLedger();
  },
});
