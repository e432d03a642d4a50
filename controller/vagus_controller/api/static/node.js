// One node: who it is, how it is and what to do, its figures over time, its links, and what its agent is set to do.

import { learn, removeButton } from './addnode.js';
import { agentBody, machineBody, overlayBody, servicesBody } from './machine.js';
import { since } from './ages.js';
import * as api from './api.js';
import { h, icon, replaceChildren } from './dom.js';
import { covers } from './faults.js';
import { closed, duration, known, plural, text, worst } from './format.js';
import { link } from './headline.js';
import { timeline } from './history.js';
import { incidentList } from './incidentlines.js';
import { notes } from './nodes.js';
import { NodeCharts } from './nodecharts.js';
import { linksBody } from './nodelinks.js';
import { OverTime, beside, ofNode } from './overtime.js';
import { moved, needsAttention } from './pairs.js';
import { covering, heldList, onPauseClick, pauseButton } from './pauses.js';
import { MOODS, page, subject } from './shell.js';
import { drawSoon, listen, named, store } from './store.js';
import { relayBody } from './transports.js';

const place = (id) => document.getElementById(id);
const name = subject();

let agent = null;
let trouble = '';
// What the agent's settings were asked for.
let askedFor = '';
// whether figures are asked for, of a node that is known
let watching = false;

const time = new OverTime(place('range'), { load, subject: () => name, file: api.nodeFile(name) });
const charts = new NodeCharts(place('charts'), time);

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
listen('incident', (incident) => (!incident.subject || [incident, ...incident.troubles].some(concerns)) && time.again());

function draw(fleet) {
  const node = named(fleet.nodes, name);
  place('missing').hidden = Boolean(node);
  place('known').hidden = !node;
  document.querySelector('.jumps').hidden = !node;
  place('name').textContent = name;
  if (!node) {
    replaceChildren(place('actions'));
    replaceChildren(place('missing'), h('p.empty', {}, `There is no node ${name}. A node appears when its agent has reported once. `, h('a', { href: '/' }, 'Back to the fleet')));
    return;
  }
  const pairs = myPairs(fleet);
  const now = [node.version, node.epoch, node.generation, node.drift.length, node.report?.session, node.liveness.state].join(' ');
  if (now !== askedFor) {
    askedFor = now;
    ask();
  }
  if (!watching) {
    watching = true;
    time.refresh();
  }
  place('site').textContent = node.site || 'Node';
  replaceChildren(place('actions'), !covering(fleet.pauses, node).some(({ scope }) => scope === 'node') && pauseButton(node), removeButton(name));
  replaceChildren(place('standing'), ...standing(fleet, node, pairs));
  replaceChildren(place('pauses'), heldList(fleet, node));
  replaceChildren(place('who'), ...who(node));
  replaceChildren(place('links'), ...linksBody(node, pairs, agent));
  place('relay-card').hidden = !node.relaying.length;
  replaceChildren(place('relay'), ...relayBody(node));
  replaceChildren(place('machine'), ...machineBody(node));
  replaceChildren(place('services'), ...servicesBody(node));
  replaceChildren(place('overlay'), ...overlayBody(fleet, node));
  say('agent-trouble', trouble);
  replaceChildren(place('agent'), ...agentBody(node, agent));
  drawTime(node);
}

function say(id, words) {
  if (place(id).textContent !== words) place(id).textContent = words;
  place(id).hidden = words === '';
}

// --- how it is -----------------------------------------------------------------------------------------------------------

