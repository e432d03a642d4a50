// The choice whether a node is frugal: on a join line, and later on the node's page.

import { call } from './api.js';
import { ask } from './dialog.js';
import { h } from './dom.js';

const PRICE =
  'vagus does not check its connections to other nodes, and reports most of its faults up to a minute later. If it goes silent, you get a warning that cannot name the cause.';

export function frugalChoice() {
  const box = /** @type {HTMLInputElement} */ (h('input', { type: 'checkbox' }));
  const price = h('p', { hidden: true }, `A frugal node is only monitored. ${PRICE}`);
  box.addEventListener('change', () => {
    price.hidden = !box.checked;
  });
  return { box, fields: [h('label.check', {}, box, ' Frugal, for a small data plan'), price] };
}

/** @param {Api.NodeView} node */
export function frugalButton({ name, monitored, frugal }) {
  return (
    Boolean(monitored) &&
    h(
      'button',
      { type: 'button', 'data-frugal-node': name, 'data-turn': frugal ? 'off' : 'on' },
      frugal ? 'Turn frugal off' : 'Make frugal',
    )
  );
}

document.addEventListener('click', (event) => {
  const button = /** @type {HTMLElement} */ (event.target).closest('button[data-frugal-node]');
  if (!(button instanceof HTMLElement)) return;
  const name = button.dataset.frugalNode ?? '';
  const frugal = button.dataset.turn === 'on';
  ask({
    title: frugal ? 'Make this node frugal' : 'Turn frugal off',
    consequence: [
      ...(frugal
        ? ['The node talks only to the controller, which saves most of the data that vagus uses.', PRICE]
        : ['The node and its peers probe each other again. That takes several GB of data a month.']),
      h(
        'p',
        {},
        'The same in a terminal: ',
        h('code', {}, frugal ? `sudo vagusctl nodes frugal on ${name}` : `sudo vagusctl nodes frugal off ${name}`),
      ),
    ],
    confirm: frugal ? 'Make frugal' : 'Turn frugal off',
    async act() {
      await call('PATCH', `/nodes/${encodeURIComponent(name)}`, { frugal });
    },
  });
});
