"""Decides whether the traffic between two nodes arrives.

A dead link does not answer that question. The traffic may use another path, and a link to a stopped agent looks dead
although the kernel still carries its traffic.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from vagus_controller.core.assessment.problem import Key, PairTraffic
from vagus_controller.core.detect.link.status import ANSWERING, DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.liveness.evidence import expects_ping_replies, has_tried_pings
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.access import locking_ends
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import AgentGap
from vagus_controller.core.fleet.unprotected import UnprotectedAt, lost_in_a_move
from vagus_controller.core.skipping import Results
from vagus_protocol.usability import ALIVE

# A failover normally takes about a second. After this many seconds on a dead path, the traffic counts as lost.
_FAILOVER_S: Final = 10.0
LOSING: Final = (PairTraffic.LOST, PairTraffic.PARTLY_LOST)
ARRIVING: Final = (PairTraffic.FLOWS, PairTraffic.IDLE)


class PairImpact(NamedTuple):
    traffic: PairTraffic
    paths_in_use: frozenset[str]
    cut_by_move: tuple[UnprotectedAt, ...]
    is_witness_pair: bool = False


class PairImpacts:
    """Measures the traffic of pairs, and skips those whose inputs have not changed (see `core/skipping.py`)."""

    def __init__(self, fleet: Fleet, failover: FailoverPolicy) -> None:
        self._fleet = fleet
        self._failover = failover
        self._results: Results[Pair, PairImpact] = Results()

    def measure(self, verdicts: Mapping[Key, Verdict], pair: Pair, now: float) -> PairImpact:
        """Return the state of the pair's traffic. A link that is missing from `verdicts` is up."""
        fleet, failover, (a, b) = self._fleet, self._failover, pair
        links = {path: verdicts.get(("link", LinkId((a, b), path))) for path in fleet.paths_of(pair)}
        may_move = failover.waiting(pair) is None
        inputs = fleet.inputs_of(pair), links, failover.intents.get(pair), may_move
        impact = self._results.get(pair, inputs, now)
        if impact is None:
            in_use = paths_in_use(fleet, failover, pair, now)
            traffic = _by_pings(fleet, pair, in_use, now) or _by_probes(links, in_use, may_move, now)
            if locking_ends(fleet, pair) and any(each and each.state in DEAD for each in links.values()):
                # The probes pass on the backup, but nothing else does.
                traffic = PairTraffic.LOST
            is_failing = traffic in (PairTraffic.LOST, PairTraffic.PARTLY_LOST)
            is_witness_pair = monitoring.is_witness_pair(fleet, pair)
            if is_failing and is_witness_pair and monitoring.has_traffic(fleet, pair) is False:
                traffic = PairTraffic.IDLE
            impact = PairImpact(traffic, in_use, cut_by_move(fleet, pair, in_use), is_witness_pair)
            until = min(fleet.fresh_until(pair, now), fleet.links_current_until(pair, now))
            self._results.keep(pair, inputs, now if traffic is PairTraffic.MOVING else until, impact)
        return impact

    def prune(self) -> None:
        self._results.retain(self._fleet.has)


def paths_in_use(fleet: Fleet, failover: FailoverPolicy, pair: Pair, now: float) -> frozenset[str]:
    """Return the paths that the reporting nodes' kernels use, or the assigned path if neither node has said."""
    observed = frozenset(
        state.observed.paths.get(peer, "")
        for node, peer in (pair, pair[::-1])
        if (state := fleet.nodes.get(node)) is not None and state.observed is not None and fleet.is_fresh(state, now)
    )
    return observed.intersection(fleet.paths_of(pair)) or frozenset([failover.intent(fleet, pair).path])


def cut_by_move(fleet: Fleet, pair: Pair, in_use: frozenset[str]) -> tuple[UnprotectedAt, ...]:
    """Return the forwarded traffic that is lost because the pair is not on its primary path."""
    if in_use.issubset(fleet.paths_of(pair)[:1]):
        return ()
    return tuple(each for each in lost_in_a_move(fleet, pair) if each.finding.path in ("", *in_use))


def _by_pings(fleet: Fleet, pair: Pair, in_use: frozenset[str], now: float) -> PairTraffic | None:
    """Judge a pair that lacks an agent. Return None if the probes decide instead."""
    paths = fleet.paths_of(pair)
    views = {
        (node, peer): links
        for node, peer in (pair, pair[::-1])
        if (links := [seen.link for path in paths if (seen := fleet.current_link(node, peer, path, now)) is not None])
    }
    if not views:
        return PairTraffic.UNKNOWN
    if any(link.pinged_s is not None and link.path in in_use for links in views.values() for link in links):
        return PairTraffic.FLOWS
    if len(views) == 2:
        return None
    [((node, peer), links)] = views.items()
    if peer in fleet.nodes and fleet.nodes[peer].agent_gap in (AgentGap.RESTARTING, AgentGap.MISSING):
        return PairTraffic.LOST if has_tried_pings(fleet, node, peer, links) else PairTraffic.UNKNOWN
    if any(link.state in ALIVE for link in links) or expects_ping_replies(fleet, node, peer):
        return None
    return PairTraffic.UNKNOWN


def _by_probes(links: Mapping[str, Verdict | None], in_use: frozenset[str], may_move: bool, now: float) -> PairTraffic:
    states = {path: Condition.UP if verdict is None else verdict.state for path, verdict in links.items()}
    used = {states.get(path, Condition.UNKNOWN) for path in in_use}
    if not used.isdisjoint(DEAD):
        has_standby = any(state in ANSWERING for state in states.values())
        failed_at = min(verdict.since for path in in_use if (verdict := links.get(path)) and verdict.state in DEAD)
        return PairTraffic.MOVING if may_move and has_standby and now - failed_at < _FAILOVER_S else PairTraffic.LOST
    if not used.isdisjoint(UNUSABLE) or Condition.DIVERTED in states.values():
        return PairTraffic.PARTLY_LOST
    return PairTraffic.FLOWS if used <= ANSWERING else PairTraffic.UNKNOWN
