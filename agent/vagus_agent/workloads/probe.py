"""Polls the machine for changes of its workloads, and asks each runtime in a task of its own, because one may hang."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.config import DEFAULT_STATE_DIR
from vagus_agent.workloads import query, user_cgroups
from vagus_agent.workloads.history import RuntimeHistory
from vagus_agent.workloads.processes import SHORT_ID, ContainerProcesses, RunningContainers, user_name
from vagus_agent.workloads.query import RuntimeAnswer, RuntimeKey
from vagus_agent.workloads.stops import KnownContainers, SavedContainers
from vagus_agent.workloads.summary import summarize
from vagus_agent.workloads.user_cgroups import UserCgroups
from vagus_protocol.messages import Report, Workloads
from vagus_protocol.workloads import DOCKER, PODMAN, SYSTEMD, RuntimeCause, WorkloadState, workload_name
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile
from vagus_runtime.system_files import boot_id

log = logging.getLogger(__name__)

_CALM_S: Final = {DOCKER: periods.DOCKER_S, PODMAN: periods.PODMAN_S, SYSTEMD: periods.USER_SERVICES_S}
# Seconds for which a measurement waits for the names of new containers.
_NAMES_S: Final = 5.0


class WorkloadProbe(Component):
    """`latest` is None on a machine without workloads. `queries` holds each runtime's latest query."""

    def __init__(self, root: str = "", state_dir: str = DEFAULT_STATE_DIR) -> None:
        self.latest: Workloads | None = None
        self.queries: dict[RuntimeKey, asyncio.Task[None]] = {}
        self._root = root
        self._processes = ContainerProcesses(root)
        self._file = JsonFile(root + state_dir, "containers.json", SavedContainers)
        self._known = KnownContainers(self._file.load(), boot_id(f"{root}/proc") or "unknown")
        self._cgroups: dict[int, UserCgroups] = {}
        self._unreadable: set[int] = set()
        self._users: dict[int, str] = {}
        self._runtimes: dict[RuntimeKey, RuntimeHistory] = {}
        self._names: dict[str, str] = {}
        self._subjects: dict[str, str] = {}
        self._polled_at = self._sent_at = -inf
        self._polling = asyncio.Lock()
        self._saving = asyncio.Lock()
        self._revision = 0
        self._sent: object = None
        self._poll_early: Callable[[], object] | None = None

    async def run(self) -> None:
        timer = ticks.Wakeup()
        wake = partial(asyncio.get_running_loop().call_soon_threadsafe, timer.set)
        was_early = False
        try:
            while True:
                await self._poll_unless_recent()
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
        return self._names.get(container, container[:SHORT_ID])

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, workloads=self.latest)

    def without_repeats(self, report: Report, receivers: object, now: float) -> Report:
        return replace(report, workloads=self.for_report(receivers, now))

    async def refresh(self) -> None:
        """Wait until `running` is up to date, or a runtime is too slow."""
        await self._poll_unless_recent()
        if waiting := [task for task in self.queries.values() if not task.done()]:
            await asyncio.wait(waiting, timeout=_NAMES_S)

    def running(self) -> RunningContainers:
        return self._processes.running(self._subjects)

    async def _poll_unless_recent(self) -> None:
        async with self._polling:
            if (now := monotonic()) - self._polled_at > 1.0:
                self._polled_at = now
                await self.poll(now)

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
        remembered = self._known.runtimes()
        try:
            active = await threads.run("workloads", partial(self._scan, remembered))
        except OSError as error:
            log.warning("cannot look for containers: %s", error)
            return
        for runtime in remembered - self._runtimes.keys():
            self._runtimes[runtime] = RuntimeHistory(_CALM_S[runtime.name], now)
            self._runtimes[runtime].is_used = True
        for runtime in self._runtimes.keys() - active.keys():
            if (task := self.queries.pop(runtime, None)) is not None:
                task.cancel()
            if runtime.name in self._processes.installed:
                self._runtimes[runtime].observe(self._answer_while_stopped(runtime), now, self._processes.supervisors)
            else:
                del self._runtimes[runtime]
        for runtime, fingerprint in active.items():
            history = self._runtimes.setdefault(runtime, RuntimeHistory(_CALM_S[runtime.name], now))
            if (runtime not in self.queries or self.queries[runtime].done()) and history.is_due(fingerprint, now):
                history.record_query(fingerprint, now)
                self.queries[runtime] = asyncio.create_task(self._ask(runtime, history, now))
            if fingerprint and runtime.name == PODMAN:
                self._known.record_use(runtime)
        self._summarize(now)
        await self._save()

    def _answer_while_stopped(self, runtime: RuntimeKey) -> RuntimeAnswer:
        if runtime.name == PODMAN:
            return self._known.without_session(runtime)
        # With Docker's live-restore, containers keep running without the daemon.
        running = (each for each in self._runtimes[runtime].workloads if each.state is WorkloadState.RUNNING)
        return RuntimeAnswer(
            tuple(each for each in running if each.id in self._processes.supervisors), RuntimeCause.STOPPED
        )

    async def _save(self) -> None:
        # A disk that accepts no writes is a fault of its own, and the next poll tries again.
        with suppress(OSError):
            async with self._saving:
                await self._file.save_in_thread(dict(self._known.saved))

    def _scan(self, remembered: set[RuntimeKey]) -> dict[RuntimeKey, set[str]]:
        active = self._processes.scan()
        managers = user_cgroups.find_managers(self._root)
        for uid in self._cgroups.keys() - managers.keys():
            self._cgroups.pop(uid).close()
        for uid, path in managers.items():
            active[RuntimeKey(SYSTEMD, uid)] = self._scan_user(uid, path)
            # Rootless Podman has no process once all of its containers have ended.
            if PODMAN in self._processes.installed:
                active.setdefault(RuntimeKey(PODMAN, uid), set())
        for uid in {runtime.uid for runtime in (*active, *remembered)} - self._users.keys():
            self._users[uid] = user_name(uid)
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
            history.observe(self._known.correct(runtime, answer), now, self._processes.supervisors)
        elif answer.cause == RuntimeCause.NO_HELPER and cgroups is not None and runtime.uid not in self._unreadable:
            history.observe_cgroups(cgroups.running, dict(cgroups.starts), now)
        else:
            watched = tuple(each for each in answer.workloads if user_cgroups.is_watched(each.name))
            history.observe(replace(answer, workloads=watched), now, {})
        self._summarize(now)
        await self._save()

    def _summarize(self, now: float) -> None:
        runtimes = [
            (name, self._users[uid] if uid or name == SYSTEMD else "", history)
            for (name, uid), history in sorted(self._runtimes.items())
        ]
        found = [
            (key, each.name, workload_name(runtime, user, each.name))
            for runtime, user, history in runtimes
            for each in history.workloads
            for key in (each.id, *each.other_ids)
            if key
        ]
        self._names = {key: name for key, name, _ in found}
        self._subjects = {key: subject for key, _, subject in found}
        summary = summarize(runtimes, self._processes.docker_unit, now)
        self._revision += (summary and summary.listed) != (self.latest and self.latest.listed)
        self.latest = summary and replace(summary, revision=self._revision)
