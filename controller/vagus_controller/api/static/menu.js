// Drop-down menus: the account menu, and the actions that a page needs only rarely.

import { h } from './dom.js';

/**
 * Return the "Manage" menu with these buttons, or false if there are none. Viewers do not see it.
 * @param {(Element | false)[]} buttons
 */
export function actionMenu(buttons) {
  return (
    buttons.some(Boolean) &&
    h(
      'details.action-menu',
      { 'data-key': 'menu', 'data-command': true },
      h('summary.button', {}, 'Manage'),
      h('div.menu-body', {}, buttons),
    )
  );
}

const openMenus = () => document.querySelectorAll('.menu[open], .action-menu[open]');

/** @param {Element} menu */
function closeAndFocus(menu) {
  menu.removeAttribute('open');
  menu.querySelector('summary')?.focus();
}

/** @param {Event} event */
function onClick(event) {
  const target = /** @type {Element} */ (event.target);
  for (const menu of openMenus()) {
    if (!menu.contains(target)) menu.removeAttribute('open');
    else if (target.closest('.action-menu button')) closeAndFocus(menu);
  }
}

// Run before a button's own handler, so that its dialog returns the focus to the menu.
document.addEventListener('click', onClick, { capture: true });
document.addEventListener('keydown', (event) => {
  if (event.key === 'Escape') openMenus().forEach(closeAndFocus);
});
