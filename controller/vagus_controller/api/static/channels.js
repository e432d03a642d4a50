// Notification channels: what each gets, how it does, and the form that sets one up.

import * as api from './api.js';
import { serviceFields, SERVICES, serviceUrl } from './channelservices.js';
import { ask } from './dialog.js';
import { h, icon, replaceChildren, withCode } from './dom.js';
import { ABSENT, closed, duration, sentence } from './format.js';
import { complain, distinct, sameName, saved } from './forms.js';
import { when } from './history.js';
import { at, dayBoxes, daysOf } from './hours.js';
import { drawSoon } from './store.js';
import { Table } from './table.js';
import { toast } from './toast.js';
import { withZone } from './zones.js';

const place = (id) => document.getElementById(id);
const form = place('channel-form');
const days = form.querySelector('.days');
const FIELDS = ['severities', 'kinds', 'sites'];
const STATES = { __proto__: null, works: ['ok', 'ok', 'works'], fails: ['critical', 'critical', 'fails'], idle: ['unknown', 'unknown', 'nothing sent yet'] };

let channels = [];
// The one that is changed; null: a new one.
let changed = null;

export async function loadChannels() {
  channels = await api.channels();
}

// Use the form's own labels for the causes, whose codes mean little to an operator.
const causeLabel = (kind) => boxesOf('kinds').find((box) => box.value === kind)?.parentElement.textContent.trim().toLowerCase() ?? kind;
const receives = ({ severities, kinds, sites }) => [severities.join(', '), kinds.length && `only ${kinds.map(causeLabel).join(', ')}`, sites.length && `at ${sites.join(', ')}`].filter(Boolean).join('; ');
const action = (name, channel, words) => h('button', { type: 'button', [`data-${name}`]: channel.name, 'data-command': true, 'aria-label': `${words}: ${channel.name}` }, words);

const table = new Table(place('channels'), {
  label: 'Notification channels',
  none: 'No channel: nobody is notified of incidents.',
  columns: [
    { title: 'Channel', value: (one) => one.name, cell: (one) => [one.name, one.service && h('span.muted.below', {}, one.service)] },
    { title: 'Receives', cell: receives },
    { title: 'Quiet hours', cell: (one) => (one.quiet_hours.length ? one.quiet_hours.map((hours) => h('div', {}, withZone(hours))) : ABSENT) },
    {
      title: 'State',
      value: (one) => one.state,
      cell: (one) => {
        const [shape, severity, words] = STATES[one.state] ?? STATES.idle;
        return [h('span.status-line', {}, icon(shape, severity, 14), words), one.last_sent_at && h('span.muted.below', {}, 'last ', when(one.last_sent_at))];
      },
    },
    { title: 'Set in', value: (one) => one.in_file, cell: (one) => (one.in_file ? 'settings file' : 'page or vagusctl') },
    { title: 'Actions', cell: (one) => h('div.actions', {}, action('test', one, 'Test'), !one.in_file && [action('change', one, 'Change'), action('remove', one, 'Remove')]) },
  ],
  key: (one) => one.name,
  below: (one) => (one.failure ? h('p.text-critical', {}, withCode(closed(sentence(one.failure)))) : null),
});

export function drawChannels(fleet) {
  table.show(channels);
  const sites = distinct([...fleet.nodes.map((node) => node.site), ...(changed?.sites ?? [])]);
  const boxes = form.querySelector('[data-field="sites"]');
  const known = [...boxes.querySelectorAll('input')].map((box) => box.value);
  if (known.join('\n') === sites.join('\n')) return;
  const chosen = [...checked('sites'), ...(changed?.sites ?? []).filter((site) => !known.some((box) => sameName(box, site)))];
  replaceChildren(boxes, h('legend', {}, 'Only at these sites (optional)'), sites.map((site) => h('label', {}, h('input', { type: 'checkbox', value: site }), ` ${site}`)));
  check('sites', chosen);
}

// --- the form ------------------------------------------------------------------------------------------------------------

dayBoxes(days, []);
const boxesOf = (field) => [...form.querySelectorAll(`[data-field="${field}"] input`)];
const checked = (field) => boxesOf(field).filter((box) => box.checked).map((box) => box.value);
function check(field, values) {
  for (const box of boxesOf(field)) box.checked = values.some((value) => sameName(value, box.value));
}

// Return whether any setting under "Filters and reminders" differs from that of a new channel.
const hasFilters = (channel) => channel.severities.toSorted().join() !== 'critical,warning' || channel.kinds.length > 0 || channel.sites.length > 0 || !channel.automatic_wait || !channel.automatic_repeat || !channel.recovery;

