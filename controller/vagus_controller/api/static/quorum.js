// The quorum card: is etcd able to decide, and how far is it from not being able to.

import { since } from './ages.js';
import { phone, withAdvice } from './commands.js';
import { h, icon, redraw } from './dom.js';
import { isGone } from './faults.js';
import { closed, duration, known, number, plural, sentence, text } from './format.js';
import { labelOf } from './labels.js';
import { named } from './store.js';

// The margin in words: how many more members may fail.
export function margin(quorum) {
  if (quorum.margin === null) return 'vagus cannot tell whether etcd would survive a failure.';
  if (quorum.margin < 0 || quorum.verdict.state === 'lost') return 'etcd accepts no writes without a majority.';
  if (quorum.margin === 0) return 'One more failure loses quorum.';
  return `Survives the loss of ${plural(quorum.margin, 'member')}.`;
}

export function drawQuorum(target, fleet) {
  const { quorum } = fleet;
  const members = quorum.members.map(({ node, etcd, age_s: age, severity }) => [
    node,
    severity,
    named(fleet.nodes, node)?.liveness.state,
    etcd?.answering,
    duration(etcd?.read_s),
    etcd?.read_error,
    etcd?.alarms,
    etcd?.reason,
    age === null ? null : Math.round(quorum.heard / 1000 - age),
  ]);
  const { since_s: _, ...verdict } = quorum.verdict;
  const slow = slowDisks(fleet);
  redraw(
    target,
    [
      JSON.stringify([
        phone.matches,
        verdict,
        members,
        slow,
        quorum.severity,
        quorum.margin_severity,
        quorum.leader,
        quorum.term,
        quorum.answering,
        quorum.voters,
        quorum.margin,
        quorum.leader_changes_1h,
      ]),
    ],
    () => card(fleet, slow),
  );
}

function card(fleet, slow) {
  const { quorum } = fleet;
  if (!quorum.members.length && !quorum.voters) {
    return [
      h('p.state-line', {}, icon('unknown', 'unknown', 20), 'Unknown'),
      h('p.muted', {}, withAdvice(closed(sentence(quorum.verdict.reason)))),
    ];
  }
  const severity = known(quorum.severity);
  const state = h(
    'p.state-line',
    {},
    icon(severity, severity, 22),
    h('span', {}, sentence(quorum.verdict.state.replaceAll('-', ' '))),
  );
  const details = [
    h('p', {}, withAdvice(closed(sentence(quorum.verdict.reason)))),
    h(`p.note.${known(quorum.margin_severity)}`, {}, margin(quorum)),
    h(
      'dl.facts',
      {},
      fact('Leader', text(labelOf(quorum.leader))),
      fact('Raft term', number(quorum.term)),
      fact(
        quorum.verdict.state === 'unknown' ? 'Known to answer' : 'Members answering',
        `${quorum.answering} of ${quorum.voters}`,
      ),
      fact('Leader changes', `${quorum.leader_changes_1h} in the last hour`),
    ),
    h(
      'ul.members',
      { 'aria-label': 'Members' },
      quorum.members.map((member) => memberLine(member, fleet)),
    ),
    slow.map((words) => h('p.note.warning', {}, words)),
    evidence(quorum.verdict) &&
      h('details', { 'data-key': 'evidence' }, h('summary', {}, 'Evidence'), evidence(quorum.verdict)),
  ];
  const isFolded = phone.matches && severity === 'ok' && !slow.length;
  return [
    state,
    ...(isFolded
      ? [h('details', { 'data-key': 'folded' }, h('summary', {}, 'Details'), h('div.stack', {}, details))]
      : details),
  ];
}

// What says that a member waits for its disk.
function slowDisks(fleet) {
  const found = [];
  for (const { node: name, etcd, busy_disk: disk, busy_share: busy, slow_read: slowRead } of fleet.quorum.members) {
    if (disk)
      found.push(
        `etcd on ${labelOf(name)} is waiting for its disk ${disk}, which is busy ${Math.round(busy * 100)} % of the time.`,
      );
    else if (slowRead)
      found.push(
        `A read through ${labelOf(name)} takes ${duration(etcd.read_s)}. Its disk or one of its links may be slow.`,
      );
  }
  return found;
}

function fact(term, value) {
  return h('div', {}, h('dt', {}, term), h('dd', {}, value));
}

function memberLine(member, fleet) {
  const { quorum } = fleet;
  const { etcd } = member;
  const leader = member.node === quorum.leader;
  const [shape, severity] = memberState(member);
  const node = named(fleet.nodes, member.node);
  const facts = isGone(node)
    ? [shape === 'down' ? 'the node is unreachable' : 'its agent is stopped']
    : node?.stale
      ? ['the node is not reporting']
      : etcd?.answering
        ? [
            etcd.read_error ? `read failed: ${etcd.read_error}` : `reads take ${duration(etcd.read_s)}`,
            etcd.learner ? 'learner' : null,
            ...(etcd.alarms ?? []).map((alarm) => `alarm ${alarm}`),
          ].filter(Boolean)
        : [
            etcd
              ? `${etcd.absence === 'unasked' ? 'unknown' : 'not answering'}${etcd.reason ? `: ${etcd.reason}` : ''}`
              : 'no report yet',
          ];
  return h(
    'li',
    { 'data-key': member.node },
    icon(shape, severity, 14),
    h('a.member-name', { href: `/nodes/${encodeURIComponent(member.node)}` }, labelOf(member.node)),
    leader && h('span.tag', {}, 'leader'),
    h(
      'span.muted.grow',
      {},
      facts.join(' · '),
      member.age_s !== null && [facts.length ? ' · ' : '', 'checked ', since(member.age_s, quorum.heard, 'ago')],
    ),
  );
}

const MEMBER_SHAPES = { __proto__: null, ok: 'up', warning: 'degraded', critical: 'down' };

// [shape, severity].
function memberState(member) {
  const severity = known(member.severity);
  return [MEMBER_SHAPES[severity] ?? severity, severity];
}

export function evidence(verdict) {
  if (!verdict.evidence?.length || known(verdict.severity) === 'ok') return null;
  return h(
    'ul.evidence',
    {},
    verdict.evidence.map((line) => h('li', {}, line)),
  );
}

/** @param {Api.FleetView} fleet */
export const hasEtcd = ({ quorum }) =>
  quorum.members.length > 0 || quorum.voters > 0 || quorum.verdict.state !== 'none';
