// The list of checks, each with its state, a bar of its uptime and its response time.

import { call } from './api.js';
import { openCheckForm } from './checkform.js';
import { phone, withAdvice } from './commands.js';
import { h, icon, redraw } from './dom.js';
import { ABSENT, clock, closed, duration, known } from './format.js';
import { labelOf } from './labels.js';
import { listen } from './store.js';

const EVERY_MS = 5000;
// While the list is empty, it is loaded only on every so many turns. A check from agent.toml can appear at any time.
const IDLE_TURNS = 12;
// The list shows this many checks, or all that are not up, until the user asks for the rest.
const FIRST = 12;
// While the card stands above the nodes, a phone shows only this many.
const FIRST_ABOVE_NODES = 3;
const STATES = { up: ['ok', 'Up'], down: ['down', 'Down'], unseen: ['unknown', 'Unseen'] };
const ORDER = ['down', 'unseen', 'up'];
// The heights distinguish the states without relying on colour.
/** @type {Record<string, number>} */
const HEIGHTS = { unknown: 2, ok: 9, warning: 14, critical: 18 };
const FULL = 18;
const DAY_S = 86400;

const MOMENT = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', hour: '2-digit', minute: '2-digit' });
// The controller's days begin at midnight UTC.
const DAY = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', timeZone: 'UTC' });

export class CheckList {
  #card;
  #list = h('div');
  #summary = h('span.muted.grow');
  #trouble = h('p.trouble', { role: 'alert', hidden: true });
  #more = h('button.older', { type: 'button', hidden: true });
  #range = '24h';
  #showsAll = false;
  #requests = 0;
  /** @type {Api.ServiceCheckView[]} */
  #checks = [];

