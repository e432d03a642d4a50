// The table of nodes: state, load, memory, disk and temperature; on request, all that a machine reports.

import { since } from './ages.js';
import { phone, withAdvice } from './commands.js';
import { h, icon } from './dom.js';
import { ABSENT, bytes, celsius, closed, known, number, plural, rank, sentence, share, text } from './format.js';
import { labelOf } from './labels.js';
import { matches } from './pairs.js';
import { isShownBySite, OTHER_NODES, siteNames } from './sites.js';
import { store } from './store.js';
import { Table } from './table.js';
import { unreportedNodes } from './unreported.js';
import { updatesOf } from './upkeep.js';

// The rows that the table shows at first: of a fleet that is shown by site, and of a smaller fleet or a selection.
const [PHONE_ROWS, FEW_ROWS, MANY_ROWS] = [6, 12, 40];
// The table names this many faults of a machine. Its page lists them all.
const MOST_FAULTS = 3;

export const nodeUrl = (name) => `/nodes/${encodeURIComponent(name)}`;

const system = (node) => (node.stale ? null : (node.report?.system ?? null));
const perCore = (node) => (system(node) ? system(node).load1 / system(node).cores : null);

const COLUMNS = [
  { title: 'Node', value: (node) => labelOf(node.name), cell: named },
  { title: 'Site', value: (node) => node.site || null, cell: (node) => h('span.muted', {}, text(node.site)) },
  { title: 'State', value: (node) => -rank(node.severity), cell: state },
  { title: 'Load per core', value: perCore, first: 'desc', cell: load },
  { title: 'Memory', value: (node) => memoryUsed(system(node)), first: 'desc', cell: memory },
  { title: 'Disk', value: (node) => fullest(system(node))?.used ?? null, first: 'desc', cell: disk },
  { title: 'Temperature', value: (node) => system(node)?.temperature_c ?? null, first: 'desc', cell: temperature },
  { title: 'Updates', value: (node) => updatesOf(node)?.pending ?? null, first: 'desc', cell: updates },
  {
    title: 'Reboot',
    value: (node) => updatesOf(node)?.reboot_s ?? null,
    first: 'desc',
    cell: (node) => (updatesOf(node)?.reboot_s == null ? ABSENT : 'needed'),
  },
];

const MORE_COLUMNS = [
  {
    title: 'Load, last hour',
    cell: (node) =>
      sparks[node.name]?.filter((value) => value !== null).length >= LEAST_SPARK
        ? spark(sparks[node.name], known(node.load.severity))
        : ABSENT,
  },
  {
    title: 'Pressure',
    value: (node) => greatestPressure(system(node)),
    first: 'desc',
    cell: (node) => pressure(system(node)),
  },
  {
    title: 'Power',
    value: (node) => throttled(system(node)?.throttling),
    first: 'desc',
    cell: (node) => power(system(node)?.throttling),
  },
  {
    title: 'Uptime',
    value: (node) => system(node)?.uptime_s ?? null,
    cell: (node) => since(system(node)?.uptime_s, node.heard),
  },
  { title: 'Agent', value: (node) => node.version, cell: (node) => text(node.version) },
  {
    title: 'Broker',
    value: (node) => node.broker || node.report?.broker || '',
    cell: (node) => text(node.broker || node.report?.broker),
  },
];

// node → load per core in the last hour, from /sparklines
let sparks = {};

export class Nodes {
  #root;
  #table;
  #all = false;
  #titles = '';
  // What rows show besides their nodes.
  #marks = '';

  constructor(root) {
    this.#root = root;
  }

  showAll(all) {
    this.#all = all;
  }

