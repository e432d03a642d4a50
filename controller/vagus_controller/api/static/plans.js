// Plans and drills, stage by stage.

import { since } from './ages.js';
import { h, icon, withCode } from './dom.js';
import { closed, duration, joinAnd, plural, sentence } from './format.js';
import { pairLabel } from './labels.js';
import { pathLabel, pathName } from './pathlabels.js';

const LATEST = 5;

export const isBusy = (plans, drills) => [...plans, ...drills].some((one) => one.state === 'under way');

const STATES = {
  __proto__: null,
  waits: ['unknown', 'unknown'],
  'on trial': ['suspect', 'info'],
  out: ['suspect', 'info'],
  back: ['suspect', 'info'],
  confirmed: ['ok', 'ok'],
  ok: ['ok', 'ok'],
  'rolled back': ['warning', 'warning'],
  aborted: ['warning', 'warning'],
  refused: ['warning', 'warning'],
  skipped: ['warning', 'warning'],
  'not begun': ['unknown', 'unknown'],
  'taken out': ['unknown', 'unknown'],
};

const STATE_LABELS = {
  __proto__: null,
  waits: 'waiting',
  'on trial': 'testing the new path',
  out: 'on the backup',
  back: 'moving back',
  ok: 'passed',
  'not begun': 'not started',
  'taken out': 'replaced by another move',
};

const label = (state) => STATE_LABELS[state] ?? state;

const OVERALL = {
  __proto__: null,
  'under way': ['info', 'info'],
  done: ['ok', 'ok'],
  stopped: ['warning', 'warning'],
  'dry run': ['info', 'info'],
};

// The ones under way, and the last that ended.
export function progressBody(plans, drills) {
  // "Latest decisions" lists the automatic moves that succeeded, with one entry per failover.
  // A drill's own entry covers its two moves.
  const shown = plans.filter((plan) => !plan.drill && (plan.who !== 'vagus' || plan.state !== 'done'));
  const all = [...shown.map((plan) => ['plan', plan]), ...drills.map((drill) => ['drill', drill])].sort(
    ([, a], [, b]) => (b.state === 'under way') - (a.state === 'under way') || a.age_s - b.age_s,
  );
  if (!all.length) return [h('p.empty', {}, 'No drill or manual move has run recently, and nothing is moving.')];
  return all.slice(0, LATEST).map(([kind, one]) => (kind === 'plan' ? planBody(one) : drillBody(one)));
}

// No name has "--" in it but a pair's.
export const withPairs = (words) => words.replaceAll('--', ' ↔ ');

function frame(kind, one, ...content) {
  const [shape, severity] = OVERALL[one.state] ?? ['unknown', 'unknown'];
  const open = one.state === 'under way';
  return h(
    'details.progress',
    { 'data-key': `${kind} ${one.id}`, open },
    h(
      'summary',
      {},
      icon(shape, severity, 18),
      h(
        'span',
        {},
        h('strong', {}, sentence(withPairs(one.what))),
        `: ${kind === 'drill' && one.state === 'done' ? 'passed' : one.state}`,
      ),
      h('span.muted', {}, `started by ${one.who}, `, since(one.age_s, one.heard, 'ago')),
    ),
    one.reason && h('p.muted', {}, closed(sentence(one.reason))),
    one.outcome && h('p.note.warning', {}, withCode(closed(sentence(one.outcome)))),
    content,
  );
}

function planBody(plan) {
  return frame('plan', { ...plan, what: plan.what || 'plan' }, stages(plan));
}

function stages(plan) {
  return h(
    'ol.stages',
    {},
    plan.stages.map((stage, number) => stageBody(stage, number, plan)),
  );
}

function stageBody(stage, number, plan) {
  const done = stage.steps.filter((step) => step.state === 'confirmed').length;
  const title = number === 0 && plan.stages.length > 1 ? 'Canary' : `Stage ${number + 1}`;
  return h(
    'li',
    { 'data-key': number },
    h(
      'p.stage-title',
      {},
      title,
      h(
        'span.muted',
        {},
        plan.state === 'dry run'
          ? ` ${plural(stage.steps.length, 'pair')}`
          : ` ${done} of ${stage.steps.length} confirmed`,
      ),
    ),
    h('ul', {}, stage.steps.map(stepLine)),
  );
}

function stepLine(step) {
  const [shape, severity] = STATES[step.state] ?? ['unknown', 'unknown'];
  return h(
    'li',
    { 'data-key': step.pair },
    icon(shape, severity, 15),
    h(
      'span',
      {},
      h('a', { href: `/pairs/${encodeURIComponent(step.pair)}` }, pairLabel(step.pair)),
      ` ${pathLabel(step.was)} → ${pathLabel(step.path)}: ${label(step.state)}.`,
      step.reason && h('span.muted', {}, ` ${closed(sentence(step.reason))}`),
    ),
  );
}

function describeGaps({ gap_s: out, gap_back_s: back }) {
  const gaps = [
    [out, 'on the way out'],
    [back, 'on the way back'],
  ].filter(([seconds]) => seconds !== null);
  if (!gaps.length) return '';
  const pauses = gaps.filter(([seconds]) => seconds > 0).map(([seconds, leg]) => `for ${duration(seconds)} ${leg}`);
  return pauses.length ? ` Traffic paused ${joinAnd(pauses)}.` : ' There was no gap in traffic.';
}

function drillBody(drill) {
  return frame(
    'drill',
    { ...drill, what: `drill of ${drill.what.includes('--') ? pairLabel(drill.what) : drill.what}` },
    h(
      'ul.steps',
      {},
      drill.pairs.map((one) => {
        const [shape, severity] = STATES[one.state] ?? ['unknown', 'unknown'];
        return h(
          'li',
          { 'data-key': one.pair },
          icon(shape, severity, 15),
          h(
            'span',
            {},
            `${pairLabel(one.pair)} via ${one.path ? pathName(one.path) : 'the backup'}: ${label(one.state)}.${describeGaps(one)}`,
            one.reason && h('span.muted', {}, ` ${closed(sentence(one.reason))}`),
          ),
        );
      }),
    ),
  );
}

// What a rehearsed plan would do, what would stop it, and the button that does it.
export function rehearsal(plan, action) {
  const count = plan.stages.flatMap((stage) => stage.steps).length;
  const canRun = count > 0 && plan.stops.length === 0;
  const list = (title, lines) =>
    lines.length
      ? [
          h('h3', {}, title),
          h(
            'ul.evidence',
            {},
            lines.map((line) => h('li', {}, withCode(closed(sentence(line))))),
          ),
        ]
      : [];
  return [
    h(
      'div.rehearsal',
      { 'data-key': 'rehearsal' },
      h('p.state-line', {}, icon('info', 'info', 20), h('span', {}, 'Dry run: nothing was moved')),
      h('p', {}, closed(sentence(withPairs(plan.what)))),
      count > 0 && stages(plan),
      list('Checked before and after', plan.checks),
      list('Blocked by', plan.stops),
      list('Nothing to do for', plan.skipped),
      h(
        'div.actions',
        {},
        canRun && h('button.primary', { type: 'button', 'data-action': 'carry-out' }, `${action}…`),
        h('button.quiet', { type: 'button', 'data-action': 'forget' }, canRun ? 'Cancel' : 'Close'),
      ),
    ),
  ];
}
