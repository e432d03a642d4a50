// Forms that ask for the fleet, a site or a node.

import { withCode } from './dom.js';
import { placeLabel } from './labels.js';

// Case and spacing do not tell sites or nodes apart.
const nameKey = (name) => name.normalize('NFKC').toLowerCase().replace(/\s/g, '');
export const sameName = (one, other) => nameKey(one) === nameKey(other);
// Sorted, each in its first spelling.
export const distinct = (names) =>
  [
    ...new Map(
      names
        .filter(Boolean)
        .reverse()
        .map((name) => [nameKey(name), name]),
    ).values(),
  ].sort();

// The chosen option stays chosen if it is still offered. Otherwise the one at the index `first` is.
export function choices(select, options, first = 0) {
  if (
    JSON.stringify(options) ===
    JSON.stringify([...select.options].map(({ value, textContent }) => [value, textContent]))
  )
    return;
  const kept = options.findIndex(([value]) => value === select.selectedOptions[0]?.value);
  select.replaceChildren(...options.map(([value, words]) => new Option(words, value)));
  select.selectedIndex = kept < 0 ? Math.min(first, options.length - 1) : kept;
}

export function drawTargets(form, fleet) {
  const scope = form.elements.scope.value;
  const names = {
    fleet: () => [],
    site: () => distinct(fleet.nodes.map((node) => node.site)),
    node: () => fleet.nodes.map((node) => node.name),
    pair: () => fleet.pairs.map((pair) => pair.name),
  }[scope]();
  const { target } = form.elements;
  // A chosen target that has left the fleet stays in the list. Otherwise the form would silently apply to another.
  if (target.dataset.scope === scope && target.value && !names.includes(target.value)) names.push(target.value);
  target.dataset.scope = scope;
  choices(
    target,
    names.map((name) => [name, placeLabel(scope, name)]),
  );
  form.querySelector('[data-target]').hidden = scope === 'fleet';
}

export const where = ({ scope, target }) =>
  scope === 'fleet' ? 'the whole fleet' : `${scope} ${placeLabel(scope, target)}`;

export function asked(form) {
  const { scope, target } = form.elements;
  return { scope: scope.value, target: scope.value === 'fleet' ? '' : target.value };
}

export function complain(form, words) {
  const line = form.querySelector('.trouble');
  line.replaceChildren(...withCode(words));
  line.hidden = words === '';
}

/**
 * Run `save` when the form is submitted, and show its error in the form.
 * A second submission is ignored until the first has ended, and so is a viewer's.
 * @param {HTMLFormElement} form @param {() => Promise<unknown>} save
 */
export function onSubmit(form, save) {
  let isSaving = false;
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    if (isSaving || document.body.dataset.role === 'viewer') return;
    isSaving = true;
    complain(form, '');
    try {
      await save();
    } catch (error) {
      complain(form, /** @type {Error} */ (error).message);
    } finally {
      isSaving = false;
    }
  });
}

/**
 * Return the fields that differ from `shown`, the form's values when it was filled.
 * Saving only those keeps whatever a colleague has changed meanwhile, and whatever the form cannot show.
 * @param {Record<string, unknown>} shown @param {Record<string, unknown>} fields
 */
export const changedFields = (shown, fields) =>
  Object.fromEntries(
    Object.entries(fields).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(shown[name])),
  );

// To whoever shows what was set: it is another now.
export const saved = () => document.dispatchEvent(new Event('saved'));
