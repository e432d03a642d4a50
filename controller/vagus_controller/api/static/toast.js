// A line that says what came of something, and goes by itself; read aloud, for it stands in a status region.

import { h, icon, withCode } from './dom.js';

const STAYS_MS = 6000;
// Long enough to read two sentences, and then reach the button.
const STAYS_WITH_UNDO_MS = 20000;

/** @param {string} words @param {string} severity @param {() => unknown} [undo] adds an Undo button */
export function toast(words, severity = 'ok', undo) {
  const button = undo && h('button.small', { type: 'button' }, 'Undo');
  const element = h('p.toast', {}, icon(severity, severity, 18), h('span', {}, withCode(words)), button);
  button?.addEventListener('click', () => {
    element.remove();
    undo?.();
  });
  // Several of these would cover a phone's screen.
  if (undo) document.querySelector('.toast:has(button)')?.remove();
  document.getElementById('toasts').append(element);
  setTimeout(() => element.remove(), undo ? STAYS_WITH_UNDO_MS : STAYS_MS);
}
