// The dialog that adds and changes a push check. After adding one, it shows the line to paste and waits for a push.

import { call } from './api.js';
import { button, input, kindChoice, note, pathOf, removeButton } from './checkparts.js';
import { copyButton, withAdvice } from './commands.js';
import { h } from './dom.js';
import { closed } from './format.js';
import { changedFields } from './forms.js';
import { toast } from './toast.js';

const EVERY_MS = 1000;
const UNITS = { days: 86400, hours: 3600, minutes: 60, seconds: 1 };
const LOOPBACK = /^(localhost|127\.|\[::1\])/;

/** Return the line for the job. It leads to this page's address, unless only this machine has that. @param {Api.PushView} push */
export function pushLine({ url = '', command = '' }) {
  const line = LOOPBACK.test(location.hostname) ? command : command.replace(new URL(url).origin, location.origin);
  return h(
    'div.push-line',
    {},
    h('p', {}, 'Run this right after the job, as in ', h('code', {}, 'your-job; curl …')),
    h('p', {}, h('code', { 'data-key': 'push-line' }, line), copyButton(line, 'Copy the line')),
  );
}

const unitOf = (/** @type {number} */ seconds) => Object.values(UNITS).find((each) => seconds % each === 0) ?? 1;

/** A number with a unit. @param {string} words @param {number} seconds */
function timeField(words, seconds) {
  const size = unitOf(seconds);
  const number = input({ type: 'number', min: 0, step: 'any', required: true, value: seconds / size });
  const unit = /** @type {HTMLSelectElement} */ (h('select', { 'aria-label': 'Unit' }));
  unit.append(...Object.entries(UNITS).map(([name, each]) => new Option(name, String(each), false, each === size)));
  return {
    element: /** @type {HTMLFieldSetElement} */ (
      h('fieldset.push-time', {}, h('label', {}, `${words} `, number), unit)
    ),
    value: () => Number(number.value) * Number(unit.value),
    set(/** @type {number} */ to) {
      [number.value, unit.value] = [String(to / unitOf(to)), String(unitOf(to))];
    },
  };
}

/** @param {import('./checkparts.js').Options} options @param {(name: string) => void} onSwitch */
export function openPushForm({ check, name: typed, onSaved }, onSwitch) {
  const push = check?.push;
  const name = input({
    required: true,
    autofocus: true,
    placeholder: 'Nightly backup',
    value: check?.name ?? typed ?? '',
  });
  const kind = /** @type {HTMLSelectElement} */ (h('select'));
  kind.append(
    new Option('At an interval', ''),
    new Option('On a cron schedule', 'cron', false, Boolean(push?.schedule)),
  );
  const interval = timeField('At least every', push?.interval_s ?? UNITS.days);
  const grace = timeField('Grace time', push?.grace_s ?? UNITS.hours);
  const plain = { required: true, autocapitalize: 'none', spellcheck: 'false' };
  const schedule = input({ ...plain, placeholder: '30 3 * * *', value: push?.schedule ?? '' });
  const zone = input({ ...plain, value: push?.timezone || Intl.DateTimeFormat().resolvedOptions().timeZone });
  const cron = /** @type {HTMLFieldSetElement} */ (
    h(
      'fieldset.check-fields',
      {},
      h('label', {}, 'Cron expression ', schedule),
      h('label', {}, 'Time zone of the job’s machine ', zone),
    )
  );
  const isPublic = input({ type: 'checkbox', checked: Boolean(check?.public) });
  const fields = h(
    'div.check-fields',
    {},
    !check && kindChoice(true, () => onSwitch(name.value)),
    h('label', {}, 'Name ', name),
    h('label', {}, 'The job runs ', kind),
    interval.element,
    cron,
    grace.element,
    h('p.muted', {}, 'You get an alert if a push is later than the grace time, so allow for the job’s own length.'),
    h('label.check', {}, isPublic, 'Show its name and state on the public status page'),
  );
  const result = h('div', { role: 'status' });
  const trouble = h('p.trouble', { role: 'alert', hidden: true });
  const [cancel, submit] = [button('.quiet', 'Cancel'), button('.primary', check ? 'Save' : 'Add', 'submit')];
  const dialog = /** @type {HTMLDialogElement} */ (h('dialog.check-form', { 'aria-labelledby': 'check-title' }));
  const buttons = h('div.dialog-buttons', {}, check && removeButton(check, dialog, onSaved), cancel, submit);
  const title = h('h2', { id: 'check-title' }, check ? 'Change check' : 'Add a check');
  const form = h('form', {}, title, fields, result, trouble, buttons);

  const showKind = () => {
    cron.hidden = cron.disabled = !kind.value;
    interval.element.hidden = interval.element.disabled = Boolean(kind.value);
  };
  const values = () => ({
    name: name.value,
    interval_s: kind.value ? null : interval.value(),
    schedule: kind.value && schedule.value,
    timezone: kind.value && zone.value,
    grace_s: grace.value(),
    public: isPublic.checked,
  });
  const shown = values();

  /** @param {Api.ServiceCheckView} added */
  async function awaitPush(added) {
    let latest = added;
    while (dialog.open && !latest.push?.pushed_at) {
      await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
      // The controller may be restarting.
      latest = await call('GET', pathOf(added)).catch(() => latest);
    }
    const words = closed(`The first push has arrived. ${latest.reason ?? ''}`.trim());
    result.replaceChildren(note(latest.state === 'up' ? 'ok' : 'warning', words));
    onSaved();
  }

  async function save() {
    /** @type {Api.ServiceCheckView} */
    const saved = await (check
      ? call('PATCH', pathOf(check), changedFields(shown, values()))
      : call('POST', '/checks', values()));
    onSaved();
    if (check || !saved.push) {
      dialog.close();
      toast('Check saved.');
      return;
    }
    fields.replaceChildren(pushLine(saved.push));
    result.replaceChildren(note('unknown', 'The check is added, and waits for its first push.'));
    cancel.textContent = 'Done';
    submit.remove();
    cancel.focus();
    awaitPush(saved);
  }

  form.addEventListener('submit', async (/** @type {Event} */ event) => {
    event.preventDefault();
    [submit.disabled, trouble.hidden] = [true, true];
    try {
      await save();
    } catch (error) {
      trouble.replaceChildren(...withAdvice(/** @type {Error} */ (error).message));
      trouble.hidden = false;
    }
    submit.disabled = false;
  });
  kind.addEventListener('change', showKind);
  // Until the user sets it, a new check's grace time follows the controller's default.
  let isGraceSet = Boolean(check);
  form.addEventListener('input', (/** @type {Event} */ { target }) => {
    isGraceSet ||= grace.element.contains(/** @type {Node} */ (target));
    if (!isGraceSet) grace.set(Math.min((!kind.value && interval.value()) || UNITS.hours, UNITS.hours));
  });
  cancel.addEventListener('click', () => dialog.close());
  dialog.addEventListener('close', () => dialog.remove());
  showKind();
  dialog.append(form);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}
