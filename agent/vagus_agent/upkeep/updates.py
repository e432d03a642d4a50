"""Counts the pending updates whenever apt's lists or the installed packages have changed. It never fetches a list."""

from __future__ import annotations

import glob
import os
import re
import time
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_agent.upkeep import reboot
from vagus_agent.workloads.query import request
from vagus_protocol.messages import Updates
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

SOCKET: Final = "/run/vagus-updates.sock"
# A line of `apt-get --simulate` about a package that has an installed version: its name, and the new version's origins.
_UPGRADE: Final = re.compile(r"^Inst (\S+) \[\S+\] \(\S+ (.*?) ?\[", re.MULTILINE)
# The unit prints this last line if apt has succeeded.
_DONE: Final = b"\ndone\n"
_MAX_BYTES, _TIMEOUT_S = 1 << 20, 620.0
# Seconds until apt runs again after a failure.
_RETRY_S: Final = 3600.0
_WATCHED: Final = ("var/lib/dpkg/status", "var/lib/apt/lists", "etc/apt/preferences.d", "etc/apt/sources.list.d")
_HOUR_S: Final = 3600


class _AptFiles(NamedTuple):
    """apt gives each list the time at which its server published it."""

    changed_at: tuple[float, ...]
    lists_at: float
    has_security_list: bool
    has_helper: bool


class UpdateWatch:
    """`latest` is None on a machine without apt."""

    def __init__(self, root: str, state_dir: str) -> None:
        self.latest: Updates | None = None
        self._root = root
        self._file = JsonFile(root + state_dir, "updates.json", dict[str, int])
        # The Unix time at which each pending update was first seen.
        self._seen_at = self._file.load()
        self._counts = Updates(gap="pending")
        self._files: _AptFiles | None = None
        self._counted: _AptFiles | None = None
        self._failed_at = -inf

    async def poll(self, now: float) -> None:
        before = self._files
        files, reboot_at = await threads.run("updates", lambda: (self._read(), reboot.needed_here(self._root)))
        self._files = files
        if files is None:
            self.latest = None
            return
        self._publish(reboot_at)
        if not files.lists_at:
            self._counts, self._counted = Updates(gap="no-lists"), None
        elif not files.has_helper:
            self._counts, self._counted = Updates(gap="no-helper"), None
        # Wait until a running upgrade has stopped changing the files.
        elif files == before and (files != self._counted or (self._counts.gap and now - self._failed_at > _RETRY_S)):
            self._counts, self._counted, self._failed_at = await self._count(files), files, now
        self._publish(reboot_at)

    def _publish(self, reboot_at: float | None) -> None:
        def age_s(since: float | None) -> float | None:
            # Whole hours keep the report's part unchanged in between.
            return None if since is None else float(max(time.time() - since, 0) // _HOUR_S * _HOUR_S)

        oldest = min(self._seen_at.values(), default=None) if self._counts.pending else None
        self.latest = replace(self._counts, pending_s=age_s(oldest), reboot_s=age_s(reboot_at))

    def _read(self) -> _AptFiles | None:
        changed_at = tuple(_modified(f"{self._root}/{name}") for name in _WATCHED)
        lists = glob.glob(f"{self._root}/var/lib/apt/lists/*Release")
        has_security = any("security" in os.path.basename(file) for file in lists)
        lists_at, has_helper = max(map(_modified, lists), default=0.0), os.path.exists(self._root + SOCKET)
        return _AptFiles(changed_at, lists_at, has_security, has_helper) if changed_at[0] else None

    async def _count(self, files: _AptFiles) -> Updates:
        try:
            output = await request(self._root + SOCKET, "", _MAX_BYTES, _TIMEOUT_S)
        except OSError:
            output = b""
        if not (b"\n" + output).endswith(_DONE):
            return Updates(gap="error")
        origins = dict(_UPGRADE.findall(output.decode(errors="replace")))
        # A Pi's clock can be far behind after a boot, but no update is older than the list that has it.
        seen_at = int(max(time.time(), files.lists_at))
        self._seen_at = {name: self._seen_at.get(name, seen_at) for name in origins}
        with suppress(OSError):
            await self._file.save_in_thread(self._seen_at)
        security = sum("security" in each.lower() for each in origins.values()) if files.has_security_list else None
        return Updates(pending=len(origins), security=security, lists_at=int(files.lists_at))


def _modified(path: str) -> float:
    with suppress(OSError):
        return max(os.stat(path).st_mtime, 1.0)
    return 0.0
