// The heartbeat: its last result, and the form that sets its URL.

import * as api from './api.js';
import { ask } from './dialog.js';
import { h, icon, replaceChildren } from './dom.js';
import { closed, duration } from './format.js';
import { changedFields, onSubmit, saved } from './forms.js';
import { when } from './history.js';
import { toast } from './toast.js';

const form = document.getElementById('heartbeat-form');
const testButton = document.getElementById('test-heartbeat');
const removeButton = form.querySelector('[data-remove]');
const REFRESH_MS = 10_000;
const STATES = {
  off: ['unknown', 'Not set: nobody is notified if this controller dies'],
  idle: ['unknown', 'Nothing sent yet'],
  works: ['ok', 'Works'],
  fails: ['critical', 'Fails'],
  withheld: ['warning', 'Withheld: the controller is not connected to its MQTT broker, or has lost its channels'],
};

let shown = null;

const result = ({ state, failure }) => closed(STATES[state][1] + (state === 'fails' ? `: ${failure}` : ''));

export async function loadHeartbeat() {
  const heartbeat = await api.heartbeat();
  const { url, interval } = form.elements;
  const off = heartbeat.state === 'off';
  const [severity] = STATES[heartbeat.state];
  replaceChildren(
    document.getElementById('heartbeat'),
    h('span.status-line', {}, icon(severity, severity, 14), result(heartbeat)),
    !off &&
      h(
        'span.muted.below',
        {},
        `Every ${duration(heartbeat.interval_s)}`,
        heartbeat.last_sent_at && ['; last delivered ', when(heartbeat.last_sent_at)],
        heartbeat.in_file && '; set in the settings file',
      ),
  );
  form.hidden = heartbeat.in_file;
  testButton.hidden = removeButton.hidden = url.required = off;
  url.placeholder = off ? 'ping or push URL' : 'unchanged';
  if (!off && heartbeat.interval_s !== shown?.interval_s) {
    const every = String(heartbeat.interval_s);
    if (![...interval.options].some((option) => option.value === every))
      interval.append(new Option(duration(heartbeat.interval_s), every));
    interval.value = every;
  }
  shown = heartbeat;
}

// The page's banner reports a controller that does not answer.
setInterval(() => shown && shown.state !== 'off' && !document.hidden && loadHeartbeat().catch(() => {}), REFRESH_MS);

async function test() {
  testButton.disabled = true;
  try {
    const heartbeat = await api.testHeartbeat();
    if (heartbeat.state === 'works') toast('Heartbeat delivered.');
    else toast(result(heartbeat), 'critical');
  } catch (error) {
    toast(error.message, 'critical');
  }
  testButton.disabled = false;
  saved();
}

testButton.addEventListener('click', test);

onSubmit(form, async () => {
  const { url, interval } = form.elements;
  const before = shown?.state === 'off' ? {} : { interval_s: shown?.interval_s };
  await api.setHeartbeat(
    changedFields(before, { url: url.value.trim() || undefined, interval_s: Number(interval.value) }),
  );
  url.value = '';
  await test();
});

removeButton.addEventListener('click', () =>
  ask({
    title: 'Remove the heartbeat',
    consequence: [
      'The monitoring service will report this controller as down unless you pause it there. Undo restores the URL.',
    ],
    confirm: 'Remove',
    async act() {
      await api.removeHeartbeat();
      toast('Heartbeat removed.');
      saved();
    },
  }),
);
