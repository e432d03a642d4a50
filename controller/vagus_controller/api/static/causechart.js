// The chart of an incident's cause, from a while before the incident to a while after it.

import * as api from './api.js';
import { Chart } from './chart.js';
import { h, replaceChildren } from './dom.js';
import { duration, share, subjectWords } from './format.js';
import { labelOf } from './labels.js';
import { SENSORS } from './metrics.js';
import { MACHINE, seriesOf } from './nodecharts.js';
import { incidentSpans } from './occurrences.js';
import { ofNode, ofPair } from './overtime.js';
import { firstPath, pathLabel } from './pathlabels.js';
import { serverTime } from './store.js';

const MARGIN_S = 900;
const REFRESH_S = 30;
const ABSENT = 'Nothing was recorded around this time.';

// The first metric of the chart that explains each state of a machine. Other states, such as a failed unit, have no chart.
const METRICS = new Map([
  ...['full-disk', 'low-disk-space', 'read-only-disk', 'unwritable-disk', 'disk-errors', 'missing-mount'].map(
    (state) => [state, 'disk_used'],
  ),
  ...['low-memory', 'out-of-memory'].map((state) => [state, 'memory_used']),
  ...['high-temperature', 'thermal-throttling'].map((state) => [state, 'temperature']),
  ['busy-cpu', 'cpu'],
  ['undervoltage', 'cpu'],
  ['network-stalls', 'net_received'],
  ...SENSORS.map((/** @type {{state: string, name: string}} */ { state, name }) => [state, name]),
]);

/** @typedef {{subject: string, metrics: string[]}} Source */

/** @param {Api.IncidentView} incident @param {Api.FleetView} fleet @returns {Source | undefined} */
function sourceOf({ troubles, cause }, fleet) {
  const trouble = troubles.find((one) => one.is_cause);
  if (!trouble) return undefined;
  const subject = trouble.kind === 'quorum' ? fleet.quorum.members[0]?.node : trouble.subject.split('/')[0];
  if (fleet.pairs.some(({ name }) => name === subject)) return { subject, metrics: ['loss', 'rtt'] };
  const metric =
    { quorum: 'etcd_read', load: 'load', liveness: 'load' }[trouble.kind] ??
    METRICS.get(cause.state) ??
    METRICS.get(trouble.state);
  return metric && fleet.nodes.some(({ name }) => name === subject)
    ? { subject, metrics: trouble.kind === 'load' ? ['load', 'process'] : [String(metric)] }
    : undefined;
}

/** Return the options and the series of one chart. @param {ReturnType<typeof ofNode>} data @param {string} metric */
function describeChart(data, metric) {
  const machine = MACHINE.find(([, , columns]) => columns[0][0] === metric);
  if (machine) {
    const [title, options, columns] = machine;
    return {
      ...options,
      title,
      series: columns.flatMap((/** @type {string[]} */ [column, name], /** @type {number} */ index) =>
        seriesOf(data, column, name, index),
      ),
    };
  }
  const links = [...data.columns.values()].filter((column) => column.metric === metric);
  // Each path has the same colour as on the pair's page.
  const paths = [...new Set([firstPath, ...links.map((link) => link.path)])];
  const series = links
    .map((link) => ({
      ...link,
      name: `${pathLabel(link.path)}, from ${labelOf(link.node)}`,
      colour: paths.indexOf(link.path),
      dash: Number(link.node > link.peer),
    }))
    .sort((a, b) => a.colour - b.colour || a.dash - b.dash);
  return metric === 'loss'
    ? { title: 'Packet loss', unit: 'share', format: share, series }
    : { title: 'Round trip', unit: 's', format: duration, series };
}

export class CauseChart {
  #root;
  #grid = h('div.charts');
  #footer = h('p');
  /** @type {Map<string, Chart>} */
  #charts = new Map();
  // Identifies the latest request, so that the data is fetched again only if it can have changed.
  #requested = '';

  /** @param {HTMLElement} root */
  constructor(root) {
    this.#root = root;
    root.append(this.#grid, this.#footer);
  }

  /** @param {Api.IncidentView} incident @param {Api.FleetView} fleet */
  async draw(incident, fleet) {
    const source = sourceOf(incident, fleet);
    this.#root.hidden = !source;
    const since = Math.max(0, Math.floor(Math.min(incident.at, incident.occurrences[0]?.at ?? Infinity) - MARGIN_S));
    const until =
      REFRESH_S *
      Math.ceil(Math.min(Math.max(serverTime(), incident.at), (incident.ended_at ?? Infinity) + MARGIN_S) / REFRESH_S);
    const request = JSON.stringify([source, since, until, incident.ended_at]);
    if (!source || request === this.#requested) return;
    this.#requested = request;
    const { subject, metrics } = source;
    const isPair = subject.includes('--');
    try {
      const data = isPair
        ? ofPair(await api.pairHistory(subject, { since, until }))
        : ofNode(await api.machineHistory(subject, { since, until }));
      if (request !== this.#requested) return;
      const spans = incidentSpans(incident, 'this incident');
      for (const chart of this.#charts.values()) chart.element.toggleAttribute('hidden', true);
      for (const metric of metrics) {
        const { series, title, ...options } = describeChart(data, metric);
        this.#chart({ ...options, title: `${title}: ${subjectWords(subject)}`, absent: ABSENT }).show({
          at: data.at,
          step: data.step,
          from: since,
          until,
          marks: [],
          spans,
          series,
        });
      }
      const href = `/${isPair ? 'pairs' : 'nodes'}/${encodeURIComponent(subject)}?since=${since}&until=${until}`;
      replaceChildren(this.#footer, h('a', { href }, 'All charts of this time'));
    } catch (error) {
      replaceChildren(
        this.#footer,
        h('span.muted', {}, `The chart could not be loaded: ${/** @type {Error} */ (error).message}`),
      );
    }
  }

  /** @param {{title: string, format: (value: number) => string}} options */
  #chart(options) {
    const chart = this.#charts.get(options.title) ?? new Chart(options);
    if (!this.#charts.has(options.title)) this.#grid.append(chart.element);
    this.#charts.set(options.title, chart);
    chart.element.removeAttribute('hidden');
    return chart;
  }
}
