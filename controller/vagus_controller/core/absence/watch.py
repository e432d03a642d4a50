"""Remembers how the controller's previous run ended, and decides when to explain the gap since then.

| previous run | this machine | result |
| --- | --- | --- |
| any | has the same boot ID | nothing |
| stopped cleanly | has rebooted | the home gets time to come up |
| just ended | has rebooted | the same, and one `Absence` |
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.absence import findings
from vagus_controller.core.absence.facts import Absence, Gap, SavedRun
from vagus_controller.core.absence.findings import StartClock
from vagus_controller.core.absence.startup import MAX_S, HomeStartup
from vagus_controller.core.clock import SET_S
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.line import LineIndicator
from vagus_controller.core.fleet.node import KnownNode

# Seconds that the nodes get to report after the controller has first reached its broker.
_LISTEN_S: Final = 60.0
# Seconds that NTP gets to set the clock once the home has the internet.
_NTP_S: Final = 120.0
# The longest wait for NTP, in seconds, while no notification could be delivered anyway.
_MAX_UNSENDABLE_S: Final = 6 * 3600.0
# For this many seconds after the start, a change of the clock corrects the absence.
_CORRECT_S: Final = 86_400.0


class AbsenceWatch:
    """`boot` is the boot ID of the controller's machine, or "" if that is unknown. `save` saves `run`."""

    def __init__(self, fleet: Fleet, boot: str, save: Callable[[], None], now: float) -> None:
        self.run = SavedRun(boot=boot)
        self._fleet = fleet
        self._save = save
        self._is_saved = not boot
        self.started = now
        self._startup: HomeStartup | None = None
        self._connected_at = math.inf
        # When the line was last down, and whether the owner's channels were out of reach without it.
        self._offline_at, self._cannot_send = now, False
        self._first_offset: float | None = None
        # Whether the machine has rebooted since the previous run, and its clock has not been set since.
        self._may_lag = False
        # The explained gap, its explanation, and the clock at that time.
        self._explained: tuple[Gap, Absence, StartClock] | None = None

    def restore(self, previous: SavedRun, nodes: Mapping[str, KnownNode], ran_at: float | None) -> None:
        """Compare this run with the previous one, which knew `nodes` and is known to have run until `ran_at`."""
        if not (previous.boot and self.run.boot):
            return
        gap, has_rebooted = previous.gap, previous.boot != self.run.boot
        before = Gap(
            host=next((name for name, node in nodes.items() if node.boot_id == previous.boot), self._fleet.config.name),
            began_at=ran_at or 0.0,
            last_ran_at=ran_at or 0.0,
            boots={name: node.boot_id for name, node in nodes.items() if node.boot_id},
            silent=frozenset(name for name, node in nodes.items() if node.reported_at or not node.boot_id),
        )
        if has_rebooted and not previous.has_stopped and ran_at is not None:
            gap = before if gap is None else replace(gap, times=gap.times + 1, last_ran_at=ran_at)
        self.run, self._may_lag = replace(self.run, gap=gap), has_rebooted
        if has_rebooted or gap is not None:
            self._startup = HomeStartup(self._fleet, gap or before, self.started)
            self._fleet.has_missed_boots = True

    def on_restored_from_backup(self) -> None:
        """Forget the gap, because a backup always looks like a run that has just ended."""
        self.run, self._startup, self._fleet.has_missed_boots = replace(self.run, gap=None), None, False

    def on_restored_problems(self, verdicts: Iterable[Verdict]) -> None:
        if self._startup is not None:
            self._startup.on_restored(verdicts)

    def on_clock_set(self, by_s: float) -> float:
        """Return the seconds of downtime that the clock had missed, because it stood still without power."""
        may_lag, self._may_lag = self._may_lag, False
        return max(by_s, 0.0) * may_lag

    def on_stop(self) -> None:
        self.run = replace(self.run, has_stopped=True)
        if self.run.boot:
            # Do not wait for the last save, because systemd kills a controller that takes too long to stop.
            self._save()

    def excuses(self, verdict: Verdict) -> bool:
        return self._startup is not None and self._startup.excuses(verdict)

    def tick(self, now: float, wall: float, *, is_holding: bool) -> Absence | None:
        """Return the absence once it can be explained, and again whenever the clock is set afterwards.

        `is_holding` is true while any verdict is held back.
        """
        if not self._is_saved:
            # Save a new run. Also save that its gap is explained, but only now that the incident has been saved.
            self._is_saved = True
            self._save()
        if self._startup is None and self.run.gap is None and self._explained is None:
            return None
        if self._first_offset is None:
            self._first_offset = wall - now
            if self.run.gap is not None:
                # The broker may have lost its retained messages, and with them the only trace of a node that stays off.
                self._fleet.recall(self.run.gap.boots.keys() - self.run.gap.silent)
        if self._fleet.connected:
            self._connected_at = min(self._connected_at, now)
        if self._fleet.line.is_down or self._fleet.line.is_in_doubt:
            self._offline_at = now
            self._cannot_send |= LineIndicator.SERVERS in self._fleet.line.failing
        if self._startup is not None:
            self._startup.update(self._offline_at, now)
            self._startup = self._startup if self._startup.is_needed else None
        is_starting = self._startup is not None and not self._startup.is_over
        clock = StartClock(self.started, self._first_offset, wall - now)
        if (gap := self.run.gap) is None:
            return self._corrected(clock, now)
        if now - self._connected_at < _LISTEN_S or (is_holding and is_starting):
            return None
        absence = findings.explain(gap, self._fleet, clock)
        if (absence.missing and is_starting) or (not absence.is_timed and self._awaits_ntp(now)):
            return None
        self.run, self._explained, self._is_saved = replace(self.run, gap=None), (gap, absence, clock), False
        return absence

    def _awaits_ntp(self, now: float) -> bool:
        limit_s = _MAX_UNSENDABLE_S if self._cannot_send else MAX_S
        return now - self._offline_at < _NTP_S and now - self.started < limit_s

    def _corrected(self, clock: StartClock, now: float) -> Absence | None:
        if self._explained is None or now - self.started > _CORRECT_S:
            self._explained = None
            return None
        gap, absence, earlier_clock = self._explained
        if abs(clock.offset - earlier_clock.offset) <= SET_S:
            return None
        if not absence.is_timed:
            absence = findings.retimed(absence, gap, earlier_clock, clock)
        self._explained = gap, absence, clock
        return absence
