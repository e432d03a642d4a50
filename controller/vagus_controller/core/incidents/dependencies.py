"""The rules by which one trouble explains another. The words in quotes are stored in `Trouble.because`.

- A link fails because one of its ends or relays is silent ("silent node").
- A link is slow or lossy because one of its ends is too busy to answer ("busy node").
- A node is cut off from the controller because the node's links have failed ("bad path").
- A pair cannot fail over because its links are bad ("bad path"), or because one end is silent ("silent node").
- etcd's quorum suffers because of a member's node, or a link between members ("etcd member").
- High load on a node that is now silent belongs to the node's outage ("silent node").
- A node has high load because a quorum or link problem keeps its processes busy ("extra work").
- A node's DNS or routing fails because of its tailscaled, which has also cut its links ("bad path").
- A Kubernetes Node is not Ready because its traffic is lost ("bad path").
- A Kubernetes Service has no ready pod because its nodes are silent ("silent node") or not Ready ("machine fault").
- A machine is hot because it has high load ("load").
- A service or a Kubernetes Node has failed because of another fault of its machine ("machine fault").
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import combinations
from typing import Final

from vagus_controller.core.assessment.kinds import MACHINE_KINDS, row_of
from vagus_controller.core.assessment.problem import PairTraffic, nodes_of
from vagus_controller.core.assessment.rating import fails_probes
from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import LoadFacts, QuorumFacts, awaiting_restart
from vagus_controller.core.incidents import machine_causes
from vagus_controller.core.incidents.scopes import LOSSY_PAIRS, SIMULTANEOUS_S, Because, IncidentCause, Trouble
from vagus_controller.core.incidents.situation import FaultSituation
from vagus_faults.specs.tailscale import BROKEN_TAILSCALE

# A cause may be noticed this many seconds after its consequence. When a node dies, its links may fail first.
_NOTICED_LATER_S: Final = 60.0
# For this many seconds after etcd's quorum has changed, a newly detected trouble may still be taken as the cause.
_QUORUM_SETTLE_S: Final = 30.0
# A trouble that began up to this many seconds before a problem of etcd's quorum, or high load, may have caused it.
_AFTER_EFFECT_S: Final = 300.0
# Links in these states cannot cause quorum problems or high load.
_HARMLESS: Final = ("up", "unproven", "riding-backup", "overloaded")
# These processes work harder when a link is bad or etcd keeps electing leaders. High load from these processes, or from
# TCP retransmissions, is therefore treated as a consequence of such a problem and not as the cause.
_CLUSTER_PROCESSES: Final = re.compile(r"etcd|k3s\S*|kube-\S+|tailscaled|wireguard\S*|nebula")
# If the processes behind a node's high load are unknown, its cause must have begun at least this many seconds earlier.
_LONG_BEFORE_S: Final = 30.0

Parents = Iterator[tuple[Trouble, Because]]
# Returns the place that is blamed for a link, or None if the link is itself a consequence.
PlaceOf = Callable[[Trouble], IncidentCause | None]


def can_follow(trouble: Trouble) -> bool:
    """Return false for a dead node, and for a link that shows that its monitored end is isolated."""
    if trouble.key[0] == "liveness":
        return trouble.state == LivenessState.CUT_OFF
    return not trouble.rated.isolated


def explanations(situation: FaultSituation, trouble: Trouble, place_of: PlaceOf) -> Parents:
    """Yield the troubles that can explain `trouble`, most likely first."""
    kind, subject = trouble.key[0], trouble.subject
    if not can_follow(trouble):
        return
    if kind == "link":
        busy = situation.of_nodes("load", nodes_of(trouble.key)) if trouble.has_busy_end else []
        yield from list(_silent_nodes(situation, trouble)) or ((load, "busy node") for load in busy)
    elif kind == "stuck":
        pair = trouble.link.pair
        in_use = situation.failover.intent(situation.fleet, pair).path
        links = sorted(situation.links_of([pair]), key=lambda link: link.link.path != in_use)
        yield from _in_time(trouble, links, "bad path")
        yield from _silent_nodes(situation, trouble)
    elif kind == "liveness" and not (situation.is_root(trouble) and situation.blame_of[trouble.key].is_announced):
        # A node that is coming back from an outage is cut off too, and keeps its incident.
        # A link of a single pair, or one that another node is blamed for, does not explain the lost connection.
        links = list(situation.links_of(situation.fleet.pairs_of(subject)))
        yield from _in_time(trouble, (link for link in links if _cuts_off(place_of(link), subject)), "bad path")
    elif kind == "load":
        silent = (each for each in situation.of_nodes("liveness", [subject]) if each.state != LivenessState.CLONED)
        yield from ((node, "silent node") for node in silent if _failed_with(situation, trouble, node))
        for fault in () if situation.is_root(trouble) else situation.of_machine(subject):
            is_answered = fault.key in situation.blame_of and situation.blame_of[fault.key].is_answered
            if machine_causes.can_cause_load(fault, trouble) and not is_answered:
                yield fault, "machine fault"
        yield from _of_load(situation, trouble)
    elif kind == "quorum":
        yield from _of_quorum(situation, trouble)
    elif kind in MACHINE_KINDS:
        yield from _of_machine(situation, trouble, place_of)


def _in_time(effect: Trouble, causes: Iterable[Trouble], because: Because) -> Parents:
    return ((cause, because) for cause in causes if cause.started_at <= effect.began + _NOTICED_LATER_S)


def _cuts_off(place: IncidentCause | None, node: str) -> bool:
    return place is not None and (place.scope not in ("pair", "node") or place.target == node)


# --- silent nodes ----------------------------------------------------------------------------------------------------


def _silent_nodes(situation: FaultSituation, link: Trouble) -> Parents:
    """Yield the ends and relays that were silent when the link or pair failed, or when its earlier cause ended."""
    is_consequence = link.key in situation.blame_of and not situation.is_root(link)
    nodes = situation.of_nodes("liveness", link.nodes)
    unanswering = [each for each in nodes if each.measured and fails_probes(each.rated.verdict, link.rated.verdict)]
    for node in sorted(nodes, key=lambda each: (each.subject != link.rated.masked_by, each not in unanswering)):
        if node.state == LivenessState.CLONED or (node.state == LivenessState.CUT_OFF and link.measured):
            continue
        state, is_unanswering = situation.fleet.nodes.get(node.subject), node in unanswering
        # Pings show whether a link works while an agent is stopped, so that explains no later failure.
        is_pinged = state is not None and state.agent_gap is not None and node.subject not in link.relays
        if is_pinged and not is_unanswering and link.key[0] == "link":
            is_cause = node.started_at <= link.began <= node.detected_at
        else:
            is_cause = is_consequence or link.began >= node.started_at
        if is_cause or (is_unanswering and _has_outlived_blame(situation, link, node)):
            yield node, "silent node"


def _has_outlived_blame(situation: FaultSituation, link: Trouble, node: Trouble) -> bool:
    """Return whether the link's place has begun to recover, and the link stays dead because its other end has died."""
    blame = situation.blame_of.get(link.key)
    is_place = blame is not None and blame.cause.kind == "link" and blame.cause.scope != "pair"
    if blame is not None and blame.cause == LOSSY_PAIRS:
        return False
    if blame is None or not is_place or situation.scopes.contains(blame.cause, node.subject):
        return False
    return blame.cause in situation.relapsed or any(each.ending is None for each in blame.recovered)


