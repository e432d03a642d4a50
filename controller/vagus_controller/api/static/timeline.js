// The timeline: one entry for each thing that happened, which expands to the events and decisions behind it.

import { call } from './api.js';
import { h, icon, redraw } from './dom.js';
import { known } from './format.js';
import { entryBody, entrySummary, rowList, when } from './history.js';
import { drawNow, drawSoon } from './store.js';

// A failover sends many events at once, so a reload waits this long for the rest.
const RELOAD_DELAY_MS = 1000;

export class Timeline {
  /** @type {Api.TimelineEntry[] | null} */
  #entries = null;
  // The keys of the expanded entries. Only their rows are drawn, because one entry can hold hundreds.
  /** @type {Set<string>} */
  #expanded = new Set();
  #error = '';
  #request = 0;
  #timer = 0;
  #root;
  #query;
  #showTitles;

  /**
   * @param {HTMLElement} root
   * @param {() => Record<string, string | number | undefined>} query returns the parameters of GET /timeline
   * @param {{showTitles?: boolean}} options titles name the subject, which a page about one pair need not repeat
   */
  constructor(root, query, { showTitles = true } = {}) {
    this.#root = root;
    this.#query = query;
    this.#showTitles = showTitles;
    root.addEventListener('toggle', (event) => this.#onToggle(/** @type {HTMLDetailsElement} */ (event.target)), true);
  }

  get length() {
    return this.#entries?.length ?? 0;
  }

  async load() {
    const request = ++this.#request;
    const given = Object.entries(this.#query()).filter(([, value]) => value);
    try {
      const entries = await call(
        'GET',
        `/timeline?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}`,
      );
      if (request !== this.#request) return;
      this.#entries = entries;
      this.#error = '';
    } catch (error) {
      if (request !== this.#request) return;
      this.#error = /** @type {Error} */ (error).message;
    }
    drawSoon();
  }

  loadSoon() {
    if (this.#timer) return;
    this.#timer = setTimeout(() => {
      this.#timer = 0;
      this.load();
    }, RELOAD_DELAY_MS);
  }

  /** @param {string} emptyText */
  draw(emptyText) {
    const entries = this.#entries;
    redraw(this.#root, [entries, this.#expanded, this.#error, emptyText], () => [
      this.#error && h('p.trouble', { role: 'alert', 'data-key': 'error' }, this.#error),
      entries?.length === 0 && h('p.empty', {}, emptyText),
      entries?.length &&
        h(
          'ol.history',
          { 'data-key': 'list' },
          entries.map((entry) => line(entry, this.#showTitles ? entry.title : '', this.#expanded.has(entry.key))),
        ),
    ]);
  }

  /** @param {HTMLDetailsElement} details */
  #onToggle({ dataset: { entry: key }, open }) {
    if (key === undefined) return;
    this.#expanded = new Set(this.#expanded);
    if (open) this.#expanded.add(key);
    else this.#expanded.delete(key);
    drawNow();
  }
}

/**
 * @param {Api.TimelineEntry} entry
 * @param {string} title
 * @param {boolean} expanded
 */
function line(entry, title, expanded) {
  const severity = known(entry.severity);
  // A change of the settings has nothing more to show.
  const hasDetails = (entry.ledger.length > 0 && entry.kind !== 'settings') || entry.events.length > 1;
  const body = (hasDetails ? entrySummary : entryBody)(
    title,
    entry.text,
    entry.who && !entry.text.startsWith(`${entry.who} `) && `By ${entry.who}.`,
  );
  return h(
    'li',
    { 'data-key': entry.key },
    when(entry.at),
    icon(severity === 'ok' ? 'up' : severity, severity, 14),
    hasDetails
      ? h(
          'details.expands',
          { 'data-entry': entry.key, open: expanded },
          body,
          expanded && rowList(entry.events, entry.ledger),
        )
      : body,
  );
}
