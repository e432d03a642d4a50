"""Virtual time: an event queue, and processes with their own clocks that can crash, freeze and restart."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from math import inf
from typing import Any, Final, Protocol

Call = Callable[..., None]

# A run with more events than this is taken to be in an endless loop.
_MAX_EVENTS: Final = 300_000


class Crashable(Protocol):
    def crash(self) -> None: ...


class SimulatedCrash(BaseException):
    """Raised to crash a simulated program in the middle of an operation."""

    def __init__(self, victim: Crashable) -> None:
        super().__init__()
        self.victim = victim


class Scheduler:
    """Runs events in order of virtual time. Events with the same time run in the order they were scheduled."""

    def __init__(self) -> None:
        self.now = 0.0
        # `run` calls this hook after every event.
        self.after_each: Callable[[], None] = lambda: None
        self.events = 0
        self._queue: list[tuple[float, int, Call, tuple[Any, ...]]] = []
        self._count = 0

    def at(self, when: float, call: Call, *args: Any) -> None:
        self._count += 1
        heapq.heappush(self._queue, (max(when, self.now), self._count, call, args))

    def after(self, seconds: float, call: Call, *args: Any) -> None:
        self.at(self.now + seconds, call, *args)

    def run(self, until: float, is_done: Callable[[], bool] = lambda: False) -> None:
        """Run events up to the time `until`, or until `is_done` returns true."""
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, call, args = heapq.heappop(queue)
            try:
                call(*args)
            except SimulatedCrash as crash:
                crash.victim.crash()
            self.events += 1
            if self.events > _MAX_EVENTS:
                raise RuntimeError(f"{self.events} events in {self.now:.0f} s: probably an endless loop")
            self.after_each()
            if is_done():
                return
        self.now = until


class Fuse:
    """Crashes a simulated program after `left` more steps. If `left` is None, the program does not crash."""

    def __init__(self, victim: Crashable) -> None:
        self.left: int | None = None
        self._victim = victim

    def step(self) -> None:
        if self.left is not None:
            if self.left == 0:
                self.left = None
                raise SimulatedCrash(self._victim)
            self.left -= 1


class SimProcess:
    """A simulated program on one machine.

    Events for a frozen process wait until it thaws. Events scheduled for an earlier run of the process are dropped.
    """

    def __init__(self, scheduler: Scheduler, name: str) -> None:
        self.scheduler = scheduler
        self.name = name
        self.running = False
        self.frozen = False
        self._run_id = 0
        # The virtual time of the latest restart, or -inf if the process has never restarted.
        self.restarted_at = -inf
        # The offset of this process's monotonic clock from virtual time. It changes at every reboot and is unrelated to
        # other processes' offsets.
        self.clock_offset = 0.0
        self._waiting: list[tuple[Call, tuple[Any, ...]]] = []

    @property
    def awake(self) -> bool:
        return self.running and not self.frozen

    @property
    def now(self) -> float:
        """The current time on this process's monotonic clock."""
        return self.scheduler.now + self.clock_offset

    def start(self) -> None:
        self.running, self.frozen = True, False
        if self._run_id:
            self.restarted_at = self.scheduler.now
        self._run_id += 1
        self._waiting.clear()

    def stop(self) -> None:
        self.running = self.frozen = False
        self._run_id += 1
        self._waiting.clear()

    def after(self, seconds: float, call: Call, *args: Any) -> None:
        """Schedule `call` in this process after `seconds`, as a timer or an incoming message."""
        self.scheduler.after(seconds, self._arrive, self._run_id, call, args)

    def at_once(self, call: Call, *args: Any) -> None:
        """Run `call` now, or when the process thaws if it is frozen."""
        self._arrive(self._run_id, call, args)

    def _arrive(self, run_id: int, call: Call, args: tuple[Any, ...]) -> None:
        if run_id != self._run_id or not self.running:
            return
        if self.frozen:
            self._waiting.append((call, args))
        else:
            call(*args)

    def freeze(self) -> None:
        self.frozen = self.running

    def thaw(self) -> None:
        """Resume the process and run, in order, all events that came due while it was frozen."""
        if not self.frozen:
            return
        self.frozen = False
        run_id = self._run_id
        waiting, self._waiting = self._waiting, []
        for call, args in waiting:
            self._arrive(run_id, call, args)
