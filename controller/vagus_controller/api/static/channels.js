// Notification channels: what each gets, how it does, and the form that sets one up.

import * as api from './api.js';
import { serviceFields, SERVICES, serviceUrl } from './channelservices.js';
import { ask } from './dialog.js';
import { h, icon, replaceChildren, withCode } from './dom.js';
import { ABSENT, closed, duration, sentence } from './format.js';
import { changedFields, complain, distinct, onSubmit, sameName, saved } from './forms.js';
import { when } from './history.js';
import { at, dayBoxes, daysOf, weeklyFields } from './hours.js';
import { drawSoon, store } from './store.js';
import { Table } from './table.js';
import { toast } from './toast.js';
import { showZone, withZone } from './zones.js';

const place = (id) => document.getElementById(id);
const form = place('channel-form');
const days = form.querySelector('.days');
const REFRESH_MS = 5000;
const FIELDS = ['severities', 'kinds', 'sites'];
const STATES = {
  __proto__: null,
  works: ['ok', 'ok', 'works'],
  fails: ['critical', 'critical', 'fails'],
  idle: ['unknown', 'unknown', 'nothing sent yet'],
};

let channels = [];
// The one that is changed; null: a new one.
let changed = null;
// The form's values when it was opened.
let shown = {};
// The quiet period in the form. A channel from vagusctl or the API can have others, which the form keeps.
let period;
const otherPeriods = () => changed?.quiet_hours.filter((one) => one !== period) ?? [];

export async function loadChannels() {
  channels = await api.channels();
}

// Use the form's own labels for the causes, whose codes mean little to an operator.
const causeLabel = (kind) =>
  boxesOf('kinds')
    .find((box) => box.value === kind)
    ?.parentElement.textContent.trim()
    .toLowerCase() ?? kind;
const receives = ({ severities, kinds, sites }) =>
  [
    severities.join(', '),
    kinds.length && `only ${kinds.map(causeLabel).join(', ')}`,
    sites.length && `at ${sites.join(', ')}`,
  ]
    .filter(Boolean)
    .join('; ');
const action = (name, channel, words) =>
  h(
    'button',
    { type: 'button', [`data-${name}`]: channel.name, 'data-command': true, 'aria-label': `${words}: ${channel.name}` },
    words,
  );

const table = new Table(place('channels'), {
  label: 'Notification channels',
  none: 'No channel: nobody is notified of incidents.',
  columns: [
    {
      title: 'Channel',
      value: (one) => one.name,
      cell: (one) => [one.name, one.service && h('span.muted.below', {}, one.service)],
    },
    { title: 'Receives', cell: receives },
    {
      title: 'Quiet hours',
      cell: (one) => (one.quiet_hours.length ? one.quiet_hours.map((hours) => h('div', {}, withZone(hours))) : ABSENT),
    },
    {
      title: 'State',
      value: (one) => one.state,
      cell: (one) => {
        const [shape, severity, words] = STATES[one.state] ?? STATES.idle;
        return [
          h('span.status-line', {}, icon(shape, severity, 14), words),
          one.last_sent_at && h('span.muted.below', {}, 'last ', when(one.last_sent_at)),
        ];
      },
    },
    {
      title: 'Set in',
      value: (one) => one.in_file,
      cell: (one) => (one.in_file ? 'settings file' : 'page or vagusctl'),
    },
    {
      title: 'Actions',
      cell: (one) =>
        h(
          'div.actions',
          {},
          action('test', one, 'Test'),
          !one.in_file && [action('change', one, 'Change'), action('remove', one, 'Remove')],
        ),
    },
  ],
  key: (one) => one.name,
  below: (one) => (one.failure ? h('p.text-critical', {}, withCode(closed(sentence(one.failure)))) : null),
});

// Deliveries are not in the event stream. The page's banner reports a controller that does not answer.
setInterval(() => !document.hidden && loadChannels().then(drawSoon, () => {}), REFRESH_MS);

export function drawChannels(fleet) {
  table.show(channels);
  drawSites(fleet);
}

function drawSites(fleet) {
  const sites = distinct([...fleet.nodes.map((node) => node.site), ...(changed?.sites ?? [])]);
  const boxes = form.querySelector('[data-field="sites"]');
  const known = [...boxes.querySelectorAll('input')].map((box) => box.value);
  if (known.join('\n') === sites.join('\n')) return;
  const chosen = [
    ...checked('sites'),
    ...(changed?.sites ?? []).filter((site) => !known.some((box) => sameName(box, site))),
  ];
  replaceChildren(
    boxes,
    h('legend', {}, 'Only at these sites (optional)'),
    sites.map((site) => h('label', {}, h('input', { type: 'checkbox', value: site }), ` ${site}`)),
  );
  check('sites', chosen);
}

// --- the form ------------------------------------------------------------------------------------------------------------

dayBoxes(days, []);
const boxesOf = (field) => [...form.querySelectorAll(`[data-field="${field}"] input`)];
const checked = (field) =>
  boxesOf(field)
    .filter((box) => box.checked)
    .map((box) => box.value);
function check(field, values) {
  for (const box of boxesOf(field)) box.checked = values.some((value) => sameName(value, box.value));
}

