// The choice whether a join line allows remote upgrades.

import { h } from './dom.js';

export function remoteUpgradesChoice() {
  const box = /** @type {HTMLInputElement} */ (h('input', { type: 'checkbox' }));
  return { box, label: h('label.check', {}, box, ' Allow remote upgrades (gives the controller root access)') };
}
