"""Finds the container runtimes and the processes of their containers in /proc, without privileges.

Each container has a *supervisor*, which is containerd's shim or Podman's conmon. All of the container's processes
descend from it.
"""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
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
# The length of a container's ID in `docker ps`.
SHORT_ID: Final = 12


class RunningContainers(NamedTuple):
    """`names` has each known container's name as a workload by its ID, and `processes` each process's container."""

    names: Mapping[str, str] = {}
    processes: Mapping[int, str] = {}
    supervisors: frozenset[int] = frozenset()

    def name(self, key: str) -> str:
        """`key` is an ID, or the name of an LXC container."""
        return self.names.get(key) or f"container:{key[:SHORT_ID] if len(key) == 64 else key}"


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

    def running(self, names: Mapping[str, str]) -> RunningContainers:
        processes = {
            int(pid): role.container for pid, role in self._roles.items() if role.container and not role.runtime
        }
        return RunningContainers(
            names, processes, frozenset(int(pid) for pids in self.supervisors.values() for pid in pids)
        )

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


@lru_cache(maxsize=64)
def user_name(uid: int) -> str:
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
    return name if name.isprintable() else str(uid)