  // Leave out the columns in which no node has a value. A silent node's last report counts, so an outage removes none.
  #chooseColumns(nodes) {
    const isUsed = ({ value }) =>
      !value || nodes.some((node) => (value(node.stale ? { ...node, stale: false } : node) ?? '') !== '');
    const columns = (this.#all ? [...COLUMNS, ...MORE_COLUMNS] : COLUMNS).filter(
      (column) => !nodes.length || isUsed(column),
    );
    const titles = columns.map(({ title }) => title).join();
    if (titles !== this.#titles)
      this.#table = new Table(this.#root, {
        label: 'Nodes',
        className: 'nodes',
        columns,
        key: (node) => node.name,
        below: this.#all ? below : null,
      });
    this.#titles = titles;
  }

  // `nodes` of /sparklines.
  lines(nodes) {
    sparks = nodes;
    this.#table?.again();
  }

  draw(fleet, { filter, site }) {
    const all = [...fleet.nodes, ...unreportedNodes(fleet)];
    this.#chooseColumns(all);
    const sites = site === null ? null : siteNames(fleet.nodes);
    const found = all.filter(
      (node) =>
        matches(filter, node.name, labelOf(node.name), node.site) &&
        (!sites || (sites.get(node.name) ?? OTHER_NODES) === site),
    );
    const places = placesOf(all);
    found.sort((a, b) => rank(b.severity) - rank(a.severity) || places.get(a.name) - places.get(b.name));
    this.#table.none =
      (filter || sites) && fleet.nodes.length ? 'No node or site matches the filter.' : 'No node has reported yet.';
    // A phone leaves out healthy nodes first.
    const rowsOnPhone = Math.max(PHONE_ROWS, found.filter(({ severity }) => rank(severity) > rank('info')).length);
    this.#table.first = Math.min(
      isShownBySite(fleet) && !sites ? FEW_ROWS : MANY_ROWS,
      phone.matches && !sites ? rowsOnPhone : Infinity,
    );
    this.#table.show(found);
    const marks = JSON.stringify([fleet.quorum.leader, fleet.quorum.members.map(({ node }) => node)]);
    if (marks !== this.#marks) this.#table.again();
    this.#marks = marks;
  }
}

const ORDER = new Intl.Collator('en', { numeric: true });
let order = { of: '', places: null };

// Each node's place by site and name. Collating is slow, so it is done only when these change.
function placesOf(nodes) {
  const of = nodes.map(({ site, name }) => `${site}\n${name}\n${labelOf(name)}`).join('\n');
  if (of !== order.of || !order.places) {
    const sorted = [...nodes].sort(
      (a, b) => ORDER.compare(a.site, b.site) || ORDER.compare(labelOf(a.name), labelOf(b.name)),
    );
    order = { of, places: new Map(sorted.map(({ name }, index) => [name, index])) };
  }
  return order.places;
}

function named(node) {
  const { leader, members } = store.fleet.quorum;
  return [
    h(
      'a.node-name',
      { href: nodeUrl(node.name), title: [node.display_name, node.name, ...node.addresses].filter(Boolean).join(', ') },
      labelOf(node.name),
    ),
    members.some((member) => member.node === node.name) && [
      ' ',
      node.name === leader
        ? h('span.tag', { title: 'etcd leader' }, '★ etcd')
        : h('span.chip', { title: 'etcd member' }, 'etcd'),
    ],
  ];
}

function below(node) {
  const troubles = notes(node);
  return troubles.length
    ? h(
        'ul.troubles',
        {},
        troubles.map(([severity, line]) => note(severity, line)),
      )
    : null;
}

function state(node) {
  const { severity, label } = node;
  const remarks = notes(node)
    .map(([, words]) => words.replaceAll('`', ''))
    .join(' ');
  return h(
    'span.status-line',
    { title: remarks || null },
    icon(severity === 'ok' ? 'up' : severity, severity, 14),
    h(
      severity === 'ok' ? 'span.muted' : `strong.text-${severity}`,
      {},
      label,
      severity === 'ok' && remarks && ', see notes',
    ),
  );
}

const note = (severity, line) => h('li', {}, icon(severity, severity, 14), h('span', {}, withAdvice(line)));

