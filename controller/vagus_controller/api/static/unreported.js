// Nodes that peers expect, but that have never reported. The API names them only in pairs and faults.

import { worst } from './format.js';
import { named } from './store.js';

/**
 * Return a placeholder for each node that has never reported, with the fields that the map and the node table read.
 * @param {Api.FleetView} fleet
 * @returns {Api.NodeView[]}
 */
export function unreportedNodes(fleet) {
  /** @type {Set<string>} */
  const names = new Set();
  for (const { nodes } of fleet.pairs) {
    for (const name of nodes) if (!named(fleet.nodes, name)) names.add(name);
  }
  return [...names].sort().map((name) => placeholder(name, fleet.faults));
}

/**
 * @param {string} name
 * @param {Api.FaultView[]} faults
 * @returns {Api.NodeView}
 */
function placeholder(name, faults) {
  const severity = worst([
    'unknown',
    ...faults.filter(({ nodes }) => nodes.includes(name)).map((fault) => fault.severity),
  ]);
  const liveness = {
    kind: 'liveness',
    state: 'unknown',
    severity,
    reason: 'its peers expect it, but its agent has never reported',
  };
  const node = {
    name,
    site: '',
    severity,
    label: 'No report yet',
    report: null,
    liveness,
    load: { severity: 'ok' },
    addresses: [],
    drift: [],
    version: '',
  };
  return /** @type {Api.NodeView} */ (/** @type {unknown} */ (node));
}
