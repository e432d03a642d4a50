// A node's disks and systemd services, and the buttons that ignore or require them.

import * as api from './api.js';
import { ask } from './dialog.js';
import { withAdvice } from './commands.js';
import { h, icon } from './dom.js';
import { bytes, known, plural, sentence, share, worst } from './format.js';
import { sameName, where } from './forms.js';
import { labelOf } from './labels.js';
import { level } from './machine.js';
import { SUBJECTS } from './metrics.js';
import { named, store } from './store.js';
import { toast } from './toast.js';

/** Each button's label, its action in the API, and what its toast says. @type {Record<string, string[]>} */
const BUTTONS = {
  ignore: ['Ignore', 'ignore', 'is now ignored. vagus still reports a worse or a different fault'],
  unignore: ['Stop ignoring', 'reset', 'is no longer ignored'],
  require: ['Require', 'require', 'must now be running'],
  requireJob: ['Require', 'require', 'must now succeed on its schedule'],
  unrequire: ['Stop requiring', 'reset', 'is no longer required'],
};

/** Name a check by its name, without the rule's prefix or the tag of its ID. @param {string} subject */
const checkLabel = (subject) =>
  subject.replace(/^(?:[a-z-]+:)?check:(.*?)(?:~(?:[0-9a-f]{8}|file))?$/, 'the check “$1”');

/** @param {string} name a rule's name */
const subjectLabel = (name) => (Object.hasOwn(SUBJECTS, name) ? SUBJECTS[name] : checkLabel(name));

/**
 * @param {string} kind a key of `BUTTONS` @param {string} node @param {string} name the rule's name
 * @param {{subject?: string, title?: string}} fault the fault that the button stands beside, if any
 */
export function ruleButton(kind, node, name, { subject = name, title } = {}) {
  const [label] = BUTTONS[kind];
  return h(
    'button.small',
    {
      type: 'button',
      'data-rule': kind,
      'data-node': node,
      'data-name': name,
      'data-title': title,
      'data-command': true,
      'aria-label': `${label}: ${checkLabel(subject)}`,
    },
    label,
  );
}

/**
 * Return a fault's Ignore button, or the button that undoes it once the rule exists.
 * @param {Api.NodeView} node @param {{rule: string, subject: string, title: string}} fault
 */
export const ignoreButton = (node, fault) =>
  fault.rule && ruleButton(node.ignored.includes(fault.rule) ? 'unignore' : 'ignore', node.name, fault.rule, fault);

/** @param {string} severity @param {string} words @param {Element} button */
const row = (severity, words, button) =>
  h('li', { 'data-key': words }, icon(severity, severity, 14), h('span.grow', {}, withAdvice(words)), button);

/** @param {string} title @param {Element[]} rows */
const group = (title, rows) =>
  rows.length > 0 && h('div', { 'data-key': title }, h('h3', {}, title), h('ul.list.rules', {}, rows));

/** @param {Api.NodeView} node @param {string} mount */
const diskSeverity = (node, mount) =>
  worst([
    'ok',
    ...[...node.health, ...node.ignored_faults]
      .filter(({ subject }) => subject === mount)
      .map(({ severity }) => known(severity)),
  ]);

/** Resolve a service's alias, such as sshd.service. @param {Api.AgentView | null} agent @param {string} name */
const realName = (agent, name) =>
  Object.entries(agent?.services?.aliases ?? {}).find(([alias]) => alias === name)?.[1] ?? name;

/** Return the name of the rule that requires a timer's job, if any. @param {Api.NodeView} node @param {Api.Timer} timer */
export const ruleOf = (node, timer) =>
  node.required.find((name) => name === timer.name || (name === timer.unit && !timer.starts_daemon));

/** @param {Api.AgentView | null} agent */
const runningWorkloads = (agent) =>
  (agent?.workloads ?? []).filter(({ state }) => state === 'running').map(({ name }) => name);

