// The dialogs that label, move and replace a node.

import { call } from './api.js';
import { ask } from './dialog.js';
import { h, icon } from './dom.js';
import { changedFields, distinct } from './forms.js';
import { labelOf } from './labels.js';
import { store } from './store.js';
import { toast } from './toast.js';

const allNodes = () => /** @type {Api.FleetView | null} */ (store.fleet)?.nodes ?? [];
const pathOf = (/** @type {string} */ name) => `/nodes/${encodeURIComponent(name)}`;

/** @param {string} action @param {string} name @param {string} words */
const button = (action, name, words, style = 'quiet') =>
  h(`button.${style}`, { type: 'button', 'data-command': true, 'data-profile': action, 'data-name': name }, words);

/** @param {Api.NodeView} node */
export const labelButton = ({ name }) => button('edit', name, 'Change label or site');

/** @param {Api.NodeView} node */
export const replaceButton = ({ name, stale, report }) =>
  (stale || !report) && allNodes().length > 1 && button('replace', name, 'Replace with another node');

/** Return the offer to replace a board's old node, on the pages of both nodes. @param {Api.NodeView} node */
export function sameBoardNote({ name, successor, predecessor }) {
  const other = successor || predecessor;
  if (!other) return false;
  const link = h('a', { href: pathOf(other) }, labelOf(other));
  const words = successor
    ? ['This board probably has a new card, and now reports as ', link, '.']
    : ['This is probably the same board as ', link, ', with a new card.'];
  return h(
    'ul.pauses',
    { 'data-key': 'board' },
    h(
      'li',
      {},
      icon('info', 'info', 16),
      h('p', {}, words),
      button('replace', successor ? name : other, 'Replace the old node', 'primary'),
    ),
  );
}

/** @param {Api.NodeView} node */
function askProfile(node) {
  const field = (/** @type {object} */ attributes) =>
    /** @type {HTMLInputElement} */ (h('input', { maxlength: 64, autocomplete: 'off', ...attributes }));
  const label = field({ value: node.display_name, placeholder: node.name });
  const site = field({ value: node.site, list: 'known-sites', placeholder: 'as in the node’s own settings' });
  const values = () => ({ label: label.value, site: site.value.trim() || null });
  const shown = values();
  ask({
    title: 'Change label or site',
    consequence: [
      h('label', {}, 'Label, such as Front door ', label),
      h('label', {}, 'Site ', site),
      h(
        'datalist',
        { id: 'known-sites' },
        distinct(allNodes().map((each) => each.site)).map((each) => new Option(each)),
      ),
      `Commands and metrics keep the name ${node.name}. A new site’s rules, windows, mutes and channels apply at once.`,
    ],
    confirm: 'Save',
    async act() {
      // An unchanged site must keep following the node's own settings.
      const changes = changedFields(shown, values());
      if (Object.keys(changes).length) await call('PATCH', pathOf(node.name), changes);
      toast('Saved.');
    },
  });
}

/** @param {Api.NodeView} node */
function askReplacement({ name, successor }) {
  const others = allNodes().filter((each) => each.name !== name);
  const options = [
    ['', 'Choose a node'],
    ...others.map((each) => [each.name, labelOf(each.name) + (each.name === successor ? ' (same board)' : '')]),
  ];
  ask({
    title: `Replace ${labelOf(name)}`,
    consequence: [
      'The new node takes over the label, site, rules, thresholds, maintenance windows and mute.',
      `The old node ${name} is removed, and loses its access. The controller restarts for a second.`,
    ],
    warn: true,
    choice: { title: 'New node', options, first: others.findIndex((each) => each.name === successor) + 1 },
    confirm: 'Replace node',
    async act(/** @type {{choice: string}} */ { choice }) {
      if (!choice) throw new Error('Choose the new node.');
      await call('POST', `${pathOf(name)}/replace`, { by: choice });
      location.assign(pathOf(choice));
    },
  });
}

document.addEventListener('click', (event) => {
  const { profile, name } = /** @type {Element} */ (event.target).closest('button')?.dataset ?? {};
  const node = profile && allNodes().find((each) => each.name === name);
  if (node) (profile === 'edit' ? askProfile : askReplacement)(node);
});
