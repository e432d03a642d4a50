"""Polls the machine for changes of its workloads, and asks each runtime in a task of its own, because one may hang."""

from __future__ import annotations

import asyncio
import logging
import pwd
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_agent.schedule import periods, ticks
from vagus_agent.workloads import query, user_cgroups
from vagus_agent.workloads.history import RuntimeHistory
from vagus_agent.workloads.processes import ContainerProcesses, ContainerUsage
from vagus_agent.workloads.query import RuntimeAnswer, RuntimeKey
from vagus_agent.workloads.summary import summarize
from vagus_agent.workloads.user_cgroups import UserCgroups
from vagus_protocol.messages import Workloads
from vagus_protocol.workloads import DOCKER, PODMAN, SYSTEMD, RuntimeCause
from vagus_runtime import threads

log = logging.getLogger(__name__)

_CALM_S: Final = {DOCKER: periods.DOCKER_S, PODMAN: periods.PODMAN_S, SYSTEMD: periods.USER_SERVICES_S}
# The length of a container's ID in `docker ps`.
_SHORT_ID: Final = 12


class WorkloadProbe:
    """`latest` is None on a machine without workloads. `queries` holds each runtime's latest query."""

    def __init__(self, root: str = "") -> None:
        self.latest: Workloads | None = None
        self.queries: dict[RuntimeKey, asyncio.Task[None]] = {}
        self._root = root
        self._processes = ContainerProcesses(root)
        self._cgroups: dict[int, UserCgroups] = {}
        self._unreadable: set[int] = set()
        self._users: dict[int, str] = {}
        self._runtimes: dict[RuntimeKey, RuntimeHistory] = {}
        self._names: dict[str, str] = {}
        self._usage: dict[str, ContainerUsage] = {}
        self._measured_at = self._sent_at = -inf
        self.usage_period_s = periods.CONTAINER_USAGE_S
        self._revision = 0
        self._sent: object = None
        self._poll_early: Callable[[], object] | None = None

    async def run(self) -> None:
        timer = ticks.Wakeup()
        wake = partial(asyncio.get_running_loop().call_soon_threadsafe, timer.set)
        was_early = False
        try:
            while True:
                await self.poll(monotonic())
                self._poll_early = None if was_early else wake
                was_early = await timer.wait(periods.UNITS_S)
        finally:
            self.close()

    def close(self) -> None:
        self._poll_early = None
        for task in self.queries.values():
            task.cancel()
        for cgroups in list(self._cgroups.values()):
            cgroups.close()

    def container_of(self, pid: str) -> str:
        """Return the name of a process's container, its short ID if the name is unknown, or "". Runs in any thread."""
        container = self._processes.container_of(pid)
        # A new container may be about to cause a load spike, whose alert needs the name.
        if container and container not in self._names and (wake := self._poll_early) is not None:
            self._poll_early = None
            wake()
        return self._names.get(container, container[:_SHORT_ID])

    def for_report(self, receivers: object, now: float) -> Workloads | None:
        """Return `latest`. Leave out the list if the same `receivers` have recently got it."""
        if self.latest is None:
            return None
        if self._sent == (self._revision, receivers) and now - self._sent_at < periods.SERVICE_LIST_S:
            return replace(self.latest, listed=None)
        self._sent, self._sent_at = (self._revision, receivers), now
        return self.latest

    async def poll(self, now: float) -> None:
        """Look for changes, and start the queries that are due."""
        try:
            active = await threads.run("workloads", partial(self._scan, now))
        except OSError as error:
            log.warning("cannot look for containers: %s", error)
            return
        for runtime in self._runtimes.keys() - active.keys():
            if (task := self.queries.pop(runtime, None)) is not None:
                task.cancel()
            if runtime.name in self._processes.installed:
                self._runtimes[runtime].observe(RuntimeAnswer(cause=RuntimeCause.STOPPED), now)
            else:
                del self._runtimes[runtime]
        for runtime, fingerprint in active.items():
            history = self._runtimes.setdefault(runtime, RuntimeHistory(_CALM_S[runtime.name], now))
            if (runtime not in self.queries or self.queries[runtime].done()) and history.is_due(fingerprint, now):
                history.record_query(fingerprint, now)
                self.queries[runtime] = asyncio.create_task(self._ask(runtime, history, now))
        self._summarize()

    def _scan(self, now: float) -> dict[RuntimeKey, set[str]]:
        active = self._processes.scan()
        if now - self._measured_at >= self.usage_period_s - 1:
            self._usage, self._measured_at = self._processes.measure(now), now
        managers = user_cgroups.find_managers(self._root)
        for uid in self._cgroups.keys() - managers.keys():
            self._cgroups.pop(uid).close()
        for uid, path in managers.items():
            active[RuntimeKey(SYSTEMD, uid)] = self._scan_user(uid, path)
        for uid in {runtime.uid for runtime in active} - self._users.keys():
            self._users[uid] = _user_name(uid)
        return active

    def _scan_user(self, uid: int, path: str) -> set[str]:
        cgroups = self._cgroups[uid] = self._cgroups.get(uid) or UserCgroups(self._root, path)
        try:
            cgroups.poll()
        except OSError as error:
            if uid not in self._unreadable:
                log.warning("cannot watch %s: %s", path, error)
            self._unreadable.add(uid)
            return {"unreadable"}
        self._unreadable.discard(uid)
        return {*cgroups.running, *(f"{name} {count}" for name, count in cgroups.starts.items())}

    async def _ask(self, runtime: RuntimeKey, history: RuntimeHistory, now: float) -> None:
        answer = await query.ask(runtime, self._root + query.SOCKET)
        cgroups = self._cgroups.get(runtime.uid)
        if runtime.name != SYSTEMD:
            history.observe(answer, now)
        elif answer.cause == RuntimeCause.NO_HELPER and cgroups is not None and runtime.uid not in self._unreadable:
            history.observe_cgroups(cgroups.running, dict(cgroups.starts), now)
        else:
            watched = tuple(each for each in answer.workloads if user_cgroups.is_watched(each.name))
            history.observe(replace(answer, workloads=watched), now)
        self._summarize()

    def _summarize(self) -> None:
        runtimes = [
            (name, self._users[uid] if uid or name == SYSTEMD else "", history)
            for (name, uid), history in sorted(self._runtimes.items())
        ]
        self._names = {each.id: each.name for *_, history in runtimes for each in history.workloads if each.id}
        summary = summarize(runtimes, self._usage)
        self._revision += (summary and summary.listed) != (self.latest and self.latest.listed)
        self.latest = summary and replace(summary, revision=self._revision)


def _user_name(uid: int) -> str:
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
    return name if name.isprintable() else str(uid)
