// One node: who it is, how it is and what to do, its figures over time, its links, and what its agent is set to do.

import { failoverButton, learn, removeButton } from './addnode.js';
import { labelOf } from './labels.js';
import { agentBody, machineBody, overlayBody, servicesBody } from './machine.js';
import { since } from './ages.js';
import * as api from './api.js';
import { withAdvice } from './commands.js';
import { h, icon, replaceChildren } from './dom.js';
import { faultList, nodeRows } from './faultlist.js';
import { machineOf } from './faults.js';
import { bytes, duration, known, plural, text, worst } from './format.js';
import { frugalButton } from './frugal.js';
import { healthBody, onRuleClick, runningServices } from './health.js';
import { incidentList } from './incidentlines.js';
import { actionMenu } from './menu.js';
import { muteButton, muteList, mutesOf, onMuteClick } from './mutes.js';
import { notes } from './nodes.js';
import { NodeCharts } from './nodecharts.js';
import { NodeLimits } from './nodelimits.js';
import { linksBody } from './nodelinks.js';
import { labelButton, replaceButton, sameBoardNote } from './nodeprofile.js';
import { OverTime, beside, ofNode } from './overtime.js';
import { isCutOff, moved, needsAttention } from './pairs.js';
import { primaryLabel } from './pathlabels.js';
import { covering, heldList, onPauseClick, pauseButton } from './pauses.js';
import { MOODS, page, subject } from './shell.js';
import { drawSoon, listen, named, store } from './store.js';
import { whatIsNext } from './summary.js';
import { Timeline } from './timeline.js';
import { timerRows } from './timers.js';
import { relayBody } from './transports.js';
import { drivesBody, RebootAnswer } from './upkeep.js';
import { Workloads } from './usage.js';
import { containersBody } from './workloads.js';

const TIMELINE_ENTRIES = 10;

const place = (id) => document.getElementById(id);
const name = subject();

let agent = null;
let trouble = '';
// What the agent's settings were asked for.
let askedFor = '';
// whether figures are asked for, of a node that is known
let watching = false;

const time = new OverTime(place('range'), { load, subject: () => name, file: api.nodeFile(name) });
const workloads = new Workloads(name, time);
const reboot = new RebootAnswer();
const charts = new NodeCharts(
  { main: place('main-charts'), more: place('more-charts'), compared: place('compared') },
  time,
  workloads,
);
const limits = new NodeLimits(place('limits'), name);
const timeline = new Timeline(place('past'), () => ({
  subject: name,
  limit: TIMELINE_ENTRIES,
  since: time.shown[0],
  until: time.zoomed ? time.shown[1] : undefined,
}));
// The charts' history when the timeline was last loaded. Both cover the same period, and change together.
let timelineFor = time.past;

async function load(words) {
  const mine = api.nodeHistory(name, { ...words, peer: charts.peers(myPairs(store.fleet), name) });
  const others = charts.others.map(async (other) => [other, ofNode(await api.machineHistory(other, words))]);
  return beside(ofNode(await mine), await Promise.all(others));
}

const myPairs = (fleet) => (fleet?.pairs ?? []).filter((pair) => pair.nodes.includes(name));

async function ask() {
  try {
    agent = await api.agent(name);
    trouble = '';
  } catch (error) {
    trouble = error.message;
    askedFor = '';
  }
  drawSoon();
}

const concerns = (entry) => entry.subject.split('/')[0].split('--').includes(name);
for (const topic of ['event', 'ledger']) listen(topic, (entry) => concerns(entry) && time.again());
listen('ledger', ({ action }) => watching && action === 'settings' && limits.load());
listen(
  'incident',
  (incident) => (!incident.subject || [incident, ...incident.troubles].some(concerns)) && time.again(),
);

