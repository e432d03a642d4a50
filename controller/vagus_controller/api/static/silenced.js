// The list of all that is silenced now, on the Settings page.

import { call } from './api.js';
import { h, replaceChildren } from './dom.js';
import { muteList, onMuteClick } from './mutes.js';
import { drawSoon, listen, serverTime } from './store.js';

/** @type {Api.SilenceView[] | null} */
let silences = null;
let loadedFor = '';
let requests = 0;

async function load() {
  const request = (requests += 1);
  // The page's banner reports a controller that does not answer.
  const loaded = await call('GET', '/silences').catch(() => silences);
  if (request === requests) silences = loaded;
  drawSoon();
}

/** @param {Api.FleetView} fleet */
export function drawSilenced(fleet) {
  // Quiet hours begin and end on the minute.
  const acknowledged = fleet.incidents?.filter((one) => one.acknowledged_by).map(({ id }) => id);
  const state = JSON.stringify([fleet.silences, acknowledged, Math.floor(serverTime() / 60)]);
  if (state !== loadedFor) load();
  loadedFor = state;
  if (silences)
    replaceChildren(
      document.getElementById('silenced'),
      muteList(silences) || h('p.muted', {}, 'Nothing is silenced now.'),
    );
}

listen('ledger', (/** @type {Api.LedgerEntry} */ entry) => entry.action === 'settings' && load());
document.addEventListener('click', onMuteClick);
