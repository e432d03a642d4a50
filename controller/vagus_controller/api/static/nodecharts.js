// The charts of a node: which figures stand together, and what is said where there are none.

import { Chart, extent } from './chart.js';
import { h, replaceChildren } from './dom.js';
import { bytes, celsius, duration, number, share } from './format.js';
import { labelOf } from './labels.js';
import { reading, SENSORS, withUnit } from './metrics.js';
import { pathLabel } from './pathlabels.js';

// Up to so many peers are drawn in one chart, and of so many all figures are asked for.
const MOST_PEERS = 4;
const ALL_UP_TO = 12;

const SHARE = { unit: 'share', format: share };

// [title, how, [[column, name]…], words where the machine has none]. A column "disk_used" means each of its kind.
export const MACHINE = [
  ['Load per core', { format: (value) => number(value, 2) }, [['load', 'load, 1 min']], 'The agent reports no load.'],
  [
    'Pressure (PSI)',
    { ...SHARE },
    [
      ['psi_cpu', 'CPU'],
      ['psi_io', 'I/O'],
      ['psi_memory', 'memory'],
    ],
    'This kernel does not report pressure. On a Raspberry Pi, psi=1 on the kernel’s command line turns it on.',
  ],
  [
    'CPU by state',
    { ...SHARE, stack: true },
    [
      ['cpu', 'user and system'],
      ['iowait', 'I/O wait'],
      ['steal', 'steal'],
    ],
    'The agent reports no CPU states.',
  ],
  [
    'Memory',
    { ...SHARE, top: 1 },
    [
      ['memory_used', 'memory in use'],
      ['swap_used', 'swap in use'],
    ],
    'The agent reports no memory.',
  ],
  [
    'Disks',
    { ...SHARE, top: 1 },
    [
      ['disk_used', 'space used'],
      ['disk_busy', 'busy'],
    ],
    'The agent reports no disk.',
  ],
  [
    'Network traffic per second',
    { unit: 'B/s', format: (value) => (value == null ? bytes(value) : `${bytes(value)}/s`) },
    [
      ['net_received', 'received'],
      ['net_sent', 'sent'],
    ],
    'The agent reports no network traffic.',
  ],
  ['Temperature', { unit: '°C', format: celsius, floor: null }, [['temperature', 'processor']], ''],
  ...SENSORS.map((sensor) => [
    sensor.title,
    { unit: sensor.symbol, format: (value) => reading(sensor, value), floor: null },
    [[sensor.name, sensor.title]],
    '',
  ]),
  [
    'Wi-Fi signal',
    { format: (value) => withUnit(value == null ? null : Math.round(value), 'dBm'), floor: null },
    [['wifi_signal', 'signal']],
    '',
  ],
  ['etcd read latency', { unit: 's', format: duration }, [['etcd_read', 'etcd read']], ''],
  ['CPU cores used, by program', { format: (value) => number(value, 2) }, [['process', 'cores']], ''],
];

// These charts are always shown. The others are folded.
const MAIN = [
  'Load per core',
  'CPU by state',
  'Memory',
  'Disks',
  'Network traffic per second',
  'Temperature',
  'Wi-Fi signal',
  ...SENSORS.map(({ title }) => title),
];

// Nodes beside this one: more lines than these nobody tells apart.
const MOST_OTHERS = 3;
// Every spike adds programs to the history, and a chart with more lines than these is unreadable.
const MOST_PROGRAMS = 8;

export class NodeCharts {
  // The nodes that this one is compared with.
  others = [];
  #charts = new Map();
  #shown = null;
  #peer = '';
  // All peers where they are too many to ask for all, and those that were asked for; else null.
  #known = null;
  #asked = null;

