"""Decides when to ask a runtime, and finds the restart loops in its answers."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.schedule import periods
from vagus_agent.collectors.restarts import WINDOW_S, RestartHistory
from vagus_agent.workloads.query import RuntimeAnswer, WorkloadReading
from vagus_agent.workloads.watchdogs import ContainerHistory
from vagus_protocol.workloads import RuntimeCause, WorkloadState

# systemd's default StartLimitBurst. Fewer starts than this may be manual restarts.
_START_LIMIT: Final = 5
# These states can end although no process starts or ends.
_UNSETTLED: Final = (WorkloadState.STARTING, WorkloadState.WAITING, WorkloadState.UNHEALTHY, WorkloadState.DEAD)
_DOWN: Final = (WorkloadState.STOPPED, WorkloadState.DEAD)


class RuntimeHistory:
    """The state of one runtime.

    `is_used` is true once the runtime has had a workload. `undecided` names the workloads whose restarts may belong to
    a loop from before the agent started. `began_at` has the time of the first evidence of each fault that takes a while
    to find.
    """

    def __init__(self, calm_s: float, now: float) -> None:
        self.workloads: list[WorkloadReading] = []
        self.undecided: list[str] = []
        self.began_at: dict[str, float] = {}
        self.cause: str = RuntimeCause.PENDING
        self.is_used = False
        self._calm_s = calm_s
        self._began_at = now
        self._asked_at = -inf
        self._fingerprint: Collection[str] = ()
        self._restarts: dict[str, RestartHistory] = {}
        self._containers: dict[str, ContainerHistory] | None = None
        self._failed: set[str] = set()
        self._starts: Mapping[str, int] | None = None
        self._abandoned: set[str] = set()

    def is_due(self, fingerprint: Collection[str], now: float) -> bool:
        """Return whether to ask the runtime. Its `fingerprint` changes when a workload starts or ends."""
        # Without the helper, a query costs nothing.
        is_free = self.cause == RuntimeCause.NO_HELPER or self._starts is not None
        if is_free or fingerprint != self._fingerprint or self.cause in (RuntimeCause.PENDING, RuntimeCause.STOPPED):
            return True
        has_failed = self.cause not in ("", RuntimeCause.TOO_MANY)
        if not (self.is_used or self.cause == RuntimeCause.HANGS):
            return now - self._asked_at >= periods.UNUSED_RUNTIME_S
        is_unsettled = has_failed or any(
            each.state in (*_UNSETTLED, WorkloadState.RESTARTING) for each in self.workloads
        )
        # The margin keeps a poll that comes slightly early from waiting for the next one.
        return now - self._asked_at >= (periods.UNSETTLED_RUNTIME_S if is_unsettled else self._calm_s) - 1

    def record_query(self, fingerprint: Collection[str], now: float) -> None:
        self._fingerprint, self._asked_at = fingerprint, now
        self.is_used |= bool(fingerprint)

    def observe(self, answer: RuntimeAnswer, now: float, supervisors: Mapping[str, frozenset[str]]) -> None:
        """`supervisors` has the PIDs of each running container's supervisors, by the container's ID."""
        if self._starts is not None:
            self._starts, self._restarts = None, {}
        self._update(answer, WorkloadState.RESTARTING, now)
        if answer.workloads or not answer.cause:
            self._keep_failed_jobs()
            self._watch_containers(supervisors, now)

    def _keep_failed_jobs(self) -> None:
        """A user's job that a timer starts again has not recovered until it succeeds."""
        for index, each in enumerate(self.workloads):
            if each.state is WorkloadState.STARTING and each.name in self._failed:
                self.workloads[index] = replace(each, state=WorkloadState.DEAD)
        services = (each for each in self.workloads if not (each.id or each.is_swarm))
        self._failed = {each.name for each in services if each.state is WorkloadState.DEAD}

    def _watch_containers(self, supervisors: Mapping[str, frozenset[str]], now: float) -> None:
        known, self._containers = self._containers, {}
        for index, reading in enumerate(self.workloads):
            if not reading.id:
                continue
            name = reading.name
            history = (known or {}).get(name) or ContainerHistory(now, is_inherited=known is None)
            self._containers[name] = history
            history.observe(reading, supervisors.get(reading.id, frozenset()), now)
            if reading.state is WorkloadState.RESTARTING:
                history.record_loop()
            elif (since := history.stuck_since(now)) is not None:
                self.workloads[index], self.began_at[name] = replace(reading, state=WorkloadState.UNHEALTHY), since
            elif (since := history.looping_since) is not None:
                self.workloads[index], self.began_at[name] = replace(reading, state=WorkloadState.RESTARTING), since
                history.record_loop()
            elif history.is_undecided(now):
                self.undecided.append(name)

    def observe_cgroups(self, running: Collection[str], starts: Mapping[str, int], now: float) -> None:
        """Use a user's cgroups in place of the helper's answer."""
        if self._starts is None:
            self._starts, self._restarts = starts, {}
        readings = []
        for name in {*running, *starts}:
            count, before = starts.get(name, 0), self._starts.get(name, 0)
            if name in running:
                self._abandoned.discard(name)
            elif count - before >= _START_LIMIT:
                self._abandoned.add(name)
            self._restarts.setdefault(name, RestartHistory(before))
            readings.append(WorkloadReading(name, WorkloadState.RUNNING, count))
        self._starts = dict(starts)
        self._abandoned &= starts.keys()
        self._update(RuntimeAnswer(tuple(readings)), WorkloadState.REPEATING, now)
        looping = (each for each in self.workloads if each.state is WorkloadState.REPEATING)
        repeating = self._abandoned | {each.name for each in looping if each.restarts >= _START_LIMIT}
        self.workloads = [
            WorkloadReading(name, WorkloadState.REPEATING if name in repeating else WorkloadState.RUNNING)
            for name in {*running, *repeating}
        ]

    def _update(self, answer: RuntimeAnswer, loop_state: WorkloadState, now: float) -> None:
        self.cause, self.workloads, self.undecided, self.began_at = answer.cause, [], [], {}
        self.is_used |= bool(answer.workloads)
        if answer.cause and not answer.workloads:
            return
        known, self._restarts = self._restarts, {}
        has_new_loop = False
        for reading in answer.workloads:
            history = known.get(reading.name)
            # Podman shows a container as stopped between two attempts, but its counter still rises.
            if history is None or reading.is_job or (reading.state in _DOWN and reading.restarts == history.count):
                history = RestartHistory(reading.restarts)
            was_looping = history.is_looping
            history.observe(reading.restarts, now)
            has_new_loop |= history.is_looping and not was_looping
            self._restarts[reading.name] = history
        for reading in answer.workloads:
            history = self._restarts[reading.name]
            # Workloads that crash together are reported together.
            if has_new_loop:
                history.join_loop(now)
            self.workloads.append(replace(reading, state=loop_state) if history.is_looping else reading)
            if history.looping_since is not None:
                self.began_at[reading.name] = history.looping_since
            elif reading.restarts and reading.state not in _DOWN and now - self._began_at < WINDOW_S:
                self.undecided.append(reading.name)
