// What every page has: the top, how the fleet is, whether what is shown is fresh, who is signed in.

import * as api from './api.js';
import { since } from './ages.js';
import { copyButton } from './commands.js';
import { h, icon, plain, redraw, replaceChildren } from './dom.js';
import { closed, known, sentence } from './format.js';
import './menu.js';
import './notifier.js';
import { newRelease } from './release.js';
import { begin, drawNow, drawSoon, follow, store, stream } from './store.js';
import { toast } from './toast.js';
import './validation.js';

export const MOODS = {
  __proto__: null,
  ok: 'All well',
  info: 'For information',
  warning: 'Needs attention',
  critical: 'Critical',
  unknown: 'Unknown',
};

const MODES = {
  __proto__: null,
  auto: ['automatic failover', 'Automatic failover is on'],
  monitor: ['monitoring only', 'No traffic fails over'],
  recommend: ['moves need approval', 'Each move waits for an operator’s approval'],
};

const place = (id) => document.getElementById(id);

// Why the controller gives no stream, in words; "" when it does.
let refusal = '';

// Whom or what the page is about, by its address.
export function subject() {
  const [, , name] = location.pathname.split('/');
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}

// A page: `draw(fleet)` shows it, again after each change. `opened()` per new connection, for what is not in the
// stream. `title(fleet)`: of the document, where the page's name is not enough.
export function page({ draw, opened, title }) {
  function label() {
    const { fleet } = store;
    if (!fleet) return;
    const name = title?.(fleet) ?? document.body.dataset.title;
    const words = plain(`${stream.stale ? '(old) ' : ''}${urgent(fleet)}${name} · ${fleet.fleet} · vagus`);
    if (document.title !== words) document.title = words;
    mark(stream.stale ? 'unknown' : known(fleet.severity));
  }
  follow({
    draw() {
      drawTop();
      drawBanners();
      const { fleet } = store;
      place('waiting').hidden = fleet !== null;
      place('content').hidden = fleet === null;
      if (!fleet) return;
      label();
      draw(fleet);
    },
    label,
    opened() {
      refusal = '';
      opened?.();
    },
    async refused() {
      refusal = await api.refusal();
      drawSoon();
    },
  });
  begin();
  drawNow();
}

// A tab in the background has only its title and its icon. The fleet's begins with what is wrong, others with their subject.
function urgent({ severity, summary, faults }) {
  if (document.body.dataset.page !== 'fleet') return '';
  return severity === 'critical' || severity === 'warning'
    ? `${MOODS[severity]}: ${faults[0]?.title ?? summary} · `
    : '';
}

const MARKS = { __proto__: null, critical: 'mark-critical.svg', warning: 'mark-warning.svg' };
const tabIcon = document.querySelector('link[rel=icon]');
const calm = tabIcon.href;

function mark(severity) {
  const href = MARKS[severity] ? new URL(MARKS[severity], calm).href : calm;
  if (tabIcon.href !== href) tabIcon.href = href;
}

function drawTop() {
  const { fleet } = store;
  place('live').textContent = stream.stale ? 'no data' : fleet ? 'live' : 'connecting';
  document.body.classList.toggle('stale', stream.stale);
  if (!fleet) return;
  document.body.classList.toggle('monitor-only', Boolean(fleet.monitor_only));
  drawBadges(fleet);
  redraw(
    place('identity'),
    [fleet.fleet, fleet.mode, fleet.monitor_only, fleet.severity, fleet.summary, fleet.pauses.length, fleet.windows],
    () => identity(fleet),
  );
}

function identity(fleet) {
  const severity = known(fleet.severity);
  const held = !fleet.monitor_only && [...fleet.pauses, ...(fleet.windows ?? [])].some((one) => one.scope === 'fleet');
  const [mode, meaning] = held
    ? ['failover paused', 'A pause or a maintenance window covers the whole fleet: automatic failover is off']
    : (MODES[fleet.monitor_only ? 'monitor' : fleet.mode] ?? [fleet.mode, '']);
  return [
    h('span.fleet-name', {}, fleet.fleet),
    h('span.chip', { title: meaning }, mode),
    document.body.dataset.page !== 'fleet' &&
      h(`a.pulse.${severity}`, { href: '/', title: fleet.summary }, icon(severity, severity, 14), MOODS[severity]),
  ];
}

