"""Repairs the state files at startup and then regularly, and lists the faults that the owner should know about."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.store.facts import FileFault, FileFaultKind
from vagus_controller.recovery.catalog import all_files
from vagus_controller.storage.state_file import FileCondition, StateFile
from vagus_runtime import threads

_CHECK_INTERVAL_S: Final = 60.0
# Seconds for which a repair stays reported. This outlasts a channel's quiet hours.
_REPORT_S: Final = 86_400.0


class FileMonitor:
    def __init__(self, config: Config) -> None:
        self._config = config
        self.faults: tuple[FileFault, ...] = ()
        # The monotonic time until which each preserved file is reported, by its path and change time.
        self._report_until: dict[tuple[Path, float], float] = {}

    @property
    def unreadable(self) -> list[str]:
        return [fault.name for fault in self.faults if fault.kind is FileFaultKind.UNREADABLE]

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            await threads.run("files", self.check)

    def check(self) -> None:
        """Check and repair every file. This call blocks."""
        self.faults = tuple(fault for file in all_files(self._config) for fault in self._check(file))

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
        for subject, kept in ((file.path, file.damaged_path), (f"The copy of {file.path}", file.damaged_copy_path)):
            if self._is_recent(kept):
                detail = (
                    f"{subject} was damaged, and vagus has replaced it. This warning ends after a day, "
                    f"or when you delete {kept}"
                )
                yield FileFault(file.name, FileFaultKind.REPAIRED, detail)

    def _is_recent(self, preserved: Path) -> bool:
        try:
            changed_at = preserved.lstat().st_ctime
        except OSError:
            return False
        # Use the wall clock only once, because it may jump soon after a boot.
        now, age_s = time.monotonic(), max(time.time() - changed_at, 0.0)
        return now < self._report_until.setdefault((preserved, changed_at), now + _REPORT_S - age_s)
