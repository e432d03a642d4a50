// What there is to say of a pair of nodes, from its view; see views.py.

import { ago, closed, duration, rank } from './format.js';
import { serverTime } from './store.js';

// A pair's primary path.
export const home = (pair) => pair.paths[0]?.path ?? '';

export const moved = (pair) => pair.assigned !== home(pair) || pair.observed.some((path) => path !== home(pair));

// A dead link has no round trip, though its agent remembers the last one.
export const roundTrip = (link) => (link.state === 'down' ? null : link.rtt_s);

export const needsAttention = (pair) => rank(pair.severity) > 0;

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
  const severity = pair.status_severity;
  if (pair.cut_off) return ['down', severity, 'Cut off'];
  if (pair.status === 'settled') return pair.assigned === home(pair) ? ['up', severity, 'On primary'] : [severity, severity, `On ${pair.assigned}`];
  return [severity, severity, STANDINGS[pair.status] ?? pair.status];
}

const STANDINGS = {
  __proto__: null,
  moving: 'Moving',
  waiting: 'Waiting',
  recommended: 'Needs approval',
  held: 'Moved by operator',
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
