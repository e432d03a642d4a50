// What a node's containers, services and pods use: three stacked charts, and a table of the present or of a chosen time.

import * as api from './api.js';
import { Chart, COLOURS } from './chart.js';
import { h } from './dom.js';
import { ABSENT, bytes, clock, duration } from './format.js';
import { Table } from './table.js';

/** @typedef {Api.WorkloadUsage} Row */
/** @typedef {'cpu' | 'memory_bytes' | 'written_bps'} Figure */

const FIRST_ROWS = 6;
// A node measures once a minute. Until it has done so, the page asks more often.
const [REFRESH_S, FIRST_REFRESH_S] = [30, 10];
const MOST_OF_A_DAY_S = 20 * 3600;

/** @param {number | null | undefined} value */
const cores = (value) => (value == null ? ABSENT : value.toFixed(value < 0.0995 && value ? 3 : 2));
/** @param {number | null | undefined} value */
const perSecond = (value) => (value == null ? ABSENT : `${bytes(value)}/s`);
/** @param {number | null | undefined} value */
const gigabytes = (value) => (value == null ? ABSENT : `${(value / 1e9).toFixed(value < 9.95e9 ? 2 : 0)} GB`);

/** @type {[Figure, string, string, (value: number | null) => string][]} */
const CHARTS = [
  ['cpu', 'CPU cores by workload', 'cores', cores],
  ['memory_bytes', 'Memory by workload', 'B', bytes],
  ['written_bps', 'Disk writes by workload', 'B/s', perSecond],
];

/** @param {{name: string, kind: string}} one */
const nameOf = ({ name, kind }) => (kind === 'session' ? `logins of ${name}` : name);

/** @param {string} title @param {Exclude<keyof Row, 'name' | 'kind'>} field @param {(value?: number | null) => string} format */
const figure = (title, field, format) => ({
  title,
  first: 'desc',
  value: (/** @type {Row} */ row) => row[field],
  cell: (/** @type {Row} */ row) => format(row[field]),
});

const COLUMNS = [
  {
    title: 'Workload',
    value: nameOf,
    cell: (/** @type {Row} */ row) => [
      nameOf(row),
      ['container', 'pod', 'user service'].includes(row.kind) && h('span.muted', {}, ` ${row.kind}`),
    ],
  },
  figure('CPU cores', 'cpu', cores),
  figure('Memory', 'memory_bytes', bytes),
  figure('Writes', 'written_bps', perSecond),
  figure('Writes a day', 'daily_written_bytes', gigabytes),
];
const CARD_COLUMN = figure('To SD card', 'daily_card_bytes', gigabytes);

export class Workloads {
  /** @type {{at?: number, span_s?: number}} */
  #chosen = {};
  /** @type {Figure} */
  #order = 'cpu';
  /** @type {Table | null} */
  #table = null;
  #columns = 0;
  /** @type {Api.UsageHistory | null} */
  #history = null;
  /** @type {unknown} */
  #loadedFor = null;
  #period = '';
  #nextAt = 0;
  #asked = 0;
  #heading = h('h3');
  #back = h('button', { type: 'button', hidden: true }, 'Back to now');
  #rows = h('div');
  #note = h('p.muted');

  /** @param {string} name the node's @param {import('./overtime.js').OverTime} time */
  constructor(name, time) {
    this.name = name;
    this.time = time;
    this.charts = CHARTS.map(([field, title, unit, format]) => {
      const picked = (/** @type {number} */ at, /** @type {number} */ step) => {
        this.pick(at, step, field);
        this.card.scrollIntoView({ block: 'nearest' });
      };
      const chart = new Chart({ title, unit, format, stack: true, chosen: time.zoom, picked });
      chart.element.hidden = true;
      return chart;
    });
    this.card = h(
      'section.card.workloads',
      { 'aria-label': 'Workloads', hidden: true },
      h('div.card-head', {}, this.#heading, this.#back),
      this.#rows,
      this.#note,
    );
    this.#back.addEventListener('click', () => this.pick());
  }

  /** Show the table of a slot, or of the present. @param {number} [at] @param {number} [step] @param {Figure} [order] */
  pick(at, step, order = this.#order) {
    this.#chosen = { at, span_s: step };
    this.#order = order;
    this.#loadTable();
  }

  // Load the same period as the other charts, whenever they have news.
  draw() {
    const { data, range, zoomed, shown } = this.time;
    if (!data || data === this.#loadedFor) return;
    this.#loadedFor = data;
    const period = zoomed ? shown.join() : String(range);
    if (period === this.#period && performance.now() < this.#nextAt) return this.#drawCharts();
    this.#period = period;
    this.#nextAt = performance.now() + 1000 * (this.#history?.at.length ? REFRESH_S : FIRST_REFRESH_S);
    if (this.#chosen.at === undefined) this.#loadTable();
    api
      .usageHistory(this.name, { since: shown[0], until: shown[1], step: /** @type {{step: number}} */ (data).step })
      .then(
        (history) => {
          if (period !== this.#period) return;
          this.#history = history;
          this.#drawCharts();
        },
        // The other charts say what is wrong, and try again.
        () => (this.#period = ''),
      );
  }

  #drawCharts() {
    const history = this.#history;
    if (!history) return;
    const [from, until] = this.time.span;
    CHARTS.forEach(([field], index) => {
      const series = history[field].map((one, colour) => ({
        name: history[field].some((other) => other !== one && other.name === one.name)
          ? `${one.name} (${one.kind})`
          : nameOf(one),
        mean: one.mean,
        colour: one.kind === 'rest' ? COLOURS - 1 : colour,
      }));
      this.charts[index].element.hidden = !series.length;
      this.charts[index].show({ at: history.at, step: history.step_s, from, until, series });
    });
    if (history.at.length) this.card.hidden = false;
  }

  async #loadTable() {
    const asked = (this.#asked += 1);
    try {
      const usage = await api.usage(this.name, this.#chosen);
      if (asked === this.#asked) this.#drawTable(usage);
    } catch (error) {
      if (asked === this.#asked) this.#note.textContent = /** @type {Error} */ (error).message;
    }
  }

  /** @param {Api.NodeUsage} usage */
  #drawTable({ since, until, total, workloads = [], day_s: day = 0 }) {
    const isPast = this.#chosen.at !== undefined;
    if (total) this.card.hidden = false;
    this.#back.hidden = !isPast;
    this.#heading.textContent = isPast ? `Workloads from ${clock(since)} to ${clock(until)}` : 'Workloads now';
    const columns = workloads.some((row) => row.daily_card_bytes != null) ? [...COLUMNS, CARD_COLUMN] : COLUMNS;
    if (!this.#table || columns.length !== this.#columns) {
      const key = (/** @type {Row} */ row) => `${row.kind} ${row.name}`;
      this.#table = new Table(this.#rows, { label: 'Workloads', className: 'usage', columns, key, below: null });
      this.#table.first = FIRST_ROWS;
      this.#columns = columns.length;
    }
    this.#table.none = isPast ? 'Nothing was measured at that time.' : 'The node has sent no current measurement.';
    this.#table.show(workloads.toSorted((a, b) => (b[this.#order] ?? 0) - (a[this.#order] ?? 0)));
    const estimate = total && day < MOST_OF_A_DAY_S ? ` The writes a day are estimated from ${duration(day)}.` : '';
    this.#note.textContent = `Choose a time in a chart to see what ran then.${estimate}`;
  }
}
