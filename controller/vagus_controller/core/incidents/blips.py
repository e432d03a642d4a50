"""Keeps brief outages (blips) from causing notifications, unless they keep coming back.

A fault of a node or a line is reported to a channel only after it has lasted for the channel's `wait_s`. The wait
starts again when the fault turns into an outage, or stops being one.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from vagus_controller.core.assessment.problem import NODE_CONDITIONS, FleetProblem, Key
from vagus_controller.core.assessment.rating import NOT_REPORTING
from vagus_controller.core.detect.liveness.detector import OFFLINE_S
from vagus_controller.core.detect.verdict import QuorumFacts
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.models.records import Severity, rank

# When a line is back, its tunnels and agents need up to this many seconds to reconnect. They are added to the wait.
_RECONNECT_S: Final = 15.0
# This many blips of one node or link within `WINDOW_S` seconds cause a warning.
_REPEATED: Final = 3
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


def full_wait_s(wait_s: float) -> float:
    return wait_s + min(wait_s, _RECONNECT_S)


def has_lasted(fault: IncidentFault, wait_s: float, now: float) -> bool:
    if not (wait_s and fault.can_be_blip):
        return True
    # After a stopped agent starts again, its links count as down until probes succeed. Wait for those probes before
    # sending a warning.
    is_reconnecting = fault.severity is not Severity.CRITICAL and now - fault.implied_at < min(wait_s, _RECONNECT_S)
    return fault.measured and not is_reconnecting and now - fault.rated_at >= full_wait_s(wait_s)


def is_waiting(report: IncidentReport, wait_s: float, now: float) -> bool:
    """Return whether all the faults that give the incident its severity may still turn out to be blips."""
    if not report.faults:
        return bool(wait_s) and report.can_be_blip
    if (
        report.severity is not Severity.CRITICAL
        and report.critical_at
        and now - report.critical_at < min(wait_s, _RECONNECT_S)
    ):
        # An outage has just ended, so give the remaining problems time to end too.
        return True
    if (
        wait_s
        and report.severity is not Severity.CRITICAL
        and any(each.state == "node down" for each in report.faults.values())
    ):
        # The node answers pings again. Within a minute, it is either back or has a stopped agent.
        return True
    stopped = (each for each in report.faults.values() if each.state == "offline")
    if (
        wait_s
        and report.severity is Severity.INFO
        and any(now - each.rated_at < OFFLINE_S + wait_s for each in stopped)
    ):
        # A stopped agent soon either returns or becomes a warning, which would cause a second notification.
        return True
    if wait_s and report.cause.kind == "link" and all(each.implied for each in report.faults.values()):
        # These links may have recovered, but cannot be probed until the agent at one end is back.
        return True
    worst = [fault for fault in report.faults.values() if rank(fault.severity) >= rank(report.severity)]
    return not any(has_lasted(fault, wait_s, now) for fault in [each for each in worst if not each.implied] or worst)


def repeated(report: IncidentReport, wait_s: float) -> dict[str, int]:
    """Return the incident's faults that have been too brief to report several times, and how many times."""
    counts = {key: sum(each < full_wait_s(wait_s) for each in lengths) for key, lengths in report.episodes.items()}
    return {key: number for key, number in counts.items() if number >= _REPEATED}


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
