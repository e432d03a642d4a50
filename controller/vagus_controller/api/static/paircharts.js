// The charts of a pair: round trip and loss of each path from both ends, and which way traffic went.

import { Chart } from './chart.js';
import { h, replaceChildren } from './dom.js';
import { duration, joinAnd, share } from './format.js';
import { labelOf } from './labels.js';
import { pathLabel, primaryLabel } from './pathlabels.js';

const NONE = 'This pair was not measured in this period.';
const wayLabels = () => [
  ['direct', `share of time on ${primaryLabel()}, direct`],
  ['relayed', `share of time on ${primaryLabel()}, relayed`],
  ['backup', 'share of time on the backup'],
];

export class PairCharts {
  #shown = null;

  constructor(root, ways, time) {
    this.time = time;
    this.ways = ways;
    const add = (title, how) => {
      const chart = new Chart({ ...how, title, chosen: time.zoom });
      root.append(chart.element);
      return chart;
    };
    this.rtt = add('Round trip', { unit: 's', format: duration, absent: NONE });
    this.loss = add('Packet loss', { unit: 'share', format: share, absent: NONE });
    this.way = add('Path in use', {
      unit: 'share',
      format: share,
      top: 1,
      stack: true,
      absent: 'The active path was not recorded in this period.',
    });
  }

  draw(pair) {
    const { data, past } = this.time;
    // Drawn once for what was fetched; in between only the time goes on.
    if (!data || (this.#shown?.data === data && this.#shown.past === past)) return;
    this.#shown = { data, past };
    const [from, until] = this.time.span;
    const common = { at: data.at, step: data.step, from, until, marks: past.marks, spans: past.spans };
    const paths = pair.paths.map((path) => path.path);
    for (const [chart, metric] of [
      [this.rtt, 'rtt'],
      [this.loss, 'loss'],
    ]) {
      const links = [...data.columns.values()].filter((column) => column.metric === metric);
      const series = links
        .map((link) => ({
          ...link,
          name: `${pathLabel(link.path)}, from ${labelOf(link.node)}`,
          colour: Math.max(paths.indexOf(link.path), 0),
          dash: pair.nodes.indexOf(link.node),
        }))
        .sort((a, b) => a.colour - b.colour || a.dash - b.dash);
      chart.show({ ...common, series });
    }
    // Both ends nearly always agree: the first one's is drawn, the shares below are of each.
    const way = (name) => data.columns.get(`way ${pair.nodes[0]} ${name}`);
    const series = wayLabels()
      .filter(([name]) => way(name)?.mean?.some((value) => value !== null))
      .map(([name, words], at) => ({ mean: way(name).mean, name: words, colour: at, dash: 0 }));
    this.way.show({ ...common, series });
    this.#drawShares(pair, data);
  }

  #drawShares(pair, data) {
    const [a, b] = pair.nodes.map((node) => describeShares(node, data));
    const lines =
      a === b
        ? [`Traffic ${a}`]
        : [`Traffic from ${labelOf(pair.nodes[0])} ${a}`, `Traffic from ${labelOf(pair.nodes[1])} ${b}`];
    replaceChildren(
      this.ways,
      lines.map((line) => h('p', {}, line)),
    );
  }
}

function describeShares(node, data) {
  const shares = wayLabels()
    .map(([way]) => [way, mean(data.columns.get(`way ${node} ${way}`)?.mean)])
    .filter(([, value]) => value > 0);
  if (!shares.length) return 'was not recorded in this period.';
  const places = {
    __proto__: null,
    direct: `on ${primaryLabel()}`,
    relayed: `relayed on ${primaryLabel()}`,
    backup: 'on the backup',
  };
  return `was ${joinAnd(shares.map(([way, value]) => `${places[way]} for ${share(value)}`))} of the recorded time.`;
}

// Of what is known, null when nothing is.
function mean(values = []) {
  const known = (values ?? []).filter((value) => value !== null);
  return known.length ? known.reduce((sum, value) => sum + value, 0) / known.length : null;
}
