"""Dates outages, so that neither a gap in the evidence nor a brief respite restarts the wait for an alert."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.assessment.problem import FleetProblem, Key
from vagus_controller.core.assessment.traffic import ARRIVING, LOSING, PairImpact
from vagus_controller.core.detect.subject import as_link
from vagus_controller.core.fleet.fleet import Fleet, Pair

# An outage that returns within this many seconds counts as uninterrupted.
_RESPITE_S: Final = 10.0
# So does one that keeps returning within this many seconds while its problem lasts, as when every move is undone.
_RECURRING_S: Final = 120.0


class _LastOutage(NamedTuple):
    since: float
    seen_at: float
    # How many times in a row the outage has returned without the problem ending.
    returns: int


class OutageClocks:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        # When each pair began to lose traffic. Only traffic that is seen to arrive resets this clock.
        self._lost_since: dict[Pair, float] = {}
        self._last: dict[Key, _LastOutage] = {}

    def date(
        self,
        problems: dict[Key, FleetProblem],
        previous: Mapping[Key, FleetProblem],
        impacts: Mapping[Pair, PairImpact],
        now: float,
    ) -> None:
        """Set `since` of each outage in `problems`. The traffic of a pair that is not in `impacts` arrives."""
        self._lost_since = {
            pair: self._lost_since.get(pair, now)
            for pair, impact in impacts.items()
            if impact.traffic in LOSING or (pair in self._lost_since and impact.traffic not in ARRIVING)
        }
        self._last = {key: last for key, last in self._last.items() if now - last.seen_at < _RECURRING_S}
        for key, problem in problems.items():
            if not problem.is_outage:
                continue
            since, returns = problem.since, 0
            if problem.traffic in LOSING and not problem.is_masked:
                since = min(since, self._lost_since[as_link(key[1]).pair])
            elif key[0] == "liveness" and (node := self._fleet.nodes.get(str(key[1]))) and node.stopped_cleanly:
                # The node's links were unseen while it had time to reboot, but its traffic was already lost.
                losses = filter(None, map(self._lost_since.get, self._fleet.pairs_of(node.name)))
                since = min(since, max(min(losses, default=since), node.presence_at or 0.0))
            if (last := self._last.get(key)) is not None:
                is_brief = now - last.seen_at < _RESPITE_S
                if key in previous:
                    returns = last.returns + (not previous[key].is_outage and not is_brief)
                since = min(since, last.since) if is_brief or returns >= 2 else since
            self._last[key] = _LastOutage(since, now, returns)
            if since != problem.since:
                problems[key] = replace(problem, since=since)
