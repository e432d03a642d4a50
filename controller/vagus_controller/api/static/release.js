// Reloads the page when the controller runs another release, because the old scripts may misread the new data.
//
// The page compares with the first release that it has heard from, so a reload always ends the difference.

import { store, stream } from './store.js';

let firstVersion = '';
/** @type {Set<HTMLInputElement>} */
const edited = new Set();

document.addEventListener('input', ({ target }) => {
  const field = /** @type {HTMLInputElement} */ (target);
  if (field.form || !['checkbox', 'radio', 'select-one'].includes(field.type)) edited.add(field);
});

/** Return whether a reload would lose an open dialog, an entry, or a secret that is shown only once. */
function hasUnsavedWork() {
  const isShown = (/** @type {Element} */ element) =>
    element.isConnected && !element.closest('[hidden], dialog:not([open])');
  return [
    ...document.querySelectorAll('dialog[open], .secret'),
    ...[...edited].filter((field) => field.value !== ''),
  ].some(isShown);
}

/** Return the controller's release if it has changed since the page was loaded, or else "". */
export function newRelease() {
  const version = /** @type {Api.FleetView | null} */ (store.fleet)?.version ?? '';
  firstVersion ||= version;
  return version === firstVersion ? '' : version;
}

const timer = setInterval(() => {
  // Without a connection, the browser would replace the page with an error that never goes away.
  if (!newRelease() || !stream.connected || hasUnsavedWork()) return;
  clearInterval(timer);
  location.reload();
}, 1000);
