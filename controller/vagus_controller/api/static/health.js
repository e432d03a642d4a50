// A node's faults, disks and systemd services, with the buttons that ignore or require them.

import * as api from './api.js';
import { h, icon } from './dom.js';
import { bytes, known, plural, share, worst } from './format.js';
import { level } from './machine.js';
import { toast } from './toast.js';

/** @type {Record<string, string>} */
const RESULTS = { ignore: 'is now ignored', require: 'must now be running', reset: 'is watched as usual again' };

/** @param {string} action @param {string} name @param {string} label */
const ruleButton = (action, name, label) => h('button.quiet', { type: 'button', 'data-rule': action, 'data-name': name, 'data-command': true, 'aria-label': `${label}: ${name}` }, label);

/** @param {string} severity @param {string} name @param {string} state @param {Element} button */
const row = (severity, name, state, button) => h('li', { 'data-key': `${name} ${state}` }, icon(severity, severity, 14), h('span.grow', {}, h('strong', {}, name), state && ` ${state}`), button);

/** @param {Api.NodeView} node @param {string} mount */
const diskSeverity = (node, mount) => worst(['ok', ...(node.health ?? []).filter(({ subject }) => subject === mount).map(({ severity }) => known(severity))]);

/** @param {Api.NodeView} node @param {Api.AgentView | null} agent */
export function healthBody(node, agent) {
  if (node.stale || !node.report) return [h('p.empty', {}, 'The node is not reporting, so the state of its disks and services is unknown.')];
  const active = [...(agent?.services?.running ?? []), ...(agent?.services?.exited ?? [])];
  const rows = [
    ...(node.health ?? []).map(({ code, subject, severity }) => row(known(severity), subject, `(${code.replaceAll('-', ' ')})`, ruleButton('ignore', subject, 'Ignore'))),
    ...(node.required ?? []).map((name) => row(active.includes(name) ? 'ok' : agent?.services ? 'warning' : 'unknown', name, 'must be running', ruleButton('reset', name, 'Stop requiring'))),
    ...(node.ignored ?? []).map((name) => row('info', name, 'is ignored', ruleButton('reset', name, 'Watch again'))),
  ];
  const disks = node.report.system?.disks ?? [];
  return [
    disks.length > 0 && h('dl.of', {}, disks.map((disk) => level(disk.mount, disk.used, `${share(disk.used)} used, ${bytes(disk.free_bytes)} free`, diskSeverity(node, disk.mount)))),
    rows.length > 0 && h('ul.list', {}, rows),
    h('p.muted', {}, describeUnits(node.report.units)),
  ];
}

/** @param {Api.Units | null | undefined} units */
function describeUnits(units) {
  if (!units) return 'The state of systemd units is unknown: the machine has no systemd, or its agent is older than 0.6.';
  if (units.error) return `The state of systemd units is unknown: ${units.error}.`;
  const broken = [...(units.failed ?? []), ...(units.restarting ?? [])];
  return broken.length ? `Failed or restarting: ${broken.join(', ')}.` : 'No systemd unit has failed.';
}

/** @param {Api.NodeView} node @param {Api.AgentView | null} agent */
export function runningServices(node, agent) {
  const names = node.stale ? [] : (agent?.services?.running ?? []);
  const rows = names.map((name) => row('ok', name, '', node.required?.includes(name) ? h('span.muted', {}, 'required') : ruleButton('require', name, 'Must be running')));
  return { title: plural(names.length, 'running service'), rows };
}

/** @param {string} node @param {Event} event */
export async function onRuleClick(node, event) {
  const button = /** @type {Element} */ (event.target).closest('button');
  const { rule: action, name } = button?.dataset ?? {};
  if (!action) return;
  try {
    await api.setHealthRule({ scope: 'node', target: node, name, action });
    toast(`On ${node}, ${name} ${RESULTS[action]}.`);
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'warning');
  }
}
