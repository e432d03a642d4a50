"""Finds a majority of etcd's members that no agent can reach, but that may still be connected to each other.

When a home's line fails, its members keep their quorum on the LAN. The same is true of all remote members when the
controller's own line fails. From outside, that looks exactly like a power cut.
"""

from __future__ import annotations

from itertools import combinations
from typing import Final

from vagus_controller.core.detect.liveness.contact import missing_since
from vagus_controller.core.detect.liveness.evidence import has_tried_pings
from vagus_controller.core.detect.quorum.facts import Voter, VoterStatus
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState
from vagus_protocol.messages import LinkState

# A member counts as gone for this many seconds after the last report that shows it, which is about one boot.
_RETURN_S: Final = 60.0


def with_hidden_majority(fleet: Fleet, voters: list[Voter], now: float) -> list[Voter]:
    """Return the voters, with the status `OUT_OF_SIGHT` for the unreachable members of such a majority."""
    down = {voter.name for voter in voters if voter.status is VoterStatus.NODE_DOWN}
    if not down:
        return voters
    unseen = [each for each in voters if each.name in down or each.unreported or each.status is VoterStatus.AWAITED]
    states = [fleet.nodes[voter.node] for voter in unseen if voter.node is not None]
    separate = [{a.name, b.name} for a, b in combinations(states, 2) if _are_separate(fleet, a, b, now)]
    groups = map(set, combinations((voter.name for voter in unseen), len(voters) // 2 + 1))
    hidden = {name for group in groups if not any(pair <= group for pair in separate) for name in group & down}
    return [voter._replace(status=VoterStatus.OUT_OF_SIGHT) if voter.name in hidden else voter for voter in voters]


def _are_separate(fleet: Fleet, a: NodeState, b: NodeState, now: float) -> bool:
    """Return whether there is evidence that two silent members cannot reach each other."""
    last, other = sorted((a, b), key=lambda state: state.report_at or 0.0, reverse=True)
    # A report from before a reconnect to the broker says nothing about the time when the members fell silent.
    links = [seen.link for seen in last.links_to(other.name) if seen.at >= (fleet.session_at or 0.0)]
    is_unanswered = bool(links) and all(link.state is LinkState.DOWN and link.pinged_s is None for link in links)
    # That report expires, unless a neighbour of the other member would have noticed its return.
    is_valid = now - (last.report_at or 0.0) <= _RETURN_S or _has_reporting_neighbour(fleet, other, now)
    if (
        is_unanswered
        and is_valid
        and (not other.stopped_cleanly or has_tried_pings(fleet, last.name, other.name, links))
    ):
        return True
    # Members in different homes need their lines to reach each other.
    since = max(missing_since(fleet, a), missing_since(fleet, b))
    return fleet.homes.are_apart(a.name, b.name) and fleet.homes.had_uplink(since)


def _has_reporting_neighbour(fleet: Fleet, state: NodeState, now: float) -> bool:
    peers = (fleet.nodes[name] for name in fleet.watchers(state.name) if name in fleet.nodes)
    return any(fleet.is_fresh(peer, now) and not fleet.homes.are_apart(peer.name, state.name) for peer in peers)