function draw(fleet) {
  const node = named(fleet.nodes, name);
  place('missing').hidden = Boolean(node);
  place('known').hidden = !node;
  replaceChildren(place('brief'), node && brief(node));
  place('name').textContent = labelOf(name);
  if (!node) {
    replaceChildren(place('actions'));
    const words = myPairs(fleet).length
      ? `${name} has not reported yet, although its peers expect it. Check that the machine is on, and that its agent is installed and running. `
      : `There is no node ${name}. A node appears when its agent has reported once. `;
    replaceChildren(place('missing'), h('p.empty', {}, words, h('a', { href: '/' }, 'Back to the fleet')));
    return;
  }
  const pairs = myPairs(fleet);
  const now = [
    node.version,
    node.epoch,
    node.generation,
    node.drift.length,
    node.report?.session,
    node.report?.units?.revision,
    node.report?.units?.error,
    Boolean(node.report?.units?.active),
    node.report?.units?.timers_revision,
    Boolean(node.report?.units?.timers),
    node.report?.workloads?.revision,
    Boolean(node.report?.workloads?.listed),
    node.liveness.state,
  ].join(' ');
  if (now !== askedFor) {
    askedFor = now;
    ask();
  }
  if (!watching) {
    watching = true;
    time.refresh();
    limits.load();
  }
  place('site').textContent = node.site || 'Node';
  const targets = [{ scope: 'node', target: name }];
  replaceChildren(place('actions'), muteButton(targets), actionMenu(menuItems(fleet, node)));
  const faults = faultsOf(fleet, pairs);
  const rows = nodeRows(fleet, node, faults.own, faults.related);
  replaceChildren(place('standing'), ...standing(fleet, node, pairs, faults, rows));
  replaceChildren(place('pauses'), sameBoardNote(node), muteList(mutesOf(fleet, targets)), heldList(fleet, node));
  replaceChildren(place('who'), ...who(node));
  replaceChildren(place('links'), ...linksBody(node, pairs, agent));
  place('relay-card').hidden = !node.relaying.length;
  replaceChildren(place('relay'), ...relayBody(node));
  replaceChildren(place('machine'), ...machineBody(node));
  replaceChildren(place('health'), ...healthBody(node, agent));
  const drives = drivesBody(node);
  place('drives-card').hidden = !drives.length;
  replaceChildren(place('drives'), ...drives);
  reboot.refresh(fleet, node);
  replaceChildren(place('upkeep'), reboot.body(node));
  const running = runningServices(node, agent);
  place('running').hidden = !running.rows.length;
  say('running-title', running.title);
  replaceChildren(place('running-list'), ...running.rows);
  const timers = timerRows(node, agent);
  place('timers-card').hidden = !timers.own.length && !timers.packaged.length;
  replaceChildren(place('timers'), ...timers.own);
  place('packaged').hidden = !timers.packaged.length;
  say('packaged-title', timers.title);
  replaceChildren(place('packaged-list'), ...timers.packaged);
  const containers = containersBody(node, agent);
  place('containers-card').hidden = !containers.length;
  replaceChildren(place('containers'), ...containers);
  place('services-card').hidden = !node.report?.services?.length;
  replaceChildren(place('services'), ...servicesBody(node));
  say('overlay-title', node.report?.etcd ? 'etcd and Tailscale' : 'Tailscale');
  replaceChildren(place('overlay'), ...overlayBody(fleet, node));
  say('agent-trouble', trouble);
  replaceChildren(place('agent'), ...agentBody(node, agent));
  drawTime(node, rows);
}

function menuItems(fleet, node) {
  const isPaused = covering(fleet.pauses, node).some(({ scope }) => scope === 'node');
  return [
    labelButton(node),
    !fleet.monitor_only && !node.monitored && !isPaused && pauseButton(node),
    failoverButton(node),
    frugalButton(node),
    removeButton(name) && replaceButton(node),
    removeButton(name),
  ];
}

function say(id, words) {
  if (place(id).textContent !== words) place(id).textContent = words;
  place(id).hidden = words === '';
}

// --- how it is -----------------------------------------------------------------------------------------------------------

