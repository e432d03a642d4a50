// Draws the Survival page: one card for each failure scenario, and the Kubernetes Nodes.
// All sentences come from the controller.

import { call } from './api.js';
import { foldedAdvice, withAdvice } from './commands.js';
import { h, icon, redraw, withCode } from './dom.js';
import { ABSENT, plural, rank, SMALL_FLEET } from './format.js';
import { CLUSTER_NOTES } from './metrics.js';
import { page } from './shell.js';
import { drawSoon } from './store.js';
import { Table } from './table.js';

const EVERY_MS = 5000;
// Wait this many times the duration of the last request before polling again, because large fleets are costly to
// evaluate.
const REST = 20;

/** @param {string} id */
const place = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {Api.SurvivalView | null} */
let survival = null;
/** @type {Api.KubernetesView | null} */
let kubernetes = null;
let trouble = '';
let loading = false;
let due = 0;

async function load() {
  if (loading || document.hidden) return;
  loading = true;
  const began = performance.now();
  try {
    [survival, kubernetes] = await Promise.all([call('GET', '/survival'), call('GET', '/kubernetes')]);
    trouble = '';
  } catch (error) {
    trouble = /** @type {Error} */ (error).message;
  }
  loading = false;
  due = began + (trouble ? 0 : Math.min(REST * (performance.now() - began), 60_000));
  drawSoon();
}

/** @param {Api.RiskView[]} risks */
function riskList(risks) {
  if (!risks.length) return null;
  const lines = risks.map((risk) =>
    h(
      'li',
      {},
      icon(risk.severity, risk.severity),
      h('p', {}, withAdvice(risk.text), h('span.muted', {}, foldedAdvice(risk.remedy) || withAdvice(risk.remedy))),
    ),
  );
  return h('ul.risks', {}, lines);
}

/** @param {string} name @param {Api.RemainingView | null} left */
function fact(name, left) {
  return (
    left &&
    h(
      'div',
      {},
      h('dt', {}, name),
      h(left.severity === 'ok' ? 'dd' : `dd.text-${left.severity}`, {}, left.text === '-' ? ABSENT : left.text),
    )
  );
}

/** @param {Api.ScenarioView} scenario */
function card(scenario) {
  const { severity } = scenario;
  return h(
    'section.card',
    { 'data-key': `${scenario.kind} ${scenario.name}`, 'aria-label': scenario.title },
    h(
      'div.card-head',
      {},
      h('h2', {}, scenario.title),
      h(`p.status-line.text-${severity}`, {}, icon(severity, severity), scenario.verdict),
    ),
    h(
      'dl.facts',
      {},
      fact('Pairs still connected', scenario.pairs),
      fact('Pairs whose pods connect', scenario.pods),
      fact('etcd quorum', scenario.quorum),
    ),
    riskList(scenario.risks),
  );
}

// A large fleet has a scenario for each of its many sites. Only this many of the worst scenarios are shown unfolded.
const MOST_CARDS = 6;

/** @param {Api.ScenarioView[]} scenarios */
function scenarioCards(scenarios) {
  if (scenarios.length <= SMALL_FLEET) return scenarios.map(card);
  const cards = scenarios
    .toSorted((a, b) => rank(b.severity) - rank(a.severity) || b.risks.length - a.risks.length)
    .map(card);
  const rest = cards.splice(MOST_CARDS);
  return [
    ...cards,
    h(
      'details.fold',
      { 'data-key': 'rest' },
      h('summary', {}, plural(rest.length, 'more scenario')),
      h('div.scenarios', {}, rest),
    ),
  ];
}

/** @type {{title: string, cell: (node: Api.KubernetesNodeView) => unknown}[]} */
const columns = [
  {
    title: 'Node',
    cell: ({ name, node, severity }) =>
      h(
        'span.status-line',
        {},
        icon(severity, severity),
        node ? h('a', { href: `/nodes/${encodeURIComponent(node)}` }, name) : name,
      ),
  },
  { title: 'Kubernetes', cell: (node) => node.status },
  { title: 'vagus', cell: (node) => node.seen },
  { title: 'Address', cell: (node) => node.addresses.join(' ') || ABSENT },
  { title: 'Pod network', cell: (node) => node.pod_networks.join(' ') || ABSENT },
];
const nodes = new Table(place('cluster'), {
  label: 'Kubernetes Nodes',
  none: '',
  columns,
  key: (/** @type {Api.KubernetesNodeView} */ node) => node.name,
  below: (/** @type {Api.KubernetesNodeView} */ node) => riskList(node.differences),
});

function draw() {
  place('trouble').textContent = trouble;
  place('trouble').hidden = trouble === '';
  if (!survival || !kubernetes) return;
  const [{ severity, summary, scenarios, notes }, cluster] = [survival, kubernetes];
  redraw(place('answer'), [survival], () => [
    h(`p.note.${severity}`, {}, icon(severity, severity, 20), h('span', {}, withCode(summary))),
  ]);
  redraw(place('scenarios'), [survival], () => scenarioCards(scenarios));
  const hasKubernetes = cluster.nodes.length + cluster.errors.length > 0;
  const hasCluster = hasKubernetes || scenarios.some(({ pods, quorum }) => pods || quorum);
  const shownNotes = notes.filter((note) => hasCluster || !CLUSTER_NOTES.includes(note));
  redraw(place('notes'), [survival, hasCluster], () => shownNotes.map((note) => h('li', {}, withAdvice(note))));
  place('kubernetes-card').hidden = !hasKubernetes;
  redraw(place('kubernetes'), [cluster], () => [
    h('p.status-line', {}, icon(cluster.severity, cluster.severity), h('span', {}, withAdvice(cluster.summary))),
    ...cluster.errors.map((error) => h('p.muted', {}, withAdvice(error))),
  ]);
  nodes.show(cluster.nodes);
}

setInterval(() => performance.now() >= due && load(), EVERY_MS);
document.addEventListener('visibilitychange', load);
page({ draw, opened: load, title: null });
