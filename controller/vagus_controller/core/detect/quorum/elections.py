"""Tells etcd's planned elections from unplanned ones, and keeps the likely causes of each.

An election is planned if a member restarts, reboots, joins or leaves at about the same time. Reports that show this,
or a stalled disk, can arrive before or after the election. Each election is kept for `WINDOW_S` seconds, in which
several make the quorum's state "churning". It then goes to the incidents, which count elections over days.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from vagus_controller.core.detect.quorum import members
from vagus_controller.core.detect.quorum.facts import EtcdTimers, QuorumCauses, StarvedMember, Voter, VoterStatus
from vagus_controller.core.fleet.fleet import Fleet

WINDOW_S: Final = 300.0
_CHURN_ELECTIONS: Final = 3
# A restart or a new fault explains the elections within this many seconds. A shortage of resources must be closer.
NEAR_S: Final = 60.0
_CAUSE_S: Final = 20.0
_MAX_ELECTIONS: Final = 1000
# A crash looks like a restart. A member that stops more often than this, in this many seconds, is taken to be crashing.
_PLANNED_STOPS, _STOPS_S = 2, 20 * 3600.0
# A node has just booted while its uptime is below this many seconds.
_BOOT_S: Final = 120.0
# Healthy SD cards have slow moments, so a past latency is a cause only from this many seconds.
_DISK_S: Final = 0.25


@dataclass(slots=True)
class Election:
    """`is_explained` is true if the owner learns of the election or its cause from an incident."""

    at: float
    causes: QuorumCauses
    is_explained: bool = False


@dataclass(slots=True)
class _MemberHistory:
    version: str = ""
    is_stopped: bool = False
    is_shut_down: bool = False
    stops: tuple[float, ...] = ()

    def observe(self, voter: Voter, now: float, *, is_shut_down: bool) -> bool:
        """Return whether the member has just stopped or started in a way that looks planned."""
        is_planned, self.is_shut_down = is_shut_down != self.is_shut_down, is_shut_down
        if voter.etcd is not None and voter.etcd.version:
            if self.version not in ("", voter.etcd.version):
                is_planned, self.stops = True, ()
            self.version = voter.etcd.version
        is_stopped = voter.status in (VoterStatus.GONE, VoterStatus.VACANT) and voter.absence != "stuck"
        if is_stopped and not self.is_stopped:
            self.stops = (*(at for at in self.stops[-_PLANNED_STOPS:] if now - at < _STOPS_S), now)
        elif not (self.is_stopped and voter.condition == "reads"):
            return is_planned
        self.is_stopped = is_stopped
        return is_planned or (len(self.stops) <= _PLANNED_STOPS and not voter.oom_killed)


class ElectionWatch:
    """`recent` holds the unplanned elections of the last `WINDOW_S` seconds, oldest first."""

    def __init__(self) -> None:
        self.recent: deque[Election] = deque(maxlen=_MAX_ELECTIONS)
        self._finished: deque[Election] = deque(maxlen=_MAX_ELECTIONS)
        self._members: dict[str, _MemberHistory] = {}
        self._planned_at = -math.inf
        # When each shortage of the last `_CAUSE_S` seconds was last seen.
        self._starved: dict[StarvedMember, float] = {}
        self._observed_at = -math.inf

    def add(self, now: float) -> None:
        self.recent.append(Election(now, QuorumCauses()))

    @property
    def is_churning(self) -> bool:
        return len(self.recent) >= _CHURN_ELECTIONS

    def is_calm(self, now: float) -> bool:
        """Return whether there is no recent election, and no member was restarting or booting at `now`."""
        return not self.recent and self._planned_at < now

    def record_unchanged(self, now: float) -> None:
        """Record that the shortages which the last `observe` found are still present."""
        for each, at in self._starved.items():
            if at == self._observed_at:
                self._starved[each] = now
        self._observed_at = now

    def observe(self, fleet: Fleet, voters: Sequence[Voter], timers: EtcdTimers, now: float) -> None:
        self._observed_at = now
        if self._has_planned_change(fleet, voters, now):
            self._planned_at = now
        while self.recent and abs(self.recent[-1].at - self._planned_at) <= NEAR_S:
            if self.is_churning and self.recent[-1].at < now:
                # A member that stops after so many elections is their victim, not their cause.
                break
            self.recent.pop()
        while self.recent and now - self.recent[0].at >= WINDOW_S:
            self._finished.append(self.recent.popleft())
        nodes = sorted(voter.node for voter in voters if voter.node is not None)
        self._starved = {each: at for each, at in self._starved.items() if now - at <= _CAUSE_S}
        for each in members.find_starved_members(fleet, nodes, now):
            if each.resource != "disk" or each.value >= _DISK_S:
                self._starved[each] = now
        if self.recent and now - (latest := self.recent[-1]).at <= _CAUSE_S:
            blamed = latest.causes.blamed or tuple(members.find_blamed_links(fleet, nodes, timers, now))
            latest.causes = QuorumCauses(blamed, _worst((*latest.causes.starved, *self._starved)))

    def with_past_causes(self, current: QuorumCauses) -> QuorumCauses:
        """Add the shortages that members had during the recent elections."""
        past = (each for election in self.recent for each in election.causes.starved)
        return current._replace(starved=_worst((*past, *current.starved)))

    def unexplained(self, now: float) -> list[Election]:
        """Return the elections in the window that have no explanation, and are too old to turn out to be planned."""
        return [each for each in self.recent if not each.is_explained and now - each.at > NEAR_S]

    def pop_unexplained(self) -> list[Election]:
        """Return the elections that have left the window since the last call, and that no incident explains."""
        finished = [each for each in self._finished if not each.is_explained]
        self._finished.clear()
        return finished

    def _has_planned_change(self, fleet: Fleet, voters: Sequence[Voter], now: float) -> bool:
        previous = self._members
        self._members = {voter.name: previous.get(voter.name) or _MemberHistory() for voter in voters}
        is_planned = bool(previous) and previous.keys() != self._members.keys()
        for voter in voters:
            if (state := fleet.nodes.get(voter.node or "")) is None:
                continue
            is_planned |= self._members[voter.name].observe(voter, now, is_shut_down=state.stopped_cleanly)
            # The shutdown is not seen if the broker runs on that node. An unclean reboot is a fault of its own.
            system = state.report.system if state.report is not None and fleet.is_fresh(state, now) else None
            is_planned |= system is not None and 0.0 < system.uptime_s < _BOOT_S
        return is_planned


def _worst(shortages: Sequence[StarvedMember]) -> tuple[StarvedMember, ...]:
    """Return the worst value of each node's shortages, starting with the slowest disk."""
    worst: dict[tuple[str, str], StarvedMember] = {}
    for each in sorted(shortages, key=lambda each: (each.resource != "disk", -each.value)):
        worst.setdefault((each.node, each.resource), each)
    return tuple(worst.values())