  constructor({ main, more, compared }, time, workloads) {
    this.time = time;
    this.workloads = workloads;
    this.choice = h('div.peers-choice', { hidden: true });
    this.choice.addEventListener('change', (event) => {
      this.#peer = event.target.value;
      this.#shown = null;
      if (this.#asked) this.time.anew();
      else this.draw(this.node);
    });
    this.compared = compared;
    this.compared.addEventListener('change', (event) => this.#compare([...this.others, event.target.value]));
    this.compared.addEventListener('click', (event) => {
      const gone = event.target.closest('button')?.dataset.other;
      if (gone) this.#compare(this.others.filter((other) => other !== gone));
    });
    for (const [title, how, , absent] of MACHINE)
      this.#add(MAIN.includes(title) ? main : more, title, { ...how, absent });
    const [cpu, memory, writes] = workloads.charts.map(({ element }) => element);
    this.#charts.get('CPU by state').element.after(cpu, memory, workloads.card);
    this.#charts.get('Disks').element.after(writes);
    more.append(this.choice);
    this.#add(more, 'Round trip, by link', {
      unit: 's',
      format: duration,
      absent: 'No link was measured in this period.',
    });
    this.#add(more, 'Loss, by link', { ...SHARE, absent: 'No link was measured in this period.' });
  }

  // Whose links to ask for; null: everybody's. Of many, the worst ones now, or the one that is chosen, as long as what is
  // known goes on.
  peers(pairs, name) {
    const names = pairs.map((pair) => pair.nodes.find((one) => one !== name));
    this.#known = names.length > ALL_UP_TO ? names : null;
    if (!this.#known) this.#asked = null;
    else if (!this.time.data) this.#asked = this.#peer ? [this.#peer] : worstNow(pairs, name);
    return this.#asked;
  }

  #compare(others) {
    this.others = others;
    this.time.anew();
  }

  // The choice of nodes to compare with.
  drawCompared(nodes) {
    const left = nodes
      .map((node) => node.name)
      .filter((name) => name !== this.node?.name && !this.others.includes(name));
    const full = this.others.length >= MOST_OTHERS;
    this.compared.hidden = nodes.length < 2;
    replaceChildren(
      this.compared,
      h('label', { for: 'compare' }, 'Compare with'),
      h(
        'select',
        { id: 'compare', disabled: full },
        [['', 'another node'], ...left.map((name) => [name, labelOf(name)])].map(([value, words]) =>
          h('option', { value, 'data-key': value }, words),
        ),
      ),
      this.others.map((other) =>
        h(
          'button',
          {
            type: 'button',
            'data-other': other,
            'data-key': other,
            'aria-label': `Stop comparing with ${labelOf(other)}`,
          },
          `${labelOf(other)} ×`,
        ),
      ),
    );
  }

