"""Asks the root helper about each NVMe, SATA and USB drive, and notices when its counts of errors rise.

A spinning disk is queried only just after it has been used. Even `smartctl --nocheck` can wake one, and regular queries
keep some awake. Behind a USB bridge, an SSD often claims to spin too.
"""

from __future__ import annotations

import glob
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import asdict, replace

from vagus_agent.base.schedule import periods
from vagus_agent.workloads.query import request
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import MAX_DRIVES, Count, Drive, DriveGap
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile
from vagus_runtime.system_files import read

SOCKET: Final = "/run/vagus-disks.sock"
# A count that has not risen for this many hours of the drive's running time is an old count.
_CALM_HOURS: Final = 7 * 24
_COUNTS: Final = ("bad_sectors", "media_errors")
# Right after a boot, every disk spins. This many seconds are less than any usual time until it stops.
_BOOT_S: Final = 120.0


class DriveAnswer(Drive, frozen=True, kw_only=True):
    device: str = ""
    hours: Count | None = None


class ErrorCount(NamedTuple):
    """A count's `old` value, its `highest` one since then, and the drive's running time when it reached that."""

    old: int
    highest: int
    hours: int

    def updated(self, count: int, hours: int) -> ErrorCount:
        if count > self.highest:
            return ErrorCount(self.old, count, hours)
        # The running time of some drives wraps around.
        if count < self.old or (self.highest > self.old and abs(hours - self.hours) >= _CALM_HOURS):
            return ErrorCount(count, count, hours)
        return self


class BlockDevice(NamedTuple):
    """`sectors` changes whenever the drive reads or writes."""

    name: str
    model: str
    can_sleep: bool
    sectors: tuple[str, ...]


def find_drives(root: str) -> Iterator[BlockDevice]:
    paths = (*glob.glob(f"{root}/sys/block/nvme*"), *glob.glob(f"{root}/sys/block/sd*"))
    for path in sorted(paths)[:MAX_DRIVES]:
        size, removable, spins, hidden, model, stat = (
            (read(f"{path}/{file}") or "").strip()
            for file in ("size", "removable", "queue/rotational", "hidden", "device/model", "stat")
        )
        if size != "0" and "1" not in (removable, hidden):
            # Count sectors, because smartctl's own commands can count as requests.
            yield BlockDevice(os.path.basename(path), model[:80], spins != "0", tuple(stat.split()[2:7:4]))


class DriveWatch:
    def __init__(self, root: str, state_dir: str) -> None:
        self.drives: dict[str, Drive] = {}
        self.has_polled = False
        self._root = root
        self._file = JsonFile(root + state_dir, "drives.json", dict[str, ErrorCount])
        self._counts = self._file.load()
        self._devices: dict[str, BlockDevice] = {}
        self._asked_at: dict[str, float] = {}

    async def poll(self, now: float) -> None:
        found, has_helper = await threads.run("drives", self._look)
        before, self._devices = self._devices, {each.name: each for each in found}
        self.drives = {
            name: self.drives[name]
            if name in before and before[name].model == device.model
            else Drive(device=f"/dev/{name}", model=device.model, gap=DriveGap.PENDING.value)
            for name, device in self._devices.items()
        }
        self.has_polled = True
        for name, device in self._devices.items():
            drive = self.drives[name]
            was_used = before[name].sectors != device.sectors if name in before else now < _BOOT_S
            is_due = drive.gap in (DriveGap.PENDING, DriveGap.NO_HELPER) or (drive.gap == DriveGap.IDLE and was_used)
            if not has_helper:
                self.drives[name] = Drive(device=drive.device, model=device.model, gap=DriveGap.NO_HELPER.value)
            elif device.can_sleep and not was_used:
                if is_due and name in before:
                    self.drives[name] = replace(drive, gap=DriveGap.IDLE.value)
                elif now - self._asked_at.get(name, now) > 2 * periods.DRIVE_S:
                    # An idle disk cools down, but its other figures still hold.
                    self.drives[name] = replace(drive, temperature_c=None)
            elif is_due or now - self._asked_at.get(name, -inf) >= periods.DRIVE_S - 1:
                self._asked_at[name] = now
                self.drives[name] = self._merged(drive, await self._ask(name))
        with suppress(OSError):
            await self._file.save_in_thread(dict(self._counts))

    def _look(self) -> tuple[list[BlockDevice], bool]:
        return list(find_drives(self._root)), os.path.exists(self._root + SOCKET)

    async def _ask(self, name: str) -> DriveAnswer:
        try:
            return from_json(await request(self._root + SOCKET, f"{name}\n"), DriveAnswer)
        except (OSError, msgspec.MsgspecError):
            return DriveAnswer(gap=DriveGap.NO_DATA.value)

    def _merged(self, known: Drive, answer: DriveAnswer) -> Drive:
        if answer.gap == DriveGap.IDLE and known.id:
            return known
        fields: dict[str, Any] = asdict(answer) | {"device": known.device, "model": answer.model or known.model}
        if (hours := fields.pop("hours")) is None:
            hours = int(time.time() / 3600)
        for counter in _COUNTS:
            if (count := fields[counter]) is not None:
                key = f"{answer.id} {counter}"
                seen = self._counts[key] = self._counts.get(key, ErrorCount(count, count, hours)).updated(count, hours)
                fields[f"{counter}_before"] = seen.old if count > seen.old else None
        return Drive(**fields)
