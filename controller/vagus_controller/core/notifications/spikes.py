"""Prevents repeated notifications about load spikes that recur, such as a nightly backup.

A channel is notified the first time that a cause, such as a process, produces a spike on a node. Later spikes with the
same cause on the same node are "routine", and are not notified. A spike whose cause is not identified is never routine.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.incidents.spikes import RECURS_S, causes

# A spike with a known cause is still reported if the spike is unusually long. It must last `_DURATION_FACTOR` times as
# long as the longest spike reported so far, and at least `_MIN_LONG_SPIKE_S` seconds.
_DURATION_FACTOR: Final = 3.0
_MIN_LONG_SPIKE_S: Final = 1800.0
_MAX_KNOWN: Final = 10_000


class KnownSpike(NamedTuple):
    """The saved record that a channel was notified of load spikes with one cause (such as a process) on one node."""

    channel: str
    node: str
    cause: str
    age_s: float
    longest_s: float


class Spikes:
    def __init__(self, known: Iterable[KnownSpike] = (), now: float = 0.0) -> None:
        # Maps (channel, node, cause) to (time last seen, duration of the longest reported spike). The entry that was
        # seen least recently comes first.
        self._known = {
            (spike.channel, spike.node, spike.cause): (now - spike.age_s, spike.longest_s) for spike in known
        }

    def check(self, channel: str, report: IncidentReport, now: float, *, notified: bool) -> bool:
        """Learn from the incident, and return whether it is a routine spike that the channel need not hear of."""
        if report.cause.kind != "load" or report.state != "open":
            return False
        routine = not notified and self._is_routine(channel, report, now)
        if notified or routine:
            self._observe(channel, report, now, notified=notified)
        return routine

    def _is_routine(self, channel: str, report: IncidentReport, now: float) -> bool:
        return report.harmless and all(self._is_known(channel, fault, now) for fault in report.faults.values())

    def _is_known(self, channel: str, fault: IncidentFault, now: float) -> bool:
        fault_causes = _causes(fault)
        keys = [(channel, fault.subject, cause) for cause in fault_causes]
        known = [self._known[key] for key in keys if key in self._known]
        if not fault_causes:
            # The CPU is busy, but no single process is responsible. The node may be catching up on work that piled up
            # earlier in this spike. So if a known cause was seen on this node during the spike, treat the CPU load as
            # known too.
            of_node = (entry for key, entry in self._known.items() if key[:2] == (channel, fault.subject))
            known += [entry for entry in of_node if entry[0] >= fault.began]
        # After a controller restart, the cause of a spike is missing until the node reports again. Treat such a spike
        # as known in the meantime, so that the restart does not trigger a notification.
        return not fault.measured or any(
            now - seen <= RECURS_S and now - fault.began <= max(_DURATION_FACTOR * longest, _MIN_LONG_SPIKE_S)
            for seen, longest in known
        )

    def _observe(self, channel: str, report: IncidentReport, now: float, *, notified: bool) -> None:
        """Record that the causes of a spike were seen now.

        `notified` is true if the channel was notified of this spike. If it is false, no new cause is added, and the
        longest known duration stays the same. Otherwise a new or longer kind of spike could count as routine although
        nobody was ever notified of it.
        """
        for fault in report.faults.values():
            for cause in _causes(fault, include_all=notified):
                key = (channel, fault.subject, cause)
                if notified or key in self._known:
                    _, longest = self._known.pop(key, (now, 0.0))
                    self._known[key] = (now, max(longest, now - fault.began) if notified else longest)
        while len(self._known) > _MAX_KNOWN:
            del self._known[next(iter(self._known))]

    def snapshot(self, now: float) -> list[KnownSpike]:
        spikes = (KnownSpike(*key, now - seen, longest) for key, (seen, longest) in self._known.items())
        return [spike for spike in spikes if spike.age_s <= RECURS_S]


def _causes(fault: IncidentFault, *, include_all: bool = False) -> tuple[str, ...]:
    """Return the causes under which a fault of a load spike is remembered, so that a repeat can be recognised.

    A hardware fault, such as overheating, is remembered by its own state, because it returns with each spike.
    """
    return (fault.grade,) if fault.kind == "machine" else causes(fault.facts, include_all=include_all)
