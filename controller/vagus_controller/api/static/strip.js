// Draws the availability strip, which compares overlay downtime with traffic downtime over 24 hours or 30 days.

import { call } from './api.js';
import { h, redraw } from './dom.js';
import { duration, plural, sentence } from './format.js';
import { firstPath, pathLabel } from './pathlabels.js';

/** @typedef {{name: string, field: 'overlay_down_s' | 'traffic_down_s' | 'nodes_down_s', severity: 'overlay_severity' | 'traffic_severity' | 'nodes_severity'}} Row */

const EVERY_MS = 15_000;
// Milliseconds to wait before reloading after the faults change. The controller only counts an outage at its next tick.
const COUNTED_MS = 1500;
// Bar height for each state, out of FULL. The heights distinguish the states without relying on colour.
/** @type {Record<string, number>} */
const HEIGHTS = { unknown: 2, ok: 7, warning: 14, critical: 18 };
const FULL = 18;

const MOMENT = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', hour: '2-digit', minute: '2-digit' });

export class Strip {
  #target;
  #range = '24h';
  /** @type {Api.AvailabilityView | null} */
  #data = null;
  #trouble = '';
  #overlay = '';
  #onlyMonitors = false;
  #faults = '';

  /**
   * @param {HTMLElement} target
   * @param {HTMLElement} choice radio buttons whose values are the API's ranges
   */
  constructor(target, choice) {
    this.#target = target;
    choice.addEventListener('change', (event) => {
      this.#range = /** @type {HTMLInputElement} */ (event.target).value;
      this.load();
    });
    setInterval(() => !document.hidden && !document.body.classList.contains('stale') && this.load(), EVERY_MS);
  }

  async load() {
    const range = this.#range;
    try {
      const data = await call('GET', `/availability?range=${range}`);
      if (range !== this.#range) return;
      [this.#data, this.#trouble] = [data, ''];
    } catch (error) {
      this.#trouble = /** @type {Error} */ (error).message;
    }
    this.#draw();
  }

  /** @param {Api.FleetView} fleet */
  follow(fleet) {
    this.#onlyMonitors = Boolean(fleet.monitor_only);
    this.#overlay = sentence(pathLabel(firstPath || 'network'));
    const faults = fleet.faults.map(({ kind, pairs }) => `${kind} ${pairs}`).join();
    if (faults !== this.#faults) setTimeout(() => this.load(), COUNTED_MS);
    this.#faults = faults;
    this.#draw();
  }

  #draw() {
    const data = this.#data;
    redraw(this.#target, [data, this.#trouble, this.#overlay, this.#onlyMonitors], () => {
      if (!data) return [h('p.empty', {}, this.#trouble || 'Loading…')];
      /** @type {Row[]} */
      const rows = [
        { name: `${this.#overlay} down`, field: 'overlay_down_s', severity: 'overlay_severity' },
        { name: 'Traffic down', field: 'traffic_down_s', severity: 'traffic_severity' },
        { name: 'Nodes down', field: 'nodes_down_s', severity: 'nodes_severity' },
      ];
      const span = data.step_s * data.slots.length;
      const { observed_s: observed, pairs_moved: moved } = data.total;
      const failovers = moved ? `${plural(moved, 'pair')} failed over` : this.#onlyMonitors ? '' : 'No failovers';
      const summary = !observed
        ? 'Nothing observed'
        : failovers
          ? `${failovers} in ${duration(observed)}`
          : `${duration(observed)} observed`;
      return [
        ...rows.flatMap((row) => [
          h('span.strip-name', {}, row.name),
          beats(data, row),
          h(
            'strong.strip-total',
            { 'data-field': row.field },
            observed || data.total[row.field] ? duration(data.total[row.field]) : '—',
          ),
        ]),
        h(
          'p.strip-axis.muted',
          {},
          h('span', {}, span > 86400 ? `${duration(span)} ago` : '24 h ago'),
          h('span', {}, summary),
          h('span', {}, 'now'),
        ),
      ];
    });
  }
}

/**
 * @param {Api.AvailabilityView} data
 * @param {Row} row
 */
function beats({ slots, step_s: step }, { name, field, severity }) {
  const words = (/** @type {Api.AvailabilitySlot} */ slot) =>
    `${MOMENT.formatRange(slot.at * 1000, (slot.at + step) * 1000)}: ${slot[field] ? `down for ${duration(slot[field])}` : slot.observed_s ? `no outage in ${duration(slot.observed_s)} observed` : 'not observed'}`;
  const bad = slots.filter((slot) => slot[field] > 0);
  return h(
    'svg.beats',
    {
      viewBox: `0 0 ${slots.length * 10} ${FULL}`,
      preserveAspectRatio: 'none',
      role: 'img',
      'aria-label': `${name}: ${bad.map(words).join('; ') || 'no outage observed'}`,
    },
    slots.map((slot, index) => {
      const state = slot[severity] ?? 'unknown';
      return h(
        'g',
        {},
        h('title', {}, words(slot)),
        h('rect.slot', { x: 10 * index, width: 10, height: FULL }),
        h(`rect.is-${state}`, {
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
