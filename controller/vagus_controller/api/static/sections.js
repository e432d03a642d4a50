// Shows the section of Settings that the address names. `data-section` marks its elements with that address.

import { drawNow } from './store.js';

const menu = /** @type {HTMLElement} */ (document.getElementById('sections'));
const parts = /** @type {HTMLElement[]} */ ([...document.querySelectorAll('[data-section]')]);

function show() {
  const path = location.pathname.replace(/\/+$/, '');
  for (const part of parts) part.classList.toggle('shown', part.dataset.section === path);
  for (const link of menu.querySelectorAll('a')) {
    link.ariaCurrent = link.pathname === path ? 'page' : null;
    if (link.ariaCurrent) document.body.dataset.title = `${link.textContent} · Settings`;
  }
}

// A section that this document holds opens without a reload, and so keeps what the user has typed into the others.
menu.addEventListener('click', (event) => {
  const path = /** @type {Element} */ (event.target).closest('a')?.pathname;
  if (event.ctrlKey || event.metaKey || event.shiftKey || !parts.some((part) => part.dataset.section === path)) return;
  event.preventDefault();
  if (path !== location.pathname) history.pushState(null, '', path);
  dispatchEvent(new Event('popstate'));
});

addEventListener('popstate', () => {
  show();
  drawNow();
});

document.querySelector('[data-nav=settings]')?.setAttribute('aria-current', 'page');
show();