  /**
   * @param {HTMLElement} card an empty section, which stays hidden until there is a check
   * @param {HTMLElement} first the button that adds the first check
   */
  constructor(card, first) {
    this.#card = card;
    const ranges = [
      ['24h', '24 h'],
      ['30d', '30 d'],
    ].map(([value, words]) =>
      h('label', {}, h('input', { type: 'radio', name: 'checks-range', value, checked: value === this.#range }), words),
    );
    const choice = h('fieldset.choice', { 'aria-label': 'Time shown for checks' }, ranges);
    const add = h('button', { type: 'button', 'data-command': true }, 'Add check');
    card.replaceChildren(
      h('div.card-head', {}, h('h2', {}, 'Checks'), this.#summary, choice, add),
      this.#trouble,
      this.#list,
      this.#more,
    );

    const reload = () => this.load();
    for (const button of [add, first]) button.addEventListener('click', () => openCheckForm({ onSaved: reload }));
    choice.addEventListener('change', (/** @type {Event} */ event) => {
      this.#range = /** @type {HTMLInputElement} */ (event.target).value;
      this.load();
    });
    this.#more.addEventListener('click', () => {
      this.#showsAll = true;
      this.draw();
    });
    this.#list.addEventListener('click', (/** @type {Event} */ event) => {
      const name = /** @type {Element} */ (event.target).closest('button')?.dataset.check;
      const check = this.#checks.find((each) => each.name === name && !each.in_file);
      if (check) openCheckForm({ check, onSaved: reload });
    });
    listen('ledger', (/** @type {Api.LedgerEntry} */ entry) => entry.action === 'settings' && this.load());
    document.addEventListener('visibilitychange', () => !document.hidden && this.#checks.length && this.load());
    let turn = 0;
    setInterval(() => {
      turn += 1;
      const isDue = this.#checks.length || turn % IDLE_TURNS === 0;
      if (isDue && !document.hidden && !document.body.classList.contains('stale')) this.load();
    }, EVERY_MS);
  }

  async load() {
    const request = (this.#requests += 1);
    try {
      /** @type {Api.ServiceCheckView[]} */
      const checks = await call('GET', `/checks?range=${this.#range}`);
      if (request !== this.#requests) return;
      this.#checks = checks.sort((a, b) => ORDER.indexOf(a.state) - ORDER.indexOf(b.state));
      this.#trouble.textContent = '';
    } catch (error) {
      this.#trouble.textContent = `These results are out of date. ${/** @type {Error} */ (error).message}`;
    }
    this.draw();
  }

  draw() {
    const checks = this.#checks;
    this.#card.hidden = !checks.length;
    this.#trouble.hidden = !this.#trouble.textContent;
    // While a check is down, the card stands right below the headline.
    const isAnyDown = checks.some((check) => check.state === 'down');
    const before = document.querySelector(isAnyDown ? '.overview' : '.first-screen');
    if (before?.nextElementSibling !== this.#card) before?.after(this.#card);
    redraw(this.#list, [checks, this.#showsAll, phone.matches], () => {
      const count = (/** @type {string} */ state) => checks.filter((check) => check.state === state).length;
      const first = phone.matches && isAnyDown ? FIRST_ABOVE_NODES : Math.max(FIRST, checks.length - count('up'));
      const shown = this.#showsAll ? checks : checks.slice(0, first);
      this.#summary.textContent = ORDER.filter(count)
        .map((state) => `${count(state)} ${state}`)
        .join(', ');
      this.#more.hidden = shown.length === checks.length;
      this.#more.textContent = `Show all ${checks.length} checks`;
      return byHost(shown);
    });
  }
}

/** Hosts with several checks get a heading each, except on a phone. The groups keep the order of their first checks. @param {Api.ServiceCheckView[]} checks */
function byHost(checks) {
  /** @type {Map<string, Api.ServiceCheckView[]>} */
  const groups = new Map();
  for (const check of checks) {
    const isShared = !phone.matches && checks.some((other) => other !== check && other.host === check.host);
    const host = (isShared && check.host) || '';
    groups.set(host, [...(groups.get(host) ?? []), check]);
  }
  return [...groups].map(([host, own]) =>
    h(
      'div',
      { 'data-key': `host ${host}` },
      (host || groups.size > 1) && h('h3.check-host', {}, host ? labelOf(host) : 'Other hosts'),
      h(
        'ul.checks',
        {},
        own.map((check) => row(check)),
      ),
    ),
  );
}

/** `isAlone` is true on the check's own page. @param {Api.ServiceCheckView} check */
export function row(check, { isAlone = false } = {}) {
  const [shape, word] = STATES[check.state];
  const severity = known(check.severity);
  const node = h('a', { href: `/nodes/${encodeURIComponent(check.node)}` }, labelOf(check.node));
  const source = [
    check.address,
    check.node && [' from ', node],
    check.in_file && ', set in agent.toml',
    check.declared_by && ', set in controller.toml',
  ];
  const name = isAlone
    ? check.name
    : h('a', { href: `/checks/${encodeURIComponent((check.in_file && check.id) || check.name)}` }, check.name);
  const tags = [
    check.public && h('a.tag', { href: '/status' }, 'public'),
    check.critical && h('span.tag', {}, 'critical'),
    check.muted_until && h('span.tag', {}, `muted until ${clock(check.muted_until)}`),
  ];
  return h(
    'li',
    { 'data-key': `${check.in_file ? check.node : ''} ${check.name}`, 'data-state': check.state },
    h(`span.check-state.status-line.text-${severity}`, {}, icon(shape, severity, 16), word),
    h(
      'div.check-name',
      {},
      h('strong', {}, name),
      tags.filter(Boolean).map((tag) => [' ', tag]),
      h('span.muted.below', {}, source),
    ),
    uptimeBar(check),
    h(
      'span.check-figure.check-uptime',
      {},
      percent(check.uptime),
      h('span.muted.below', {}, check.observed_s ? `up over ${duration(check.observed_s)}` : 'uptime'),
    ),
    h(
      'span.check-figure.check-response',
      {},
      duration(check.response_s),
      h('span.muted.below', {}, check.push ? 'last run' : 'response'),
    ),
    !(check.in_file || check.declared_by || isAlone) &&
      h(
        'button.small.quiet',
        { type: 'button', 'data-command': true, 'data-check': check.name, 'aria-label': `Change ${check.name}` },
        'Change',
      ),
    check.reason ? h(`p.check-reason.text-${severity}`, {}, withAdvice(closed(check.reason))) : null,
  );
}

/** Round down, so that only a check that never failed shows 100 %. @param {number | null | undefined} share */
function percent(share) {
  if (share === null || share === undefined) return ABSENT;
  return share === 1 || share === 0 ? `${share * 100} %` : `${(Math.floor(share * 10_000) / 100).toFixed(2)} %`;
}

/** @param {Api.ServiceCheckView} check */
function uptimeBar({ slots = [], step_s: step = 0 }) {
  const words = (/** @type {Api.UptimeSlot} */ { at, up_s: up, down_s: down }) => {
    const parts = [up && `up for ${duration(up)}`, down && `down for ${duration(down)}`].filter(Boolean);
    return `${step === DAY_S ? DAY.format(at * 1000) : MOMENT.formatRange(at * 1000, (at + step) * 1000)}: ${parts.join(', ') || 'unseen'}`;
  };
  return h(
    'svg.uptime-bar',
    {
      viewBox: `0 0 ${slots.length * 10} ${FULL}`,
      preserveAspectRatio: 'none',
      role: 'img',
      'aria-label':
        slots
          .filter((slot) => slot.down_s)
          .map(words)
          .join('; ') || 'Never seen down',
    },
    slots.map((slot, index) => {
      const state = slot.severity;
      return h(
        'g',
        {},
        h('title', {}, words(slot)),
        h('rect.slot', { x: 10 * index, width: 10, height: FULL }),
        h(`rect.${state}`, {
          x: 10 * index + 1,
          y: (FULL - HEIGHTS[state]) / 2,
          width: 7.5,
          height: HEIGHTS[state],
          rx: 1.5,
        }),
      );
    }),
  );
}
