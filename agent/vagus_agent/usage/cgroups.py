"""Finds the cgroup of each container, pod, service and login session."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, Literal, NamedTuple

from vagus_runtime.system_files import read

# Each pattern has the names of both cgroup drivers: systemd's and the runtime's own.
_CONTAINER: Final = re.compile(r"(?:docker-|libpod-|nerdctl-)?([0-9a-f]{64})(?:\.scope)?")
_POD: Final = re.compile(r"(?:kubepods.*-)?pod([0-9a-f_-]{32,36})(?:\.slice)?")
_USER: Final = re.compile(r"user-(\d+)\.slice")
_TEMPLATE_SLICE: Final = re.compile(r"system-(.+)\.slice")
# systemd starts such an instance of a service for each connection to its socket.
_PER_CONNECTION: Final = re.compile(r"@\d+(-\d|\.service)")
_ESCAPE: Final = re.compile(r"\\x([0-7][0-9a-f])")
_UNITS: Final = (".service", ".scope", ".mount", ".socket", ".swap")
# Users create their own cgroups, so these limits protect the agent's time.
_MAX_DEPTH, _MAX_CHILDREN = 6, 1000


class Cgroup(NamedTuple):
    """`key` is a container's ID, a pod's UID or a unit's name. `uid` is set below a user's slice."""

    kind: Literal["container", "pod", "unit", "session"]
    key: str
    path: str
    inode: int
    uid: int | None = None


def find_root(sys: str) -> str:
    """Return the top of systemd's hierarchy. That of cgroup v1 has only the processes, and no figures."""
    top = f"{sys}/fs/cgroup"
    return top if os.path.exists(f"{top}/cgroup.controllers") else f"{top}/systemd"


def find(path: str, uid: int | None = None, depth: int = 0) -> Iterator[Cgroup]:
    """Yield cgroups of which none contains another."""
    for entry in _children(path) if depth < _MAX_DEPTH else ():
        name, place = entry.name.removeprefix("_"), (entry.path, entry.inode(), uid)
        if match := _CONTAINER.fullmatch(name):
            yield Cgroup("container", match[1], *place)
        elif match := _POD.fullmatch(name):
            yield Cgroup("pod", match[1].replace("_", "-"), *place)
        elif name.startswith("lxc.payload."):
            yield Cgroup("container", name.removeprefix("lxc.payload."), *place)
        elif match := _USER.fullmatch(name):
            yield from find(entry.path, int(match[1]), depth + 1)
        elif (match := _TEMPLATE_SLICE.fullmatch(name)) and _has_only_connections(entry.path):
            yield Cgroup("unit", _unescaped(f"{match[1]}@.service"), *place)
        elif name.startswith("user@") or not name.endswith(_UNITS):
            yield from find(entry.path, uid, depth + 1)
        elif not name.startswith("libpod-conmon-"):
            is_session = uid is not None and not name.endswith(".service")
            yield Cgroup("session" if is_session else "unit", _unescaped(name), *place)


def members(path: str, file: str, depth: int = 0) -> list[int]:
    """Return the IDs in the `file` of a cgroup and of those below it: its processes or its threads."""
    found = list(map(int, (read(f"{path}/{file}") or "").split()))
    with suppress(OSError):
        # A directory has two links, and one more for each directory in it.
        if depth < _MAX_DEPTH and os.stat(path).st_nlink != 2:
            found += (each for child in _children(path) for each in members(child.path, file, depth + 1))
    # A process of another PID namespace appears as 0.
    return [each for each in found if each]


def _children(path: str) -> list[os.DirEntry[str]]:
    with suppress(OSError), os.scandir(path) as entries:
        return [entry for entry in entries if entry.is_dir(follow_symlinks=False)][:_MAX_CHILDREN]
    return []


def _has_only_connections(path: str) -> bool:
    names = [child.name for child in _children(path)]
    return bool(names) and all(map(_PER_CONNECTION.search, names))


def _unescaped(name: str) -> str:
    return _ESCAPE.sub(lambda match: chr(int(match[1], 16)), name)