function standing(fleet, node, pairs) {
  const sites = (pair) => pair.nodes.map((end) => named(fleet.nodes, end)?.site).sort().join('--');
  const own = fleet.faults.filter(({ nodes }) => nodes.includes(name));
  const member = fleet.quorum.members.some((one) => one.node === name);
  const related = fleet.faults.filter(
    (fault) => !own.includes(fault) && (fault.kind === 'controller' || (member && fault.kind === 'quorum') || pairs.some((pair) => needsAttention(pair) && covers(fault, pair, sites(pair)))),
  );
  // A fault that is blamed on another node is that node's mark, not this one's.
  const severity = worst([node.severity, ...related.filter((fault) => fault.kind === 'link' && !fault.nodes.length).map((fault) => known(fault.severity))]);
  const advised = [...own, ...related].filter(({ advice }) => advice).slice(0, 3);
  // Advice quotes the verdict of a fault's first node.
  const quoted = advised.filter(({ nodes, kind }) => nodes[0] === name && kind !== 'liveness').map(({ kind }) => kind);
  const todo = (fault) => h('span', {}, own.includes(fault) ? '' : `${closed(fault.title)} `, fault.advice, link(fault), ' ');
  return [
    h('p.state-line', {}, icon(severity, severity, 24), h('span', {}, `${MOODS[severity]}: ${inWords(node, pairs)}`)),
    h('p', {}, h('strong', {}, 'What to do: '), advised.length ? advised.map(todo) : 'nothing.'),
    h('ul.troubles', {}, notes(node, quoted).map(([one, words]) => h('li', {}, icon(one, one, 14), h('span', {}, words)))),
  ];
}

function inWords(node, pairs) {
  const away = pairs.filter(moved).length;
  const parts = node.liveness.state === 'fresh' ? [] : [node.liveness.state.replaceAll('-', ' ')];
  if (known(node.load.severity) !== 'ok' && node.report && !node.stale) parts.push(`load ${node.load.state}`);
  if (node.machine && !node.stale) parts.push(node.machine.state.replaceAll('-', ' '));
  if (!parts.length && !away) parts.push('the agent is reporting');
  const lost = pairs.filter((pair) => pair.cut_off).length;
  if (lost) parts.push(`traffic to ${lost} of ${plural(pairs.length, 'peer')} is down`);
  else if (pairs.length) parts.push(away ? `traffic to ${away} of ${plural(pairs.length, 'peer')} is on backup` : `traffic to ${pairs.length === 1 ? 'its peer' : `all ${pairs.length} peers`} is on primary`);
  else parts.push('it has no peers');
  return closed(parts.join(', '));
}

function who(node) {
  const { report } = node;
  const fact = (term, value) => h('div', {}, h('dt', {}, term), h('dd', {}, value));
  return [
    fact('Site', text(node.site)),
    fact('Service addresses', node.addresses.length ? node.addresses.join(', ') : 'not reported yet'),
    fact('Agent', text(node.version)),
    fact('Uptime', since(node.stale ? null : report?.system?.uptime_s, node.heard)),
    fact('Boot', h('code', { title: agent?.boot_id || null }, agent?.boot_id ? agent.boot_id.slice(0, 8) : '—')),
    fact('Last report', node.report_age_s === null ? 'none yet' : since(node.report_age_s, node.heard, 'ago')),
    fact('Broker', text(node.broker)),
    fact('Reports lost', node.reports_lost ? `${node.reports_lost} in this session` : 'none in this session'),
    fact('Agent lag', duration(report ? (report.lag_s ?? 0) : null)),
  ];
}

// --- over time -----------------------------------------------------------------------------------------------------------

function drawTime(node) {
  say('charts-trouble', time.trouble && `${closed(time.trouble)} Retrying in 15 s.`);
  const empty = time.data && !time.data.at.length;
  place('charts-words').textContent = time.loading ? 'Loading…' : empty ? 'No data for this period: the controller was off, or the node had not joined yet.' : '';
  place('charts').classList.toggle('loading', time.loading);
  charts.drawCompared(store.fleet.nodes);
  charts.draw(node);
  const { ledger, events, incidents } = time.past;
  replaceChildren(place('incidents'), incidentList(incidents, 'No incidents on this node in this period.', time.pastHeard));
  replaceChildren(place('past'), ledger.length || events.length ? timeline(events, ledger) : h('p.empty', {}, 'No events or decisions in this period.'));
  place('all').href = `/events?${new URLSearchParams({ subject: name })}`;
}

document.addEventListener('click', onPauseClick);

learn(drawSoon);

page({
  draw,
  opened() {
    askedFor = '';
    watching = false;
  },
  title: () => name,
});