def failing_end(situation: FaultSituation, link: Trouble, place: IncidentCause) -> Parents:
    """Yield an end that fell silent just after the link failed. A wider place keeps the links that it is blamed for."""
    for node in situation.of_nodes("liveness", link.nodes) if can_follow(link) else ():
        if node.state == LivenessState.CUT_OFF:
            is_cause = place.scope == "pair" and abs(link.began - node.detected_at) <= _NOTICED_LATER_S
        else:
            is_own = place.scope == "pair" or situation.scopes.contains(place, node.subject)
            is_earlier = link.began < node.started_at and node.state != LivenessState.CLONED
            is_cause = is_earlier and (is_own or not _has_reported(situation, node))
        # A machine that is going down may lose one path minutes before the other.
        if is_cause and _failed_with(
            situation, link, node, SIMULTANEOUS_S if place.scope == "node" else _NOTICED_LATER_S
        ):
            yield node, "silent node"


def _failed_with(situation: FaultSituation, effect: Trouble, node: Trouble, lead_s: float = _NOTICED_LATER_S) -> bool:
    """Return whether `effect` began late enough. A fault from before an agent's shutdown was not caused by it."""
    is_stopped = node.state == LivenessState.OFFLINE and _has_reported(situation, node)
    return effect.began >= node.started_at - (0.0 if is_stopped else lead_s)


