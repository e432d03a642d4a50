"""Sees which services a user runs, and counts their starts, without privileges.

systemd creates a cgroup each time that it starts a service. inotify queues these events until the next poll, so even a
service that crashes at once is counted, and the agent does not wake up for it.
"""

from __future__ import annotations

import ctypes
import os
import re
import struct
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

# Deletions are watched only because inotify merges equal events that follow each other.
_IN_CREATE, _IN_DELETE = 0x100, 0x200
_EVENT: Final = struct.Struct("iIII")
# Users create their own cgroups, so these limits protect the agent's memory and time.
_MAX_SLICES, _MAX_SERVICES, _MAX_READS = 64, 400, 64
_UNIT_DIRECTORIES: Final = ("etc/systemd/user", "usr/local/lib/systemd/user", "usr/lib/systemd/user")
# The services of one command, one D-Bus activation, or one of Podman's health checks, and Podman's API.
_SHORT_LIVED: Final = re.compile(r"run-[a-z][0-9a-f]+[-.]|dbus-:|[0-9a-f]{64}|app-.*@[0-9a-f]{32}|podman\.service")
_SERVICE: Final = re.compile(r"[\w:.@\\-]+\.service", re.ASCII)


def is_watched(name: str) -> bool:
    return bool(_SERVICE.fullmatch(name)) and not _SHORT_LIVED.match(name)


def find_managers(root: str) -> dict[int, str]:
    """Return the cgroup of each user's running systemd, by user ID."""
    # The second place is that of cgroup v1.
    for top in (f"{root}/sys/fs/cgroup/user.slice", f"{root}/sys/fs/cgroup/systemd/user.slice"):
        with suppress(OSError):
            uids = (int(match[1]) for name in os.listdir(top) if (match := re.fullmatch(r"user-(\d+)\.slice", name)))
            return {uid: path for uid in uids if os.path.isdir(path := f"{top}/user-{uid}.slice/user@{uid}.service")}
    return {}


class UserCgroups:
    """`running` holds a user's running services, and `starts` counts the starts that may have followed a crash."""

    def __init__(self, root: str, cgroup: str) -> None:
        self.running: set[str] = set()
        self.starts: Counter[str] = Counter()
        self._root = root
        self._cgroup = cgroup
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._fd: int | None = None

    def close(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def poll(self) -> None:
        """Raises OSError if the kernel allows no more inotify watches."""
        if self._fd is None:
            self._fd = _checked(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        for name, count in Counter(filter(is_watched, _created(self._fd))).most_common(_MAX_SERVICES):
            if not self._starts_by_design(name):
                self.starts[name] += count
        self.starts = Counter(dict(self.starts.most_common(_MAX_SERVICES)))
        running: set[str] = set()
        slices = [self._cgroup]
        for path in slices:
            with suppress(FileNotFoundError):
                _checked(self._libc.inotify_add_watch(self._fd, os.fsencode(path), _IN_CREATE | _IN_DELETE))
                for name in os.listdir(path):
                    if name.endswith(".slice") and len(slices) < _MAX_SLICES:
                        slices.append(f"{path}/{name}")
                    elif is_watched(name) and len(running) < _MAX_SERVICES:
                        running.add(_unescaped(name))
        self.running = running

    def _starts_by_design(self, name: str) -> bool:
        """Return whether a unit file that all users share shows that the service starts on demand or by a timer."""
        for directory in _UNIT_DIRECTORIES:
            file = Path(self._root or "/", directory, re.sub(r"@.*\.", "@.", name))
            with suppress(OSError):
                text = "\n".join(each.read_text(errors="replace") for each in (file, *Path(f"{file}.d").glob("*.conf")))
                is_on_demand = directory == _UNIT_DIRECTORIES[-1] and "\nBusName=" in text
                return is_on_demand or not re.search(r"\n\s*Restart\s*=\s*(always|on-)", text)
        return False


def _created(fd: int) -> Iterator[str]:
    with suppress(BlockingIOError):
        for _ in range(_MAX_READS):
            events, offset = os.read(fd, 16384), 0
            while offset < len(events):
                _, mask, _, size = _EVENT.unpack_from(events, offset)
                offset += _EVENT.size + size
                if mask & _IN_CREATE:
                    yield _unescaped(events[offset - size : offset].rstrip(b"\0").decode(errors="replace"))


def _unescaped(name: str) -> str:
    """systemd puts an underscore before a name that could clash with the kernel's files, such as cpu.service."""
    return name.removeprefix("_")


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"inotify: {os.strerror(ctypes.get_errno())}")
    return result
