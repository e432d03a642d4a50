// The failover console: what is assigned, what waits for a person, plans and drills as they go, and what may be asked for.

import { since } from './ages.js';
import * as api from './api.js';
import { ask } from './dialog.js';
import { h, icon, replaceChildren } from './dom.js';
import { closed, plural, sentence, text } from './format.js';
import { asked, choices, complain, drawTargets, where } from './forms.js';
import { aboutFleet, ledgerList, merged } from './history.js';
import { moveButtons, onMoveClick } from './moves.js';
import { moveWarnings } from './movewarnings.js';
import { matches, moved, pairUrl, standing } from './pairs.js';
import { covering, onPauseClick, pauseMeans, pausesBody } from './pauses.js';
import { isBusy, progressBody, rehearsal } from './plans.js';
import { page } from './shell.js';
import { drawSoon, listen, named, store } from './store.js';
import { Table } from './table.js';
import { toast } from './toast.js';

const LATEST = 20;
// While something is under way, its stages are asked for this often.
const WATCH_MS = 1000;

const place = (id) => document.getElementById(id);
const joined = (pair) => pair.nodes.join(' ↔ ');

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
    ledger = merged(ledger, (await api.ledger({ limit: 3 * LATEST })).filter(aboutFleet), LATEST);
  } catch (error) {
    trouble = error.message;
  }
  drawSoon();
}

listen('ledger', (entry) => {
  if (!aboutFleet(entry)) return;
  ledger = merged(ledger, [entry], LATEST);
  load();
});

setInterval(() => {
  const moving = store.fleet?.pairs.some((pair) => pair.status === 'moving');
  if (!document.hidden && (moving || isBusy(plans, drills))) load();
}, WATCH_MS);

const MODES = {
  __proto__: null,
  auto: 'Automatic: vagus moves traffic off bad paths by itself. Operators can move any pair.',
  recommend: 'Recommend only: each move waits for an operator’s approval.',
};

const assignments = new Table(place('assignments'), {
  label: 'Assignments',
  columns: [
    { title: 'Pair', value: (pair) => pair.name, cell: (pair) => h('a.pair-name', { href: pairUrl(pair) }, joined(pair)) },
    {
      title: 'State',
      value: (pair) => standing(pair)[2],
      cell: (pair) => {
        const [shape, severity, words] = standing(pair);
        return h('span.status-line', {}, icon(shape, severity, 14), words);
      },
    },
    { title: 'Assigned path', value: (pair) => pair.assigned, cell: (pair) => text(pair.assigned) },
    { title: 'Actual path', cell: (pair) => [...new Set(pair.observed)].map((path) => path || 'no vagus route').join(' / ') },
    { title: 'By', value: (pair) => pair.origin, cell: (pair) => ORIGINS[pair.origin] ?? pair.origin },
    { title: 'Since', value: (pair) => pair.since_s, cell: (pair) => since(pair.since_s, pair.heard, 'ago') },
    { title: 'Actions', cell: (pair) => h('div.actions', { 'data-command': true }, moveButtons(pair)) },
  ],
  key: (pair) => pair.name,
  below: (pair) => (pair.status === 'settled' && pair.origin === 'default' ? null : h('p.muted', {}, closed(sentence(pair.reason)))),
});

const ORIGINS = { __proto__: null, default: 'configuration', auto: 'vagus', operator: 'operator', reflex: 'agents' };

const restless = (pair) => moved(pair) || pair.status !== 'settled';