function open(channel) {
  const { name, service, repeat, wait, recovery, hasQuiet, critical } = form.elements;
  changed = channel;
  form.reset();
  delete form.dataset.otherHours;
  form.hidden = false;
  complain(form, '');
  name.value = channel?.name ?? '';
  name.disabled = channel !== null;
  service.replaceChildren(...(channel ? [new Option('Unchanged')] : []), ...SERVICES.map(({ title }) => new Option(title)));
  drawService();
  for (const field of FIELDS) check(field, channel?.[field] ?? (field === 'severities' ? ['critical', 'warning'] : []));
  const every = channel && !channel.automatic_repeat ? String(channel.repeat_s) : '';
  if (![...repeat.options].some((option) => option.value === every)) repeat.append(new Option(`every ${duration(Number(every))}`, every));
  repeat.value = every;
  const waitS = channel && !channel.automatic_wait ? String(channel.wait_s) : '';
  if (![...wait.options].some((option) => option.value === waitS)) wait.append(new Option(duration(Number(waitS)), waitS));
  wait.value = waitS;
  recovery.checked = channel?.recovery ?? true;
  place('channel-filters').open = channel !== null && hasFilters(channel);
  critical.checked = channel?.quiet_severities.includes('critical') ?? true;
  hasQuiet.checked = (channel?.quiet_hours.length ?? 0) > 0;
  for (const box of days.querySelectorAll('input')) box.checked = true;
  drawForm();
  drawSoon();
  (channel ? service : name).focus();
}

const chosenService = () => SERVICES.find(({ title }) => title === form.elements.service.value);

function drawService() {
  const service = chosenService();
  place('service-fields').replaceChildren(...(service ? serviceFields(service) : []));
}

form.elements.service.addEventListener('change', drawService);

// Hours that stand already are kept until others are chosen.
const keepsQuiet = () => (changed?.quiet_hours.length ?? 0) > 0 && !form.dataset.otherHours;

function drawForm() {
  const { hasQuiet, from, to } = form.elements;
  const part = form.querySelector('.quiet-hours');
  part.hidden = !hasQuiet.checked;
  from.disabled = to.disabled = !hasQuiet.checked;
  part.querySelector('[data-here]').textContent = keepsQuiet() ? `Currently ${changed.quiet_hours.map(withZone).join(', ')}. Change a field to replace that.` : '';
}

form.addEventListener('input', (event) => {
  if (days.contains(event.target) || ['from', 'to', 'zone'].includes(event.target.name)) form.dataset.otherHours = 'yes';
  drawForm();
});
place('new-channel').addEventListener('click', () => open(null));
form.querySelector('[data-cancel]').addEventListener('click', () => {
  form.hidden = true;
});

// The API takes null for "automatic".
const chosenSeconds = (select) => (select.value === '' ? null : Number(select.value));

function settings() {
  const { repeat, wait, recovery, hasQuiet, from, to, zone, critical } = form.elements;
  const found = Object.fromEntries(FIELDS.map((field) => [field, checked(field)]));
  const service = chosenService();
  if (service) found.url = serviceUrl(service, place('service-fields'));
  if (!hasQuiet.checked) found.quiet = [];
  else if (!keepsQuiet()) found.quiet = [at(daysOf(days), from.value, to.value, zone.value)];
  return { ...found, quiet_severities: critical.checked ? ['critical'] : [], repeat_s: chosenSeconds(repeat), wait_s: chosenSeconds(wait), recovery: recovery.checked };
}

form.addEventListener('submit', async (event) => {
  event.preventDefault();
  const save = form.querySelector('[type="submit"]');
  const name = form.elements.name.value.trim();
  complain(form, '');
  if (form.elements.hasQuiet.checked && !keepsQuiet() && !daysOf(days)) {
    complain(form, 'Choose a day for the quiet hours.');
    return;
  }
  save.disabled = true;
  try {
    await (changed ? api.changeChannel(name, settings()) : api.addChannel({ name, ...settings() }));
    form.hidden = true;
    await test(name);
  } catch (error) {
    complain(form, sentence(error.message));
  } finally {
    save.disabled = false;
  }
});

async function test(name) {
  try {
    const { delivered, detail } = await api.testChannel(name);
    if (delivered) toast(`${name}: test sent.`);
    else toast(`${name}: ${closed(detail)}`, 'critical');
  } catch (error) {
    toast(closed(error.message), 'critical');
  }
  saved();
}

place('channels').addEventListener('click', async (event) => {
  const button = event.target.closest('button');
  const { test: tested, change, remove } = button?.dataset ?? {};
  if (tested) {
    button.disabled = true;
    await test(tested);
    button.disabled = false;
  } else if (change) {
    open(channels.find((one) => one.name === change));
  } else if (remove) {
    ask({
      title: `Remove channel ${remove}`,
      consequence: ['It stops receiving notifications. Undo restores it, including its URL.'],
      confirm: 'Remove',
      async act() {
        await api.removeChannel(remove);
        toast('Channel removed.');
        saved();
      },
    });
  }
});
