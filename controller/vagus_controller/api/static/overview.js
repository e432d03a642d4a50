// Below the fleet page's headline: controller, network, quorum and failover in a word each. And the open incidents.

import { since } from './ages.js';
import { h, icon, redraw, withCode } from './dom.js';
import { isGone } from './faults.js';
import { closed, joinAnd, known, plural, rank, sentence, worst } from './format.js';
import { when } from './history.js';
import { labelOf, placeLabel } from './labels.js';
import { covered, dead, isCutOff, moved } from './pairs.js';
import { hasEtcd, margin } from './quorum.js';
import { unreportedNodes } from './unreported.js';

const MOST_INCIDENTS = 5;

// Return the open incidents that the headline does not name. A fault that several nodes share links to only one incident.
export function unlistedIncidents({ incidents, faults }) {
  const isNamed = ({ id, cause }) =>
    faults.some(
      ({ incident, kind, nodes }) =>
        incident === id ||
        (kind === cause.kind && nodes.length > 1 && cause.scope === 'node' && nodes.includes(cause.target)),
    );
  return incidents.filter((incident) => !isNamed(incident));
}

// Open incidents, the worst first.
export function incidentsBody(fleet, incidents) {
  const left = incidents.length - MOST_INCIDENTS;
  return [
    h(
      'ul.incidents',
      {},
      incidents.slice(0, MOST_INCIDENTS).map((one) => incidentLine(one, fleet)),
    ),
    left > 0 && h('p', { 'data-key': 'more' }, h('a', { href: '/incidents' }, `${left} more`)),
  ];
}

function incidentLine(one, fleet) {
  const severity = known(one.severity);
  return h(
    'li',
    { 'data-key': one.id },
    icon(severity, severity, 18),
    h(
      'div',
      {},
      h(
        'p',
        {},
        h('a', { href: `/incidents/${one.id}` }, withCode(closed(sentence(one.title)))),
        ' ',
        h('span.muted', {}, 'Began ', since(one.age_s, fleet.heard, 'ago')),
      ),
      h(
        'p.muted',
        {},
        one.did && withCode(`${closed(sentence(one.did))} `),
        one.acknowledged_by && `${one.acknowledged_by} is on it.`,
      ),
    ),
  );
}

// Up to four answers, each with a sign, a word and a reason.
export function drawVitals(target, fleet, ledger) {
  const answers = [
    observer(fleet),
    ...[network(fleet), ...(hasEtcd(fleet) ? [quorum(fleet)] : [])].map((answer) =>
      fleet.observer.state === 'blind' ? remembered(answer) : answer,
    ),
  ];
  const moving = fleet.pairs.filter((pair) => pair.status === 'moving');
  const blocked = fleet.pairs.filter((pair) => pair.status === 'waiting' && isCutOff(pair));
  const asked = fleet.pairs.filter((pair) => pair.status === 'recommended');
  redraw(
    target,
    [
      answers.join('\n'),
      asked.length,
      worstStatus(asked),
      moving.length,
      blocked.length,
      worstStatus(moving),
      worstStatus(blocked),
      fleet.failover_severity,
      fleet.pauses.map(({ id }) => id),
      fleet.windows,
      ledger,
      fleet.leads,
      fleet.standing,
      fleet.mode,
      fleet.monitor_only,
    ],
    () => [...answers.map((answer) => vital(...answer)), vital(...deeds(fleet, ledger, moving, blocked, asked))],
  );
}

// A controller that hears no node knows only what was.
const remembered = ([key, title, , word]) => [
  key,
  title,
  'unknown',
  'Unknown',
  word === 'Unknown' ? 'No current data.' : `Last known: ${word}.`,
];

function vital(key, title, severity, strong, ...words) {
  return h(
    'li',
    { 'data-key': key },
    icon(severity, severity, 16),
    h(
      'div',
      {},
      h('p', {}, h('span.muted', {}, `${title} `), h('strong', {}, strong)),
      h(
        'p.muted.vital-why',
        {},
        words.map((part) => (typeof part === 'string' ? withCode(part) : part)),
      ),
    ),
  );
}

function observer(fleet) {
  const { observer: seen } = fleet;
  const all = [...fleet.nodes, ...unreportedNodes(fleet)];
  const silent = all.filter((node) => node.stale || !node.report).map(({ name }) => labelOf(name));
  const word =
    seen.state === 'blind'
      ? fleet.broker
        ? 'Too few nodes reporting'
        : 'Lost its MQTT broker'
      : seen.state === 'settling'
        ? 'Just connected'
        : `${all.length - silent.length} of ${plural(all.length, 'node')} reporting`;
  if (seen.state === 'connected' && silent.length) {
    const names = silent.length > 2 ? `${silent[0]} and ${silent.length - 1} more` : joinAnd(silent);
    return [
      'observer',
      'Controller',
      worst([known(seen.severity), 'warning']),
      word,
      `${names} ${silent.length === 1 ? 'is' : 'are'} not reporting.`,
    ];
  }
  if (seen.state === 'connected' && seen.severity === 'warning')
    return ['observer', 'Controller', 'warning', word, `No internet connection: ${closed(seen.reason)}`];
  return [
    'observer',
    'Controller',
    known(seen.severity),
    word,
    seen.state === 'connected' ? 'Connected to its MQTT broker.' : closed(sentence(seen.reason)),
  ];
}

