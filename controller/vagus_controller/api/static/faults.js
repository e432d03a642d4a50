// The controller's faults, as marks on nodes and sites. All words and severities are the controller's: views/faults.py.

import { known, rank, sentence } from './format.js';

/** @typedef {{severity: string, label: string}} Mark */

/** @type {WeakMap<Api.FaultView[], Map<string, Api.FaultView>>} */
const blamed = new WeakMap();

/**
 * The worst fault that is blamed on each node.
 * @param {Api.FleetView} fleet
 */
function byNode({ faults }) {
  let found = blamed.get(faults);
  if (!found) {
    found = new Map([...faults].reverse().flatMap((fault) => fault.nodes.map((node) => [node, fault])));
    blamed.set(faults, found);
  }
  return found;
}

/**
 * A node's one state, for the map, the table and its own page.
 * @param {Api.FleetView} fleet
 * @param {Api.NodeView} node
 * @returns {Mark}
 */
export function nodeMark(fleet, node) {
  if (fleet.observer.state === 'blind') return { severity: 'unknown', label: 'Unknown' };
  const fault = byNode(fleet).get(node.name);
  const marks = fault ? [{ severity: known(fault.severity), label: fault.label || 'Incident' }] : [];
  // Verdicts that are too slight or too young for a fault.
  for (const verdict of [node.liveness, node.load, node.machine]) {
    if (!verdict || verdict.severity === 'ok' || (fault && verdict.severity === 'unknown')) continue;
    const state = verdict.state.replaceAll('-', ' ');
    marks.push({ severity: known(verdict.severity), label: sentence(verdict === node.load ? `load ${state}` : state) });
  }
  return marks.sort((a, b) => rank(b.severity) - rank(a.severity))[0] ?? { severity: 'ok', label: 'Up' };
}

/**
 * Whether a node answers no probes: its figures are old, and its links say nothing about the network.
 * @param {Api.NodeView | undefined} node
 */
export const isGone = (node) => node?.liveness.state === 'node down' || node?.liveness.state === 'offline';

/**
 * Whether a fault stands for the state of a pair.
 * @param {Api.FaultView} fault
 * @param {Api.PairView} pair
 * @param {string} sites the pair's two sites, as "x--y"
 */
export function covers({ kind, scope, targets, nodes, pairs }, pair, sites) {
  if (kind !== 'link' && kind !== 'move' && kind !== 'liveness') return false;
  // It lost the standby that these nodes relayed.
  if (kind === 'liveness' && pairs > 0 && !pair.paths[0]?.unusable && pair.paths.some(({ unusable }) => unusable)) return true;
  return scope === 'fleet' || targets.includes(scope === 'sites' ? sites : pair.name) || pair.nodes.some((node) => nodes.includes(node));
}

/**
 * Where to read more, or to act.
 * @param {Api.FaultView} fault
 * @returns {{href: string, words: string} | null}
 */
export function details({ kind, incident, scope, targets }) {
  if (kind === 'approval' || kind === 'pause') return { href: '/failover', words: 'Failover page' };
  if (incident !== null) return { href: `/incidents/${incident}`, words: `Incident ${incident}` };
  if (targets.length !== 1 || (scope !== 'node' && scope !== 'pair')) return null;
  return { href: `/${scope}s/${encodeURIComponent(targets[0])}`, words: 'Details' };
}
