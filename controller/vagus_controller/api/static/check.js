// The page of one check: its state, its response time over time, and its outages.

import { call, query } from './api.js';
import { Chart } from './chart.js';
import { openCheckForm } from './checkform.js';
import { pathOf } from './checkparts.js';
import { row } from './checks.js';
import { ask } from './dialog.js';
import { h, redraw, replaceChildren } from './dom.js';
import { clock, closed, duration } from './format.js';
import { muteButton, muteList, mutesOf, onMuteClick } from './mutes.js';
import { OverTime, ofNode } from './overtime.js';
import { pushLine } from './pushform.js';
import { page, subject } from './shell.js';
import { checkTarget } from './silence.js';
import { drawSoon } from './store.js';
import { toast } from './toast.js';

const EVERY_MS = 5000;

const place = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @type {Api.CheckDetailView | null} */
let check = null;
let trouble = '';
let requests = 0;
let isRemoved = false;

const path = () => `/checks/${encodeURIComponent(check && !check.in_file ? check.name : subject())}`;
const time = new OverTime(place('range'), {
  load: async (/** @type {object} */ words) => ofNode(await call('GET', `${path()}/history${query(words)}`)),
  subject: () => check?.subject,
  file: (/** @type {object} */ words) => `/api/v1${path()}/history.csv${query(words)}`,
});
const chart = new Chart({
  title: 'Response time',
  unit: 's',
  format: duration,
  absent: 'The check did not pass in this period.',
  chosen: /** @type {any} */ (time.zoom),
});
place('charts').append(chart.element);

async function load() {
  if (isRemoved) return;
  const request = (requests += 1);
  try {
    // The name may have changed since the last request, but the ID has not.
    const stored = check && !check.in_file ? check : null;
    const loaded = await call('GET', stored ? pathOf(stored, { range: '30d' }) : `${path()}?range=30d`);
    if (request !== requests) return;
    const isFirst = !check;
    [check, trouble] = [loaded, ''];
    if (stored && loaded.name !== subject()) history.replaceState(null, '', path() + location.search);
    if (isFirst) time.refresh();
  } catch (error) {
    if (request !== requests) return;
    trouble = /** @type {Error} */ (error).message;
    if (check && /** @type {{status?: number}} */ (error).status === 404) {
      // A check from agent.toml is missing until its node has reported.
      [isRemoved, trouble] = [!check.in_file, check.in_file ? trouble : 'This check has been removed.'];
      check = null;
    }
  }
  drawSoon();
}

/** @param {object} fields @param {string} done */
async function change(fields, done) {
  try {
    if (check) await call('PATCH', pathOf(check), fields);
    toast(done);
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'warning');
  }
  load();
}

/** @type {Record<string, (check: Api.CheckDetailView) => unknown>} */
const ACTIONS = {
  critical: ({ critical }) =>
    change({ critical: !critical }, `Its alert is now ${critical ? 'a warning' : 'critical'}.`),
  token: (shown) =>
    ask({
      title: `Replace the URL of ${shown.name}`,
      consequence: ['The present URL stops working at once. Give the job the new line before its next run.'],
      confirm: 'Replace',
      async act() {
        await call('PATCH', pathOf(shown), { new_token: true });
        await load();
      },
    }),
  change: (shown) => openCheckForm({ check: shown, onSaved: load }),
};

/** @param {Api.CheckOutage} outage */
function outageLine({ at, lasted_s: lasted, ongoing, reason, down_s: down = 0, unseen_s: unseen = 0 }) {
  const gap = unseen >= 1 ? ` (${duration(unseen)} unseen)` : '';
  const unfinished = `${down ? `at least ${duration(down + unseen)}${gap}; ` : ''}its end was not seen`;
  const length = lasted === null ? unfinished : `${duration(lasted)}${ongoing ? ' so far' : ''}${gap}`;
  return h('li', {}, h('strong', {}, `${clock(at)}, ${length}`), h('span.muted.below', {}, closed(reason)));
}

/** @param {Api.PushView} push */
function pushDetails(push) {
  const facts = [
    `Grace time: ${duration(push.grace_s)}.`,
    push.pushed_at && `Last push: ${clock(push.pushed_at)}.`,
    push.started_at ? 'The job is running.' : push.due_at && `Due: ${clock(push.due_at)}.`,
  ];
  return [
    h('p', {}, facts.filter(Boolean).join(' ')),
    push.message ? h('p', {}, 'Last message: ', h('q', {}, push.message)) : null,
    push.command ? pushLine(push) : null,
  ];
}

/** @param {Api.FleetView} fleet */
function draw(fleet) {
  place('name').textContent = check?.name ?? subject();
  place('trouble').textContent = trouble || time.trouble;
  place('trouble').hidden = !place('trouble').textContent;
  place('known').hidden = !check;
  place('actions').hidden = !check;
  if (!check) return;
  const { push } = check;
  place('push-card').hidden = !push;
  redraw(place('push'), [push], () => (push ? pushDetails(push) : []));
  place('over-time').hidden = Boolean(push);
  const labels = {
    critical: check.critical ? 'Make it a warning' : 'Make it critical',
    ...(push && { token: 'Replace URL' }),
    change: 'Change',
  };
  const offered = check.in_file
    ? []
    : Object.entries(labels).filter(([action]) => !check?.declared_by || action === 'token');
  replaceChildren(place('silenced'), muteList(mutesOf(fleet, [checkTarget(check)])));
  replaceChildren(
    place('actions'),
    muteButton([checkTarget(check)]),
    offered.map(([action, label]) => h('button', { type: 'button', 'data-command': true, 'data-key': action }, label)),
  );
  replaceChildren(place('state'), row(check, { isAlone: true }));
  const outages = check.outages ?? [];
  replaceChildren(
    place('outages'),
    outages.length ? h('ol.outages', {}, outages.map(outageLine)) : h('p.empty', {}, 'No outage is recorded.'),
  );
  place('incident').hidden = !check.incident;
  place('incident').setAttribute('href', `/incidents/${check.incident}`);
  const data = /** @type {ReturnType<typeof ofNode> | null} */ (time.data);
  if (!data || push) return;
  const [from, until] = time.span;
  const spans = outages.map(({ at, lasted_s: lasted, ongoing, down_s: down = 0, unseen_s: unseen = 0 }) => ({
    from: at,
    until: ongoing ? null : at + (lasted ?? down + unseen),
    severity: 'warning',
    words: 'down',
  }));
  const series = [...data.columns.values()].map((column) => ({ ...column, name: check?.name, colour: 0, dash: 0 }));
  chart.show({
    at: data.at,
    step: data.step,
    from,
    until,
    marks: [],
    spans: spans.filter((span) => (span.until ?? until) > from),
    series,
  });
}

place('actions').addEventListener('click', (event) => {
  const action = /** @type {Element} */ (event.target).closest('button')?.dataset.key;
  if (check && action) ACTIONS[action]?.(check);
});
document.addEventListener('click', onMuteClick);
document.addEventListener('saved', load);
setInterval(() => document.hidden || document.body.classList.contains('stale') || load(), EVERY_MS);
page({ draw, opened: load, title: () => check?.name ?? subject() });
