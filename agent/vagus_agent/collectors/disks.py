"""Reads the usage and health of the machine's file systems, without any I/O on the disks themselves."""

from __future__ import annotations

import errno
import glob
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from vagus_agent.collectors import mounts
from vagus_agent.collectors.hang_guard import HangGuard
from vagus_agent.collectors.mounts import Fstab, Mount
from vagus_protocol.messages import DegradedRaid, Disk, Unread

# These limits on the mounts that the agent finds by itself keep a report small and valid.
_MAX_FOUND: Final = 24
_MAX_PATH: Final = 256


class DiskProbe:
    """Reads the configured mounts, all other local file systems, and the mounts that fstab requires."""

    def __init__(self, proc: str, sys: str, fstab: str, guard: HangGuard, read: Callable[[str], str | None]) -> None:
        self.raids: tuple[DegradedRaid, ...] = ()
        self._proc = proc
        self._sys = sys
        self._fstab_path = fstab
        self._guard = guard
        self._read = read
        self._fstab: Fstab = {}
        # The inputs from which the next three fields were computed. A node with pods has hundreds of mounts.
        self._inputs: object = None
        self._mounts: dict[str, Mount] = {}
        self._found: list[str] = []
        self._missing: list[str] = []
        # The devices that have been writable since they were mounted, and each device's number of errors.
        self._writable: set[str] = set()
        self._errors: dict[str, int | None] = {}
        # Each mounted device's number of errors when it was first read.
        self._first_errors: dict[str, int] = {}

    def rescan(self) -> None:
        """Refresh the facts that rarely change: fstab, RAID arrays and error counters."""
        self._fstab = mounts.parse_fstab(self._read(self._fstab_path) or "")
        self.raids = mounts.parse_mdstat(self._read(f"{self._proc}/mdstat") or "")[:_MAX_FOUND]
        self._errors = {}

    def read(self, configured: Sequence[str]) -> tuple[tuple[Disk, ...], tuple[Unread, ...]]:
        """Return the state of each file system, and the mounts whose state is unknown."""
        self._update_mounts(configured)
        disks, unread = [], []
        for point in dict.fromkeys((*configured, *self._found)):
            result = self._guard.call(point, partial(self._stat, point))
            if isinstance(result, str):
                unread.append(Unread(what=point, cause=result))
            elif result is not None:
                disks.append(self._describe(point, *result))
        for point in self._missing:
            # fstab may name a symbolic link to the mount point.
            target = self._guard.call(point, partial(os.path.realpath, point))
            if target is not None and (target == point or target not in self._mounts):
                unread.append(Unread(what=point, cause="not-mounted"))
        return tuple(disks), tuple(unread)

    def _update_mounts(self, configured: Sequence[str]) -> None:
        text = self._read(f"{self._proc}/self/mountinfo") or ""
        if (inputs := (hash(text), self._fstab, configured)) == self._inputs:
            return
        self._inputs, self._mounts = inputs, mounts.parse_mountinfo(text)
        self._writable = {
            mount.device for mount in self._mounts.values() if mount.is_writable or mount.device in self._writable
        }
        devices = {mount.device for mount in self._mounts.values()}
        self._first_errors = {device: count for device, count in self._first_errors.items() if device in devices}
        local = mounts.local_mounts(self._mounts, self._fstab, configured)
        # A file system that is read-only on purpose cannot fill up.
        self._found = _limited([mount.point for mount in local if mount.is_writable or self._is_read_only(mount)])
        missing = mounts.missing_mounts(self._mounts, self._fstab)
        self._missing = _limited([point for point in missing if point not in configured])

    def _is_read_only(self, mount: Mount) -> bool:
        return mounts.has_turned_read_only(mount, self._fstab, was_writable=mount.device in self._writable)

    def _has_stopped_silently(self, mount: Mount) -> bool:
        """Return whether a new error has made ext4 refuse writes. Some kernels still list the disk as "rw"."""
        errors = self._errors[mount.device] or 0
        return errors > self._first_errors.setdefault(mount.device, errors) and "errors=remount-ro" in mount.options

    def _stat(self, point: str) -> tuple[Mount | None, os.statvfs_result] | str:
        """Return a mount and its usage, or the reason why the usage is unknown. This call may hang forever."""
        try:
            mount = self._mounts.get(os.path.realpath(point, strict=True))
            # The kernel would return the usage of the parent directory's disk.
            if mount is None and self._mounts:
                return "not-mounted"
            # systemd's sandbox hides a directory by mounting an empty directory from /run over it.
            if mount is not None and mount.root.endswith("/inaccessible/dir"):
                return "EACCES"
            return mount, os.statvfs(point)
        except OSError as error:
            return errno.errorcode.get(error.errno or 0, "error")

    def _describe(self, point: str, mount: Mount | None, usage: os.statvfs_result) -> Disk:
        if mount is not None and mount.device not in self._errors:
            self._errors[mount.device] = self._count_errors(mount)
        # Like df, leave out the blocks that are reserved for root.
        used = usage.f_blocks - usage.f_bfree
        return Disk(
            mount=point,
            used=_share(used, used + usage.f_bavail) or 0.0,
            free_bytes=min(max(usage.f_bavail * usage.f_frsize, 0), 2**63 - 1),
            inodes_used=_share(usage.f_files - usage.f_ffree, usage.f_files),
            read_only=mount is not None and (self._is_read_only(mount) or self._has_stopped_silently(mount)),
            errors=self._errors[mount.device] if mount is not None else None,
        )

    def _count_errors(self, mount: Mount) -> int | None:
        """Return the number of errors that the file system has recorded, or None if it has no such counter."""
        files = []
        if mount.type.startswith("ext"):
            # A Pi calls its root device /dev/root, so find the name by the device number.
            name = os.path.basename(os.path.realpath(f"{self._sys}/dev/block/{mount.device}"))
            files = [f"{self._sys}/fs/ext4/{name}/errors_count"]
        elif mount.type == "btrfs":
            for device in glob.glob(f"{self._sys}/fs/btrfs/*/devices/{glob.escape(os.path.basename(mount.source))}"):
                files += glob.glob(f"{device.rpartition('/devices/')[0]}/devinfo/*/error_stats")
        counts = [int(word) for file in files for word in (self._read(file) or "").split() if word.isdecimal()]
        return sum(counts) if counts else None


def _limited(points: list[str]) -> list[str]:
    # A name that is not UTF-8 was decoded with replacement characters, and cannot be opened.
    return [point for point in points if len(point) <= _MAX_PATH and "\ufffd" not in point][:_MAX_FOUND]


def _share(part: int, whole: int) -> float | None:
    return round(min(max(part / whole, 0.0), 1.0), 3) if whole > 0 else None
