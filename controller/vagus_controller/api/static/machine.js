// What a node's machine and agent report now, part by part. What a machine lacks is shown as absent.

import { since } from './ages.js';
import { withAdvice } from './commands.js';
import { h, icon } from './dom.js';
import {
  ABSENT,
  bytes,
  celsius,
  closed,
  duration,
  joinAnd,
  known,
  number,
  plural,
  sentence,
  share,
  text,
} from './format.js';
import { labelOf } from './labels.js';
import { reading, SENSORS } from './metrics.js';
import { pathLabel } from './pathlabels.js';

const fact = (term, value) => h('div', {}, h('dt', {}, term), h('dd', {}, value));
const none = (words) => h('p.empty', {}, words);
const WIDTH = 100;

export function level(name, value, words, severity = 'ok') {
  const width = Math.max(0, Math.min(1, value)) * WIDTH;
  return [
    h('dt', { title: name }, name),
    h(
      `svg.bar.${severity}`,
      { viewBox: `0 0 ${WIDTH} 6`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      h('rect', { class: 'track', width: WIDTH, height: 6 }),
      h('rect', { class: 'level', width: width.toFixed(1), height: 6 }),
    ),
    h('dd', {}, words),
  ];
}

export function machineBody(node) {
  const told = node.report?.system;
  const unwritten = node.report?.unwritten;
  if (!told) return [none('The agent has not reported on the machine yet.')];
  if (node.stale)
    return [none('The node is not reporting, so there are no current figures. The charts show the last ones.')];
  const kinds = [
    ['cores', told.psi_cpu],
    ['disks', told.psi_io],
    ['memory', told.psi_memory],
  ];
  const used =
    told.memory_bytes && told.memory_available_bytes != null
      ? 1 - told.memory_available_bytes / told.memory_bytes
      : null;
  const states = [
    ['user', told.cpu_user],
    ['system', told.cpu_system],
    ['I/O wait', told.cpu_iowait],
    ['steal', told.cpu_steal],
  ];
  const pressures = kinds.filter(([, psi]) => psi);
  return [
    h(
      'dl.facts',
      {},
      fact('Cores', told.cores),
      fact('Load, 1 / 5 / 15 min', `${number(told.load1, 2)} / ${number(told.load5, 2)} / ${number(told.load15, 2)}`),
      fact(
        'CPU',
        states.some(([, value]) => value != null)
          ? states.map(([name, value]) => `${name} ${share(value)}`).join(', ')
          : 'not reported',
      ),
      fact(
        'Pressure (PSI)',
        pressures.length
          ? pressures.map(([name, psi]) => `${name} ${share(psi.some)}`).join(', ')
          : 'not reported by this kernel',
      ),
      fact(
        'Temperature',
        told.temperature_c == null
          ? 'not reported: no sensor'
          : node.hot
            ? h('span.text-warning', {}, celsius(told.temperature_c))
            : celsius(told.temperature_c),
      ),
      SENSORS.filter(({ name }) => told.sensors?.[name] != null).map((sensor) =>
        fact(sensor.title, reading(sensor, told.sensors[sensor.name])),
      ),
      fact('Power and throttling', power(told.throttling)),
    ),
    h('h3', {}, 'Memory, disk I/O and network'),
    h(
      'dl.of',
      {},
      used === null
        ? [h('dt', {}, 'memory'), h('span'), h('dd', {}, ABSENT)]
        : level('memory', used, `${share(used)} of ${bytes(told.memory_bytes)}`, node.low_memory ? 'warning' : 'ok'),
      told.swap_bytes
        ? level(
            'swap',
            (told.swap_used_bytes ?? 0) / told.swap_bytes,
            `${bytes(told.swap_used_bytes)} of ${bytes(told.swap_bytes)}`,
          )
        : null,
      (told.unread ?? []).map((one) => [
        h('dt', { title: one.what }, one.what),
        h('span'),
        h('dd.text-warning', {}, missing(one)),
      ]),
      unwritten && [
        h('dt', { title: unwritten.what }, unwritten.what),
        h('span'),
        h('dd.text-warning', {}, `not writable for ${duration(unwritten.since_s ?? 0)}`),
      ],
    ),
    told.disk_io?.length
      ? h(
          'p.muted',
          {},
          told.disk_io
            .map(
              (disk) =>
                `${disk.device}: busy ${share(disk.busy)}, reads ${bytes(disk.read_bps ?? 0)}/s, writes ${bytes(disk.write_bps ?? 0)}/s`,
            )
            .join(' · '),
        )
      : null,
    told.net_io?.length
      ? h(
          'p.muted',
          {},
          told.net_io
            .map((nic) => `${nic.interface}: receives ${bytes(nic.received_bps)}/s, sends ${bytes(nic.sent_bps)}/s`)
            .join(' · '),
        )
      : null,
    told.processes?.length
      ? [
          h('h3', {}, 'Programs'),
          h(
            'ul.list',
            {},
            told.processes.map((one) =>
              h(
                'li',
                { 'data-key': one.name },
                h('span.grow', {}, one.count > 1 ? `${one.name} × ${one.count}` : one.name),
                h('span', {}, `${number(one.cpu, 2)} cores, ${bytes(one.rss_bytes)}`),
              ),
            ),
          ),
        ]
      : null,
  ];
}

const CAUSES = {
  __proto__: null,
  'not-mounted': 'nothing is mounted there',
  ENOENT: 'does not exist',
  EACCES: 'permission denied',
  EIO: 'input/output error',
  unmatched: 'does not list every btrfs mount',
};

function missing({ cause, since_s: since }) {
  return cause === 'hangs'
    ? `has not answered for ${duration(since ?? 0)}`
    : (CAUSES[cause] ?? `cannot be read: ${cause}`);
}

function power(flags) {
  if (!flags) return 'unknown: this machine does not report it';
  const names = [
    ['undervoltage', 'undervoltage'],
    ['throttled', 'throttled'],
    ['frequency_capped', 'frequency capped'],
    ['soft_temp_limit', 'soft temperature limit'],
  ];
  const now = names.filter(([flag]) => flags[flag]).map(([, words]) => words);
  const before = names.filter(([flag]) => flags[`${flag}_since_boot`] && !flags[flag]).map(([, words]) => words);
  const unknown = [flags.voltage_known === false && 'voltage', flags.heat_known === false && 'throttling'].filter(
    Boolean,
  );
  const calm = unknown.length ? `no problem reported; ${unknown.join(' and ')} not known` : 'fine';
  return [
    now.length ? h('span.text-warning', {}, sentence(now.join(', '))) : calm,
    before.length ? h('span.muted', {}, `; since boot: ${before.join(', ')}`) : null,
  ];
}

const REFLEXES = {
  __proto__: null,
  orphaned:
    'If a path goes down, the agent moves traffic to a proven path by itself, provided that the controller has allowed this in advance or is unreachable.',
  always: 'The agent itself moves traffic to a proven path as soon as a path goes down, with or without a controller.',
  off: 'The agent never moves traffic by itself.',
};

export function agentBody(node, agent) {
  if (!agent) return [none('Loading…')];
  if (!agent.version && !agent.paths.length) return [none('The agent has not reported its settings yet.')];
  const { steering } = agent;
  return [
    h('ul.list', {}, [
      h(
        'li',
        {},
        icon(agent.reflex === 'off' ? 'info' : 'ok', agent.reflex === 'off' ? 'info' : 'ok', 14),
        h(
          'span',
          {},
          REFLEXES[agent.reflex] ?? '',
          agent.reflex && h('span.muted', {}, ` (reflex = "${agent.reflex}")`),
        ),
      ),
      h(
        'li',
        {},
        icon(agent.automatic ? 'ok' : 'info', agent.automatic ? 'ok' : 'info', 14),
        h(
          'span',
          {},
          agent.automatic
            ? 'Automatic failover is allowed.'
            : 'Only operators may move its traffic (automatic = false).',
        ),
      ),
      agent.etcd_member && h('li', {}, icon('info', 'info', 14), h('span', {}, 'It runs an etcd member.')),
    ]),
    h('h3', {}, 'Assignments'),
    steering ? assignments(node, steering) : none('The agent has not reported its assignments yet.'),
    h('h3', {}, 'Paths, in order of preference'),
    h(
      'ol.list',
      {},
      agent.paths.map((path) =>
        h(
          'li',
          { 'data-key': path.name },
          h('span.grow', {}, h('strong', {}, pathLabel(path.name)), path.metered ? ' metered' : ''),
          h('span.muted', {}, `probed every ${duration(path.idle_interval_s)} while in use`),
        ),
      ),
    ),
    h('h3', {}, plural(agent.peers.length, 'peer')),
    agent.peers.length
      ? h(
          'ul.list',
          {},
          agent.peers.map((peer) =>
            h(
              'li',
              { 'data-key': peer.name },
              h(
                'span',
                {},
                h('strong', {}, labelOf(peer.name)),
                ` ${[...peer.addresses, ...peer.prefixes].join(', ')} via ${joinAnd(peer.paths.map(pathLabel))}`,
              ),
            ),
          ),
        )
      : none('No peers are configured.'),
  ];
}

function assignments(node, { state, reason }) {
  const severity = state === 'applied' ? 'ok' : 'warning';
  const words = `${sentence(state)} (epoch ${node.epoch}, generation ${node.generation}).`;
  return h('ul.list', {}, [
    h('li', {}, icon(severity, severity, 14), h('span', {}, words, reason && ` ${closed(sentence(reason))}`)),
    node.drift.length
      ? node.drift.map((line) => h('li', {}, icon('warning', 'warning', 14), h('span', {}, closed(sentence(line)))))
      : h('li', {}, icon('ok', 'ok', 14), h('span', {}, 'Routes and rules match the assignments.')),
  ]);
}

export function servicesBody(node) {
  const services = node.report?.services ?? [];
  if (node.stale) return [none('The node is not reporting, so the state of its checks is unknown.')];
  return [
    h(
      'ul.list',
      {},
      services.map((one) =>
        h(
          'li',
          { 'data-key': `${one.name} ${one.peer ?? ''}` },
          icon(one.ok ? 'ok' : 'down', one.ok ? 'ok' : 'warning', 14),
          h(
            'span.grow',
            {},
            h('strong', {}, one.name),
            one.peer ? ` at ${labelOf(one.peer)}` : '',
            one.ok ? '' : `: ${closed(one.reason || 'no answer')}`,
          ),
          h('span.muted', {}, one.ok ? duration(one.latency_s) : ''),
        ),
      ),
    ),
  ];
}

export function overlayBody(fleet, node) {
  if (node.stale) return [none('The node is not reporting, so the state of etcd and Tailscale on it is unknown.')];
  const { etcd, tailscale } = node.report ?? {};
  if (!etcd) return tailscaleBody(tailscale, node);
  return [
    h('h3', {}, 'etcd'),
    ...etcdBody(fleet, node, etcd),
    h('h3', {}, 'Tailscale'),
    ...tailscaleBody(tailscale, node),
  ];
}

function etcdBody(fleet, node, etcd) {
  if (etcd.absence === 'unasked')
    return [
      h(
        'p.note.unknown',
        {},
        icon('unknown', 'unknown', 16),
        h('span', {}, 'The state of the etcd member is unknown. ', withAdvice(closed(sentence(etcd.reason ?? '')))),
      ),
    ];
  const severity = known(fleet.quorum.members.find((member) => member.node === node.name)?.severity);
  if (!etcd.answering)
    return [
      h(
        `p.note.${severity}`,
        {},
        icon(severity, severity, 16),
        h('span', {}, 'The etcd member does not answer. ', withAdvice(closed(sentence(etcd.reason ?? '')))),
      ),
    ];
  const learner = etcd.learner ? 'learner' : 'voter';
  const leads = fleet.quorum.leader === node.name;
  return [
    h(
      'dl.facts',
      {},
      fact('Role', leads ? 'leader' : learner),
      fact('Version', text(etcd.version)),
      fact('Member ID', h('code', {}, text(etcd.member_id))),
      fact('Raft term', number(etcd.term)),
      fact(
        'Read latency',
        etcd.read_s == null ? `failed${etcd.read_error ? `: ${etcd.read_error}` : ''}` : duration(etcd.read_s),
      ),
      fact('Database size', bytes(etcd.db_bytes)),
      fact(
        'Apply lag',
        etcd.raft_index != null && etcd.applied_index != null
          ? plural(etcd.raft_index - etcd.applied_index, 'entry', 'entries')
          : ABSENT,
      ),
      fact('Last checked', since(etcd.age_s ?? 0, node.heard, 'ago')),
      fact('Alarms', etcd.alarms?.length ? h(`span.text-${severity}`, {}, etcd.alarms.join(', ')) : 'none'),
    ),
  ];
}

function tailscaleBody(tailscale, node) {
  if (!tailscale) return [none('The agent reports nothing about Tailscale.')];
  if (tailscale.error)
    return [
      h('p.note.warning', {}, icon('warning', 'warning', 16), h('span', {}, withAdvice(closed(tailscale.error)))),
    ];
  const left = tailscale.key_expires_s;
  return [
    h(
      'dl.facts',
      {},
      fact('State', text(tailscale.backend_state)),
      fact(
        'Key',
        left == null
          ? 'Tailscale reports no expiry date'
          : left < 0
            ? h('span.text-critical', {}, 'expired')
            : `expires in ${duration(left - (performance.now() - node.heard) / 1000)}`,
      ),
      fact(
        'Health',
        tailscale.health?.length ? h('span.text-warning', {}, tailscale.health.join('; ')) : 'no warnings',
      ),
    ),
  ];
}
