// The dialog that adds, changes and removes a check. It tries the check before it saves, and shows the result.

import { call } from './api.js';
import { withAdvice } from './commands.js';
import { ask } from './dialog.js';
import { h, icon } from './dom.js';
import { closed, duration, sentence } from './format.js';
import { labelOf } from './labels.js';
import { store } from './store.js';
import { toast } from './toast.js';

/** @typedef {{check?: Api.ServiceCheckView, onSaved: () => unknown}} Options */

const SERVER_ERROR = 500;
const UNREACHABLE = ['timeout', 'no-route', 'no-address'];

const allNodes = () => /** @type {Api.FleetView | null} */ (store.fleet)?.nodes ?? [];
const input = (/** @type {object} */ attributes) => /** @type {HTMLInputElement} */ (h('input', { autocomplete: 'off', ...attributes }));
const button = (/** @type {string} */ style, /** @type {string} */ words, type = 'button') => /** @type {HTMLButtonElement} */ (h(`button${style}`, { type }, words));
const pathOf = (/** @type {string} */ name) => `/checks/${encodeURIComponent(name)}`;

class CheckForm {
  #options;
  #name = input({ required: true, placeholder: 'Photos' });
  #target = input({ required: true, inputmode: 'url', autocapitalize: 'none', spellcheck: 'false', placeholder: 'http://192.168.1.20 or 192.168.1.1:53' });
  #node = /** @type {HTMLSelectElement} */ (h('select'));
  #public = input({ type: 'checkbox' });
  #selfSigned = input({ type: 'checkbox' });
  #selfSignedLabel = h('label.check', {}, this.#selfSigned, 'Accept a self-signed certificate');
  // Ticking this box makes its value the expected HTTP status.
  #status = input({ type: 'checkbox' });
  #statusLabel = h('label.check', { hidden: true });
  #fields = /** @type {HTMLFieldSetElement} */ (h('fieldset.check-fields'));
  #result = h('div', { role: 'status' });
  #trouble = h('p.trouble', { role: 'alert', hidden: true });
  #submit = button('.primary', '', 'submit');
  #buttons = h('div.dialog-buttons');
  #dialog = /** @type {HTMLDialogElement} */ (h('dialog.check-form', { 'aria-labelledby': 'check-title' }));
  // Whether the present values have been tried without success. The next click then saves them anyway.
  #hasFailed = false;
  // Whether vagus has chosen the node, which then holds only for the present target.
  #isSuggested = false;

