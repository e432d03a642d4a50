// Relates the controller's faults to nodes, pairs and pages. The faults come from views/faults.py.

/**
 * Return whether a node is down or offline. Its links then say nothing about the network.
 * @param {Api.NodeView | undefined} node
 */
export const isGone = (node) => node?.liveness.state === 'node down' || node?.liveness.state === 'offline';

/**
 * Return whether a fault is about links. A degraded link is listed only through its incident.
 * @param {Api.FaultView} fault
 */
export const isLinkFault = ({ kind, path }) => kind === 'link' || (kind === 'incident' && path !== '');

/**
 * Return whether a fault already explains the state of a pair.
 * @param {Api.FaultView} fault
 * @param {Api.PairView} pair
 * @param {string} sites the pair's two sites, as "x--y"
 */
export function covers(fault, pair, sites) {
  const { kind, scope, targets, nodes, pairs } = fault;
  if (!isLinkFault(fault) && kind !== 'move' && kind !== 'liveness') return false;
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
