// The dialog that adds, changes and removes a check. It tries the check before it saves, and shows the result.

import { call } from './api.js';
import { button, input, kindChoice, note, pathOf, removeButton } from './checkparts.js';
import { withAdvice } from './commands.js';
import { h } from './dom.js';
import { closed, duration } from './format.js';
import { changedFields } from './forms.js';
import { labelOf } from './labels.js';
import { openPushForm } from './pushform.js';
import { store } from './store.js';
import { toast } from './toast.js';

/** @typedef {import('./checkparts.js').Options} Options */

const MAX_TIMEOUT_S = 30;
// How to set each option that a trial can suggest, unless its label says so.
/** @type {Record<string, string>} */
const OFFERS = {
  certificate: 'Then accept its new certificate.',
  timeout: 'Allow more time.',
  text: 'Or require a text of the service’s own page.',
  node: 'If the device is in another home, run the check from a node there.',
};

const allNodes = () => /** @type {Api.FleetView | null} */ (store.fleet)?.nodes ?? [];
const serverOf = (/** @type {string} */ target) =>
  /^\s*(?:\w+:\/\/)?[^/?#]*/
    .exec(target)?.[0]
    .replace(/\/\/.*@/, '//')
    .trim()
    .toLowerCase();

class CheckForm {
  #options;
  #name = input({ required: true, autofocus: true, placeholder: 'Photos' });
  #target = input({
    required: true,
    inputmode: 'url',
    autocapitalize: 'none',
    spellcheck: 'false',
    placeholder: 'http://192.168.1.20 or 192.168.1.1:53',
  });
  #text = input({ maxlength: 100, autocapitalize: 'none', spellcheck: 'false' });
  #textLabel = h('label', {}, 'Text that the page must contain (optional) ', this.#text);
  #headers = /** @type {HTMLTextAreaElement} */ (
    h('textarea', {
      rows: 2,
      autocomplete: 'off',
      autocapitalize: 'none',
      spellcheck: 'false',
      placeholder: 'X-Api-Key: 123',
    })
  );
  #dropsLogin = input({ type: 'checkbox' });
  #login = h('details.fold.check-login');
  #timeout = input({ type: 'number', min: 1, max: MAX_TIMEOUT_S, step: 'any', placeholder: '10' });
  #timeoutLabel = h('label', {}, 'Timeout in seconds ', this.#timeout);
  #node = /** @type {HTMLSelectElement} */ (h('select'));
  #public = input({ type: 'checkbox' });
  #selfSigned = input({ type: 'checkbox' });
  #selfSignedLabel = h('label.check', {}, this.#selfSigned, 'Accept a self-signed certificate');
  #newCertificate = input({ type: 'checkbox' });
  #newCertificateLabel = h('label.check', {}, this.#newCertificate, 'Accept a changed certificate');
  // Ticking this box makes its value the expected HTTP status.
  #status = input({ type: 'checkbox' });
  #statusLabel = h('label.check', { hidden: true });
  #fields = /** @type {HTMLFieldSetElement} */ (h('fieldset.check-fields'));
  #result = h('div', { role: 'status' });
  #trouble = h('p.trouble', { role: 'alert', hidden: true });
  #submit = button('.primary', '', 'submit');
  #buttons = h('div.dialog-buttons');
  #dialog = /** @type {HTMLDialogElement} */ (h('dialog.check-form', { 'aria-labelledby': 'check-title' }));
  // Whether the present values have been tried, and have failed or may not test the service. The next click then saves them anyway.
  #hasFailed = false;
  // Whether vagus has chosen the node, which then holds only for the present target.
  #isSuggested = false;
  // The values with which the form was filled, and the certificate that the last trial has seen.
  /** @type {Record<string, unknown>} */
  #shown = {};
  #seenCertificate = '';

  /** @param {Options} options @param {(name: string) => void} onSwitch */
  constructor(options, onSwitch) {
    this.#options = options;
    const { check } = options;
    this.#fill();
    const kept = check?.logs_in ? 'The check has a login, which stays unless you enter a new one. ' : '';
    this.#login.append(
      h('summary', {}, 'Login'),
      h('p.muted', {}, `${kept}Put user:password@ before the host, or enter headers. Neither is shown again.`),
      h('label', {}, 'Headers, one on each line ', this.#headers),
      check?.logs_in ? h('label.check', {}, this.#dropsLogin, 'Send no login any more') : '',
    );
    this.#fields.append(
      check ? '' : kindChoice(false, () => onSwitch(this.#name.value)),
      h('label', {}, 'Name ', this.#name),
      h(
        'label',
        {},
        'URL or host:port ',
        this.#target,
        h('span.muted.below', {}, 'Or ping://192.168.1.1, or dns://192.168.1.2/example.org'),
      ),
      this.#textLabel,
      this.#login,
      this.#timeoutLabel,
      h('label', {}, 'Run from ', this.#node),
      h('label.check', {}, this.#public, 'Show its name and state on the public status page'),
      this.#selfSignedLabel,
      this.#newCertificateLabel,
      this.#statusLabel,
    );
    const cancel = button('.quiet', 'Cancel');
    cancel.addEventListener('click', () => this.#dialog.close());
    if (check) this.#buttons.append(removeButton(check, this.#dialog, options.onSaved));
    this.#buttons.append(cancel, this.#submit);
    const form = h(
      'form',
      {},
      h('h2', { id: 'check-title' }, check ? 'Change check' : 'Add a check'),
      this.#fields,
      this.#result,
      this.#trouble,
      this.#buttons,
    );
    form.addEventListener('submit', (/** @type {Event} */ event) => {
      event.preventDefault();
      this.#onSubmit();
    });
    for (const field of [
      this.#target,
      this.#text,
      this.#headers,
      this.#dropsLogin,
      this.#timeout,
      this.#node,
      this.#selfSigned,
      this.#newCertificate,
      this.#status,
    ])
      field.addEventListener('input', () => this.#onEdit(field));
    this.#dialog.append(form);
    this.#dialog.addEventListener('close', () => this.#dialog.remove());
  }

  open() {
    document.body.append(this.#dialog);
    this.#dialog.showModal();
    return this.#dialog;
  }

  #fill() {
    const { check } = this.#options;
    const names = new Set(allNodes().map((each) => each.name));
    if (check) names.add(check.node);
    this.#node.append(
      new Option('Let vagus choose a node', ''),
      ...[...names].map((name) => new Option(labelOf(name), name)),
    );
    this.#selfSignedLabel.hidden = true;
    this.#timeoutLabel.hidden = !check;
    this.#showSaved();
    this.#setFailed(false);
  }

  /** Show the saved values in the fields that the user has not edited. @param {string[]} edited */
  #showSaved(edited = []) {
    const { check } = this.#options;
    const setters = {
      name: () => (this.#name.value = check?.name ?? this.#options.name ?? ''),
      target: () => (this.#target.value = check?.target ?? ''),
      text: () => (this.#text.value = check?.text ?? ''),
      timeout_s: () => (this.#timeout.value = String(check?.timeout_s ?? '')),
      node: () => {
        this.#isSuggested = false;
        this.#node.value = check?.pinned ? check.node : '';
      },
      public: () => (this.#public.checked = Boolean(check?.public)),
      accept_self_signed: () => (this.#selfSigned.checked = Boolean(check?.accept_self_signed)),
      status: () => (check?.status ? this.#offerStatus(check.status, true) : (this.#status.checked = false)),
    };
    for (const [field, set] of Object.entries(setters)) if (!edited.includes(field)) set();
    this.#selfSignedLabel.hidden &&= !check?.accept_self_signed;
    this.#newCertificateLabel.hidden = !check?.certificate;
    this.#showTextField();
    this.#shown = { ...this.#allValues(), ...Object.fromEntries(edited.map((field) => [field, this.#shown[field]])) };
  }

  /** Take over a colleague's changes, so that the trial tests the check as it will be saved. @param {Api.ServiceCheckView} check */
  async #catchUp(check) {
    const edited = Object.keys(changedFields(this.#shown, this.#allValues()));
    this.#options = { ...this.#options, check: await call('GET', pathOf(check)) };
    this.#showSaved(edited);
  }

  #showTextField() {
    this.#login.hidden = this.#textLabel.hidden = !/^\s*https?:/i.test(this.#target.value);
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
    this.#seenCertificate = '';
    this.#showTextField();
    this.#setFailed(false);
  }

  async #onSubmit() {
    if (this.#submit.disabled) return;
    const focused = /** @type {HTMLElement | null} */ (document.activeElement);
    const { check } = this.#options;
    const isUnchanged = check && Object.keys(changedFields(this.#shown, this.#values())).length === 0;
    this.#trouble.hidden = true;
    this.#submit.disabled = this.#fields.disabled = true;
    try {
      const needsTrial = !this.#hasFailed && !isUnchanged;
      if (check && needsTrial) await this.#catchUp(check);
      const trial = needsTrial ? await this.#try() : null;
      // The user may have cancelled during the trial.
      if (!this.#dialog.open) return;
      if (!trial || !this.#hasFailed) return await this.#save(trial);
    } catch (error) {
      this.#trouble.replaceChildren(...withAdvice(/** @type {Error} */ (error).message));
      this.#trouble.hidden = false;
    }
    this.#submit.disabled = this.#fields.disabled = false;
    focused?.focus();
  }

  #values() {
    const { check } = this.#options;
    const keepsCertificate =
      check &&
      this.#selfSigned.checked &&
      !this.#newCertificate.checked &&
      serverOf(check.target ?? '') === serverOf(this.#target.value);
    const headers = this.#login.hidden ? [] : this.#headers.value.split('\n').filter((line) => line.trim());
    const dropsLogin = this.#dropsLogin.checked || (check?.logs_in && this.#login.hidden);
    return {
      // Without `headers`, the stored login stays.
      ...((headers.length > 0 || dropsLogin) && { headers }),
      target: this.#target.value,
      text: this.#textLabel.hidden ? '' : this.#text.value,
      timeout_s: this.#timeout.value ? Number(this.#timeout.value) : null,
      node: this.#isSuggested ? '' : this.#node.value,
      accept_self_signed: this.#selfSigned.checked,
      certificate: (keepsCertificate && check.certificate) || this.#seenCertificate,
      status: this.#status.checked ? Number(this.#status.value) : null,
    };
  }

  #allValues() {
    return { ...this.#values(), name: this.#name.value, public: this.#public.checked };
  }

  async #try() {
    this.#show('unknown', 'Trying…');
    /** @type {Api.CheckTrialView} */
    let trial;
    try {
      trial = await call('POST', '/check-trials', {
        ...this.#values(),
        name: this.#name.value,
        login_of: this.#options.check?.id,
      });
    } finally {
      this.#result.replaceChildren();
    }
    this.#isSuggested ||= !this.#node.value;
    this.#node.value = trial.node;
    if (trial.ok) this.#seenCertificate = trial.certificate ?? '';
    if (trial.offer === 'self-signed') this.#selfSignedLabel.hidden = false;
    if (trial.offer === 'timeout') this.#timeoutLabel.hidden = false;
    if (trial.offer === 'status' && trial.status && !this.#status.checked) this.#offerStatus(trial.status, false);
    const node = labelOf(trial.node);
    const failure = trial.failure === 'not-allowed' ? `${node} cannot run it` : `Down from ${node}`;
    const outcome = trial.ok
      ? `Up: it answered ${node} in ${duration(trial.response_s)}.`
      : closed(`${failure}: ${trial.reason}`);
    this.#show(
      trial.ok && !trial.advice ? 'ok' : 'warning',
      [outcome, trial.advice && closed(trial.advice), OFFERS[trial.offer ?? '']].filter(Boolean).join(' '),
    );
    this.#setFailed(!trial.ok || Boolean(trial.offer));
    return trial;
  }

  /** @param {Api.CheckTrialView | null} trial */
  async #save(trial) {
    const { check, onSaved } = this.#options;
    const values = this.#allValues();
    await (check ? call('PATCH', pathOf(check), changedFields(this.#shown, values)) : call('POST', '/checks', values));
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
      openCheckForm({ onSaved });
    });
    this.#buttons.replaceChildren(...(check ? [done] : [another, done]));
    done.focus();
  }

  /** @param {string} severity @param {string} words */
  #show(severity, words) {
    this.#result.replaceChildren(note(severity, words));
  }
}

/** Open the form for `check`, or for a new check. @param {Options} options */
export function openCheckForm(options, isPush = Boolean(options.check?.push)) {
  const onSwitch = (/** @type {string} */ name) => {
    dialog.remove();
    openCheckForm({ ...options, name }, !isPush);
  };
  const dialog = isPush ? openPushForm(options, onSwitch) : new CheckForm(options, onSwitch).open();
}
