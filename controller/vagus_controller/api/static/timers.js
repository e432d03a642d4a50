// A node's systemd timers, with their last and next run, and the buttons that require them.

import { h, icon } from './dom.js';
import { clock, duration, known, plural, worst } from './format.js';
import { ruleButton, ruleOf } from './health.js';
import { RUN_RESULTS, TIMER_STATES } from './metrics.js';

/** @param {Record<string, string>} table @param {string} key */
const wordsFor = (table, key) => (Object.hasOwn(table, key) ? table[key] : '');

/** @param {Api.Timer} timer */
function lastRun({ last }) {
  if (!last) return 'Last run: none known';
  const length = last.length_s != null && `took ${duration(last.length_s)}`;
  return `Last run: ${[clock(last.at), wordsFor(RUN_RESULTS, last.result), length].filter(Boolean).join(', ')}`;
}

/** @param {Api.Timer} timer */
function nextRun({ state = '', next_at: at, running_since: began }) {
  if (began != null && state === 'running') return `Running since ${clock(began)}`;
  return `Next run: ${wordsFor(TIMER_STATES, state) || clock(at)}${began == null ? '' : ` since ${clock(began)}`}`;
}

/** @param {Api.NodeView} node @param {Api.Timer} timer */
function row(node, timer) {
  const faults = node.health.filter(({ subject }) => subject === timer.unit).map(({ severity }) => known(severity));
  const works = timer.last?.result === 'succeeded' && !['off', 'stuck', 'unscheduled'].includes(timer.state ?? '');
  const severity = worst([works ? 'ok' : 'info', ...faults]);
  const rule = ruleOf(node, timer);
  return h(
    'li',
    { 'data-key': timer.name },
    icon(severity, severity, 14),
    h(
      'div.container',
      {},
      h('strong', {}, timer.name),
      h('span.muted', {}, lastRun(timer)),
      h('span.muted', {}, nextRun(timer)),
    ),
    rule ? ruleButton('unrequire', node.name, rule) : ruleButton('requireJob', node.name, timer.name),
  );
}

/**
 * Return the rows of the owner's and the required timers, and the title and the rows of the packages' other timers.
 * @param {Api.NodeView} node @param {Api.AgentView | null} agent
 */
export function timerRows(node, agent) {
  const timers = node.stale ? [] : (agent?.timers ?? []);
  const folded = timers.filter((timer) => timer.is_packaged && !ruleOf(node, timer));
  return {
    own: timers.filter((timer) => !folded.includes(timer)).map((timer) => row(node, timer)),
    title: `${plural(folded.length, 'timer')} from packages`,
    packaged: folded.map((timer) => row(node, timer)),
  };
}
