// What there is to say of a pair of nodes, from its view; see views.py.

import { since } from './ages.js';
import { ago, closed, duration, rank, sentence, stateLabel } from './format.js';
import { labelOf } from './labels.js';
import { pathLabel, pathName } from './pathlabels.js';
import { named, serverTime } from './store.js';

// A pair's primary path.
export const home = (pair) => pair.paths[0]?.path ?? '';

export const moved = (pair) =>
  pair.assigned !== home(pair) || pair.observed.some((path) => path !== '' && path !== home(pair));

// A dead link has no round trip, though its agent remembers the last one.
export const roundTrip = (link) => (link.state === 'down' ? null : link.rtt_s);

// Every count of cut-off pairs uses this. The pairs of an unreachable node are counted apart.
export const isCutOff = (pair) => pair.cut_off && !pair.unreachable.length;

export const needsAttention = (pair) => rank(pair.severity) > 0;

// Which of the pair's nodes send their traffic by `path` now.
export const senders = (pair, path) => pair.nodes.filter((_, end) => pair.observed[end] === path).map(labelOf);

// The worst of both ends' figures: null when neither has one.
export function figures(path) {
  const links = path.ends.map((end) => end.link).filter(Boolean);
  const most = (key) => links.reduce((top, link) => (link[key] == null ? top : Math.max(top ?? 0, link[key])), null);
  return { rtt: links.some(({ state }) => state === 'down') ? null : most('rtt_s'), loss: most('loss_10s') };
}

// The link of a sleeping path that was checked last, or null if the path is probed as usual. A sleeping path is fine, but
// its figures are those of that check.
export function lastCheck(path) {
  const links = path.ends.map((end) => end.link).filter(Boolean);
  if (!links.length || !links.every((link) => link.asleep) || path.verdict.state === 'unknown' || path.unusable)
    return null;
  return links.reduce((newest, link) => ((link.proven_s ?? Infinity) < (newest.proven_s ?? Infinity) ? link : newest));
}

export const isAsleep = (pair) => pair.paths.some(lastCheck);

export const idleNote = (link, pair) => ['idle, checked ', since(link.proven_s, pair.heard, 'ago')];

// A link that works through a relay looks the same on every network: up, with the relay's shape.
const worksRelayed = (path) => path.verdict.severity === 'ok' && path.transport === 'relayed';
export const pathShape = (path) => (worksRelayed(path) ? 'relayed' : path.verdict.state);
export const pathState = (path) => (worksRelayed(path) ? 'up' : stateLabel(path.verdict.state));

// A path that loses some or all of this pair's traffic, as the controller judges it.
export const dead = (path) => path.unusable;

export const allPathsDown = (pair) => pair.paths.length > 0 && pair.paths.every((path) => pathState(path) === 'down');

// Whether a path that carries nothing now could take over.
export const covered = (pair) => pair.paths.some((path) => path.path !== pair.assigned && path.proven && !dead(path));

export function matches(filter, ...names) {
  const wanted = filter.trim().toLowerCase();
  return wanted === '' || names.some((name) => name.toLowerCase().includes(wanted));
}

export const summaryOf = (pair) =>
  pair.summary ?? { text: closed(sentence(pair.reason)), advice: '', next: '', brief: pair.reason };

export const pairUrl = (pair) => `/pairs/${encodeURIComponent(pair.name)}`;

// Shape, severity and words of how the pair stands.
export function standing(pair) {
  const severity = pair.status_severity;
  if (pair.unreachable.length) return ['down', severity, 'Node unreachable'];
  if (pair.cut_off) return ['down', severity, 'Cut off'];
  if (pair.status === 'settled')
    return pair.assigned === home(pair)
      ? [severity === 'ok' ? 'up' : severity, severity, `On ${pathLabel(pair.assigned)}`]
      : [severity, severity, `On ${pathLabel(pair.assigned)}`];
  return [severity, severity, STANDINGS[pair.status] ?? pair.status];
}

// Seconds that a path has been in its state. "direct-but-dead" is shown as "Down", but begins after the path went down.
export function stateAge({ verdict, ends }) {
  const down = verdict.state === 'direct-but-dead' ? ends.filter(({ link }) => link?.state === 'down') : [];
  return Math.max(verdict.since_s, ...down.map(({ link }) => link.since_s ?? 0));
}

// Seconds since the pair was cut off, or otherwise since its last move.
export function standingAge(pair) {
  const path = pair.cut_off && pair.paths.find((one) => one.path === pair.assigned && dead(one));
  return path ? stateAge(path) : pair.since_s;
}

const STANDINGS = {
  __proto__: null,
  moving: 'Moving',
  waiting: 'Cannot move',
  recommended: 'Needs approval',
  held: 'Moved by operator',
};

export const ORIGINS = {
  __proto__: null,
  default: 'by default',
  auto: 'after an automatic move',
  operator: 'by an operator',
  reflex: 'after a move by its agents',
};

// Say which path the two nodes' routes use, in a clause.
export function actualPath(fleet, pair) {
  const [first, second] = pair.observed;
  if (first && first === second) return `both nodes use ${pathName(first)}`;
  const uses = (node, path) =>
    path ? `uses ${pathName(path)}` : named(fleet.nodes, node) ? 'has no vagus route' : 'has not reported';
  return pair.nodes.map((node, end) => `${labelOf(node)} ${uses(node, pair.observed[end])}`).join(', and ');
}

export function notProven({ path, unproven }) {
  return closed(sentence(`${pathName(path)} is not known to work${unproven ? `, because ${unproven}` : ''}`));
}

// Describe the result of a pair's last drill, which is null if there was none.
export function lastDrill(drill) {
  if (!drill) return 'Failover of this pair has not been tested with a drill yet.';
  const { at, ok, words, gap_s: gap } = drill;
  const elapsed = Math.max(serverTime() - at, 0);
  const when = at ? ` ${ago(elapsed)}` : '';
  if (!ok) return `The last drill stopped early${when}. ${closed(sentence(words))}`;
  return `The last drill passed${when}${gap === null ? '' : gap ? `, and interrupted traffic for ${duration(gap)}` : ', without interrupting traffic'}.`;
}
