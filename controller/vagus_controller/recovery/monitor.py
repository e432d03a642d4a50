"""Repairs the state files at startup and then regularly, and lists the faults that the owner should know about."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.store.facts import FileFault, FileFaultKind
from vagus_controller.recovery.catalog import all_files
from vagus_controller.storage.state_file import FileCondition, StateFile
from vagus_runtime import durable, threads

_CHECK_INTERVAL_S: Final = 60.0
# Seconds for which a repair stays reported. This outlasts a channel's quiet hours.
_REPORT_S: Final = 86_400.0
# An empty file with this suffix keeps the warning about a database across a restart.
_LOST_DATA: Final = ".lost-data"


class FileMonitor:
    def __init__(self, config: Config) -> None:
        self._config = config
        self._folder = config.http.accounts.absolute()
        self._found: tuple[FileFault, ...] = ()
        # The databases that have lost data, and have no marker file yet.
        self._unmarked: set[str] = set()
        self._is_due = asyncio.Event()
        # The monotonic time until which each preserved file is reported, by its path and change time.
        self._report_until: dict[tuple[Path, float], float] = {}

    @property
    def faults(self) -> tuple[FileFault, ...]:
        return tuple(dict.fromkeys((*map(self._lost_data, sorted(self._unmarked)), *self._found)))

    @property
    def unreadable(self) -> list[str]:
        return [fault.name for fault in self.faults if fault.kind is FileFaultKind.UNREADABLE]

    def on_lost_data(self, database: str) -> None:
        """Report a database, given its path or URL."""
        self._unmarked.add("PostgreSQL" if "://" in database else Path(database).name)
        self._is_due.set()

    async def run(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_CHECK_INTERVAL_S):
                    await self._is_due.wait()
            self._is_due.clear()
            await threads.run("files", self.check)

    def check(self) -> None:
        """Check and repair every file. This call blocks."""
        marked, faults = set(), []
        with suppress(OSError):
            for name in sorted(self._unmarked):
                durable.write(self._folder / f"{name}{_LOST_DATA}", b"")
                marked.add(name)
        with suppress(OSError):
            markers = sorted(self._folder.glob(f"*{_LOST_DATA}"))
            faults = [self._lost_data(marker.stem) for marker in markers if self._is_recent(marker)]
        self._found = (*faults, *(fault for file in all_files(self._config) for fault in self._check(file)))
        self._unmarked -= marked

    def _lost_data(self, name: str) -> FileFault:
        detail = (
            f"The database {name} was damaged, and vagus continues without the data that it cannot read. Check your "
            f"pauses, or restore a backup. {_ending(self._folder / f'{name}{_LOST_DATA}')}"
        )
        return FileFault(name, FileFaultKind.LOST_DATA, detail)

    def _check(self, file: StateFile) -> Iterator[FileFault]:
        condition = file.repair()
        if condition is FileCondition.LOST:
            remedy = "Set the URL again, and delete the file" if "/" in file.name else "Restore it from a backup"
            yield FileFault(file.name, FileFaultKind.UNREADABLE, f"{file.path} is damaged. {remedy}")
        elif condition is FileCondition.RECOVERABLE:
            detail = f"{file.path} is damaged, and cannot be replaced with its second copy: make the disk writable"
            yield FileFault(file.name, FileFaultKind.UNREADABLE, detail)
        elif condition is FileCondition.DELETED and file.is_permanent:
            for copy in map(file.copies.path, file.copies.checksums()):
                detail = (
                    f"{file.path} is missing. If you removed it, also delete {copy}. Otherwise restore it from a "
                    "backup or from that copy, which may be outdated, and restart"
                )
                yield FileFault(file.name, FileFaultKind.MISSING, detail)
        yield from self._recent_changes(file)

    def _recent_changes(self, file: StateFile) -> Iterator[FileFault]:
        for subject, kept in ((file.path, file.damaged_path), (f"The copy of {file.path}", file.damaged_copy_path)):
            if self._is_recent(kept):
                is_token = file.path == Path(self._config.http.token_file).absolute()
                if is_token and not os.path.lexists(file.path):
                    detail = f"{file.path} was damaged, and vagusctl needs it. Restart the controller for a new token"
                    yield FileFault(file.name, FileFaultKind.MISSING, detail)
                else:
                    detail = f"{subject} was damaged, and vagus has replaced it. {_ending(kept)}"
                    yield FileFault(file.name, FileFaultKind.REPAIRED, detail)
        if self._is_recent(file.previous_path):
            detail = (
                f"One character of {file.path} has changed, and vagus keeps the change. If you did not edit the file, "
                f"it is damaged. {_ending(file.previous_path)}, which has the earlier content"
            )
            yield FileFault(file.name, FileFaultKind.CHANGED, detail)

    def _is_recent(self, preserved: Path) -> bool:
        try:
            changed_at = preserved.lstat().st_ctime
        except OSError:
            return False
        # Use the wall clock only once, because it may jump soon after a boot.
        now, age_s = time.monotonic(), max(time.time() - changed_at, 0.0)
        return now < self._report_until.setdefault((preserved, changed_at), now + _REPORT_S - age_s)


def _ending(marker: Path) -> str:
    return f"This warning ends after a day, or when you delete {marker}"
