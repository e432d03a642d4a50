"""Prevents repeated notifications about load spikes that recur, such as a nightly backup.

A channel is notified the first time that a cause, such as a process, produces a spike on a node. Later spikes with the
same cause on the same node are "routine", and are not notified. A spike whose cause is not identified is never routine.
A spike that a short period of CPU steal explains is routine from the first time.
"""

from __future__ import annotations

from itertools import product
from typing import Final

from vagus_controller.core.detect.load.steal import MAX_EPISODE_S, StolenLoad
from vagus_controller.core.detect.verdict import LoadFacts
from vagus_controller.core.incidents.occurrences import Occurrence, Occurrences
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.incidents.spikes import RECURS_S, causes, spike_key
from vagus_controller.core.notifications.holds_text import HoldReason

# A spike with a known cause is still reported if the spike is unusually long. It must last `_DURATION_FACTOR` times as
# long as the longest spike reported so far, and at least `_MIN_LONG_SPIKE_S` seconds.
_DURATION_FACTOR: Final = 3.0
_MIN_LONG_SPIKE_S: Final = 1800.0
# So is a spike whose load is this many times the highest one reported so far.
_LOAD_FACTOR: Final = 2.0


class Spikes:
    """Compares a spike with those that each channel was notified of, which are kept in the memory of occurrences."""

    def __init__(self, occurrences: Occurrences) -> None:
        self._occurrences = occurrences

    def check(self, channel: str, report: IncidentReport, now: float, *, notified: bool) -> HoldReason | None:
        """Learn from the incident. If it is a routine spike, return why the channel need not hear of it."""
        if report.cause.kind != "load" or report.state != "open":
            return None
        routine = not notified and self._is_routine(channel, report, now)
        if notified or routine:
            self._observe(channel, report, now, notified=notified)
        for trouble, cause in product(report.troubles, report.spike_causes) if notified else ():
            self._occurrences.forget(_repeats_key(channel, trouble.subject, cause))
        for fault in report.faults.values() if routine else ():
            for cause in causes(fault.facts):
                self._occurrences.add(_repeats_key(channel, fault.subject, cause), Occurrence(fault.began, now))
        reason = HoldReason.STOLEN_CPU if "steal" in report.spike_causes else HoldReason.ROUTINE_SPIKE
        return reason if routine else None

    def _is_routine(self, channel: str, report: IncidentReport, now: float) -> bool:
        is_harmless = report.harmless and not report.recurring
        return is_harmless and all(self._is_known(channel, report, fault, now) for fault in report.faults.values())

    def _is_known(self, channel: str, report: IncidentReport, fault: IncidentFault, now: float) -> bool:
        if isinstance(fault.facts, StolenLoad) and now - fault.began < MAX_EPISODE_S:
            return True
        # If the CPU is busy but no single process is responsible, the node may be catching up on work that piled up
        # earlier in this spike. So use the causes that the incident has had.
        keys = (spike_key(channel, fault.subject, cause) for cause in _causes(fault) or report.spike_causes)
        known = [each for key in keys for each in self._occurrences.get(key, now).latest]
        is_long = all(now - fault.began > max(_DURATION_FACTOR * each.lasted_s, _MIN_LONG_SPIKE_S) for each in known)
        is_high = 0 < _LOAD_FACTOR * max((each.level for each in known), default=0.0) <= _level(fault)
        repeats = (_repeats_key(channel, fault.subject, cause) for cause in causes(fault.facts))
        is_frequent = any(self._occurrences.get(key, now).worsenings for key in repeats)
        # After a controller restart, the cause of a spike is missing until the node reports again. Treat such a spike
        # as known in the meantime, so that the restart does not trigger a notification.
        return not fault.measured or not (is_long or is_high or is_frequent)

    def _observe(self, channel: str, report: IncidentReport, now: float, *, notified: bool) -> None:
        """Record that the causes of a spike were seen now.

        `notified` is true if the channel was notified of this spike. If it is false, no new cause is added, and the
        longest known duration stays the same. Otherwise a new or longer kind of spike could count as routine although
        nobody was ever notified of it.
        """
        for fault in report.faults.values():
            for cause in _causes(fault, include_all=notified):
                key = spike_key(channel, fault.subject, cause)
                known = self._occurrences.get(key, now).latest
                # A migrated spike has no level, and learns it from its next repeat.
                if notified or (known and not known[-1].level and _level(fault)):
                    self._occurrences.add(key, Occurrence(fault.began, now, level=_level(fault)), RECURS_S)
                elif known:
                    self._occurrences.keep(key, now + RECURS_S)


def _repeats_key(channel: str, node: str, cause: str) -> str:
    """Return the key of the routine repeats since the channel's last notification."""
    return f"repeats|{spike_key(channel, node, cause)}"


def _level(fault: IncidentFault) -> float:
    return fault.facts.per_core if isinstance(fault.facts, LoadFacts) else 0.0


def _causes(fault: IncidentFault, *, include_all: bool = False) -> tuple[str, ...]:
    """Return the causes under which a fault of a load spike is remembered, so that a repeat can be recognised.

    A hardware fault, such as overheating, is remembered by its own state, because it returns with each spike.
    """
    return (fault.grade,) if fault.kind == "machine" else causes(fault.facts, include_all=include_all)