function draw(fleet) {
  place('trouble').textContent = trouble;
  place('trouble').hidden = trouble === '';
  const held = [...fleet.pauses, ...(fleet.windows ?? [])].some(({ scope }) => scope === 'fleet');
  place('mode').textContent = held ? 'Paused: no traffic moves by itself. Operators can move any pair.' : MODES[fleet.mode] ?? fleet.mode;
  const asked = fleet.pairs.filter((pair) => pair.status === 'recommended');
  place('waiting-for-you').hidden = asked.length === 0;
  replaceChildren(place('asked'), h('ul.asked', {}, asked.map(askedLine)));
  replaceChildren(place('progress'), ...progressBody(plans, drills));
  const every = place('all').checked || place('filter').value !== '';
  const shown = fleet.pairs.filter((pair) => (every || restless(pair)) && matches(place('filter').value, ...pair.nodes));
  const away = fleet.pairs.filter(restless).length;
  const none = !shown.length && place('filter').value !== '' ? ' No pair matches the filter.' : '';
  const counted = away ? `${plural(fleet.pairs.length - away, 'pair')} on primary, ${away} not.` : `All ${plural(fleet.pairs.length, 'pair')} on primary.`;
  place('on-primary').textContent = `${counted}${none}`;
  assignments.show(shown);
  place('assignments').hidden = shown.length === 0;
  replaceChildren(place('pauses'), ...pausesBody(fleet));
  replaceChildren(place('ledger'), ledgerList(ledger));
  for (const form of forms) drawTargets(form, fleet);
  drawPaths(fleet);
}

function askedLine(pair) {
  return h(
    'li',
    { 'data-key': pair.name },
    icon('warning', 'warning', 18),
    h('div', {}, h('p', {}, h('a.pair-name', { href: pairUrl(pair) }, joined(pair))), h('p', {}, closed(sentence(pair.reason))), h('p.muted', {}, 'Recommended ', since(pair.since_s, pair.heard, 'ago'))),
    h('div.actions', { 'data-command': true }, moveButtons(pair)),
  );
}

// --- forms -------------------------------------------------------------------------------------------------------------

const forms = ['move', 'drill', 'pause'].map(place);

function drawPaths(fleet) {
  const paths = [...new Set(fleet.pairs.flatMap((pair) => pair.paths.map((path) => path.path)))];
  choices(place('move').elements.path, [...paths.map((path) => [path, path]), ['', 'each pair’s primary path']], 1);
}

place('move').addEventListener('submit', async (event) => {
  event.preventDefault();
  const form = event.target;
  const { path, reason, force } = form.elements;
  const wanted = { ...asked(form), path: path.value, reason: reason.value.trim(), force: force.checked };
  complain(form, '');
  try {
    const plan = await api.plan({ ...wanted, dry_run: true });
    replaceChildren(place('rehearsal'), ...rehearsal(plan, wanted));
    place('rehearsal').querySelector('[data-action="carry-out"]')?.addEventListener('click', () => carryOut(plan, wanted));
    place('rehearsal').querySelector('[data-action="forget"]')?.addEventListener('click', forget);
  } catch (error) {
    forget();
    complain(form, error.message);
  }
});

const forget = () => place('rehearsal').replaceChildren();

function carryOut(plan, wanted) {
  const count = plan.stages.reduce((sum, stage) => sum + stage.steps.length, 0);
  const moving = new Set(plan.stages.flatMap((stage) => stage.steps.map((step) => step.pair)));
  const warnings = moveWarnings((store.fleet?.pairs ?? []).filter((pair) => moving.has(pair.name)));
  ask({
    title: sentence(plan.what),
    consequence: [
      `Traffic of ${plural(count, 'pair')} moves in ${plural(plan.stages.length, 'stage')}. Each pair is verified by both ends with real packets, and goes back if that fails; open connections stay open${warnings.length ? ', except those named below' : ''}.`,
      wanted.path ? 'These pairs stay there until an operator fails them back.' : 'Automatic failover then covers these pairs again.',
      ...warnings,
      ...(wanted.force ? ['This includes paths that are not proven: traffic may be lost.'] : []),
    ],
    warn: wanted.force,
    confirm: wanted.path ? `Move ${plural(count, 'pair')} to ${wanted.path}` : `Fail back ${plural(count, 'pair')}`,
    async act() {
      await api.plan({ ...wanted, dry_run: false });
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
  const pairs = (store.fleet?.pairs ?? []).filter((pair) => (scope === 'pair' ? pair.name === target : pair.nodes.some(inScope)));
  ask({
    title: `Drill ${scope === 'pair' ? target.replace('--', ' ↔ ') : where({ scope, target })}`,
    consequence: [
      'One pair at a time moves to its standby for about 5 s and back. Both ends verify the path and measure any gap in traffic.',
      'The drill stops at the first problem, with traffic back on its primary path. It starts only in a healthy fleet.',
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
