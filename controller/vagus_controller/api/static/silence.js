// The one dialog that silences a node, a site, a check or the fleet: now, with a mute, or later, with a window.

import { addWindow, call } from './api.js';
import { h } from './dom.js';
import { joinAnd } from './format.js';
import { distinct, onSubmit, saved, where } from './forms.js';
import { at, dayBoxes, daysOf } from './hours.js';
import { store } from './store.js';
import { toast } from './toast.js';
import { offerZones, showZone, withZone } from './zones.js';

/**
 * A check is known by the `subject` of its faults, which outlasts a rename.
 * @typedef {{scope: string, target: string, subject?: string}} Target
 * @typedef {{date: string, from: string, to: string, zone: string}} Slot
 */

/** @type {Record<string, string>} */
const DURATIONS = {
  900: '15 minutes',
  3600: '1 hour',
  14400: '4 hours',
  43200: '12 hours',
  86400: '1 day',
  604800: '1 week',
};
const HOUR_S = '3600';
const WHEN = { now: 'from now on', once: 'once, at a set time', weekly: 'on a schedule' };
const EVERY_DAY = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'];
/** @type {Target} */
export const FLEET = { scope: 'fleet', target: '' };

/** @param {Api.ServiceCheckView} check @returns {Target} */
export const checkTarget = ({ name, id, in_file: inFile }) => ({
  scope: 'check',
  target: name,
  subject: `check:${inFile ? name : id}`,
});

/** @returns {Promise<Api.ServiceCheckView[]>} */
const loadChecks = () => call('GET', '/checks');

/** Return the targets with each check's present name. @param {Target[]} targets @param {Api.ServiceCheckView[]} checks */
const withNames = (targets, checks) =>
  targets.map((one) => {
    const found = one.subject ? checks.map(checkTarget).find(({ subject }) => subject === one.subject) : one;
    if (!found) throw new Error('That check has been removed.');
    return found;
  });

/** @param {Target[]} targets */
const describe = (targets) => joinAnd(targets.map(where));

/** @param {Target[]} chosen @param {Api.FleetView} fleet @param {Api.ServiceCheckView[]} checks */
function targetSelect(chosen, fleet, checks) {
  const option = (/** @type {Target[]} */ targets, /** @type {string} */ words) =>
    new Option(words, JSON.stringify(targets));
  const groups = {
    Sites: distinct(fleet.nodes.map(({ site }) => site)).map((target) => ({ scope: 'site', target })),
    Nodes: fleet.nodes.map(({ name }) => ({ scope: 'node', target: name })),
    Checks: checks.map(checkTarget),
  };
  const select = /** @type {HTMLSelectElement} */ (
    h(
      'select',
      { id: 'silence-what' },
      option([FLEET], where(FLEET)),
      Object.entries(groups)
        .filter(([, targets]) => targets.length > 0)
        .map(([label, targets]) =>
          h(
            'optgroup',
            { label },
            targets.map((one) => option([one], where(one))),
          ),
        ),
    )
  );
  const value = JSON.stringify(chosen);
  if (![...select.options].some((one) => one.value === value)) select.prepend(option(chosen, describe(chosen)));
  select.value = value;
  return select;
}

/** @param {string} scope */
function whatIsSent(scope) {
  const still = {
    fleet: 'You get no notifications at all during that time.',
    check: 'The check keeps running.',
  }[scope];
  return `${still ?? 'A lost etcd quorum and an outage of other nodes are still sent.'} Afterwards, you are notified of whatever is still wrong.`;
}

/** Mute the target, or end its mute with 0 seconds. @param {Target} target @param {number} seconds */
export function mute({ scope, target }, seconds) {
  if (scope === 'check') return call('PATCH', `/checks/${encodeURIComponent(target)}`, { mute_s: seconds });
  if (seconds) return call('POST', '/mutes', { scope, target, for_s: seconds });
  return call('DELETE', scope === 'fleet' ? '/mutes' : `/mutes?${new URLSearchParams({ [scope]: target })}`);
}

