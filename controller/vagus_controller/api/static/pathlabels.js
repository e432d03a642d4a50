// Names for paths, as in `path_names.py`. The path "overlay" is called Tailscale in a fleet that uses it.

let overlayIsTailscale = false;
export let firstPath = '';

/** @param {Api.NodeView[]} nodes */
export function learnPathNames(nodes) {
  overlayIsTailscale ||= nodes.some(
    ({ report, paths }) =>
      report?.tailscale && paths[0] === 'overlay' && (report.tailscale.path ?? 'overlay') === 'overlay',
  );
  firstPath = nodes.find(({ paths }) => paths.length)?.paths[0] ?? '';
}

/**
 * For a table or a button: "Tailscale", "backup" or "lte".
 * @param {string} path
 */
export const pathLabel = (path) =>
  path === 'tailscale' || (path === 'overlay' && overlayIsTailscale) ? 'Tailscale' : path;

/**
 * For a sentence: "Tailscale", "the backup" or "path lte".
 * @param {string} path
 */
export function pathName(path) {
  if (pathLabel(path) !== path) return pathLabel(path);
  return path === 'overlay' || path === 'backup' ? `the ${path}` : `path ${path}`;
}

export const primaryLabel = () => (firstPath ? pathName(firstPath) : 'the first path');
