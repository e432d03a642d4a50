// The form for a node's own thresholds. Each field shows the value that applies while the field is empty.

import { call, changeThresholds } from './api.js';
import { h, replaceChildren } from './dom.js';
import { complain, onSubmit } from './forms.js';
import { labelOf } from './labels.js';
import { editedLimits, fieldText, limitOf } from './limitfields.js';
import { toast } from './toast.js';

const SOURCES = { site: 'From the site', fleet: 'From the fleet', default: 'Default' };

export class NodeLimits {
  #form;
  #node;

  /** @param {HTMLFormElement} form @param {string} node */
  constructor(form, node) {
    this.#form = form;
    this.#node = node;
    onSubmit(form, () => this.#save());
  }

  // A field that the user has edited keeps its text.
  async load() {
    try {
      /** @type {[Api.NodeLimitsView, {role: string}]} */
      const [{ limits, in_file: inFile }, { role }] = await Promise.all([
        call('GET', `/nodes/${encodeURIComponent(this.#node)}/thresholds`),
        call('GET', '/me'),
      ]);
      replaceChildren(
        this.#form,
        limits.map((limit) => limitField(limit, inFile || role === 'viewer')),
        h('p.trouble.grow', { role: 'alert', hidden: true }),
        h(
          'p.grow',
          {},
          inFile
            ? 'These thresholds are in controller.toml. Change them there.'
            : h('button', { type: 'submit', 'data-command': true }, 'Save thresholds'),
        ),
      );
    } catch (error) {
      complain(this.#form, /** @type {Error} */ (error).message);
    }
  }

  async #save() {
    const limits = editedLimits(this.#form);
    if (!Object.keys(limits).length) {
      toast('No threshold was changed.', 'info');
      return;
    }
    await changeThresholds({ scope: 'node', target: this.#node }, limits);
    await this.load();
    this.#form.reset();
    toast(`Thresholds of ${labelOf(this.#node)} saved.`);
  }
}

/** @param {Api.LimitView} limit @param {boolean} readonly */
function limitField({ key, value, inherited, source }, readonly) {
  const { title, symbol } = limitOf(key);
  const usual = fieldText(key, inherited);
  return h(
    'label',
    { 'data-key': key },
    symbol ? `${title}, ${symbol} ` : `${title} `,
    h('input', {
      name: key,
      value: fieldText(key, value),
      placeholder: usual,
      readonly,
      autocomplete: 'off',
      inputmode: 'decimal',
    }),
    h('span.muted', {}, `${SOURCES[source]}: ${usual ? `${usual} ${symbol}`.trim() : 'none'}`),
  );
}
