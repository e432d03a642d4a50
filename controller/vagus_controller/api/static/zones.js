// Time zones of windows and quiet hours. A moment is minutes since 1970: in UTC, or as a zone's clock shows it.

import { call } from './api.js';

/** @type {Map<string, Intl.DateTimeFormat>} */
const formats = new Map();

/**
 * The name by which this browser knows a zone, or null.
 * @param {string} zone
 */
function browserName(zone) {
  try {
    const format = formats.get(zone) ?? new Intl.DateTimeFormat('en-US', { timeZone: zone, timeZoneName: 'longOffset' });
    formats.set(zone, format);
    return format.resolvedOptions().timeZone;
  } catch {
    return null;
  }
}

/**
 * What the zone's clock shows at a minute of UTC. Zone "" is UTC.
 * @param {number} minute
 * @param {string} zone
 */
export function onClock(minute, zone) {
  if (!zone || !browserName(zone)) return minute;
  const name = formats.get(zone)?.formatToParts(minute * 60_000).find(({ type }) => type === 'timeZoneName')?.value ?? '';
  const [, sign = '+', hours = 0, minutes = 0] = /([+-])(\d\d):(\d\d)/.exec(name) ?? [];
  return minute + Number(`${sign}1`) * (60 * Number(hours) + Number(minutes));
}

/**
 * The minute of UTC at which the zone's clock shows `minute`.
 * @param {number} minute
 * @param {string} zone
 */
export function inUtc(minute, zone) {
  const guess = 2 * minute - onClock(minute, zone);
  return minute - (onClock(guess, zone) - guess);
}

/**
 * Canonical hours for people: they always name their time zone.
 * @param {string} at
 */
export const withZone = (at) => (at.includes('/') ? at : `${at} UTC`);

/**
 * Fills the lists with the controller's zones, and selects the browser's own.
 * @param {HTMLSelectElement[]} lists
 */
export async function offerZones(lists) {
  /** @type {string[]} */
  const zones = await call('GET', '/time-zones');
  const own = new Intl.DateTimeFormat().resolvedOptions().timeZone;
  // Browsers keep old names, such as Asia/Calcutta, that the controller may lack.
  const mine = zones.includes(own) ? own : own.includes('/') && zones.find((zone) => browserName(zone) === own);
  for (const list of lists) {
    list.replaceChildren(new Option('UTC', ''), ...zones.map((zone) => new Option(zone.replaceAll('_', ' '), zone, zone === mine, zone === mine)));
  }
}