function network({ nodes, pairs: all, monitor_only: monitorOnly }) {
  // The pairs of a node that is gone are counted separately, because their links say nothing about the network.
  const gone = new Set(nodes.filter(isGone).map(({ name }) => name));
  const pairs = gone.size ? all.filter((pair) => !pair.nodes.some((node) => gone.has(node))) : all;
  if (all.length && !pairs.length)
    return ['network', 'Network', 'unknown', 'Unknown', 'No pair has two running agents.'];
  if (!pairs.length && nodes.some((node) => node.frugal))
    return ['network', 'Network', 'info', 'Not probed', 'Frugal nodes have no peers.'];
  if (!pairs.length) return ['network', 'Network', 'unknown', 'No pair yet', 'A pair needs two nodes.'];
  const monitored = new Set(nodes.filter((node) => node.monitored).map(({ name }) => name));
  const lost = all.filter(isCutOff).length;
  const [ill, away, bare, single] = [
    (pair) =>
      rank(pair.severity) > rank('info') &&
      (pair.paths.length < 2 ? !pair.cut_off : !pair.paths.some(dead)) &&
      !moved(pair),
    moved,
    (pair) => pair.paths.length > 1 && !pair.cut_off && !covered(pair) && !moved(pair),
    (pair) => pair.paths.length < 2 && !pair.nodes.some((name) => monitored.has(name)),
  ].map((is) => pairs.filter(is).length);
  const parts = [];
  const absent = all.length - pairs.length;
  const unreachable = all.filter((pair) => pair.unreachable.length).length;
  if (away) parts.push(`${plural(away, 'pair is', 'pairs are')} on the backup.`);
  if (ill) parts.push(`${plural(ill, 'pair needs', 'pairs need')} attention.`);
  if (bare) parts.push(`${plural(bare, 'pair has', 'pairs have')} no working backup.`);
  if (single && !monitorOnly) parts.push(`${plural(single, 'pair has', 'pairs have')} no backup path.`);
  if (unreachable)
    parts.push(`${lost ? 'Another ' : ''}${plural(unreachable, 'pair has', 'pairs have')} an unreachable node.`);
  if (absent > unreachable) parts.push(`${plural(absent - unreachable, 'pair has', 'pairs have')} a stopped agent.`);
  const words = parts.length
    ? parts.join(' ')
    : lost
      ? `${lost === 1 ? 'Its' : 'Their'} traffic is on a path that is down.`
      : monitorOnly || monitored.size
        ? 'Each one answers probes.'
        : 'Each one has a working backup.';
  // A stopped agent answers no probes, but its routes may still carry traffic.
  const absentSeverity = !absent ? 'ok' : unreachable ? 'critical' : 'unknown';
  const severity = worst([absentSeverity, ...pairs.map((pair) => pair.network_severity)]);
  const connected = `${absent ? `${pairs.length} of ` : ''}${plural(all.length, 'pair')} connected`;
  return ['network', 'Network', severity, lost ? `${plural(lost, 'pair')} cut off` : connected, words];
}

function quorum({ quorum: view }) {
  if (!view.members.length && !view.voters)
    return ['quorum', 'etcd quorum', 'unknown', 'Unknown', closed(sentence(view.verdict.reason))];
  return [
    'quorum',
    'etcd quorum',
    known(view.severity),
    sentence(view.verdict.state.replaceAll('-', ' ')),
    margin(view),
  ];
}

const DID = {
  __proto__: null,
  failover: 'Last failover',
  adopt: 'Last failover',
  failback: 'Last failback',
  switchover: 'Last switchover',
  revert: 'Last rollback',
};

const worstStatus = (pairs) => worst(pairs.map((pair) => pair.status_severity));

function deeds(fleet, ledger, moving, blocked, asked) {
  const held = [...fleet.pauses, ...(fleet.windows ?? [])];
  const off = held.some((one) => one.scope === 'fleet');
  const places = [...new Set(held.map(({ scope, target }) => `${scope} ${placeLabel(scope, target)}`))];
  const paused =
    held.length && !off
      ? ` Off for ${places.length > 2 ? `${plural(places.length, 'site or node', 'sites and nodes')}` : places.join(' and ')}.`
      : '';
  const severity = known(fleet.failover_severity);
  if (moving.length)
    return [
      'deeds',
      'Failover',
      worstStatus(moving),
      `Moving ${plural(moving.length, 'pair')}`,
      h('a', { href: '/failover' }, 'Show progress'),
      '.',
      paused,
    ];
  if (!fleet.leads)
    return ['deeds', 'Failover', severity, 'On standby', `${closed(sentence(fleet.standing))}${paused}`];
  if (fleet.monitor_only)
    return [
      'deeds',
      'Failover',
      severity,
      'Off: monitoring only',
      h('a', { href: '/survival' }, 'How to turn it on'),
      '.',
    ];
  if (off)
    return [
      'deeds',
      'Failover',
      worst([severity, worstStatus(blocked)]),
      'Paused',
      'Traffic stays where it is, even if a path goes down.',
    ];
  if (fleet.observer.state === 'blind')
    return ['deeds', 'Failover', 'unknown', 'Left to the agents', 'They still fail over on their own.'];
  if (blocked.length)
    return [
      'deeds',
      'Failover',
      worstStatus(blocked),
      `${plural(blocked.length, 'pair')} cannot move`,
      h('a', { href: '/failover' }, 'See why on the Failover page'),
      '.',
      paused,
    ];
  if (asked.length)
    return [
      'deeds',
      'Failover',
      worstStatus(asked),
      `${plural(asked.length, 'move needs', 'moves need')} approval`,
      h('a', { href: '/failover' }, 'Approve on the Failover page'),
      '.',
      paused,
    ];
  const word = fleet.mode === 'auto' ? 'Automatic' : 'Needs approval';
  const last = ledger.find(({ action }) => action in DID);
  if (!last) return ['deeds', 'Failover', severity, word, `No traffic has moved recently.${paused}`];
  return ['deeds', 'Failover', severity, word, `${paused} ${DID[last.action]} at `, when(last.at), '.'];
}