// Return whether any setting under "Filters and reminders" differs from that of a new channel.
const hasFilters = (channel) =>
  channel.severities.toSorted().join() !== 'critical,warning' ||
  channel.kinds.length > 0 ||
  channel.sites.length > 0 ||
  !channel.automatic_wait ||
  !channel.automatic_repeat ||
  !channel.recovery;

function open(channel) {
  const { name, service, repeat, wait, recovery, critical } = form.elements;
  changed = channel;
  form.reset();
  drawSites(store.fleet);
  form.hidden = false;
  complain(form, '');
  name.value = channel?.name ?? '';
  name.disabled = channel !== null;
  service.replaceChildren(
    ...(channel ? [new Option('Unchanged')] : []),
    ...SERVICES.map(({ title }) => new Option(title)),
  );
  drawService();
  for (const field of FIELDS) check(field, channel?.[field] ?? (field === 'severities' ? ['critical', 'warning'] : []));
  const every = channel && !channel.automatic_repeat ? String(channel.repeat_s) : '';
  if (![...repeat.options].some((option) => option.value === every))
    repeat.append(new Option(`every ${duration(Number(every))}`, every));
  repeat.value = every;
  const waitS = channel && !channel.automatic_wait ? String(channel.wait_s) : '';
  if (![...wait.options].some((option) => option.value === waitS))
    wait.append(new Option(duration(Number(waitS)), waitS));
  wait.value = waitS;
  recovery.checked = channel?.recovery ?? true;
  place('channel-filters').open = channel !== null && hasFilters(channel);
  critical.checked = channel?.quiet_severities.includes('critical') ?? true;
  showPeriod();
  shown = channel ? settings() : {};
  drawForm();
  drawSoon();
  (channel ? service : name).focus();
}

function showPeriod() {
  const { hasQuiet, from, to, zone } = form.elements;
  period = changed?.quiet_hours.find(weeklyFields);
  const fields = period && weeklyFields(period);
  hasQuiet.checked = Boolean(fields);
  for (const box of days.querySelectorAll('input')) box.checked = fields?.days.includes(box.value) ?? true;
  if (!fields) return;
  from.value = fields.from;
  to.value = fields.to;
  showZone(zone, fields.zone);
}

const chosenService = () => SERVICES.find(({ title }) => title === form.elements.service.value);

function drawService() {
  const service = chosenService();
  place('service-fields').replaceChildren(...(service ? serviceFields(service) : []));
}

form.elements.service.addEventListener('change', drawService);

function drawForm() {
  const { hasQuiet, from, to } = form.elements;
  const part = form.querySelector('.quiet-hours');
  part.hidden = !hasQuiet.checked;
  from.disabled = to.disabled = !hasQuiet.checked;
  const others = form.querySelector('[data-other-hours]');
  others.hidden = !otherPeriods().length;
  others.textContent = `${hasQuiet.checked ? 'Also quiet' : 'Still quiet'}: ${otherPeriods().map(withZone).join('; ')}. Only the command line can change that.`;
}

form.addEventListener('input', drawForm);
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
  const quiet = [...(hasQuiet.checked ? [at(daysOf(days), from.value, to.value, zone.value)] : []), ...otherPeriods()];
  const stillSent = [
    ...(critical.checked ? ['critical'] : []),
    ...(changed?.quiet_severities.filter((one) => one !== 'critical') ?? []),
  ];
  return {
    ...found,
    quiet,
    quiet_severities: stillSent,
    repeat_s: chosenSeconds(repeat),
    wait_s: chosenSeconds(wait),
    recovery: recovery.checked,
  };
}

// Return the edited settings. An edited list keeps the entries that a colleague has added or removed meanwhile.
async function edits() {
  const fields = changedFields(shown, settings());
  const latest = (await api.channels()).find((one) => one.name === changed.name) ?? changed;
  for (const [field, list] of Object.entries(fields).filter(([, value]) => Array.isArray(value))) {
    const [before, now] = [changed, latest].map((channel) => channel[field === 'quiet' ? 'quiet_hours' : field]);
    // If the form's quiet period has been edited meanwhile, this edit replaces what that one made of it.
    const isReplaced = field === 'quiet' && period && !now.includes(period);
    const successor = isReplaced && now.find((one) => !before.includes(one) && weeklyFields(one));
    const merged = [...list, ...now.filter((one) => one !== successor)];
    fields[field] = [
      ...new Set(merged.filter((one) => !before.includes(one) || (list.includes(one) && now.includes(one)))),
    ];
  }
  return fields;
}

onSubmit(form, async () => {
  const name = form.elements.name.value.trim();
  if (form.elements.hasQuiet.checked && !daysOf(days)) throw new Error('Choose a day for the quiet hours.');
  await (changed ? api.changeChannel(name, await edits()) : api.addChannel({ name, ...settings() }));
  form.hidden = true;
  saved();
  test(name);
});

async function test(name) {
  try {
    const { delivered, detail } = await api.testChannel(name);
    if (delivered) toast(`${name}: test sent.`);
    else toast(`${name}: ${closed(detail)}`, 'critical');
  } catch (error) {
    toast(error.message, 'critical');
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
