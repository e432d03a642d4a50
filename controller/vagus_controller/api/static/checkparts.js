// The parts that the forms of all kinds of check share.

import { call, query } from './api.js';
import { withCommands } from './commands.js';
import { ask } from './dialog.js';
import { h, icon } from './dom.js';
import { toast } from './toast.js';

/** @typedef {{check?: Api.ServiceCheckView, name?: string, onSaved: () => unknown}} Options */

export const input = (/** @type {object} */ attributes) =>
  /** @type {HTMLInputElement} */ (h('input', { autocomplete: 'off', ...attributes }));
export const button = (/** @type {string} */ style, /** @type {string} */ words, type = 'button') =>
  /** @type {HTMLButtonElement} */ (h(`button${style}`, { type }, words));
export const note = (/** @type {string} */ severity, /** @type {string} */ words) =>
  h(`p.note.${severity}`, {}, icon(severity, severity, 16), h('span', {}, withCommands(words)));

/** The ID keeps a request from reaching another check that has taken the name. @param {Api.ServiceCheckView} check */
export const pathOf = (check, words = {}) =>
  `/checks/${encodeURIComponent(check.name)}${query({ ...words, id: check.id })}`;

/** Return the choice between the two forms for a new check. @param {boolean} isPush @param {() => void} onSwitch */
export function kindChoice(isPush, onSwitch) {
  const kinds = ['Service', 'Job that pushes'].map((words, index) =>
    h('label', {}, h('input', { type: 'radio', name: 'check-kind', checked: Boolean(index) === isPush }), words),
  );
  const choice = h('fieldset.choice.check-kind', { 'aria-label': 'Kind of check' }, kinds);
  choice.addEventListener('change', onSwitch);
  return choice;
}

/** @param {Api.ServiceCheckView} check @param {HTMLDialogElement} form @param {() => unknown} onRemoved */
export function removeButton(check, form, onRemoved) {
  const remove = button('.quiet.check-remove', 'Remove');
  remove.addEventListener('click', () => {
    form.close();
    ask({
      title: `Remove the check ${check.name}`,
      consequence: ['Its uptime history is deleted, and it sends no more alerts.'],
      confirm: 'Remove',
      async act() {
        await call('DELETE', pathOf(check));
        toast('Check removed.');
        onRemoved();
      },
    });
  });
  return remove;
}