// [severity, sentence] per thing that is wrong with the node, except what faults of these `kinds` say already.
export function notes(node, kinds = []) {
  const found = [];
  const faults = node.health ?? [];
  const isListed = (name) => faults.some(({ subject }) => subject === name);
  for (const verdict of [node.liveness, node.load, !faults.length && node.machine].filter(Boolean)) {
    const severity = known(verdict.severity);
    if (severity !== 'ok' && !kinds.includes(verdict.kind))
      found.push([
        severity,
        closed(node.stale && verdict !== node.liveness ? `Last known: ${verdict.reason}` : sentence(verdict.reason)),
      ]);
  }
  if (!kinds.includes('machine')) {
    found.push(
      ...faults.slice(0, MOST_FAULTS).map(({ severity, title }) => [known(severity), closed(sentence(title))]),
    );
    if (faults.length > MOST_FAULTS)
      found.push([known(faults[MOST_FAULTS].severity), `${plural(faults.length - MOST_FAULTS, 'more fault')}.`]);
  }
  if (!kinds.includes('dormant'))
    found.push(...(node.dormant_faults ?? []).map(({ title }) => ['warning', closed(title)]));
  for (const drift of node.drift) found.push(['warning', `Route drift: ${closed(drift)}`]);
  const tailscale = node.report?.tailscale;
  if (tailscale?.error) found.push(['warning', `Tailscale: ${closed(tailscale.error)}`]);
  else if (tailscale && tailscale.backend_state !== 'Running')
    found.push(['warning', `Tailscale is ${tailscale.backend_state}.`]);
  for (const line of isListed('tailscale') ? [] : (tailscale?.health ?? []))
    found.push(['warning', `Tailscale: ${closed(line)}`]);
  for (const service of node.report?.services ?? []) {
    // A check from the controller is no matter of the node that happens to run it.
    if (!service.ok && !service.order && !isListed(`check:${service.name}`))
      found.push([
        'warning',
        `Service ${service.name}${service.peer ? ` at ${labelOf(service.peer)}` : ''}: ${closed(service.reason || 'no answer')}`,
      ]);
  }
  return found;
}

// A figure beside a bar. `filled`: 0 to 1.
function meter(words, filled, severity, title) {
  const width = `${(100 * Math.max(0.02, Math.min(1, filled))).toFixed(0)}%`;
  return h(
    `span.meter.is-${severity}`,
    { title },
    h('span', {}, words),
    h(
      `svg.bar.${severity}`,
      { 'aria-hidden': 'true' },
      h('rect', { class: 'track', width: '100%', height: '100%', rx: 3 }),
      h('rect', { class: 'level', width, height: '100%', rx: 3 }),
    ),
  );
}

// The bar is full at one task per core.
function load(node) {
  const figures = system(node);
  if (!figures) return ABSENT;
  const title = `Load average ${number(figures.load1, 2)} / ${number(figures.load5, 2)} / ${number(figures.load15, 2)} on ${figures.cores} cores`;
  return meter(number(perCore(node), perCore(node) < 10 ? 2 : 1), perCore(node), known(node.load.severity), title);
}

// A figure has the colour of the controller's verdict on it.
const judged = (tooHigh) => (tooHigh ? 'warning' : 'ok');

// The bar is full at the node's own threshold.
function temperature(node) {
  const value = system(node)?.temperature_c;
  return value == null ? ABSENT : meter(celsius(value), value / node.temperature_limit_c, judged(node.hot), null);
}

function updates(node) {
  const { pending, security } = updatesOf(node) ?? {};
  return [text(pending), security > 0 && h('span.muted.below', {}, `${security} security`)];
}

// A new node's few minutes would be a dot at the edge.
const LEAST_SPARK = 10;
const [SPARK_WIDTH, SPARK_HEIGHT] = [72, 18];

