// Days and hours as `failover.windows[].at` has them, from a form's fields.

import { h } from './dom.js';

const DAYS = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'];

// Seven boxes, into a fieldset with the class `days`.
export function dayBoxes(fieldset, chosen) {
  const name = (day) => day[0].toUpperCase() + day.slice(1);
  fieldset.append(
    ...DAYS.map((day) =>
      h('label', {}, h('input', { type: 'checkbox', value: day, checked: chosen.includes(day) }), name(day)),
    ),
  );
}

// "mon-fri", "sat,sun", "*"; "" for no day.
export function daysOf(fieldset) {
  const chosen = [...fieldset.querySelectorAll('input:checked')].map((box) => box.value);
  if (chosen.length === DAYS.length) return '*';
  const first = DAYS.indexOf(chosen[0]);
  const inRow = chosen.length > 2 && chosen.every((day, index) => day === DAYS[first + index]);
  return inRow ? `${chosen[0]}-${chosen.at(-1)}` : chosen.join(',');
}

// `days`: as above, or a date. Midnight is the end of a day, where it is the end. `zone`: "" for UTC.
export const at = (days, from, to, zone) => `${days} ${from}-${to === '00:00' ? '24:00' : to} ${zone}`.trim();

/**
 * Split a canonical schedule into the values of a form's fields. Return null if it names dates instead of weekdays.
 * @param {string} schedule
 */
export function weeklyFields(schedule) {
  const [named, hours, zone = ''] = schedule.split(' ');
  if (/^\d/.test(named)) return null;
  const days = (named === '*' ? 'mon-sun' : named).split(',').flatMap((range) => {
    const [first, last = first] = range.split('-').map((day) => DAYS.indexOf(day));
    return [...DAYS, ...DAYS].slice(first, last + (last < first ? DAYS.length : 0) + 1);
  });
  const [from, to] = hours.replace('24:00', '00:00').split('-');
  return { days, from, to, zone };
}