function drawBanners() {
  const { fleet } = store;
  const banners = [];
  if (refusal) banners.push(banner('refused', 'critical', 'The controller refuses to send live data.', refusal));
  else if (stream.stale) {
    const lost = [
      'No connection to the controller',
      aside('for ', since(stream.silence, performance.now())),
      fleet ? ': this data is old.' : '.',
    ];
    banners.push(
      banner('stale', 'warning', lost, [
        'Reconnecting. Agents and controller work without this page. ',
        tunnelAdvice(),
      ]),
    );
  } else if (fleet?.observer.state === 'blind') {
    const { observer } = fleet;
    const lost = fleet.broker
      ? 'Too few nodes reach the controller, so it cannot move traffic.'
      : [
          'Controller lost its MQTT broker',
          aside(since(observer.since_s, fleet.heard, 'ago')),
          '. It cannot move traffic.',
        ];
    const words = `Agents still move their own traffic if a path goes down. The data below is out of date. Details: ${closed(observer.reason)}`;
    banners.push(banner('blind', 'critical', lost, words));
  } else if (fleet && !fleet.leads) {
    banners.push(
      banner(
        'standby',
        'info',
        'This controller is on standby.',
        `${closed(sentence(fleet.standing))} Use the page of the leading controller for commands.`,
      ),
    );
  }
  if (newRelease())
    banners.push(
      banner('release', 'info', `The controller now runs release ${newRelease()}.`, [
        'Finish what you are entering, then ',
        h('a', { href: location.pathname + location.search }, 'reload this page'),
        '.',
      ]),
    );
  document.body.classList.toggle('blind', fleet?.observer.state === 'blind');
  replaceChildren(place('banners'), ...banners);
}

// The tunnel comes with the page's HTML, because nothing can be fetched when it is needed.
function tunnelAdvice() {
  const { tunnelCommand, tunnelUrl, lanUrl } = place('banners').dataset;
  const link = (/** @type {string | undefined} */ url) =>
    h('a', { href: url + location.pathname + location.search }, url);
  if (lanUrl) return ['If Tailscale is down, open ', link(lanUrl), ' on the controller’s network.'];
  return [
    'If Tailscale is down, run ',
    h('code', {}, tunnelCommand),
    copyButton(tunnelCommand, 'Copy the command'),
    ' and open ',
    link(tunnelUrl),
    '.',
  ];
}

// Not read aloud again every second: it is hidden from screen readers, the words around it are not.
const aside = (...words) => h('span', { 'aria-hidden': 'true' }, ' ', words);

function banner(key, severity, strong, words) {
  return h(
    `div.banner.${severity}`,
    { 'data-key': key, role: 'alert' },
    h('p.wide', {}, icon(severity, severity, 18), h('span', {}, h('strong', {}, strong), ' ', words)),
  );
}

function drawBadges(fleet) {
  const open = place('badge-incidents');
  const urgent = fleet.incidents.some((one) => one.severity === 'critical');
  open.hidden = fleet.incidents.length === 0;
  open.textContent = fleet.incidents.length;
  open.classList.toggle('warning', !urgent);
  open.title = `${fleet.incidents.length} open`;
  const asked = fleet.pairs.filter((pair) => pair.status === 'recommended').length;
  const badge = place('badge-failover');
  badge.hidden = asked === 0;
  badge.textContent = asked;
  badge.title = `${asked} ${asked === 1 ? 'move waits' : 'moves wait'} for approval`;
}

for (const link of document.querySelectorAll('[data-nav]')) {
  if (link.dataset.nav === document.body.dataset.page) link.setAttribute('aria-current', 'page');
}

// Who looks; a viewer is shown no command ([data-command], see parts.css). The server decides in any case.
async function drawMe() {
  try {
    const me = await api.me();
    document.body.dataset.role = me.role;
    place('me').textContent = `${me.name}, ${me.role}`;
  } catch {
    // The banners say what is wrong with the controller.
  }
}
drawMe();

// A colleague may have changed the user's role. The refused form then disappears, together with its error.
document.addEventListener('forbidden', async () => {
  const before = document.body.dataset.role;
  await drawMe();
  if (document.body.dataset.role !== before) toast('Nothing was changed, because you are now a viewer.', 'warning');
});

// The second click of a double click would repeat the command, undo it, or hit the button that has taken its place.
document.addEventListener(
  'click',
  (event) => {
    if (event.detail < 2 || !(/** @type {Element} */ (event.target).closest('button')?.closest('[data-command], form')))
      return;
    event.preventDefault();
    event.stopPropagation();
  },
  { capture: true },
);

// --- the menu ----------------------------------------------------------------------------------------------------------

const themes = [...document.querySelectorAll('#theme input')];
for (const input of themes) {
  input.checked = input.value === (document.documentElement.dataset.theme ?? 'auto');
  input.addEventListener('change', () => {
    if (input.value === 'auto') delete document.documentElement.dataset.theme;
    else document.documentElement.dataset.theme = input.value;
    try {
      localStorage.setItem('vagus-theme', input.value);
    } catch {
      // No storage here: until the next page.
    }
  });
}

// --- ages, and a stream that fell silent ---------------------------------------------------------------------------------

let wasStale = false;
setInterval(() => {
  stream.watch();
  if (stream.stale !== wasStale) drawNow();
  wasStale = stream.stale;
}, 1000);
