"""Finds the container runtimes and the processes of their containers in /proc, without privileges.

Each container has a *supervisor*, which is containerd's shim or Podman's conmon. All of the container's processes
descend from it. Their usage is not read from cgroups, because Raspberry Pi OS turns off the memory controller.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

from vagus_agent.workloads.query import RuntimeKey
from vagus_protocol.workloads import DOCKER, PODMAN, RUNTIME_PROGRAMS, SNAP_DOCKER_UNIT
from vagus_runtime.system_files import process_stat

# The names of the processes that show a runtime. Rootless Podman keeps a pause process after its containers have ended.
_RUNTIMES: Final = {
    **dict.fromkeys(("dockerd", "containerd-shim"), DOCKER),
    **dict.fromkeys(("conmon", "catatonit", "podman pause"), PODMAN),
}
# This directory changes whenever a Docker container starts or ends, however briefly it has run.
_DOCKER_TASKS: Final = "run/containerd/io.containerd.runtime.v2.task/moby"
_MAX_ANCESTORS: Final = 32
_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


class ContainerUsage(NamedTuple):
    cpu: float | None
    memory_bytes: int


class _Role(NamedTuple):
    """`runtime` is set for a runtime's own processes. `container` is the ID that a process supervises or runs in."""

    runtime: RuntimeKey | None = None
    container: str = ""


_UNRELATED: Final = _Role()


class ContainerProcesses:
    """`installed` holds the names of the runtimes that this machine has, and `docker_unit` the unit of root's Docker.

    `supervisors` has the PIDs of each running container's supervisors, by the container's ID.
    """

    def __init__(self, root: str) -> None:
        self.installed: set[str] = set()
        self.docker_unit = DOCKER
        self.supervisors: dict[str, frozenset[str]] = {}
        self._root = root
        self._roles: dict[str, _Role] = {}
        self._new: set[str] = set()
        self._cpu_s: dict[str, float] = {}
        self._measured_at = 0.0

    def scan(self) -> dict[RuntimeKey, set[str]]:
        """Return each active runtime with a fingerprint of its containers, which changes when one starts or ends."""
        self.installed = {name for file, name in RUNTIME_PROGRAMS.items() if os.path.exists(self._root + file)}
        pids = set(filter(str.isdecimal, os.listdir(f"{self._root}/proc"))) if self.installed else set()
        # Read a new process twice, because it may not have started its program the first time.
        roles = {pid: role for pid, role in self._roles.items() if pid in pids and pid not in self._new}
        self._new = pids - self._roles.keys()
        for pid in pids:
            self._role_of(pid, roles)
        self._roles = roles
        found: dict[RuntimeKey, set[str]] = {RuntimeKey(PODMAN, 0): set()} if PODMAN in self.installed else {}
        for role in roles.values():
            # Docker's containers can outlive dockerd. A query would then start the daemon, which its owner has stopped.
            if role.runtime is not None and (role.runtime.name == PODMAN or not role.container):
                found[role.runtime] = set()
        supervisors: dict[str, frozenset[str]] = {}
        for pid, role in roles.items():
            if role.runtime is not None and role.container:
                supervisors[role.container] = supervisors.get(role.container, frozenset()) | {pid}
                found.get(role.runtime, set()).add(pid)
        self.supervisors = supervisors
        with suppress(KeyError, OSError):
            found[RuntimeKey(DOCKER, 0)].add(str(os.stat(f"{self._root}/{_DOCKER_TASKS}").st_mtime_ns))
        return found

    def container_of(self, pid: str) -> str:
        """Return the ID of the container in which a process runs, or "". Any thread may call this."""
        return (self._roles.get(pid) or self._role_of(pid, {})).container if self.installed else ""

    def measure(self, now: float) -> dict[str, ContainerUsage]:
        """Return each running container's memory, and the cores that it has used since the last call."""
        cpu_s: dict[str, float] = defaultdict(float)
        private: dict[str, int] = defaultdict(int)
        shared: dict[str, int] = defaultdict(int)
        for pid, (runtime, container) in self._roles.items():
            if container and runtime is None:
                with suppress(OSError, ValueError):
                    # These are the user and system times of the process, and of its children that have ended.
                    ticks = sum(map(int, process_stat(self._read(pid, "stat"))[1][11:15]))
                    resident, mapped = map(int, self._read(pid, "statm").split()[1:3])
                    cpu_s[container] += ticks / _TICKS_PER_S
                    private[container] += resident - mapped
                    # The processes of a container mostly map the same files, so count those once.
                    shared[container] = max(shared[container], mapped)
        before, elapsed_s = self._cpu_s, now - self._measured_at
        self._cpu_s, self._measured_at = cpu_s, now
        return {
            key: ContainerUsage(
                round((total - before[key]) / elapsed_s, 2) if key in before and total >= before[key] else None,
                (private[key] + shared[key]) * _PAGE_BYTES,
            )
            for key, total in cpu_s.items()
        }

    def _role_of(self, pid: str, known: dict[str, _Role], depth: int = 0) -> _Role:
        if pid not in known and depth < _MAX_ANCESTORS:
            with suppress(OSError, IndexError):
                name, fields = process_stat(self._read(pid, "stat"))
                container = self._role_of(fields[1], known, depth + 1).container
                known[pid] = _Role(None, container) if container else self._own_role(pid, name)
        return known.get(pid, _UNRELATED)

    def _own_role(self, pid: str, name: str) -> _Role:
        if _RUNTIMES.get(name) not in self.installed:
            return _UNRELATED
        status = self._read(pid, "status")
        # A process with several PIDs belongs to a guest, such as an LXC container.
        if re.search(r"\nNSpid:\t\d+\t", status):
            return _UNRELATED
        runtime = RuntimeKey(_RUNTIMES[name], int(status.partition("\nUid:")[2].split()[0]))
        if name == "dockerd" and not runtime.uid:
            self.docker_unit = SNAP_DOCKER_UNIT if self._is_snap(pid) else DOCKER
        if name not in ("containerd-shim", "conmon"):
            return _Role(runtime)
        options = dict(pairwise(self._read(pid, "cmdline").split("\0")))
        # Kubernetes uses the same supervisors, and Podman starts another conmon for each health check.
        if options.get("-namespace") == "moby":
            return _Role(runtime, options.get("-id", ""))
        if "--exit-command" in options and "--exec-process-spec" not in options:
            return _Role(runtime, options.get("-c", ""))
        return _UNRELATED

    def _is_snap(self, dockerd: str) -> bool:
        try:
            return SNAP_DOCKER_UNIT in self._read(dockerd, "cgroup")
        except OSError:
            return os.path.exists(f"{self._root}/snap/bin/docker")

    def _read(self, pid: str, file: str) -> str:
        with open(f"{self._root}/proc/{pid}/{file}", "rb", buffering=0) as stream:
            return stream.read(16384).decode(errors="replace")