/** @param {Api.NodeView} node @param {Api.AgentView | null} agent */
export function healthBody(node, agent) {
  if (node.stale || !node.report)
    return [h('p.empty', {}, 'The node is not reporting, so the state of its disks and services is unknown.')];
  const active = [...(agent?.services?.running ?? []), ...(agent?.services?.exited ?? []), ...runningWorkloads(agent)];
  const isActive = (/** @type {string} */ name) => active.includes(realName(agent, name));
  // The list of timers shows these rules.
  const jobs = (agent?.timers ?? []).map((timer) => ruleOf(node, timer));
  const services = node.required.filter((name) => !jobs.includes(name));
  const isKnown = (/** @type {string} */ name) => (name.endsWith('.timer') ? agent?.timers : agent?.services);
  const disks = node.report.system?.disks ?? [];
  const units = describeUnits(node, node.report.units);
  return [
    disks.length > 0 &&
      h(
        'dl.of',
        {},
        disks.map((disk) =>
          level(
            disk.mount,
            disk.used,
            `${share(disk.used)} used, ${bytes(disk.free_bytes)} free`,
            diskSeverity(node, disk.mount),
          ),
        ),
      ),
    units && h('p.muted', {}, withAdvice(units)),
    group(
      'Ignore rules',
      node.ignored.map((name) =>
        row('info', sentence(node.coverage[name] ?? name), ruleButton('unignore', node.name, name)),
      ),
    ),
    group(
      'Required services',
      services.map((name) =>
        row(
          isActive(name) ? 'ok' : isKnown(name) ? 'warning' : 'unknown',
          name,
          ruleButton('unrequire', node.name, name),
        ),
      ),
    ),
  ];
}

/**
 * Describe the units that the node's faults leave out, because they are harmless or have only just failed.
 * @param {Api.NodeView} node @param {Api.Units | null | undefined} units
 */
function describeUnits({ health, ignored_faults: ignored }, units) {
  if (!units) return 'The state of systemd units is unknown: the machine has no systemd.';
  if (units.error) return `The state of systemd units is unknown: ${units.error}.`;
  const broken = [units.failed, units.more_failed, units.restarting, units.more_restarting].flatMap(
    (names) => names ?? [],
  );
  if (!broken.length) return 'No systemd unit has failed.';
  const unlisted = broken.filter((name) => ![...health, ...ignored].some(({ subject }) => subject === name));
  return unlisted.length ? `Failed or restarting, but not counted as a fault: ${unlisted.join(', ')}.` : '';
}

/** @param {Api.NodeView} node @param {Api.AgentView | null} agent */
export function runningServices(node, agent) {
  const running = node.stale
    ? []
    : [...(agent?.services?.running ?? []), ...runningWorkloads(agent).filter((name) => name.startsWith('user:'))];
  const required = node.required.map((name) => realName(agent, name));
  const names = running.filter((name) => !required.includes(name));
  const title = plural(names.length, names.length < running.length ? 'other running service' : 'running service');
  return { title, rows: names.map((name) => row('ok', name, ruleButton('require', node.name, name))) };
}

/**
 * Return the rule for `name` that a node gets from its site or the fleet. Return nothing if it has a rule of its own.
 * @param {string} node @param {string} name
 */
async function inheritedRule(node, name) {
  /** @type {{scope: string, target: string, name: string}[]} */
  const rules = await api.call('GET', '/health-rules');
  const { nodes } = /** @type {Api.FleetView} */ (/** @type {unknown} */ (store.fleet));
  const site = named(nodes, node)?.site ?? '';
  const find = (/** @type {string} */ scope, /** @type {string} */ target) =>
    rules.find((rule) => rule.name === name && rule.scope === scope && sameName(rule.target, target));
  return find('node', node) ? undefined : (find('site', site) ?? find('fleet', ''));
}

/** @param {Event} event */
export async function onRuleClick(event) {
  const { rule: kind, node, name, title } = /** @type {Element} */ (event.target).closest('button')?.dataset ?? {};
  if (kind && node && name) await changeRule(kind, node, name, title);
}

/** @param {string} kind a key of `BUTTONS` @param {string} node @param {string} name @param {string} [title] the fault's title */
async function changeRule(kind, node, name, title) {
  const [label, action, result] = BUTTONS[kind];
  const subject = subjectLabel(name);
  const undo = kind === 'ignore' ? () => changeRule('unignore', node, name, title) : undefined;
  const apply = async (/** @type {{scope: string, target: string}} */ { scope, target }) => {
    await api.setHealthRule({ scope, target, name, action });
    const what =
      title && scope === 'node'
        ? `“${title}”`
        : `On ${scope === 'node' ? labelOf(node) : where({ scope, target })}, ${subject}`;
    toast(`${what} ${result}.`, 'ok', undo);
  };
  try {
    const inherited = action === 'reset' ? await inheritedRule(node, name) : undefined;
    if (!inherited) await apply({ scope: 'node', target: node });
    else
      ask({
        title: `${label} ${subject}`,
        consequence: [`This rule applies to ${where(inherited)}, and is removed for all of its nodes.`],
        confirm: label,
        act: () => apply(inherited),
      });
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'warning');
  }
}
