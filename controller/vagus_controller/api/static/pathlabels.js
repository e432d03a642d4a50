// Labels for paths. The path "overlay" is called Tailscale in a fleet that uses it.

import { store } from './store.js';

function usesTailscale() {
  const fleet = /** @type {Api.FleetView | null} */ (store.fleet);
  return Boolean(fleet?.nodes.some(({ report, paths }) => report?.tailscale && paths[0] === 'overlay'));
}

/**
 * @param {string} path
 * @param {string} otherwise the label if the path is not Tailscale
 */
export const pathLabel = (path, otherwise = path) => (path === 'overlay' && usesTailscale() ? 'Tailscale' : otherwise);

export const primaryLabel = () => pathLabel('overlay', 'the primary path');
