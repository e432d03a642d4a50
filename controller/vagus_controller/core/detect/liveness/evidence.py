"""Reads what the peers of a silent node know about it, and how long the node has been silent."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from vagus_controller.core.detect.liveness.facts import PathObservation, PeerObservation
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import ANSWER_S, LinkSeen, NodeState
from vagus_protocol.messages import Link, LinkState
from vagus_protocol.usability import ALIVE

# A silent node counts as alive if a peer got a reply from it within this many seconds plus two probe intervals. The
# intervals are added because a metered path is probed rarely.
_REACHED_WITHIN_S: Final = 5.0
# Once this many sites cannot reach a silent node, the node is declared down as soon as its report is late.
_MAX_WITNESSES: Final = 3
# Seconds that a node gets to return after a clean shutdown. An upgrade or a reboot takes less time than that.
OFFLINE_S: Final = 120.0
# An agent needs this many seconds after its probes have failed to get a first reply to its pings.
_FIRST_PING_S: Final = 4.0
# Later pings are up to 10 s apart.
_NEXT_PING_S: Final = 10.0 + _FIRST_PING_S
# Link states in which probes get no replies. Only replies matter for liveness. A reply proves that a machine is alive,
# even if the path cannot carry real traffic.
UNANSWERED: Final = (LinkState.DOWN, LinkState.SUSPECT)


def _witnesses(fleet: Fleet, node: str, now: float) -> list[NodeState]:
    """Return the reporting peers that judge the node. The cluster judges its own nodes for as long as it can."""
    peers = fleet.fresh_watchers(node, now)
    if monitoring.is_peripheral(fleet, node):
        return peers
    return [peer for peer in peers if not monitoring.is_peripheral(fleet, peer.name)] or peers


def check_peers(fleet: Fleet, node: str, now: float) -> tuple[bool | None, tuple[PeerObservation, ...]]:
    """Return whether any peer reaches `node`, and what each peer sees.

    Only peers that report on time are considered. The first value is None if their reports are inconclusive.
    """
    missed_at = fleet.nodes[node].missed_at
    observations = tuple(
        PeerObservation(peer.name, tuple(_path_observation(peer, seen, missed_at, now) for seen in links))
        for peer in _witnesses(fleet, node, now)
        if (links := peer.links_to(node))
    )
    current = [observation for witness in observations for observation in witness.paths if not observation.stale]
    if any(observation.answered_s is not None or observation.pinged_s is not None for observation in current):
        return True, observations
    states = {observation.state for observation in current}
    return False if states.isdisjoint(ALIVE) and not states.isdisjoint(UNANSWERED) else None, observations


def expects_ping_replies(fleet: Fleet, witness: str, node: str) -> bool:
    """Return whether `witness` pings `node` while the node's agent is silent, and the access rules let it."""
    state = fleet.nodes.get(node)
    if state is None:
        return True
    if is_new_witness(state, witness) and state.report is not None:
        # The node has not said what its rules allow this witness, so assume the worst that they allow any peer.
        return not any(link.refuses_probes for link in state.report.links)
    return not any(seen.link.refuses_probes for seen in state.links_to(witness))


def unable_to_ping(fleet: Fleet, node: str, now: float) -> list[str]:
    """Return the peers that cannot find out whether their traffic reaches a node whose agent is silent."""
    unanswered = (
        peer for peer in check_peers(fleet, node, now)[1] if all(each.pinged_s is None for each in peer.paths)
    )
    return [peer.name for peer in unanswered if not expects_ping_replies(fleet, peer.name, node)]


def has_tried_pings(fleet: Fleet, witness: str, node: str, links: list[Link]) -> bool:
    """Return whether the node's machine would have answered the witness' pings on `links` by now."""
    is_too_early = any(link.state in ALIVE or link.since_s < _FIRST_PING_S for link in links)
    return not (is_too_early or _has_just_returned(fleet.nodes[witness])) and expects_ping_replies(fleet, witness, node)


def _has_just_returned(witness: NodeState) -> bool:
    """Return whether the witness may have sent its latest pings while it was itself without a network."""
    return (witness.report_at or 0.0) - witness.returned_at < _NEXT_PING_S


def is_new_witness(state: NodeState, witness: str) -> bool:
    """Return whether the witness became the node's peer only after the node had gone silent."""
    return state.presence is not None and bool(state.presence.card) and state.offers(witness) is None


def unwitnessed_since(fleet: Fleet, node: str) -> float | None:
    """Return when a silent node missed its first report, if it got a witness only afterwards. Otherwise None."""
    state = fleet.nodes[node]
    if state.stopped_cleanly or not any(is_new_witness(state, name) for name in fleet.watchers(node)):
        return None
    return state.missed_at


def is_restarting(state: NodeState, now: float) -> bool:
    """Return whether the node's agent has shut down so recently that this may be an upgrade or a reboot."""
    return state.stopped_cleanly and state.presence_at is not None and now - state.presence_at < OFFLINE_S