// The last hour as a line, on the bar's scale or up to its own highest.
function spark(values, severity) {
  const top = Math.max(1, ...values);
  const step = SPARK_WIDTH / Math.max(values.length - 1, 1);
  let pen = 'M';
  const path = values.map((value, at) => {
    if (value === null) {
      pen = 'M';
      return '';
    }
    const point = `${pen}${(at * step).toFixed(1)} ${(SPARK_HEIGHT - 1 - (value / top) * (SPARK_HEIGHT - 2)).toFixed(1)}`;
    pen = 'L';
    return point;
  });
  return h(
    `svg.spark.${severity}`,
    {
      viewBox: `0 0 ${SPARK_WIDTH} ${SPARK_HEIGHT}`,
      width: `${SPARK_WIDTH / 16}rem`,
      height: `${SPARK_HEIGHT / 16}rem`,
      'aria-hidden': 'true',
    },
    h('path', { d: path.join('') || 'M0 0' }),
  );
}

// Of cores, disks and memory the worst; null where nothing is measured.
function greatestPressure(system) {
  const told = [system?.psi_cpu, system?.psi_io, system?.psi_memory].filter(Boolean);
  return told.length ? Math.max(...told.map((psi) => psi.some)) : null;
}

function pressure(system) {
  const kinds = [
    ['cpu', system?.psi_cpu],
    ['io', system?.psi_io],
    ['mem', system?.psi_memory],
  ];
  if (kinds.every(([, psi]) => !psi)) return [ABSENT];
  return [
    h(
      'span.psi',
      { title: 'Share of the last 10 s in which some task waited (PSI)' },
      kinds.map(([name, psi]) => h('span', {}, h('span.muted', {}, `${name} `), psi ? share(psi.some) : ABSENT)),
    ),
  ];
}

// Slowed down now, earlier, or never; null where no firmware tells.
function throttled(flags) {
  if (!flags) return null;
  if (flags.heat_known === false && !flags.undervoltage) return null;
  if (flags.undervoltage || flags.throttled || flags.frequency_capped || flags.soft_temp_limit) return 2;
  return flags.undervoltage_since_boot || flags.throttled_since_boot ? 1 : 0;
}

function power(throttling) {
  if (!throttling) return [ABSENT];
  const now = [
    throttling.undervoltage && 'under-voltage',
    throttling.throttled && 'throttled',
    throttling.frequency_capped && 'frequency capped',
    throttling.soft_temp_limit && 'soft temperature limit',
  ].filter(Boolean);
  const before = [
    throttling.undervoltage_since_boot && !throttling.undervoltage && 'under-voltage',
    throttling.throttled_since_boot && !throttling.throttled && 'throttled',
  ].filter(Boolean);
  return [
    now.length
      ? h('span.text-warning', {}, sentence(now.join(', ')))
      : throttling.heat_known === false
        ? ABSENT
        : h('span', {}, 'Fine'),
    before.length ? h('span.muted.below', {}, `earlier: ${before.join(', ')}`) : null,
  ];
}

function memoryUsed(system) {
  const { memory_bytes: total, memory_available_bytes: available } = system ?? {};
  return total && available != null ? 1 - available / total : null;
}

function memory(node) {
  const figures = system(node);
  const used = memoryUsed(figures);
  if (used === null) return [ABSENT];
  return meter(
    `${Math.round(100 * used)} %`,
    used,
    judged(node.low_memory),
    `${bytes(figures.memory_available_bytes)} available of ${bytes(figures.memory_bytes)}`,
  );
}

const fullest = (system) => (system?.disks ?? []).reduce((top, one) => (top && top.used >= one.used ? top : one), null);

function disk(node) {
  const found = fullest(system(node));
  return found
    ? meter(
        `${Math.round(100 * found.used)} %`,
        found.used,
        [...node.health, ...node.ignored_faults].some(
          ({ code, severity }) => code === 'full-disk' && severity === 'critical',
        )
          ? 'critical'
          : judged(node.full_disk),
        `${found.mount}: ${bytes(found.free_bytes)} free`,
      )
    : ABSENT;
}
