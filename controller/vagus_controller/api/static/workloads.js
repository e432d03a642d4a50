// A node's containers, with their state. usage.js shows what they use.

import { h, icon } from './dom.js';
import { known, worst } from './format.js';
import { ruleButton } from './health.js';

const PREFIX = 'container:';
const STATES = new Map([
  ['restarting', 'keeps restarting'],
  ['waiting', 'about to restart'],
  ['dead', 'has died'],
]);
const CAUSES = new Map([
  ['pending', 'has not answered yet'],
  ['stopped', 'is not running'],
  ['hangs', 'is not responding'],
  ['too-many', 'has more containers than a report can hold'],
]);

/** @param {Api.NodeView} node @param {Api.Workload} container */
function row(node, { name, runtime, state }) {
  const faults = node.health.filter(({ subject }) => subject === name).map(({ severity }) => known(severity));
  const severity = worst([state === 'running' ? 'ok' : 'info', ...faults]);
  return h(
    'li',
    { 'data-key': `${runtime} ${name}` },
    icon(severity, severity, 14),
    h(
      'div.container',
      {},
      h(
        'strong',
        {},
        name
          .slice(PREFIX.length)
          .split(/(?<=[_/])/)
          .map((part) => [part, h('wbr')]),
      ),
      h('span.muted', {}, STATES.get(state) ?? state),
    ),
    ruleButton(node.required.includes(name) ? 'unrequire' : 'require', node.name, name),
  );
}

/** @param {Api.RuntimeProblem} problem */
const note = ({ runtime, user, cause }) =>
  h(
    'p.muted',
    {},
    `${runtime === 'docker' ? 'Docker' : 'Podman'}${user ? ` of ${user}` : ''} ${CAUSES.get(cause) ?? 'is not watched'}.`,
  );

/** Return the card's content, which is empty on a node without containers. @param {Api.NodeView} node @param {Api.AgentView | null} agent */
export function containersBody(node, agent) {
  const containers = (agent?.workloads ?? []).filter(({ name }) => name.startsWith(PREFIX));
  const notes = (node.report?.workloads?.problems ?? []).filter(({ runtime }) => runtime !== 'systemd').map(note);
  if (node.stale && containers.length + notes.length > 0)
    return [h('p.empty', {}, 'The node is not reporting, so the state of its containers is unknown.')];
  return containers.length
    ? [
        ...notes,
        h(
          'ul.list.rules',
          {},
          containers.map((container) => row(node, container)),
        ),
      ]
    : notes;
}