  #add(parent, title, how) {
    const picked = (at, step) => this.workloads.pick(at, step, title === 'Memory' ? 'memory_bytes' : 'cpu');
    const chart = new Chart({ ...how, title, chosen: this.time.zoom, picked });
    this.#charts.set(title, chart);
    parent.append(chart.element);
  }

  draw(node) {
    this.node = node;
    const { data, past } = this.time;
    // Drawn once for what was fetched; in between only the time goes on.
    if (!data || (this.#shown?.data === data && this.#shown.past === past)) return;
    this.#shown = { data, past };
    const [from, until] = this.time.span;
    const common = { at: data.at, step: data.step, from, until, marks: past.marks, spans: past.spans };
    for (const [title, how, wanted, absent] of MACHINE) {
      const alone = this.others.length === 0;
      const series = alone
        ? wanted.flatMap(([metric, name], index) => seriesOf(data, metric, name, index))
        : this.#side(data, ...wanted[0]);
      const strips = title === 'Temperature' && alone ? throttling(data, series.length) : [];
      const chart = this.#charts.get(title);
      chart.stack = alone && Boolean(how.stack);
      chart.element.hidden = !series.length && absent === '';
      chart.show({ ...common, series, strips });
    }
    this.#drawLinks(data, common);
  }

  // Of this node and the others, one figure: a colour each.
  #side(data, metric, name) {
    const nodes = [undefined, ...this.others];
    const found = [...data.columns.values()].filter((column) => column.metric === metric && column.peer === undefined);
    const seen = new Map();
    return found.map((column) => {
      const dash = seen.get(column.node) ?? 0;
      seen.set(column.node, dash + 1);
      return {
        ...column,
        name: [labelOf(column.node ?? this.node.name), column.of, name].filter(Boolean).join(' '),
        colour: nodes.indexOf(column.node),
        dash,
      };
    });
  }

  #drawLinks(data, common) {
    const links = [...data.columns.values()].filter((column) => column.peer !== undefined);
    const peers = [...new Set(links.map((link) => link.peer))].sort();
    const many = peers.length > MOST_PEERS;
    const chosen = peers.includes(this.#peer) ? [this.#peer] : many ? worstOf(links, peers) : peers;
    this.#drawChoice(this.#known ?? peers);
    const paths = [...new Set(links.map((link) => link.path))].sort((a, b) => rung(this.node, a) - rung(this.node, b));
    for (const [title, metric] of [
      ['Round trip, by link', 'rtt'],
      ['Loss, by link', 'loss'],
    ]) {
      const series = links
        .filter((link) => link.metric === metric && chosen.includes(link.peer))
        .map((link) => ({
          ...link,
          name: `${labelOf(link.peer)} via ${pathLabel(link.path)}`,
          colour: chosen.indexOf(link.peer),
          dash: paths.indexOf(link.path),
        }))
        .sort((a, b) => a.colour - b.colour || a.dash - b.dash);
      this.#charts.get(title).show({ ...common, series });
    }
  }

  #drawChoice(peers) {
    this.choice.hidden = peers.length <= MOST_PEERS;
    if (this.choice.hidden) return;
    const options = [
      ['', `the ${MOST_PEERS} peers with the worst links${this.#known ? ' now' : ''}`],
      ...peers.map((peer) => [peer, labelOf(peer)]),
    ];
    replaceChildren(
      this.choice,
      h('label', { for: 'peer' }, 'Links to'),
      h(
        'select',
        { id: 'peer' },
        options.map(([value, words]) => h('option', { value, selected: value === this.#peer }, words)),
      ),
    );
  }
}

// Return the programs that used the most CPU time in the period, in their original order.
function busiest(columns) {
  const used = (column) => column.mean.reduce((sum, cores) => sum + (cores ?? 0), 0);
  const kept = [...columns].sort((a, b) => used(b) - used(a)).slice(0, MOST_PROGRAMS);
  return columns.filter((column) => kept.includes(column));
}

// All columns of a metric: one, or one of each disk or program.
export function seriesOf(data, metric, name, dash) {
  const found = [...data.columns.values()].filter((column) => column.metric === metric && column.peer === undefined);
  return (metric === 'process' ? busiest(found) : found).map((column, index) => ({
    ...column,
    ...(column.of
      ? {
          name: metric === 'process' ? column.of : `${column.of} ${name}`,
          colour: index + (metric === 'disk_busy' ? 4 : 0),
          dash,
        }
      : { name, colour: dash, dash }),
  }));
}

const rung = (node, path) => {
  const at = node.paths.indexOf(path);
  return at < 0 ? node.paths.length : at;
};

function worstNow(pairs, name) {
  const figures = (pair) => pair.paths.map((path) => path.ends.find((end) => end.node === name)?.link).filter(Boolean);
  const most = (pair, key) => Math.max(0, ...figures(pair).map((link) => link[key] ?? 0));
  const sorted = [...pairs].sort(
    (a, b) => most(b, 'loss_10s') - most(a, 'loss_10s') || most(b, 'rtt_s') - most(a, 'rtt_s'),
  );
  return sorted.slice(0, MOST_PEERS).map((pair) => pair.nodes.find((one) => one !== name));
}

// The peers with the most loss, then the longest round trips.
function worstOf(links, peers) {
  const mean = (peer, metric) =>
    Math.max(
      ...links.filter((link) => link.peer === peer && link.metric === metric).map((link) => extent(link).mean ?? 0),
      0,
    );
  return [...peers]
    .sort((a, b) => mean(b, 'loss') - mean(a, 'loss') || mean(b, 'rtt') - mean(a, 'rtt'))
    .slice(0, MOST_PEERS)
    .sort();
}

function throttling(data, known) {
  if (!known) return [];
  const strip = (metric, name) => ({ name, severity: 'warning', mean: data.columns.get(`${metric} `)?.mean ?? null });
  return [strip('throttled', 'throttled'), strip('undervoltage', 'undervoltage')].filter((one) => one.mean);
}
