// Relates the controller's faults to nodes, pairs and pages. The faults come from core/incidents/account.py.

import { rank, SMALL_FLEET } from './format.js';
import { store } from './store.js';

/**
 * Return whether a node is down or offline. Its links then say nothing about the network.
 * @param {Api.NodeView | undefined} node
 */
export const isGone = (node) => node?.liveness.state === 'node down' || node?.liveness.state === 'offline';

/**
 * Return the node if a fault is one machine's own, or else "". A silent node's faults have the kind "incident".
 * @param {Api.FaultView} fault
 */
export const machineOf = ({ kind, nodes }) =>
  (kind === 'machine' || kind === 'incident') && nodes.length === 1 ? nodes[0] : '';

/**
 * Return whether a fault was last seen before its node fell silent. Its advice may be out of date.
 * @param {Api.FleetView} fleet @param {Api.FaultView} fault
 */
export const isLastKnown = (fleet, fault) =>
  fault.kind === 'incident' && fleet.nodes.some(({ name, stale }) => stale && name === machineOf(fault));

/**
 * Return the faults that explain the state of a pair, the most severe first.
 * @param {Api.FleetView} fleet @param {Api.PairView} pair
 */
export const faultsOfPair = (fleet, pair) => fleet.faults.filter(({ id }) => pair.fault_ids.includes(id));

const fleetSize = () => /** @type {Api.FleetView | null} */ (store.fleet)?.nodes.length ?? 0;

/**
 * Return a link to the page where the user can read about a fault or act on it, or null if there is none.
 * @param {Api.FaultView} fault
 * @returns {{href: string, words: string} | null}
 */
export function details({ kind, incident, scope, targets, nodes }) {
  if (kind === 'approval' || kind === 'pause') return { href: '/failover', words: 'Failover page' };
  if (incident !== null && scope === 'node' && nodes.length > 2 && fleetSize() > SMALL_FLEET)
    return { href: `/incidents?like=${incident}`, words: 'List all' };
  if (incident !== null) return { href: `/incidents/${incident}`, words: `Incident ${incident}` };
  if (targets.length !== 1 || (scope !== 'node' && scope !== 'pair')) return null;
  return { href: `/${scope}s/${encodeURIComponent(targets[0])}`, words: 'Details' };
}

/**
 * Return who has acknowledged a fault's incident, or "".
 * @param {Api.FleetView} fleet @param {{incident: number | null}} fault
 */
export const acknowledgedBy = (fleet, { incident }) =>
  fleet.incidents.find(({ id }) => id === incident)?.acknowledged_by ?? '';

/**
 * Return the faults with the worst first. Among equally bad ones, those that somebody has acknowledged come last.
 * @template {{severity: string, incident: number | null}} T
 * @param {Api.FleetView} fleet @param {T[]} faults
 */
export function inOrder(fleet, faults) {
  const acknowledged = new Set(fleet.incidents.filter((incident) => incident.acknowledged_by).map(({ id }) => id));
  const isAcknowledged = (/** @type {T} */ { incident }) => Number(incident !== null && acknowledged.has(incident));
  return faults.toSorted((a, b) => rank(b.severity) - rank(a.severity) || isAcknowledged(a) - isAcknowledged(b));
}

/**
 * Return the entry of `node.health` that describes the same fault as the fleet's `fault`, if there is one.
 * @param {Api.NodeView} node @param {Api.FaultView} fault
 */
export function healthFaultOf({ health }, fault) {
  if (fault.kind !== 'machine' && fault.kind !== 'incident') return undefined;
  return (
    health.find(({ id }) => fault.health_ids.includes(id)) ??
    health.find(({ incident }) => incident !== null && incident === fault.incident)
  );
}
