// Turns the controller's faults into status marks on nodes and sites.
// The texts and severities come from views/faults.py.

import { known, rank, sentence } from './format.js';

/** @typedef {{severity: string, label: string}} Mark */

/** @type {WeakMap<Api.FaultView[], Map<string, Api.FaultView>>} */
const blamed = new WeakMap();

/**
 * Return a map from each node's name to the worst fault attributed to that node.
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
 * Return the single status that the map, the table and the node page show for a node.
 * @param {Api.FleetView} fleet
 * @param {Api.NodeView} node
 * @returns {Mark}
 */
export function nodeMark(fleet, node) {
  if (fleet.observer.state === 'blind') return { severity: 'unknown', label: 'Unknown' };
  const fault = byNode(fleet).get(node.name);
  const marks = fault ? [{ severity: known(fault.severity), label: fault.label || 'Incident' }] : [];
  // Also include verdicts that are too minor or too recent to have become a fault.
  for (const verdict of [node.liveness, node.load, node.machine]) {
    if (!verdict || verdict.severity === 'ok' || (fault && verdict.severity === 'unknown')) continue;
    const state = verdict.state.replaceAll('-', ' ');
    marks.push({ severity: known(verdict.severity), label: sentence(verdict === node.load ? `load ${state}` : state) });
  }
  return marks.sort((a, b) => rank(b.severity) - rank(a.severity))[0] ?? { severity: 'ok', label: 'Up' };
}

/**
 * Return whether a node is down or offline. Its metrics are then stale, and its links say nothing about the network.
 * @param {Api.NodeView | undefined} node
 */
export const isGone = (node) => node?.liveness.state === 'node down' || node?.liveness.state === 'offline';

/**
 * Return whether a fault already explains the state of a pair.
 * @param {Api.FaultView} fault
 * @param {Api.PairView} pair
 * @param {string} sites the pair's two sites, as "x--y"
 */
export function covers({ kind, scope, targets, nodes, pairs }, pair, sites) {
  if (kind !== 'link' && kind !== 'move' && kind !== 'liveness') return false;
  // The pair lost its standby path because the failed nodes were relaying it.
  if (kind === 'liveness' && pairs > 0 && !pair.paths[0]?.unusable && pair.paths.some(({ unusable }) => unusable)) return true;
  return scope === 'fleet' || targets.includes(scope === 'sites' ? sites : pair.name) || pair.nodes.some((node) => nodes.includes(node));
}

/**
 * Return a link to the page where the user can read about a fault or act on it, or null if there is none.
 * @param {Api.FaultView} fault
 * @returns {{href: string, words: string} | null}
 */
export function details({ kind, incident, scope, targets }) {
  if (kind === 'approval' || kind === 'pause') return { href: '/failover', words: 'Failover page' };
  if (incident !== null) return { href: `/incidents/${incident}`, words: `Incident ${incident}` };
  if (targets.length !== 1 || (scope !== 'node' && scope !== 'pair')) return null;
  return { href: `/${scope}s/${encodeURIComponent(targets[0])}`, words: 'Details' };
}