  /** @param {Options} options */
  constructor(options) {
    this.#options = options;
    const { check } = options;
    this.#fill();
    this.#fields.append(
      h('label', {}, 'Name ', this.#name),
      h('label', {}, 'URL or host:port ', this.#target),
      h('label', {}, 'Run from ', this.#node),
      h('label.check', {}, this.#public, 'Show its name and state on the public status page'),
      this.#selfSignedLabel,
      this.#statusLabel,
    );
    const cancel = button('.quiet', 'Cancel');
    cancel.addEventListener('click', () => this.#dialog.close());
    if (check) {
      const remove = button('.quiet.check-remove', 'Remove');
      remove.addEventListener('click', () => this.#askRemoval(check.name));
      this.#buttons.append(remove);
    }
    this.#buttons.append(cancel, this.#submit);
    const form = h('form', {}, h('h2', { id: 'check-title' }, check ? 'Change check' : 'Add a check'), this.#fields, this.#result, this.#trouble, this.#buttons);
    form.addEventListener('submit', (/** @type {Event} */ event) => {
      event.preventDefault();
      this.#onSubmit();
    });
    for (const field of [this.#target, this.#node, this.#selfSigned, this.#status]) field.addEventListener('input', () => this.#onEdit(field));
    this.#dialog.append(form);
    this.#dialog.addEventListener('close', () => this.#dialog.remove());
  }

  open() {
    document.body.append(this.#dialog);
    this.#dialog.showModal();
  }

  #fill() {
    const { check } = this.#options;
    const names = new Set(allNodes().map((each) => each.name));
    if (check) names.add(check.node);
    this.#node.append(new Option('Let vagus choose a node', ''), ...[...names].map((name) => new Option(labelOf(name), name)));
    this.#node.value = check?.pinned ? check.node : '';
    this.#name.value = check?.name ?? '';
    this.#target.value = check?.target ?? '';
    this.#public.checked = Boolean(check?.public);
    this.#selfSigned.checked = Boolean(check?.accept_self_signed);
    this.#selfSignedLabel.hidden = !check?.accept_self_signed;
    if (check?.status) this.#offerStatus(check.status, true);
    this.#setFailed(false);
  }

  /** @param {number} status @param {boolean} isChecked */
  #offerStatus(status, isChecked) {
    Object.assign(this.#status, { value: status, checked: isChecked });
    this.#statusLabel.replaceChildren(this.#status, `Expect status ${status}`);
    this.#statusLabel.hidden = false;
  }

  /** @param {boolean} hasFailed */
  #setFailed(hasFailed) {
    this.#hasFailed = hasFailed;
    const labels = this.#options.check ? ['Save', 'Save anyway'] : ['Try and add', 'Add anyway'];
    this.#submit.textContent = labels[Number(hasFailed)];
  }

  /** @param {HTMLElement} field */
  #onEdit(field) {
    if (field === this.#target && this.#isSuggested) this.#node.value = '';
    if (field === this.#target || field === this.#node) {
      this.#isSuggested = false;
      this.#result.replaceChildren();
    }
    this.#setFailed(false);
  }

  async #onSubmit() {
    if (this.#submit.disabled) return;
    const focused = /** @type {HTMLElement | null} */ (document.activeElement);
    const { check } = this.#options;
    const isUnchanged = check && Object.entries(this.#values()).every(([key, value]) => Reflect.get(check, key) === value);
    this.#trouble.hidden = true;
    this.#submit.disabled = this.#fields.disabled = true;
    try {
      const trial = this.#hasFailed || isUnchanged ? null : await this.#try();
      // The user may have cancelled during the trial.
      if (!this.#dialog.open) return;
      if (!trial || trial.ok) return await this.#save(trial);
    } catch (error) {
      this.#trouble.replaceChildren(...withAdvice(closed(sentence(/** @type {Error} */ (error).message))));
      this.#trouble.hidden = false;
    }
    this.#submit.disabled = this.#fields.disabled = false;
    focused?.focus();
  }

  #values() {
    return { target: this.#target.value, node: this.#node.value, accept_self_signed: this.#selfSigned.checked, status: this.#status.checked ? Number(this.#status.value) : null };
  }

  async #try() {
    this.#show('unknown', 'Trying…');
    /** @type {Api.CheckTrialView} */
    let trial;
    try {
      trial = await call('POST', '/check-trials', { ...this.#values(), ...(this.#isSuggested && { node: '' }), name: this.#name.value });
    } finally {
      this.#result.replaceChildren();
    }
    this.#isSuggested ||= !this.#node.value;
    this.#node.value = trial.node;
    if (trial.failure === 'untrusted-certificate') this.#selfSignedLabel.hidden = false;
    // A router's login page answers 401 or 403, which shows that it works.
    if (trial.failure === 'status' && trial.status && trial.status < SERVER_ERROR && !this.#status.checked) this.#offerStatus(trial.status, false);
    const hasOtherSites = this.#isSuggested && new Set(allNodes().map((node) => node.site)).size > 1;
    const hint = hasOtherSites && UNREACHABLE.includes(trial.failure ?? '') ? ' If it is in another site’s network, run the check from a node there.' : '';
    if (trial.ok) this.#show('ok', `Up: it answered ${labelOf(trial.node)} in ${duration(trial.response_s)}.`);
    else this.#show('warning', closed(`Down from ${labelOf(trial.node)}: ${trial.reason}`) + hint);
    this.#setFailed(!trial.ok);
    return trial;
  }

  /** @param {Api.CheckTrialView | null} trial */
  async #save(trial) {
    const { check, onSaved } = this.#options;
    const values = { ...this.#values(), name: this.#name.value, public: this.#public.checked };
    await (check ? call('PATCH', pathOf(check.name), values) : call('POST', '/checks', values));
    onSaved();
    if (!trial) {
      this.#dialog.close();
      toast(check ? 'Check saved.' : 'Check added.');
      return;
    }
    // Stay open, so that the user can read the result.
    this.#result.querySelector('span')?.append(check ? ' The check is saved.' : ' The check is added.');
    const [another, done] = [button('.quiet', 'Add another'), button('.primary', 'Done')];
    for (const each of [another, done]) each.addEventListener('click', () => this.#dialog.close());
    another.addEventListener('click', () => {
      this.#dialog.remove();
      openCheckForm(this.#options);
    });
    this.#buttons.replaceChildren(...(check ? [done] : [another, done]));
    done.focus();
  }

  /** @param {string} severity @param {string} words */
  #show(severity, words) {
    this.#result.replaceChildren(h(`p.note.${severity}`, {}, icon(severity, severity, 16), h('span', {}, words)));
  }

  /** @param {string} name */
  #askRemoval(name) {
    this.#dialog.close();
    const { onSaved } = this.#options;
    ask({
      title: `Remove the check ${name}`,
      consequence: ['Its uptime history is deleted, and it sends no more alerts.'],
      confirm: 'Remove',
      async act() {
        await call('DELETE', pathOf(name));
        toast('Check removed.');
        onSaved();
      },
    });
  }
}

/** Open the form for `check`, or for a new check. @param {Options} options */
export function openCheckForm(options) {
  new CheckForm(options).open();
}