def is_gone_after_shutdown(fleet: Fleet, state: NodeState, now: float) -> bool:
    """Return whether a node whose agent has shut down has had time to reboot, and answers no pings."""
    # A controller that has just connected does not know when the agent shut down, but the node's peers do.
    links = (seen.link for peer in _witnesses(fleet, state.name, now) for seen in peer.links_to(state.name))
    if is_restarting(state, now) and any(link.since_s < OFFLINE_S for link in links):
        return False
    reached, observations = check_peers(fleet, state.name, now)
    witnesses = (peer.name for peer in observations if not _has_just_returned(fleet.nodes[peer.name]))
    return reached is False and any(expects_ping_replies(fleet, name, state.name) for name in witnesses)


def _path_observation(peer: NodeState, seen: LinkSeen, missed_at: float | None, now: float) -> PathObservation:
    answered_s = reply_age(peer, seen, now) if seen.link.state in ALIVE else None
    stale = _is_stale(peer, seen, missed_at)
    return PathObservation(seen.link.path, seen.link.state, stale, answered_s, seen.link.pinged_s)


def _is_stale(witness: NodeState, seen: LinkSeen, missed_at: float | None) -> bool:
    """Return whether a rarely probed link got its last reply before the node's first missing report was due.

    Such an old reply does not show that the silent node is still alive.
    """
    every_s = witness.probe_interval_s(seen.link.path, seen.link) or 0.0
    if every_s <= _REACHED_WITHIN_S or seen.link.state not in ALIVE:
        return False
    return missed_at is not None and (seen.link.proven_s is None or seen.at - seen.link.proven_s < missed_at)


def reply_age(witness: NodeState, seen: LinkSeen, now: float) -> float | None:
    """Return how many seconds ago the node `witness` last got a reply on the link, or None if not recently."""
    if seen.link.proven_s is None:
        return None
    age = seen.link.proven_s + (now - seen.at)
    within = _REACHED_WITHIN_S + witness.hold_s + 2 * (witness.probe_interval_s(seen.link.path, seen.link) or 0.0)
    return age if age <= within else None


def silence_timeout(fleet: Fleet, state: NodeState, now: float) -> float:
    """Return how many seconds to wait for a silent node before judging it by its peers' probes.

    The longest wait is the configured silence timeout. Each site that cannot reach the node on any path shortens the
    wait. The shortest wait is the time after which a report counts as late, plus a second hold (see `silent_after`).
    """
    # Nodes that fail together lose their connections some seconds apart.
    spread_s = state.hold_s if state.silent_at == math.inf else ANSWER_S
    min_s = (fleet.late_after(state) + spread_s) * fleet.timeout_factor
    max_s = fleet.silent_after(state) * fleet.timeout_factor
    if state.lost_connection:
        # The broker has announced that the node's connection broke, by publishing the node's MQTT last will. The node
        # may still be alive, but there is no point in a long wait for its report.
        return min_s
    sites = set()
    for witness in _witnesses(fleet, state.name, now):
        links = [
            seen.link.state for seen in witness.links_to(state.name) if not _is_stale(witness, seen, state.missed_at)
        ]
        if any(link in ALIVE for link in links):
            return max_s
        if links and all(link in UNANSWERED for link in links):
            # Count each site only once, because peers at the same site may share a fault.
            sites.add(witness.site or witness.name)
    share = math.log(len(sites) + 1) / math.log(_MAX_WITNESSES + 1)
    return max(min_s, max_s - (max_s - min_s) * min(share, 1.0))


def unanswered_s(fleet: Fleet, state: NodeState, now: float) -> float:
    """Return for how long the answer of a node that reports rarely has been overdue, or a negative number."""
    return now - max(state.silent_at, (fleet.session_at or 0.0) + ANSWER_S)


def waited_since(fleet: Fleet, state: NodeState) -> float:
    """Return the time when the wait for the node's next report began.

    This is the time of the node's last message, or the time when the controller last connected to the broker, whichever
    is later.
    """
    return max(last_seen_at(state), fleet.session_at or 0.0)


def last_seen_at(state: NodeState) -> float:
    """Return the time of the node's last report, or of its presence message if it has not reported yet."""
    return (state.report_at if state.report_at is not None else state.presence_at) or 0.0


def last_sign(fleet: Fleet, node: NodeState) -> float:
    """Return when the node's agent last answered a probe, or announced its shutdown."""
    replies = (at - link.proven_s for at, link in links_to(fleet, node) if link.proven_s is not None)
    return max((node.presence_at or 0.0) * node.stopped_cleanly, max(replies, default=0.0))


def links_to(fleet: Fleet, node: NodeState) -> Iterator[tuple[float, Link]]:
    peers = (fleet.nodes[name] for name in fleet.watchers(node.name) if name in fleet.nodes)
    return ((seen.at, seen.link) for peer in peers for seen in peer.links_to(node.name))