def _has_reported(situation: FaultSituation, node: Trouble) -> bool:
    """Return whether the node has reported to this controller. Otherwise, it is unknown when the node fell silent."""
    state = situation.fleet.nodes.get(node.subject)
    return state is not None and state.report_at is not None


# --- machines --------------------------------------------------------------------------------------------------------


def _of_machine(situation: FaultSituation, trouble: Trouble, place_of: PlaceOf) -> Parents:
    """An incident that an operator has answered takes no new consequence, which would otherwise go unnoticed."""
    own = situation.blame_of.get(trouble.key)
    if own is not None and own.is_answered and situation.is_root(trouble):
        return
    if row_of(trouble.key[0]).needs_network:
        links = situation.links_of(situation.fleet.pairs_of(trouble.subject))
        lost = [each for each in links if each.rated.traffic is PairTraffic.LOST and each.rated.is_outage]
        lost.sort(key=lambda each: (not each.rated.in_use, -each.rated.since))
        yield from _in_time(trouble, lost[:1], "bad path")
    for cause, because in _machine_candidates(situation, trouble, place_of):
        blame = situation.blame_of.get(cause.key)
        # The result of a repair is sent even for an acknowledged incident.
        is_repairing = trouble.state != BROKEN_TAILSCALE and trouble.subject in awaiting_restart(cause.facts)
        if blame is None or blame is own or not blame.is_answered or (is_repairing and not blame.is_resolved):
            yield cause, because


def _machine_candidates(situation: FaultSituation, trouble: Trouble, place_of: PlaceOf) -> Parents:
    name = trouble.subject
    if machine_causes.is_heat(trouble):
        yield from _in_time(trouble, situation.of_nodes("load", [name]), "load")
    yield from (
        (each, "machine fault") for each in situation.of_machine(name) if machine_causes.can_cause(each, trouble)
    )
    lost = machine_causes.lost_nodes(trouble)
    yield from _in_time(trouble, situation.of_nodes("liveness", lost), "silent node")
    yield from _in_time(trouble, situation.of_nodes("kubelet", lost), "machine fault")
    node, pairs = situation.fleet.nodes.get(name), situation.fleet.pairs_of(name)
    if trouble.state == BROKEN_TAILSCALE and node and node.report and node.report.tailscale:
        for link in situation.links_of(pairs, node.report.tailscale.path):
            is_own = (place := place_of(link)) is not None and name in place.parts
            if is_own and machine_causes.has_cut_link(trouble, link):
                yield link, "bad path"
    if machine_causes.may_follow_tailscaled(trouble):
        links = situation.links_of(pairs)
        yield from ((link, "bad path") for link in links if machine_causes.follows_tailscaled(link, trouble))


# --- load and etcd ---------------------------------------------------------------------------------------------------


def _of_load(situation: FaultSituation, load: Trouble) -> Parents:
    """Yield the earlier troubles of etcd and of the node's links, unless the load comes from unrelated processes."""
    facts = load.facts if isinstance(load.facts, LoadFacts) else None
    processes = facts.takers if facts else ()
    is_cluster_work = any(map(_CLUSTER_PROCESSES.fullmatch, processes)) or bool(facts and "retransmits" in facts.kinds)
    if (processes and not is_cluster_work) or situation.is_root(load):
        return
    causes = situation.of_nodes("quorum", [situation.fleet.config.fleet]) if load.subject in situation.members else []
    causes += situation.links_of(situation.fleet.pairs_of(load.subject)) if is_cluster_work else ()
    min_lead_s = 0.0 if is_cluster_work else _LONG_BEFORE_S
    for cause in sorted(causes, key=lambda each: (each.started_at, each.key)):
        is_earlier = min_lead_s <= load.started_at - cause.started_at <= _AFTER_EFFECT_S
        if is_earlier and not cause.has_busy_end and _is_serious(situation, cause, load.detected_at):
            yield cause, "extra work"


