"""Tracks the probes that await an echo, and tells their links when one is missed or lost."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from vagus_agent.links.budget import ProbeBudget
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.probed_peer import ProbedPeer
from vagus_protocol.probe import (
    Packet,
)

# A routine probe on which no failover waits gets this many extra seconds for its echo, and is repeated once before a
# burst starts. The first value is for a link with traffic, where a rise of the round trip must be noticed.
_PATIENCE_S, _IDLE_PATIENCE_S = 0.05, 0.3
# Seconds after which an unanswered probe is forgotten and counted as lost.
_FORGET_S: Final = 3.0


class _Outstanding(Struct):
    """A probe whose echo this node is waiting for."""

    link: LinkMonitor
    sent: float
    sent_us: int
    deadline: float
    idle: bool
    alarm: bool
    # True if this probe is repeated once before its loss starts a burst.
    patient: bool
    missed: bool = False
    # True for a probe of a cold link, whose loss proves nothing; see `sleep.py`.
    is_cold: bool = False
    # True once the timeout has been extended because this node's event loop was late, or its line was congested.
    extended: bool = False


class ProbesInFlight:
    def __init__(self, peers: Mapping[str, ProbedPeer], budget: ProbeBudget) -> None:
        self._peers, self._budget = peers, budget
        self.by_seq: dict[int, _Outstanding] = {}

    def add(self, link: LinkMonitor, seq: int, now: float, *, idle: bool, alarm: bool, hurried: bool) -> None:
        deadline = now + link.round_trip.timeout
        if patient := idle and not (alarm or hurried) and link.may_retry(now):
            deadline += _PATIENCE_S if link.in_use and link.carries else _IDLE_PATIENCE_S
        self.by_seq[seq] = _Outstanding(link, now, int(now * 1e6), deadline, idle, alarm, patient)

    def add_cold(self, link: LinkMonitor, seq: int, now: float) -> None:
        self.by_seq[seq] = _Outstanding(
            link,
            now,
            int(now * 1e6),
            now + _FORGET_S,
            idle=False,
            alarm=False,
            patient=False,
            missed=True,
            is_cold=True,
        )

    def pop_answered(self, link: LinkMonitor, echo: Packet) -> _Outstanding | None:
        probe = self.by_seq.get(echo.seq)
        return self.by_seq.pop(echo.seq) if probe and probe.link is link and probe.sent_us == echo.sent_us else None

    def keep_only(self, exists: Callable[[LinkMonitor], bool]) -> None:
        self.by_seq = {seq: probe for seq, probe in self.by_seq.items() if exists(probe.link)}

    def extend(self, now: float) -> None:
        """Restart each timeout, but only once, so that an event loop that is always late cannot hide a dead path."""
        for probe in self.by_seq.values():
            if not (probe.missed or probe.extended):
                probe.deadline, probe.extended = max(probe.deadline, now + probe.link.round_trip.timeout), True

    def expire(self, now: float) -> None:
        for seq in [seq for seq, probe in self.by_seq.items() if probe.deadline <= now]:
            self._expire(seq, now)

    def _expire(self, seq: int, now: float) -> None:
        probe = self.by_seq[seq]
        behind_s = self._peers[probe.link.peer].delay.allowance_s(now)
        if probe.missed:
            del self.by_seq[seq]
            if probe.idle:
                probe.link.on_lost(probe.sent, now)
        elif behind_s and (until := probe.sent + probe.link.round_trip.timeout + behind_s) > now:
            probe.deadline = until
        elif self._budget.is_congested(now) and not probe.extended and not (probe.link.in_use and probe.link.carries):
            probe.deadline, probe.extended = now + _IDLE_PATIENCE_S, True
        else:
            probe.missed, probe.deadline = True, probe.sent + _FORGET_S
            if probe.patient and probe.link.may_retry(now):
                probe.link.probe_after(0.0, now)
            elif not probe.link.predates_recovery(probe.sent):
                probe.link.on_timeout(now, idle=probe.idle, alarm=probe.alarm)
