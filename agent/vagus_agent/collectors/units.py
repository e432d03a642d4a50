"""Finds the systemd units that have failed or keep restarting, and lists the active services.

The agent polls, because systemd's signals would wake it for every container, login and timer. No restart is missed
between two polls, because systemd counts them.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Iterator
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_agent.collectors.restarts import RestartHistory
from vagus_agent.collectors.systemd_bus import ListedUnit, SystemdBus
from vagus_agent.schedule import periods, ticks
from vagus_protocol.messages import MAX_BROKEN_UNITS, ActiveServices, Units
from vagus_runtime import threads

# Units that exist for one login, connection, command, container or health check, and the kernel's own mounts.
_SHORT_LIVED: Final = re.compile(
    r"(user|user-runtime-dir|(\w+-)?getty|sshd?|systemd-coredump|vagus-netmap)@|console-getty\.|run-[a-z][0-9a-f]+[-.]"
    r"|[0-9a-f]{64}|.*\.scope$|(run|sys|proc|dev|snap|var-lib-(docker|kubelet|containers))-.*mount$"
)
# Each poll reads the restart counter of one in this many healthy services. A higher value saves CPU time, but finds a
# restart loop later.
_SLICES: Final = 8
# A longer list of active services is not sent, because it could push the report over its size limit.
_MAX_LIST_BYTES: Final = 12_000


class UnitProbe:
    """Polls systemd. `latest` is None before the first poll, and on a machine without systemd."""

    def __init__(self, bus: SystemdBus) -> None:
        self.latest: Units | None = None
        self._bus = bus
        # This is the test of sd_booted(3).
        self._has_systemd = os.path.isdir("/run/systemd/system")
        self._polls = 0
        self._known = Units()
        self._restarts: dict[str, RestartHistory] = {}
        self._sent: object = None
        self._sent_at = -inf

    async def run(self) -> None:
        while self._has_systemd:
            await threads.run("units", partial(self.poll, monotonic()))
            await ticks.sleep(periods.UNITS_S)
        await asyncio.Event().wait()

    def for_report(self, receivers: object, now: float) -> Units | None:
        """Return `latest`. Leave out the active services if the same `receivers` have recently got the same list."""
        units = self.latest
        if units is None or units.active is None:
            return units
        if self._sent == (units.revision, receivers) and now - self._sent_at < periods.SERVICE_LIST_S:
            return replace(units, active=None)
        self._sent, self._sent_at = (units.revision, receivers), now
        return units

    def poll(self, now: float) -> None:
        """Update `latest`. This call blocks."""
        try:
            self.latest = self._known = self._read(now)
        except OSError as error:
            self.latest = Units(error=str(error)[:300])

    def _read(self, now: float) -> Units:
        services = self._list(["active", "reloading", "activating", "deactivating"], ["*.service"])
        failed = [unit.name for unit in self._list(["failed"], [])]
        # A job that a timer starts again has not recovered until it succeeds.
        failed += [unit.name for unit in services if unit.state == "activating" and unit.name in self._known.failed]
        active = _active_services(services)
        return Units(
            failed=tuple(sorted(set(failed))[:MAX_BROKEN_UNITS]),
            restarting=tuple(self._find_loops(services, now))[:MAX_BROKEN_UNITS],
            revision=self._known.revision + (active != self._known.active),
            active=active,
        )

    def _list(self, states: list[str], patterns: list[str]) -> list[ListedUnit]:
        return sorted(unit for unit in self._bus.list_units(states, patterns) if not _SHORT_LIVED.match(unit.name))

    def _find_loops(self, services: list[ListedUnit], now: float) -> Iterator[str]:
        self._polls += 1
        histories = {}
        for index, unit in enumerate(unit for unit in services if unit.substate != "exited"):
            history = self._restarts.get(unit.name)
            if history is None or self._restarts_by_design(unit):
                history = RestartHistory(self._bus.service_property(unit, "NRestarts"))
            elif history.has_recent_restart or unit.state != "active" or (index + self._polls) % _SLICES == 0:
                history.observe(self._bus.service_property(unit, "NRestarts"), now)
            histories[unit.name] = history
            if history.is_looping:
                yield unit.name
        self._restarts = histories

    def _restarts_by_design(self, unit: ListedUnit) -> bool:
        """Return whether the service has finished without an error, and uses `Restart=always` in place of a timer."""
        if unit.substate != "auto-restart" or self._bus.service_property(unit, "Result") != "success":
            return False
        # A start resets the result to "success", so check that the service has not started since it was listed.
        return bool(self._bus.service_property(unit, "ExecMainCode") == os.CLD_EXITED)


def _active_services(services: list[ListedUnit]) -> ActiveServices | None:
    active = [unit for unit in services if unit.state in ("active", "reloading")]
    if sum(len(unit.name) for unit in active) > _MAX_LIST_BYTES:
        return None
    return ActiveServices(
        running=tuple(unit.name for unit in active if unit.substate != "exited"),
        exited=tuple(unit.name for unit in active if unit.substate == "exited"),
    )
