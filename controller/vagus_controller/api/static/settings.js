// What operators set up without the settings file: maintenance windows, channels, thresholds, and the versions of all.

import * as api from './api.js';
import { drawChannels, loadChannels } from './channels.js';
import { calendar, dayWords, monday } from './calendar.js';
import { ask } from './dialog.js';
import { withAdvice } from './commands.js';
import { h, icon, replaceChildren } from './dom.js';
import { closed, sentence } from './format.js';
import { saved, where } from './forms.js';
import { loadHeartbeat } from './heartbeat.js';
import { when } from './history.js';
import './sections.js';
import { page } from './shell.js';
import { FLEET, openSilence } from './silence.js';
import { drawSilenced } from './silenced.js';
import { drawNow, drawSoon, listen, serverTime } from './store.js';
import { Table } from './table.js';
import { drawThresholds, loadThresholds } from './thresholds.js';
import { toast } from './toast.js';
import { drawUpgrades, loadUpgrades } from './upgrades.js';
import { inUtc, offerZones, onClock, withZone } from './zones.js';

const place = (id) => document.getElementById(id);

let windows = [];
let versions = [];
let trouble = '';
// From the current one.
let week = 0;

async function load() {
  try {
    let warnings;
    [windows, versions, warnings] = await Promise.all([
      api.windows(),
      api.versions(),
      api.settingsWarnings(),
      loadChannels(),
      loadThresholds(),
      loadHeartbeat(),
      loadUpgrades(),
    ]);
    replaceChildren(
      place('warnings'),
      warnings.map((one) =>
        h('p.status-line', {}, icon('warning', 'warning', 14), h('span', {}, withAdvice(closed(sentence(one))))),
      ),
    );
    place('warnings').hidden = warnings.length === 0;
    trouble = '';
  } catch (error) {
    trouble = error.message;
  }
  drawSoon();
}

document.addEventListener('saved', load);
listen('ledger', (entry) => ['settings', 'test'].includes(entry.action) && load());

const author = (one) => (one.id === null ? 'settings file' : 'page or vagusctl');

const hours = ({ at: times }) => sentence(withZone(times));

const windowTable = new Table(place('windows'), {
  label: 'Maintenance windows',
  none: 'No maintenance window.',
  columns: [
    { title: 'When', value: (one) => one.at, cell: hours },
    { title: 'Covers', value: (one) => one.scope + one.target, cell: (one) => sentence(where(one)) },
    { title: 'Reason', cell: (one) => one.reason },
    {
      title: 'State',
      value: (one) => !one.open,
      cell: (one) =>
        one.open
          ? h('span.status-line', {}, icon('warning', 'warning', 14), 'open')
          : isOver(one)
            ? 'ended'
            : 'scheduled',
    },
    { title: 'Set in', value: author, cell: author },
    {
      title: 'Actions',
      cell: (one) =>
        one.id !== null &&
        h(
          'button',
          { type: 'button', 'data-remove-window': one.id, 'data-command': true, 'aria-label': `Remove: ${hours(one)}` },
          'Remove',
        ),
    },
  ],
  key: (one) => `${one.id} ${one.at} ${one.scope} ${one.target} ${one.reason}`,
});

const isOver = ({ weekly, spans, zone }) => !weekly && spans.every(([, end]) => inUtc(end, zone) * 60 <= serverTime());

const describeChange = ({ summary }) => withAdvice(closed(sentence(summary)));

const versionTable = new Table(place('versions'), {
  label: 'Changes',
  none: 'Nothing was changed here yet.',
  columns: [
    { title: 'Version', cell: (one) => String(one.number) },
    { title: 'Time', cell: (one) => when(one.at) },
    { title: 'By', cell: (one) => one.who },
    { title: 'Change', cell: (one) => h('span', {}, describeChange(one)) },
    {
      title: 'Actions',
      cell: (one) =>
        one === versions[0]
          ? h(
              'button',
              { type: 'button', 'data-restore': versions[1]?.number ?? one.number - 1, 'data-command': true },
              'Undo',
            )
          : h(
              'button',
              {
                type: 'button',
                'data-restore': one.number,
                'data-command': true,
                'aria-label': `Restore: version ${one.number}`,
              },
              'Restore',
            ),
    },
  ],
  key: (one) => String(one.number),
});

