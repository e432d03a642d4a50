"""Recognises and remembers brief outages (blips)."""

from __future__ import annotations

from collections import deque
from typing import Final

from vagus_controller.core.assessment.problem import NODE_CONDITIONS, FleetProblem, Key
from vagus_controller.core.assessment.rating import NOT_REPORTING
from vagus_controller.core.detect.verdict import QuorumFacts

WINDOW_S: Final = 3600.0
# A recovering path often fails once more. Failures that begin within this many seconds count as one blip.
_SAME_BLIP_S: Final = 45.0
_MAX_REMEMBERED: Final = 20


def can_be_blip(problem: FleetProblem) -> bool:
    """Return whether a reconnecting router or a restart can cause this problem for a moment."""
    verdict, facts = problem.verdict, problem.verdict.facts
    if verdict.kind == "quorum":
        is_definite = isinstance(facts, QuorumFacts) and (facts.finding_leads or bool(facts.oom_killed))
        return not (problem.is_outage or is_definite or verdict.state == "churning")
    if verdict.kind == "liveness":
        return verdict.state in NOT_REPORTING
    return verdict.kind in ("controller", "link", "stuck", *NODE_CONDITIONS) and verdict.state != "unfit"


class Episodes:
    """Remembers when each node and link has recently failed, and for how long."""

    def __init__(self) -> None:
        # Each episode is (start, length). The key that was changed longest ago comes first.
        self._episodes: dict[Key, deque[tuple[float, float]]] = {}

    def add(self, key: Key, started_at: float, now: float) -> None:
        episodes = self._episodes[key] = self._episodes.pop(key, deque(maxlen=_MAX_REMEMBERED))
        length_s = now - started_at
        if episodes and (started_at - episodes[-1][0] < _SAME_BLIP_S or started_at - sum(episodes[-1]) < 1.0):
            started_at, before_s = episodes.pop()
            length_s = max(length_s, before_s)
        episodes.append((started_at, length_s))
        while now - sum(self._episodes[oldest := next(iter(self._episodes))][-1]) > WINDOW_S and oldest != key:
            del self._episodes[oldest]

    def lengths(self, key: Key, now: float) -> tuple[float, ...]:
        return tuple(length_s for at, length_s in self._episodes.get(key, ()) if now - at <= WINDOW_S)
