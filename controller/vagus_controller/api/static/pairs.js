// What there is to say of a pair of nodes, from its view; see views.py.

import { ago, closed, duration, known, rank, worst } from './format.js';
import { serverTime } from './store.js';

// A pair's primary path.
export const home = (pair) => pair.paths[0]?.path ?? '';

export const moved = (pair) => pair.assigned !== home(pair) || pair.observed.some((path) => path !== home(pair));

// Red means that traffic is lost. A dead path that carries none is a warning, here as in the headline.
export const pathSeverity = (pair, path) => (dead(path) && !dark(pair) ? 'warning' : known(path.verdict.severity));

// Of one end's view of a path.
export function endSeverity(pair, link) {
  if (link?.state === 'down') return dark(pair) ? 'critical' : 'warning';
  return { up: 'ok', degraded: 'warning', suspect: 'warning' }[link?.state] ?? 'unknown';
}

// A dead link has no round trip, though its agent remembers the last one.
export const roundTrip = (link) => (link.state === 'down' ? null : link.rtt_s);

const moods = new WeakMap();

// The worst severity of anything about the pair.
export function mood(pair) {
  let found = moods.get(pair);
  if (found === undefined) {
    const all = pair.paths.map((path) => pathSeverity(pair, path));
    if (pair.status === 'waiting' || pair.status === 'recommended') all.push('warning');
    if (moved(pair) || pair.status !== 'settled') all.push('info');
    if (dark(pair)) all.push('critical');
    found = worst(all);
    moods.set(pair, found);
  }
  return found;
}

export const needsAttention = (pair) => rank(mood(pair)) > 0;

// Which of the pair's nodes send their traffic by `path` now.
export const senders = (pair, path) => pair.nodes.filter((_, end) => pair.observed[end] === path);

// The worst of both ends' figures: null when neither has one.
export function figures(path) {
  const links = path.ends.map((end) => end.link).filter(Boolean);
  const most = (key) => links.reduce((top, link) => (link[key] == null ? top : Math.max(top ?? 0, link[key])), null);
  return { rtt: links.some(({ state }) => state === 'down') ? null : most('rtt_s'), loss: most('loss_10s') };
}

// A link that works through a relay looks the same on every network: up, with the relay's shape.
const worksRelayed = (path) => path.verdict.severity === 'ok' && path.transport === 'relayed';
export const pathShape = (path) => (worksRelayed(path) ? 'relayed' : path.verdict.state);
export const pathState = (path) => (worksRelayed(path) ? 'up' : path.verdict.state.replaceAll('-', ' '));

// A path that loses some or all of this pair's traffic, as the controller judges it.
export const dead = (path) => path.unusable;

// Whether the pair is cut off: its traffic is on a dead path, or there is no other.
export const dark = (pair) => pair.paths.some((path) => dead(path) && senders(pair, path.path).length > 0) || lost(pair);

// Whether no path is left to move to.
export const lost = (pair) => pair.paths.length > 0 && pair.paths.every(dead);

// Why its traffic cannot leave a dead path, in a line; the pair's page has the evidence.
export function blocker(pair) {
  const answers = (path) => path.ends.every(({ link }) => link?.state === 'up' || link?.state === 'degraded');
  const defective = pair.paths.find((path) => dead(path) && answers(path));
  if (defective && !covered(pair)) return `${defective.path}: ${defective.verdict.reason}`;
  return lost(pair) ? `${pair.paths.length > 1 ? `${pair.paths.map(({ path }) => path).join(' and ')} are` : `${home(pair)} is`} dead` : pair.reason;
}

// Whether a path that carries nothing now could take over.
export const covered = (pair) => pair.paths.some((path) => path.path !== pair.assigned && path.proven && !dead(path));

export function matches(filter, ...names) {
  const wanted = filter.trim().toLowerCase();
  return wanted === '' || names.some((name) => name.toLowerCase().includes(wanted));
}

export const pairUrl = (pair) => `/pairs/${encodeURIComponent(pair.name)}`;

// Shape, severity and words of how the pair stands.
export function standing(pair) {
  if (dark(pair)) return ['down', 'critical', 'Cut off'];
  const away = pair.paths.some(dead) ? 'warning' : 'info';
  if (pair.status === 'settled') return pair.assigned === home(pair) ? ['up', 'ok', 'On primary'] : [away, away, `On ${pair.assigned}`];
  return STANDINGS[pair.status] ?? ['unknown', 'unknown', pair.status];
}

const STANDINGS = {
  __proto__: null,
  moving: ['info', 'info', 'Moving'],
  waiting: ['warning', 'warning', 'Waiting'],
  recommended: ['warning', 'warning', 'Needs approval'],
  held: ['info', 'info', 'Moved by operator'],
};

export const ORIGINS = {
  __proto__: null,
  default: 'as configured',
  auto: 'moved automatically',
  operator: 'moved by an operator',
  reflex: 'moved by the agents',
};

// "Last drill 3 d ago: ok, gap 40 ms."
export function lastDrill({ at, ok, words, gap_s: gap }) {
  const when = at ? ` ${ago(Math.max(serverTime() - at, 0))}` : '';
  const seen = gap === null ? 'gap not measured' : gap ? `gap ${duration(gap)}` : 'no gap';
  return closed(`Last drill${when}: ${ok ? `ok, ${seen}` : `aborted, ${words}`}`);
}
