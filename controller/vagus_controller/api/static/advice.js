// What a person should do now, the most urgent first. Pure: the picture in, [severity, sentence, link?] out.

import { closed, known, plural, rank, sentence } from './format.js';
import { blocker, dark, dead, lost, needsAttention, pairUrl } from './pairs.js';
import { covering } from './pauses.js';

const names = (list) => (list.length > 3 ? `${list.slice(0, 3).join(', ')} and ${list.length - 3} more` : list.join(', '));
const pairNames = (pairs) => names(pairs.map((pair) => pair.nodes.join(' ↔ ')));
const it = (count, one, many) => (count === 1 ? one : many);
const bad = ({ severity }) => rank(severity) > rank('info');
const worstFirst = (parts, verdict) => [...parts].sort((a, b) => rank(verdict(b).severity) - rank(verdict(a).severity));
const worstPath = (pair) => worstFirst(pair.paths, (path) => path.verdict)[0];

// `joins`: nodes can be added by a line of this page.
export function advice(fleet, joins = false) {
  const found = [];
  const say = (severity, words, href) => found.push({ severity, words, href });
  const { observer, quorum, pairs, nodes, certificates } = fleet;
  if (certificates && bad(certificates)) say(known(certificates.severity), closed(sentence(certificates.reason)));
  if (observer.state === 'blind') {
    if (certificates?.state !== 'expired') say('critical', 'Check this controller’s own uplink and its MQTT broker first: automatic failover is off until it hears the fleet again.');
    return found;
  }
  if (!nodes.length) {
    say('info', joins ? 'Add your first node: the button below makes a line to paste on it.' : 'Set up an agent on a node; it appears here with its first report.');
    return found;
  }
  const silent = quorum.members.filter((member) => member.etcd && !member.etcd.answering && member.etcd.absence !== 'unasked').map((member) => member.node);
  if (quorum.verdict.state === 'lost') {
    say('critical', `Restore etcd members until a majority answers${silent.length ? `: ${names(silent)} ${it(silent.length, 'does', 'do')} not answer` : ''}. Leave working members running.`);
  } else if (quorum.margin === 0 && quorum.voters > 1) {
    say('warning', `Do not restart or power off any etcd member: one more failure loses quorum.${silent.length ? ` ${names(silent)} ${it(silent.length, 'does', 'do')} not answer.` : ''}`);
  } else if (quorum.verdict.state === 'churning') {
    say('warning', `Find out why etcd changes its leader: a slow disk, load, or a slow path between members. ${closed(sentence(quorum.verdict.reason))}`);
  } else if (quorum.members.length && bad(quorum.verdict)) {
    say(known(quorum.verdict.severity), `Check etcd: ${closed(quorum.verdict.reason)}`);
  }
  const uneasy = pairs.filter(needsAttention);
  const asked = uneasy.filter((pair) => pair.status === 'recommended');
  if (asked.length) say('warning', `Approve or ignore ${plural(asked.length, 'recommended move')}: ${pairNames(asked)}.`, '/failover');
  const stuck = uneasy.filter((pair) => dark(pair) && (pair.status === 'waiting' || pair.paths.some((path) => path.verdict.state === 'diverted')));
  for (const [some, first, then] of [
    [stuck.filter(lost), 'Restore a path of', ''],
    [stuck.filter((pair) => !lost(pair)), 'Traffic of', ' is on a dead path and cannot move'],
  ]) {
    if (some.length) say('critical', `${first} ${pairNames(some)}${then}: ${closed(blocker(some[0]))}`, pairUrl(some[0]));
  }
  const down = observer.state === 'connected' ? worstFirst(nodes.filter((node) => bad(node.liveness)), (node) => node.liveness) : [];
  if (down.length) say(known(down[0].liveness.severity), `Check ${names(down.map((node) => node.name))}: ${closed(down[0].liveness.reason)}`);
  // Of a node that is away no path carries anything, and there is nothing to move.
  const away = new Set(down.map((node) => node.name));
  const late = uneasy.filter((pair) => dark(pair) && !stuck.includes(pair) && !pair.nodes.some((node) => away.has(node)));
  if (late.length) say('critical', `Traffic of ${pairNames(late)} should leave its dead path within seconds: ${closed(late[0].paths.find(dead).verdict.reason)}`, pairUrl(late[0]));
  const cut = uneasy.filter((pair) => pair.paths.length > 0 && dead(pair.paths[0]) && !dark(pair));
  if (cut.length) {
    const held = cut.every((pair) => pair.status === 'held');
    const pauses = [...fleet.pauses, ...(fleet.windows ?? [])];
    const off = pauses.length > 0 && nodes.some((node) => covering(pauses, node).length > 0 && cut.some((pair) => pair.nodes.includes(node.name)));
    const back = off ? 'when it is stable and automatic failover is on again' : 'by itself when it is stable';
    say('warning', `Not urgent: traffic is on another path. Fix the ${cut[0].paths[0].path} of ${common(cut)}; ${held ? 'an operator moved the traffic, and must fail it back' : `traffic fails back ${back}`}.`);
  }
  const waiting = uneasy.filter((pair) => pair.status === 'waiting' && !stuck.includes(pair));
  if (waiting.length) say('info', `${pairNames(waiting)} ${it(waiting.length, 'waits', 'wait')} to move: ${closed(waiting[0].reason)}`);
  const busy = nodes.filter((node) => ['critical', 'warning'].includes(node.load.severity));
  if (busy.length) say('warning', `Reduce load on ${names(busy.map((node) => node.name))}: ${closed(busy[0].load.reason)}`);
  const worn = worstFirst(nodes.filter((node) => node.machine && bad(node.machine)), (node) => node.machine);
  if (worn.length) say(known(worn[0].machine.severity), `Fix ${names(worn.map((node) => node.name))}: ${closed(worn[0].machine.reason)}`);
  const bare = pairs.filter((pair) => pair.paths.some((path) => !path.proven) && !dead(pair.paths[0]) && !dark(pair));
  if (bare.length) {
    const path = bare[0].paths.find((one) => !one.proven);
    say('warning', `Fix a standby before it is needed: ${path.path} of ${common(bare)} is not proven. ${closed(sentence(path.unproven))}`, pairUrl(bare[0]));
  }
  const single = pairs.filter((pair) => pair.paths.length === 1 && !dark(pair));
  if (single.length) say('info', `Set up a backup path for ${common(single)}: without one, traffic cannot fail over.`, pairUrl(single[0]));
  const ill = uneasy.filter((pair) => pair.status !== 'waiting' && pair.status !== 'recommended' && pair.paths.every((path) => path.proven && !dead(path)) && pair.paths.some((path) => bad(path.verdict)));
  if (ill.length) {
    const [pair] = worstFirst(ill, (one) => worstPath(one).verdict);
    const { path, verdict } = worstPath(pair);
    const others = ill.length > 1 ? ` ${plural(ill.length - 1, 'more pair')} ${it(ill.length - 1, 'needs', 'need')} attention too.` : '';
    say(known(verdict.severity), `Check the ${path} of ${pairNames([pair])}: ${closed(verdict.reason)}${others}`, pairUrl(pair));
  }
  for (const node of nodes.filter((one) => one.drift.length).slice(0, 1)) say('warning', `Check the routes of ${node.name}: ${closed(node.drift[0])}`);
  if (fleet.pauses.length) say('info', 'Resume automatic failover when the work is done.');
  return found;
}

// What these pairs have in common, in words: the node that is in all of them, or they themselves.
function common(pairs) {
  const shared = pairs.length > 1 ? pairs[0].nodes.filter((node) => pairs.every((pair) => pair.nodes.includes(node))) : [];
  if (shared.length) return shared[0];
  const counts = new Map();
  for (const pair of pairs) for (const node of pair.nodes) counts.set(node, (counts.get(node) ?? 0) + 1);
  const worst = [...counts].sort(([, a], [, b]) => b - a).filter(([, count]) => count > 2);
  const covering = worst.slice(0, 3).map(([node]) => node);
  if (pairs.every((pair) => pair.nodes.some((node) => covering.includes(node)))) return covering.join(', ');
  return pairNames(pairs);
}
