// The labels that the owner has given to nodes. Links, keys and requests use the nodes' names.

/** @type {Map<string, string>} */
const labels = new Map();
let revision = 0;

/** @param {Api.NodeView[]} nodes the nodes that are new or have changed */
export function learnLabels(nodes) {
  for (const { name, display_name: label } of nodes) {
    if ((label || name) !== labelOf(name)) revision += 1;
    // A node that replaces another takes over its label.
    if (label && label !== labelOf(name)) labels.forEach((other, key) => other === label && labels.delete(key));
    if (label) labels.set(name, label);
    else labels.delete(name);
  }
}

/** Return a number that changes with any label, for the parts of the page that are drawn only after a change. */
export const labelRevision = () => revision;

/** @param {string} name */
export const labelOf = (name) => labels.get(name) ?? name;

/** @param {string} pair "a--b", or the name of one node */
export const pairLabel = (pair) => pair.split('--').map(labelOf).join(' ↔ ');

/** A site may have the same name as a node. @param {string} scope @param {string} target */
export const placeLabel = (scope, target) => (scope === 'node' || scope === 'pair' ? pairLabel(target) : target);

/** @param {string} typed */
const findName = (typed) => [...labels].find(([, label]) => label.toLowerCase() === typed.toLowerCase())?.[0];

/** Return a typed node or pair with names instead of labels. @param {string} typed */
export const nameOf = (typed) =>
  findName(typed) ??
  typed
    .split(/\s*(?:↔|--)\s*/)
    .map((part) => findName(part) ?? part)
    .join('--');
