// A week of maintenance windows: a line a day, a bar a window. Minutes are those on the clock of the zone shown.

import { h } from './dom.js';
import { placeLabel } from './labels.js';
import { inUtc, onClock, withZone } from './zones.js';

const DAY_MIN = 24 * 60;
const WEEK_MIN = 7 * DAY_MIN;
// 1970 began on a Thursday.
const FIRST_MONDAY_MIN = 4 * DAY_MIN;
const BAR = 22;
const DAYS = ['Mon', 'Tue', 'Wed', 'Thu', 'Fri', 'Sat', 'Sun'];
const HOURS = [0, 6, 12, 18];

// The Monday of the week that the minute `now` lies in, as minutes since 1970; `weeks` later.
export const monday = (now, weeks = 0) =>
  Math.floor((now - FIRST_MONDAY_MIN) / WEEK_MIN) * WEEK_MIN + FIRST_MONDAY_MIN + weeks * WEEK_MIN;

const date = (minute) => new Date(minute * 60_000);
export const dayWords = (minute) =>
  date(minute).toLocaleDateString('en-GB', { day: 'numeric', month: 'short', timeZone: 'UTC' });

// `windows`: see views.WindowView.
export function calendar(windows, begin, now, zone) {
  const bars = windows.flatMap((window) => spansIn(window, begin, zone).map(([from, to]) => ({ window, from, to })));
  const hours = HOURS.map((hour) =>
    h('text', { x: `${(100 * hour) / 24}%`, dx: 4, y: 14 }, `${String(hour).padStart(2, '0')}:00`),
  );
  return [
    h(
      'div.day.hours',
      { 'data-key': 'hours', 'aria-hidden': 'true' },
      h('span'),
      h('svg', { width: '100%', height: 20 }, hours),
    ),
    ...DAYS.map((name, index) => day(name, begin + index * DAY_MIN, bars, now)),
  ];
}

// A window of the week before may reach into this one; of another zone, also one of the week after.
function spansIn({ weekly, spans, zone: own }, begin, zone) {
  const all = weekly
    ? [-1, 0, 1].flatMap((week) => spans.map((span) => span.map((minute) => minute + begin + week * WEEK_MIN)))
    : spans;
  const shown = own === zone ? all : all.map((span) => span.map((minute) => onClock(inUtc(minute, own), zone)));
  return shown.filter(([from, to]) => to > begin && from < begin + WEEK_MIN);
}

function day(name, begin, bars, now) {
  const here = bars.filter(({ from, to }) => to > begin && from < begin + DAY_MIN).sort((a, b) => a.from - b.from);
  // Bars that overlap lie beneath each other.
  const ends = [];
  const placed = here.map((bar) => {
    const free = ends.findIndex((end) => end <= bar.from);
    const lane = free < 0 ? ends.length : free;
    ends[lane] = bar.to;
    return [bar, lane];
  });
  const height = Math.max(1, ends.length) * BAR + 4;
  const percent = (minute) => `${(100 * Math.min(Math.max(minute - begin, 0), DAY_MIN)) / DAY_MIN}%`;
  const today = now >= begin && now < begin + DAY_MIN;
  return h(
    `div.day${today ? '.today' : ''}`,
    { 'data-key': begin, 'data-day': begin },
    h('span.day-name', {}, name, h('span.muted', {}, ` ${dayWords(begin)}`)),
    h(
      'svg',
      { width: '100%', height, 'aria-hidden': 'true' },
      HOURS.map((hour) =>
        h('line.hour', { x1: percent(begin + hour * 60), x2: percent(begin + hour * 60), y1: 0, y2: height }),
      ),
      placed.map(([{ window, from, to }, lane]) => {
        const [x, end] = [from, to].map((minute) => Number.parseFloat(percent(minute)));
        const words = `${window.reason} (${placeLabel(window.scope, window.target) || 'fleet'})`;
        return h(
          `svg.bar-of-window${window.open ? '.open' : ''}${window.id === null ? '.of-file' : ''}`,
          { x: `${x}%`, y: 2 + lane * BAR, width: `${Math.max(end - x, 0.4)}%`, height: BAR - 3 },
          h('title', {}, `${withZone(window.at)}: ${words}`),
          h('rect', { width: '100%', height: '100%', rx: 4 }),
          h('text', { x: 6, y: 14 }, words),
        );
      }),
      today && h('line.now', { x1: percent(now), x2: percent(now), y1: 0, y2: height }),
    ),
  );
}