// Return the faults that this node causes, and those of the fleet that affect it.
function faultsOf(fleet, pairs) {
  const own = fleet.faults.filter(({ nodes }) => nodes.includes(name));
  const member = fleet.quorum.members.some((one) => one.node === name);
  const related = fleet.faults.filter(
    (fault) =>
      !own.includes(fault) &&
      (fault.kind === 'controller' ||
        (member && fault.kind === 'quorum') ||
        pairs.some((pair) => needsAttention(pair) && pair.fault_ids.includes(fault.id))),
  );
  const recurring = named(fleet.nodes, name)?.dormant_faults.map(({ incident }) => incident) ?? [];
  return {
    own,
    related: [...related, ...fleet.faults.filter(({ dormant, incident }) => dormant && recurring.includes(incident))],
  };
}

function standing(fleet, node, pairs, { own, related }, rows) {
  // A fault that is blamed on another node is that node's mark, not this one's.
  const severity = worst([
    node.severity,
    ...related.filter((fault) => fault.kind === 'link' && !fault.nodes.length).map((fault) => known(fault.severity)),
  ]);
  // The row of an absent node has its verdict. Advice quotes the verdict of a fault's first node, or each node's own.
  const quoted = own
    .filter(
      (fault) =>
        fault.kind === 'liveness' || (fault.advice && (fault.nodes[0] === name || name in fault.advice_by_node)),
    )
    .map(({ kind }) => kind);
  const remarks = notes(node, [
    ...quoted,
    'dormant',
    ...(node.health.length || own.some(machineOf) ? ['machine'] : []),
  ]);
  return [
    h('p.state-line', {}, icon(severity, severity, 24), h('span', {}, heading(severity, pairs, node))),
    faultList(rows),
    h(
      'p',
      { 'data-key': 'traffic' },
      fleet.observer.state === 'blind' ? `The state of ${labelOf(name)} is unknown.` : describe(node, pairs, own),
    ),
    whatIsNext(pairs),
    reboot.warning,
    remarks.length > 0 &&
      h(
        'ul.troubles',
        { 'data-key': 'notes' },
        remarks.map(([one, words]) => h('li', {}, icon(one, one, 14), h('span', {}, withAdvice(words)))),
      ),
  ];
}

// "All well" describes the fleet, and a healthy node may still have a peer with a problem.
function heading(severity, pairs, { ignored_faults: ignored, dormant_faults: dormant }) {
  if (severity !== 'ok') return MOODS[severity];
  if (pairs.some((pair) => pair.cut_off)) return 'Healthy, but cannot reach every peer';
  if (dormant.length) return 'Working now, but a fault keeps returning';
  return ignored.length ? `Healthy, apart from ${plural(ignored.length, 'ignored fault')}` : 'This node is healthy';
}

const LIVENESS = {
  __proto__: null,
  late: 'is late with its report',
  offline: 'is offline',
  'cut off': 'is not reporting',
  'node down': 'is unreachable',
  unknown: 'is not reporting',
};

// That the node runs is worth saying only if its traffic has a problem. A fault already says that it does not.
function describe({ liveness: { state }, frugal }, pairs, own) {
  const words = LIVENESS[state] ?? (pairs.some(needsAttention) && 'is running and reports to the controller');
  const isListed = own.some(({ kind }) => kind === 'liveness');
  return [
    words && !isListed && `${labelOf(name)} ${words}.`,
    state !== 'node down' &&
      (frugal && !pairs.length
        ? 'It is frugal, so its connections to other nodes are not checked.'
        : describeTraffic(pairs)),
  ]
    .filter(Boolean)
    .join(' ');
}

