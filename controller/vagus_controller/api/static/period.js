// The fields that limit a list of incidents or events to a period. The page's address keeps the choice.

import { h } from './dom.js';
import { serverTime } from './store.js';

const HOUR_S = 3600;
const CUSTOM = 'custom';
/** @type {Map<string, [label: string, hours: number]>} */
const RANGES = new Map([
  ['1h', ['Last hour', 1]],
  ['12h', ['Last 12 hours', 12]],
  ['24h', ['Last 24 hours', 24]],
  ['7d', ['Last 7 days', 168]],
  ['30d', ['Last 30 days', 720]],
]);

const timeField = () => /** @type {HTMLInputElement} */ (h('input', { type: 'datetime-local' }));

/** @param {HTMLInputElement} field */
const readTime = ({ value }) => Math.max(1, new Date(value).getTime() / 1000) || undefined;

/** @param {HTMLInputElement} field @param {number} at a Unix time; an invalid one empties the field */
function writeTime(field, at) {
  field.valueAsNumber = at > 0 ? 60_000 * (Math.floor(at / 60) - new Date(at * 1000).getTimezoneOffset()) : NaN;
}

export class Period {
  #range = /** @type {HTMLSelectElement} */ (
    h(
      'select',
      {},
      new Option('Any time', ''),
      [...RANGES].map(([value, [label]]) => new Option(label, value)),
      new Option('From … to …', CUSTOM),
    )
  );
  #from = timeField();
  #to = timeField();
  #custom = [h('label', {}, 'From ', this.#from), h('label', {}, 'To ', this.#to)];

  /** @param {Element} previous the element after which the fields appear @param {() => void} onChange */
  constructor(previous, onChange) {
    previous.after(h('label', {}, 'Period ', this.#range), ...this.#custom);
    const given = new URLSearchParams(location.search);
    writeTime(this.#from, Number(given.get('since')));
    writeTime(this.#to, Number(given.get('until')));
    const range = given.get('range') ?? '';
    this.#range.value = this.#from.value || this.#to.value ? CUSTOM : RANGES.has(range) ? range : '';
    this.#update();
    for (const field of [this.#range, this.#from, this.#to]) {
      field.addEventListener('change', () => {
        this.#update();
        onChange();
      });
    }
  }

  #update() {
    for (const label of this.#custom) label.toggleAttribute('hidden', this.#range.value !== CUSTOM);
  }

  /** @returns {{since?: number, until?: number}} the parameters for the API */
  get query() {
    if (this.#range.value === CUSTOM) return { since: readTime(this.#from), until: readTime(this.#to) };
    const range = RANGES.get(this.#range.value);
    return range ? { since: Math.max(0, serverTime() - range[1] * HOUR_S) } : {};
  }

  // The end of the sentence about an empty list.
  get suffix() {
    const { since, until } = this.query;
    if (since && until && since >= until) return ', because “From” must be earlier than “To”';
    return since || until ? ' in this period' : '';
  }

  /** @param {number} at */
  contains(at) {
    const { since = 0, until = Infinity } = this.query;
    return since <= at && at < until;
  }

  /** Write the period and the subject into the page's address. @param {string} subject */
  remember(subject) {
    const values = Object.entries({
      subject,
      ...(this.#range.value === CUSTOM ? this.query : { range: this.#range.value }),
    });
    const search = String(
      new URLSearchParams(values.filter(([, value]) => value).map(([name, value]) => [name, String(value)])),
    );
    history.replaceState(null, '', search ? `?${search}` : location.pathname);
  }
}