function draw(fleet) {
  place('trouble').textContent = trouble;
  place('trouble').hidden = trouble === '';
  const zone = place('calendar-zone').value;
  const now = onClock(serverTime() / 60, zone);
  const begin = monday(now, week);
  place('week').textContent = `${dayWords(begin)} – ${dayWords(begin + 6 * 1440)}`;
  replaceChildren(place('calendar'), ...calendar(windows, begin, now, zone));
  windowTable.show(windows);
  versionTable.show(versions);
  drawChannels(fleet);
  drawThresholds(fleet);
  drawUpgrades(fleet);
  drawSilenced(fleet);
}

for (const [id, step] of [
  ['earlier', -1],
  ['later', 1],
]) {
  place(id).addEventListener('click', () => {
    week += step;
    drawNow();
  });
}

// --- a new window ------------------------------------------------------------------------------------------------------

// Without the list, UTC remains; the banners say what is wrong with the controller.
offerZones([...document.querySelectorAll('select[name=zone]')]).then(drawSoon, () => {});
place('calendar-zone').addEventListener('input', drawNow);

// A click on the calendar chooses that day and hour.
place('calendar').addEventListener('click', (event) => {
  const line = event.target.closest('[data-day] > svg');
  if (!line || document.body.dataset.role === 'viewer') return;
  const box = line.getBoundingClientRect();
  const hour = Math.min(23, Math.max(0, Math.floor((24 * (event.clientX - box.left)) / box.width)));
  const time = (value) => `${String(value % 24).padStart(2, '0')}:00`;
  const date = new Date(Number(line.parentElement.dataset.day) * 60_000).toISOString().slice(0, 10);
  const slot = { date, from: time(hour), to: time(hour + 2), zone: place('calendar-zone').value };
  openSilence([FLEET], slot).catch((error) => toast(error.message, 'warning'));
});

document.addEventListener('click', (event) => {
  const { removeWindow, restore } = event.target.closest('button')?.dataset ?? {};
  if (removeWindow) askRemoveWindow(windows.find((one) => one.id === Number(removeWindow)));
  else if (restore) askRestore(Number(restore));
});

function askRemoveWindow(window) {
  const failover = window.open
    ? `The window is open: traffic of ${where(window)} may move automatically as soon as it is removed.`
    : `Automatic failover of ${where(window)} will also run at these times.`;
  ask({
    title: `Remove window: ${hours(window)}`,
    consequence: [
      `You will also be notified about ${where(window)} at these times.`,
      ...(window.scope === 'check' ? [] : [failover]),
    ],
    warn: window.open,
    confirm: 'Remove',
    async act() {
      await api.removeWindow(window.id);
      toast('Window removed.');
      saved();
    },
  });
}

function askRestore(number) {
  const undone = versions.filter((one) => one.number > number);
  const isUndo = number === versions[1]?.number || versions.length === 1;
  ask({
    title: isUndo ? 'Undo the last change' : `Restore version ${number}`,
    consequence: [
      'This undoes:',
      h(
        'ul.evidence',
        {},
        undone.slice(0, 5).map((one) => h('li', {}, describeChange(one))),
        undone.length > 5 && h('li', {}, `${undone.length - 5} more`),
      ),
    ],
    confirm: isUndo ? 'Undo' : 'Restore',
    async act() {
      await api.restore(number, undone[0].number);
      toast(isUndo ? 'Undone.' : 'Restored.');
      saved();
    },
  });
}

place('export').addEventListener('click', async () => {
  try {
    const toml = await api.settingsToml();
    if (!toml) {
      toast('Nothing to export: no settings were made here.', 'info');
      return;
    }
    const url = URL.createObjectURL(new Blob([toml], { type: 'application/toml' }));
    h('a', { href: url, download: 'vagus-settings.toml' }).click();
    URL.revokeObjectURL(url);
  } catch (error) {
    toast(error.message, 'critical');
  }
});

page({ draw, opened: load });