/** Open the dialog for `preset`. With a `slot`, it offers that time instead of now. @param {Target[]} preset @param {Slot} [slot] */
export async function openSilence(preset, slot) {
  const input = (/** @type {object} */ attributes) =>
    /** @type {HTMLInputElement} */ (h('input', { required: true, ...attributes }));
  const select = (/** @type {string} */ name, /** @type {Record<string, string>} */ options) =>
    /** @type {HTMLSelectElement} */ (
      h(
        'select',
        { id: `silence-${name}` },
        Object.entries(options).map(([value, words]) => new Option(words, value)),
      )
    );
  const field = (/** @type {string} */ words, /** @type {HTMLElement} */ control) =>
    h('div.silence-field', {}, h('label', { for: control.id }, words), control);

  const zone = select('zone', {});
  const [checks] = await Promise.all([loadChecks(), offerZones([zone])]);
  if (document.getElementById('silence')) return;
  const fleet = /** @type {Api.FleetView} */ (/** @type {unknown} */ (store.fleet));
  const what = targetSelect(withNames(preset, checks), fleet, checks);
  const when = select('when', WHEN);
  const length = select('for', DURATIONS);
  const tomorrow = new Date(Date.now() + 86_400_000).toLocaleDateString('sv');
  const date = input({ id: 'silence-date', type: 'date', value: slot?.date ?? tomorrow });
  const from = input({ id: 'silence-from', type: 'time', value: slot?.from ?? '02:00' });
  const to = input({ id: 'silence-to', type: 'time', value: slot?.to ?? '04:00' });
  const reason = input({ id: 'silence-reason', maxlength: 200, autocomplete: 'off' });
  const days = h('fieldset.choice.days', {}, h('legend', {}, 'Days'));
  dayBoxes(days, EVERY_DAY);
  length.value = HOUR_S;
  when.value = slot ? 'once' : 'now';
  if (slot) showZone(zone, slot.zone);

  const parts = { now: field('For', length), once: h('fieldset', {}, field('Date', date)), weekly: days };
  const hours = h(
    'fieldset.silence-fields',
    {},
    field('From', from),
    field('To', to),
    field('Time zone', zone),
    field('Reason', reason),
  );
  const [sent, failover] = [h('p'), h('p', { 'data-failover': true })];
  const cancel = h('button.quiet', { type: 'button' }, 'Cancel');
  const confirm = h('button.primary', { type: 'submit' });
  const form = /** @type {HTMLFormElement} */ (
    h(
      'form',
      {},
      h('h2', { id: 'silence-title' }, 'Silence notifications'),
      h('div.silence-fields', {}, field('About', what), field('When', when)),
      Object.values(parts),
      hours,
      h('div.dialog-words', { 'aria-live': 'polite' }, sent, failover),
      h('p.trouble', { role: 'alert', hidden: true }),
      h('div.dialog-buttons', {}, cancel, confirm),
    )
  );
  const dialog = /** @type {HTMLDialogElement} */ (
    h('dialog', { id: 'silence', 'aria-labelledby': 'silence-title' }, form)
  );
  const chosen = () => /** @type {Target[]} */ (JSON.parse(what.value));

  function draw() {
    const targets = chosen();
    const { scope } = targets[0];
    // A mute is saved with its check, and the controller does not save the checks from agent.toml.
    const isInFile = checks.some((one) => one.in_file && targets.some(({ target }) => target === one.name));
    when.options[0].disabled = scope === 'check' && isInFile;
    if (when.selectedOptions[0].disabled) when.value = 'once';
    for (const [name, part] of Object.entries(parts)) part.hidden = name !== when.value;
    hours.hidden = when.value === 'now';
    for (const part of [hours, parts.once]) part.toggleAttribute('disabled', Boolean(part.hidden));
    const stopsFailover = when.value !== 'now' && scope !== 'check' && !fleet.monitor_only;
    sent.textContent = whatIsSent(scope);
    sent.classList.toggle('warn-text', scope === 'fleet');
    failover.textContent = stopsFailover
      ? `This maintenance window also pauses automatic failover of ${describe(targets)}, even if a path goes down.`
      : 'Failover stays on.';
    failover.classList.toggle('warn-text', stopsFailover);
    confirm.textContent = stopsFailover ? 'Silence and pause failover' : 'Silence';
  }

  onSubmit(form, async () => {
    const targets = withNames(chosen(), chosen()[0].subject ? await loadChecks() : []);
    if (when.value === 'now') {
      await Promise.all(targets.map((target) => mute(target, Number(length.value))));
      toast(`Silenced ${describe(targets)} for ${DURATIONS[length.value]}.`);
    } else {
      const day = when.value === 'once' ? date.value : daysOf(days);
      if (!day) throw new Error('Choose a day.');
      const window = { at: at(day, from.value, to.value, zone.value), reason: reason.value.trim() };
      await Promise.all(targets.map(({ scope, target }) => addWindow({ ...window, scope, target })));
      toast(`Window added for ${describe(targets)}: ${withZone(window.at)}.`);
    }
    dialog.close();
    saved();
  });
  form.addEventListener('input', draw);
  cancel.addEventListener('click', () => dialog.close());
  dialog.addEventListener('close', () => dialog.remove());
  draw();
  document.body.append(dialog);
  dialog.showModal();
  if (slot) reason.focus();
}
