// Numbers and words for people. An absent value is a dash, never a zero.

import { labelOf, pairLabel } from './labels.js';
import { pathLabel } from './pathlabels.js';

// A fleet of more nodes than this is large: its lists start with what is wrong, and are cut short.
export const SMALL_FLEET = 20;

export const ABSENT = '—';

const absent = (value) => value === null || value === undefined || Number.isNaN(value);

// Seconds → "24 ms", "1.2 s", "3 min", "5 h 10 min", "12 d 4 h", rounded as `durations.py` does it.
export function duration(seconds) {
  if (absent(seconds)) return ABSENT;
  if (seconds < 0) return `−${duration(-seconds)}`;
  if (seconds === 0) return '0 s';
  if (seconds < 0.01) return `${(seconds * 1000).toFixed(1)} ms`;
  if (seconds < 0.9995) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (seconds < 119.5) return `${Math.round(seconds)} s`;
  if (seconds < 59.5 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 86400 - 30) return two(Math.round(seconds / 60), 60, 'h', 'min');
  return two(Math.round(seconds / 3600), 24, 'd', 'h');
}

function two(count, per, large, small) {
  const rest = count % per;
  return `${Math.floor(count / per)} ${large}${rest ? ` ${rest} ${small}` : ''}`;
}

// Whole seconds or more, for ages: "now" below one second and a half.
export function age(seconds) {
  if (absent(seconds)) return ABSENT;
  if (seconds < 1.5) return 'now';
  return seconds < 60 ? `${Math.floor(seconds)} s` : duration(seconds);
}

// "just now" or "3 min ago".
export function ago(seconds) {
  const text = age(seconds);
  return text === ABSENT ? text : text === 'now' ? 'just now' : `${text} ago`;
}

// 0..1 → "4 %", "0.4 %".
export function share(value) {
  if (absent(value)) return ABSENT;
  const percent = value * 100;
  if (percent > 0 && percent < 0.1) return '<0.1 %';
  return percent > 0 && percent < 9.95 && percent % 1 >= 0.05 ? `${percent.toFixed(1)} %` : `${Math.round(percent)} %`;
}

export function bytes(value) {
  if (absent(value)) return ABSENT;
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${unit && value < 9.95 ? value.toFixed(1) : Math.round(value)} ${units[unit]}`;
}

export function number(value, digits = 0) {
  return absent(value) ? ABSENT : value.toFixed(digits);
}

export function celsius(value) {
  return absent(value) ? ABSENT : `${Math.round(value)} °C`;
}

export function text(value) {
  return absent(value) || value === '' ? ABSENT : String(value);
}

// Epoch seconds → the viewer's own clock, with the day when it is not today's.
export function clock(at, now = new Date()) {
  if (absent(at)) return ABSENT;
  const when = new Date(at * 1000);
  const time = when.toLocaleTimeString('en-GB');
  return when.toDateString() === now.toDateString() ? time : `${when.getDate()} ${MONTHS[when.getMonth()]} ${time}`;
}

const MONTHS = ['Jan', 'Feb', 'Mar', 'Apr', 'May', 'Jun', 'Jul', 'Aug', 'Sep', 'Oct', 'Nov', 'Dec'];

export function plural(count, one, many = `${one}s`) {
  return `${count} ${count === 1 ? one : many}`;
}

// A subject as people read it: "a--b/overlay" → "a ↔ b (Tailscale)".
export function subjectWords(subject) {
  const [name, path] = subject.split('/');
  return name.includes('--')
    ? `${pairLabel(name)}${path ? ` (${pathLabel(path)})` : ''}`
    : subject.replace(/(?<=^(?:node )?)\S+$/, labelOf);
}

// Words that keep their case at the start of a sentence.
const names = new Set(['etcd', 'vagus', 'vagusctl', 'tailscaled', 'flannel']);

// Add the names of nodes, sites and controllers to the words that `sentence` leaves alone.
export function keepCase(...more) {
  for (const name of more) names.add(name);
}

const ABBREVIATIONS = { __proto__: null, cpu: 'CPU', dns: 'DNS' };

// Capitalise the first word, unless it is a name. `subject` adds the nodes of a history entry, which may have left the fleet.
export function sentence(words, subject = '') {
  const first = /^[\p{L}\p{N}_./@-]*/u.exec(words)[0].replace(/\.$/, '');
  const isName = names.has(first) || subject.split(/--|\//, 2).includes(first) || /[\d_./@]|--|^vagus-/.test(first);
  if (isName || !first) return words;
  return (ABBREVIATIONS[first] ?? first[0].toUpperCase() + first.slice(1)) + words.slice(first.length);
}

// "a", "a and b", "a, b and c".
export function joinAnd(parts) {
  return parts.length > 1 ? `${parts.slice(0, -1).join(', ')} and ${parts.at(-1)}` : (parts[0] ?? '');
}

// A reason that ends like a sentence, whatever the detector wrote.
export function closed(words) {
  return words === '' || /[.!?…]$/.test(words) ? words : `${words}.`;
}

// Labels for the state codes that are not plain English.
const STATES = { __proto__: null, 'direct-but-dead': 'down', unproven: 'not proven' };

export const stateLabel = (state) => STATES[state] ?? state.replaceAll('-', ' ');

const RELAYS = {
  __proto__: null,
  direct: 'direct',
  'peer-relay': 'peer relay',
  derp: 'DERP',
  idle: 'idle',
  'riding-backup': 'riding the backup',
};

export function relay(value) {
  return absent(value) ? ABSENT : (RELAYS[value] ?? String(value));
}

const RANK = { __proto__: null, critical: 4, warning: 3, unknown: 2, info: 1, ok: 0 };

export function rank(severity) {
  return RANK[severity] ?? RANK.unknown;
}

export function worst(severities) {
  return severities.reduce((a, b) => (rank(b) > rank(a) ? b : a), 'ok');
}

export const atMost = (severity, limit) => (rank(severity) > rank(limit) ? limit : severity);

// A severity that is safe as a class name.
export function known(severity) {
  return severity in RANK ? severity : 'unknown';
}
