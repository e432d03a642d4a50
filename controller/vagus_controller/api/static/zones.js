// Time zone helpers for maintenance windows and quiet hours.
// Times are minutes since 1970, in UTC or in a zone's local time.

import { call } from './api.js';

/** @type {Map<string, Intl.DateTimeFormat>} */
const formats = new Map();

/**
 * Return this browser's name for a time zone, or null if the browser does not know the zone.
 * @param {string} zone
 */
function browserName(zone) {
  try {
    const format =
      formats.get(zone) ?? new Intl.DateTimeFormat('en-US', { timeZone: zone, timeZoneName: 'longOffset' });
    formats.set(zone, format);
    return format.resolvedOptions().timeZone;
  } catch {
    return null;
  }
}

/**
 * Convert a UTC minute to the zone's local time. The zone "" means UTC.
 * @param {number} minute
 * @param {string} zone
 */
export function onClock(minute, zone) {
  if (!zone || !browserName(zone)) return minute;
  const name =
    formats
      .get(zone)
      ?.formatToParts(minute * 60_000)
      .find(({ type }) => type === 'timeZoneName')?.value ?? '';
  const [, sign = '+', hours = 0, minutes = 0] = /([+-])(\d\d):(\d\d)/.exec(name) ?? [];
  return minute + Number(`${sign}1`) * (60 * Number(hours) + Number(minutes));
}

/**
 * Convert a minute in the zone's local time to UTC.
 * @param {number} minute
 * @param {string} zone
 */
export function inUtc(minute, zone) {
  const guess = 2 * minute - onClock(minute, zone);
  return minute - (onClock(guess, zone) - guess);
}

/**
 * Format a canonical schedule for display: "*" becomes "daily", and "UTC" follows if it names no time zone.
 * @param {string} at
 */
export const withZone = (at) => at.replace(/^\*/, 'daily') + (at.includes('/') ? '' : ' UTC');

/**
 * Select a saved time zone, even if the list of zones has not arrived yet.
 * @param {HTMLSelectElement} list
 * @param {string} zone
 */
export function showZone(list, zone) {
  if (![...list.options].some(({ value }) => value === zone)) list.append(new Option(zone, zone));
  list.value = list.dataset.saved = zone;
}

/**
 * Fill the select elements with the controller's time zones, and preselect the browser's zone.
 * @param {HTMLSelectElement[]} lists
 */
export async function offerZones(lists) {
  /** @type {string[]} */
  const zones = await call('GET', '/time-zones');
  const own = new Intl.DateTimeFormat().resolvedOptions().timeZone;
  // Browsers keep old names, such as Asia/Calcutta, that the controller may lack.
  const mine = zones.includes(own) ? own : own.includes('/') && zones.find((zone) => browserName(zone) === own);
  for (const list of lists) {
    list.replaceChildren(
      new Option('UTC', ''),
      ...zones.map((zone) => new Option(zone.replaceAll('_', ' '), zone, zone === mine, zone === mine)),
    );
    if (list.dataset.saved !== undefined) showZone(list, list.dataset.saved);
  }
}
