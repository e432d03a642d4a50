"""Finds the systemd units that have failed or keep restarting, and lists the active services and the timers.

The agent polls, because systemd's signals would wake it for every container, login and timer. No restart is missed
between two polls, because systemd counts them.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic, time
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.collectors import mounts, unit_lists
from vagus_agent.collectors.restarts import WINDOW_S, RestartHistory
from vagus_agent.collectors.systemd_bus import ListedUnit, SystemdBus
from vagus_agent.collectors.timers import TimerWatch
from vagus_agent.collectors.unit_aliases import AliasFinder
from vagus_protocol.messages import MAX_BROKEN_UNITS, ActiveServices, Report, Units
from vagus_protocol.units import is_watched
from vagus_runtime import threads

# Each poll reads the restart counter of one in this many healthy services. A higher value saves CPU time, but finds a
# restart loop later.
_SLICES: Final = 8
# A longer list of active services is not sent, because it could push the report over its size limit.
_MAX_LIST_BYTES: Final = 12_000
# Seconds that a new agent needs to find the slowest loop: three restarts that are 30 minutes apart.
_SLOWEST_LOOP_S: Final = 5700.0
# smartd exits with this status if the machine has no disk that supports SMART, like a Pi with an SD card.
_SMARTD_NO_DISKS: Final = 17
_SMARTD: Final = ("smartmontools.service", "smartd.service")
# These services change the root file system, which always fails if that is an overlay.
_NEED_REAL_ROOT: Final = ("systemd-remount-fs.service", "systemd-growfs-root.service")


class UnitProbe(Component):
    """Polls systemd. `latest` is None before the first poll, and on a machine without systemd."""

    def __init__(self, bus: SystemdBus, root: str = "/", timers: TimerWatch | None = None) -> None:
        self.latest: Units | None = None
        self._bus = bus
        self._root = root
        self._timers = timers
        self._aliases = AliasFinder(root)
        # This is the test of sd_booted(3).
        self.has_systemd = os.path.isdir("/run/systemd/system")
        self._polls = 0
        self._known = Units()
        self._failed: set[str] = set()
        self._restarts: dict[str, RestartHistory] = {}
        # The time of the first poll, and the services that have been starting or have had restarts ever since.
        self._began_at: float | None = None
        self._starting: set[str] = set()
        self._restarted: set[str] = set()
        # For each long list: its revision and its receivers, and the time, when it was last sent.
        self._sent: dict[str, tuple[object, float]] = {}
        self._wakeup = ticks.Wakeup()

    def check_soon(self) -> None:
        """Poll systemd ahead of schedule."""
        self._wakeup.set()

    async def run(self) -> None:
        while self.has_systemd:
            await threads.run("units", partial(self.poll, monotonic()))
            await self._wakeup.wait(periods.UNITS_S)
        await asyncio.Event().wait()

    async def stop(self) -> None:
        if self._timers is not None:
            await threads.run("save", partial(self._timers.close, time()))

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, units=self.latest)

    def without_repeats(self, report: Report, receivers: object, now: float) -> Report:
        return replace(report, units=self.for_report(receivers, now))

    def for_report(self, receivers: object, now: float) -> Units | None:
        """Return `latest`. Leave out each long list that the same `receivers` have recently got."""
        if (units := self.latest) is None or units.error:
            return units
        for field, revision in (("active", units.revision), ("timers", units.timers_revision)):
            sent, sent_at = self._sent.get(field, (None, -inf))
            if sent == (revision, receivers) and now - sent_at < periods.SERVICE_LIST_S:
                units = replace(units, **{field: None})
            else:
                self._sent[field] = (revision, receivers), now
        return units

    def poll(self, now: float) -> None:
        """Update `latest`. This call blocks."""
        try:
            self.latest = self._known = self._read(now)
        except OSError as error:
            self.latest = Units(error=str(error)[:300])

    def _read(self, now: float) -> Units:
        services = self._list(["active", "reloading", "activating", "deactivating"], ["*.service"])
        failed = {unit.name for unit in self._list(["failed"], []) if not self._has_nothing_to_do(unit)}
        states = dict.fromkeys(failed, "failed") | {unit.name: unit.state for unit in services}
        timers = self._timers.poll(states, monotonic(), time()) if self._timers is not None else None
        starting = {unit.name for unit in services if unit.state == "activating"}
        # A job that a timer starts again has not recovered until it succeeds.
        failed |= starting & self._failed
        ages = dict(self._find_loops(services, now))
        looping = set(ages)
        self._failed, known = failed, self._known
        listed_failed, omitted_failed = unit_lists.fit(failed, known.failed + known.more_failed)
        listed_loops, omitted_loops = unit_lists.fit(looping, known.restarting + known.more_restarting)
        aliases = self._aliases.aliases_of({*(unit.name for unit in services), *listed_failed})
        active = _active_services(services, aliases)
        return Units(
            failed=listed_failed[:MAX_BROKEN_UNITS],
            more_failed=listed_failed[MAX_BROKEN_UNITS:],
            restarting=listed_loops[:MAX_BROKEN_UNITS],
            more_restarting=listed_loops[MAX_BROKEN_UNITS:],
            restarting_s={name: ages[name] for name in listed_loops[:MAX_BROKEN_UNITS]},
            omitted=tuple(sorted(omitted_failed | omitted_loops)),
            undecided=unit_lists.fit(self._undecided(starting, looping, now), ())[0],
            revision=known.revision + (active != known.active),
            active=active,
            timers=timers,
            timers_revision=known.timers_revision + (timers != known.timers),
            omits_timers=self._timers is not None and self._timers.is_cut,
        )

    def _list(self, states: list[str], patterns: list[str]) -> list[ListedUnit]:
        return sorted(unit for unit in self._bus.list_units(states, patterns) if is_watched(unit.name))

    def _has_nothing_to_do(self, unit: ListedUnit) -> bool:
        """Return whether a service has failed only because it does not apply to this machine."""
        if unit.name in _SMARTD:
            return bool(self._bus.service_property(unit, "ExecMainStatus") == _SMARTD_NO_DISKS)
        if unit.name in _NEED_REAL_ROOT:
            table = mounts.parse_mountinfo(Path(self._root, "proc/self/mountinfo").read_text(errors="replace"))
            return "/" in table and table["/"].type == "overlay"
        return False

    def _undecided(self, starting: set[str], looping: set[str], now: float) -> set[str]:
        """Return the services that may still have a fault from before the agent restarted."""
        restarted = {name for name, history in self._restarts.items() if history.count} - looping
        if self._began_at is None:
            self._began_at, self._starting, self._restarted = now, starting, restarted
        self._starting &= starting
        self._restarted = self._restarted & restarted if now - self._began_at < WINDOW_S else set()
        suspects = {name for name, history in self._restarts.items() if history.has_recent_restart} - looping
        return self._starting | self._restarted | (suspects if now - self._began_at < _SLOWEST_LOOP_S else set())

    def _find_loops(self, services: list[ListedUnit], now: float) -> Iterator[tuple[str, float]]:
        """Yield each service that is in a restart loop, with the loop's age in seconds."""
        self._polls += 1
        histories = {}
        for index, unit in enumerate(unit for unit in services if unit.substate != "exited"):
            history = self._restarts.get(unit.name)
            if history is None or self._restarts_by_design(unit):
                history = RestartHistory(self._bus.service_property(unit, "NRestarts"))
            elif history.has_recent_restart or unit.state != "active" or (index + self._polls) % _SLICES == 0:
                history.observe(self._bus.service_property(unit, "NRestarts"), now)
            histories[unit.name] = history
            if history.looping_since is not None:
                yield unit.name, float(round(now - history.looping_since))
        self._restarts = histories

    def _restarts_by_design(self, unit: ListedUnit) -> bool:
        """Return whether the service has finished without an error, and uses `Restart=always` in place of a timer."""
        if unit.substate != "auto-restart" or self._bus.service_property(unit, "Result") != "success":
            return False
        # A start resets the result to "success", so check that the service has not started since it was listed.
        return bool(self._bus.service_property(unit, "ExecMainCode") == os.CLD_EXITED)


def _active_services(services: list[ListedUnit], aliases: dict[str, str]) -> ActiveServices | None:
    active = [unit for unit in services if unit.state in ("active", "reloading")]
    if sum(len(unit.name) for unit in active) > _MAX_LIST_BYTES:
        return None
    return ActiveServices(
        running=tuple(unit.name for unit in active if unit.substate != "exited"),
        exited=tuple(unit.name for unit in active if unit.substate == "exited"),
        aliases=aliases,
    )