def is_newly_damaged(situation: FaultSituation, quorum: Trouble) -> bool:
    """Return whether the quorum has just changed its state, or a member is known to have run out of memory."""
    is_killed = isinstance(quorum.facts, QuorumFacts) and bool(quorum.facts.oom_killed)
    return is_killed or situation.now - quorum.detected_at <= _QUORUM_SETTLE_S


def _of_quorum(situation: FaultSituation, quorum: Trouble) -> Parents:
    """Yield the troubles of the missing members, or of all members if none is missing or the leader keeps changing.

    1. Recent troubles come before a member that has been silent for a long time.
    2. If the quorum has changed state before, troubles that began after that earlier change come first.
    3. Dead nodes come before links and load.
    4. Earlier troubles come before later ones.

    Nothing else can cause an etcd alarm or a certificate problem.
    """
    facts = quorum.facts if isinstance(quorum.facts, QuorumFacts) else None
    if facts and facts.alone:
        return
    missing = situation.missing if quorum.state != "churning" else frozenset()
    stoppers = [each for node in missing for each in situation.of_machine(node) if machine_causes.can_stop_etcd(each)]
    if situation.is_root(quorum) and not is_newly_damaged(situation, quorum):
        # A machine's fault, such as a restart loop of k3s, takes minutes to find, and is dated back.
        if len(missing) == 1 and not situation.blame_of[quorum.key].is_answered:
            together = (each for each in stoppers if abs(each.started_at - quorum.started_at) <= _AFTER_EFFECT_S)
            yield from ((each, "etcd member") for each in together)
        return
    concerned = (missing or situation.members) & situation.members
    troubles = [*situation.of_nodes("liveness", concerned), *situation.of_nodes("load", concerned), *stoppers]
    pairs = (pair for pair in combinations(sorted(situation.members), 2) if not concerned.isdisjoint(pair))
    # A link that nobody can probe now may have recovered long ago.
    links = (link for link in situation.links_of(pairs) if link.measured)
    troubles += (link for link in links if _is_serious(situation, link, quorum.detected_at))
    earliest = quorum.detected_at - _AFTER_EFFECT_S
    # Each candidate comes with whether it is recent, and whether its member is dead.
    candidates = [(each, each.started_at >= earliest, each.key[0] == "liveness") for each in troubles]
    for node in facts.oom_killed if facts else ():
        candidates += [
            (each, True, True) for each in situation.of_machine(node) if machine_causes.is_out_of_memory(each)
        ]
    ranked = sorted(
        (not is_recent, each.started_at <= quorum.previous_detected_at, not is_dead, each.started_at, each.key)
        for each, is_recent, is_dead in candidates
        if is_recent or is_dead
    )
    # High load on the surviving members is expected when others are dead. Nor does it show why a member was stopped.
    has_failure = bool(facts and facts.stopped) or any(key[0] in ("liveness", "machine") for *_, key in ranked)
    yield from (
        (situation.troubles[key], "etcd member") for *_, key in ranked if not (has_failure and key[0] == "load")
    )


def _is_serious(situation: FaultSituation, trouble: Trouble, at: float) -> bool:
    """Return false for a slow or lossy link that carries no traffic, and has not carried any shortly before `at`."""
    if trouble.key[0] != "link" or trouble.state in UNUSABLE:
        return True
    pair, path = trouble.link
    intent = situation.failover.intent(situation.fleet, pair)
    is_harmless = trouble.state in _HARMLESS or trouble.because == "busy node"
    return not is_harmless and (path == intent.path or at - intent.since <= _AFTER_EFFECT_S)
