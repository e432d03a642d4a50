"""Finds the faults of a container that a watchdog hides by restarting it.

Such a restart resets the runtime's restart counter, and the container's health to "starting".
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from vagus_agent.workloads.query import WorkloadReading
from vagus_protocol.workloads import WorkloadState

# A container may take this many seconds to become healthy, or longer if its health check allows that.
_START_LIMIT_S: Final = 900.0
# The owner also restarts containers, by hand or from an hourly job. So restarts from outside are a loop only if this
# many have continued for this many seconds, and no pause between them was longer than `_MAX_PAUSE_S`.
_MIN_RESTARTS, _MIN_SPAN_S = 5, 7200.0
_MAX_PAUSE_S: Final = 3300.0
# This many restarts are enough if each one followed a failed health check, or if the container never became healthy
# between them for `_MIN_UNREADY_S` seconds.
_FAILED_RUNS, _MIN_UNREADY_S = 3, 300.0
# The loop is over after this many times its longest recent pause.
_STABLE_FACTOR: Final = 3


class ContainerHistory:
    """`is_inherited` is true for a container that is older than the agent, and so may be in a loop already."""

    def __init__(self, now: float, *, is_inherited: bool) -> None:
        self._inherited_at = now if is_inherited else None
        self._last: WorkloadReading | None = None
        self._supervisors: frozenset[str] = frozenset()
        self._unready_since: float | None = None
        self._first_restart_at = 0.0
        self._restarts: list[float] = []
        # How many of the restarts followed a failed health check.
        self._failed_runs = 0

    def observe(self, reading: WorkloadReading, supervisors: frozenset[str], now: float) -> None:
        """`supervisors` holds the PIDs of the container's supervisors. Each start brings a new one."""
        last, self._last = self._last or reading, reading
        # One reading can fall between a watchdog's stop and start.
        is_off = last.state is reading.state is WorkloadState.STOPPED
        if reading.state in (WorkloadState.STARTING, WorkloadState.UNHEALTHY):
            self._unready_since = now if self._unready_since is None else self._unready_since
        elif is_off or reading.state is WorkloadState.RUNNING:
            self._unready_since = None
        if self._restarts and now - self._restarts[-1] > self._quiet_s():
            self._restarts = []
        # A job is stopped between its runs, and an update creates a new container.
        if reading.id != last.id or is_off or (reading.state is WorkloadState.STOPPED and not reading.is_permanent):
            self._restarts, self._supervisors, self._inherited_at = [], frozenset(), None
        elif self._supervisors and supervisors - self._supervisors:
            if not self._restarts:
                self._first_restart_at, self._failed_runs = now, 0
            self._failed_runs += reading.was_failing or last.state is WorkloadState.UNHEALTHY
            self._restarts = [*self._restarts, now][-_MIN_RESTARTS:]
        self._supervisors = supervisors or self._supervisors

    def _quiet_s(self) -> float:
        if self.looping_since is None:
            return _MAX_PAUSE_S
        return min(_STABLE_FACTOR * max(later - earlier for earlier, later in pairwise(self._restarts)), _MAX_PAUSE_S)

    @property
    def looping_since(self) -> float | None:
        is_long = len(self._restarts) >= _MIN_RESTARTS and self._restarts[-1] - self._first_restart_at >= _MIN_SPAN_S
        return self._first_restart_at if is_long or (self._restarts and self._failed_runs >= _FAILED_RUNS) else None

    def stuck_since(self, now: float) -> float | None:
        """Return since when the container has not been healthy, if that is longer than its start may take."""
        since, last = self._unready_since, self._last
        if since is None or last is None or last.start_limit_s is None:
            return None
        is_unready = last.state in (WorkloadState.STARTING, WorkloadState.UNHEALTHY)
        limit_s = max(_START_LIMIT_S, last.start_limit_s)
        if sum(at >= since for at in self._restarts) >= _FAILED_RUNS:
            limit_s = 0.0 if self.looping_since is not None else max(_MIN_UNREADY_S, last.start_limit_s)
        return since if is_unready and now - since >= limit_s else None

    def record_loop(self) -> None:
        """Note that this agent has found a loop itself, and so will also see its end."""
        self._inherited_at = None

    def is_undecided(self, now: float) -> bool:
        """Return whether a loop from before the agent started may still continue."""
        if self._inherited_at is None:
            return False
        quiet_until = self._inherited_at + _MAX_PAUSE_S
        return now < quiet_until or (bool(self._restarts) and self._first_restart_at < quiet_until)
