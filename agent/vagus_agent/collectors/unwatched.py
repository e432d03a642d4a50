"""Finds an etcd member or a k3s server that runs on this machine although the agent has no settings to watch it."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from vagus_protocol.health import ETCD, K3S
from vagus_runtime.system_files import process_stat

# Seconds for which a program must have run. Discovery looks every five minutes, so it gets the first chance.
_MIN_AGE_S, _MIN_AGE_WITH_DISCOVERY_S = 15.0, 360.0
# A program stays listed for this many seconds after its process has gone, because it may only be restarting.
_FORGET_S: Final = 600.0
# Each search reads the names of the new processes, and of one in this many others, because a process can be renamed.
_SLICES: Final = 8
_DISCOVERY_TIMER: Final = Path("/etc/systemd/system/timers.target.wants/vagus-discover.timer")


class UnwatchedCluster:
    def __init__(
        self, settings_dir: Path, *, watches_etcd: bool, watches_kubernetes: bool, has_etcd_port: Callable[[], bool]
    ) -> None:
        """`has_etcd_port()` tells a k3s server with etcd from one with SQLite. It may raise OSError."""
        self._settings_dir = settings_dir
        self._is_watched = {ETCD: watches_etcd, K3S: watches_kubernetes}
        self._has_etcd_port = has_etcd_port
        self._searches = 0
        self._other_pids: set[int] = set()
        self._seen_at: dict[str, float] = {}

    def search(self, now: float) -> tuple[str, ...]:
        """Return the programs that run unwatched, unless the owner has chosen that."""
        wanted = {name for name, is_watched in self._is_watched.items() if not is_watched}
        # Discovery would have filled etcd.toml, so the owner has emptied it.
        if os.path.exists(self._settings_dir / "etcd.toml"):
            wanted.discard(ETCD)
        if not wanted or os.path.exists(self._settings_dir / "discovery-declined"):
            return ()
        running = self._running()
        with suppress(OSError):
            if K3S in running and ETCD in wanted and self._has_etcd_port():
                running.add(ETCD)
        self._seen_at |= dict.fromkeys(running, now)
        return tuple(sorted(name for name, at in self._seen_at.items() if name in wanted and now - at < _FORGET_S))

    def _running(self) -> set[str]:
        self._searches += 1
        min_age_s = _MIN_AGE_WITH_DISCOVERY_S if os.path.lexists(_DISCOVERY_TIMER) else _MIN_AGE_S
        running, others = set(), set()
        for pid in psutil.pids():
            with suppress(OSError):
                is_skipped = pid in self._other_pids and (pid + self._searches) % _SLICES
                if is_skipped or not (program := _program(pid)):
                    others.add(pid)
                elif _age_s(pid) >= min_age_s:
                    running.add(program)
        self._other_pids = others
        return running


def _age_s(pid: int) -> float:
    """Return for how long a process has run. The 20th field after its name is the start, in ticks since boot."""
    started = int(process_stat(Path(f"/proc/{pid}/stat").read_text())[1][19])
    return time.clock_gettime(time.CLOCK_BOOTTIME) - started / os.sysconf("SC_CLK_TCK")


def _program(pid: int) -> str:
    """Return ETCD or K3S if the process is one of them and uses the machine's own network, or else ""."""
    process = Path(f"/proc/{pid}")
    name = (process / "comm").read_bytes().strip()
    is_k3s = name == b"k3s-server" or (name == b"k3s" and b"server" in (process / "cmdline").read_bytes().split(b"\0"))
    # An application's own etcd in a pod or container has another network namespace, and so another file here.
    if (is_k3s or name == b"etcd") and (process / "net/dev").stat().st_ino == os.stat("/proc/self/net/dev").st_ino:
        return K3S if is_k3s else ETCD
    return ""