function describeTraffic(pairs) {
  if (!pairs.length) return 'It has no peers.';
  const peers = (count) =>
    pairs.length === 1
      ? 'its only peer'
      : count === pairs.length
        ? count === 2
          ? 'both peers'
          : `all ${count} peers`
        : `${count} of ${plural(pairs.length, 'peer')}`;
  const lost = pairs.filter(isCutOff).length;
  const gone = pairs.filter((pair) => pair.unreachable.length).length;
  if (lost)
    return `Traffic to ${peers(lost)} is down.${gone ? ` ${plural(gone, 'more peer is', 'more peers are')} unreachable.` : ''}`;
  if (gone) return `Traffic to ${peers(gone)} is down.`;
  const away = pairs.filter(moved).length;
  return away
    ? `Traffic to ${peers(away)} is on the backup.`
    : `Traffic to ${peers(pairs.length)} is on ${primaryLabel()}.`;
}

// The line below the node's name.
function brief(node) {
  const system = node.report?.system;
  const facts = [
    node.display_name && node.name,
    node.addresses[0],
    system && plural(system.cores, 'core'),
    system?.memory_bytes && bytes(system.memory_bytes),
  ];
  const platform = [agent?.model, agent?.os, agent?.kernel && `Linux ${agent.kernel}`].filter(Boolean);
  return h(
    'span',
    {},
    facts.filter(Boolean).join(' · '),
    !node.stale && system?.uptime_s != null && [' · up ', since(system.uptime_s, node.heard)],
    platform.length > 0 && h('span.platform', {}, platform.join(' · ')),
  );
}

function who(node) {
  const { report } = node;
  const fact = (term, value) => h('div', {}, h('dt', {}, term), h('dd', {}, value));
  return [
    fact('Site', text(node.site)),
    fact(
      'Failover',
      node.monitored ? 'off: only monitored' : (['not reported yet', 'no backup'][node.paths.length] ?? 'on'),
    ),
    node.frugal && fact('Frugal', 'no peer checks its connections'),
    fact('Service addresses', node.addresses.length ? node.addresses.join(', ') : 'not reported yet'),
    fact('Agent version', text(node.version)),
    fact('Uptime', since(node.stale ? null : report?.system?.uptime_s, node.heard)),
    fact('Boot ID', h('code', { title: agent?.boot_id || null }, agent?.boot_id ? agent.boot_id.slice(0, 8) : '—')),
    fact('Last report', node.report_age_s === null ? 'none yet' : since(node.report_age_s, node.heard, 'ago')),
    fact('MQTT broker', text(node.broker)),
    fact('Reports lost', `${node.reports_lost || 'none'} since the agent connected`),
    fact('Agent’s scheduling delay', duration(report ? (report.lag_s ?? 0) : null)),
  ];
}

// --- over time -----------------------------------------------------------------------------------------------------------

function drawTime(node, rows) {
  say('charts-trouble', time.trouble && `${time.trouble} Retrying in 15 s.`);
  const empty = time.data && !time.data.at.length;
  place('charts-words').textContent = time.loading
    ? 'Loading…'
    : empty
      ? 'There is no data for this period. The controller was off, or the node had not joined yet.'
      : '';
  place('charts').classList.toggle('loading', time.loading);
  charts.drawCompared(store.fleet.nodes);
  charts.draw(node);
  workloads.draw();
  if (timelineFor !== time.past) {
    timelineFor = time.past;
    timeline.load();
  }
  const unlisted = time.past.incidents.filter(({ id }) => !rows.some(({ incident }) => incident === id));
  place('incidents-card').hidden = !unlisted.length;
  say(
    'incidents-title',
    `${unlisted.length < time.past.incidents.length ? 'Other incidents' : 'Incidents'} in this period`,
  );
  replaceChildren(place('incidents'), incidentList(unlisted, '', time.pastHeard));
  timeline.draw('Nothing happened in this period.');
  place('all').href = `/events?${new URLSearchParams({ subject: name })}`;
}

document.addEventListener('click', onPauseClick);
document.addEventListener('click', onMuteClick);
document.addEventListener('click', onRuleClick);

learn(drawSoon);

page({
  draw,
  opened() {
    askedFor = '';
    watching = false;
  },
  title: () => labelOf(name),
});
