"""Reads the usage and health of the machine's file systems, without any I/O on the disks themselves."""

from __future__ import annotations

import errno
import glob
import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import PurePosixPath
from typing import Final, NamedTuple

import msgspec

from vagus_agent.collectors import mounts, redundancy
from vagus_agent.collectors.hang_guard import HangGuard
from vagus_agent.collectors.mount_table import MountTable
from vagus_agent.collectors.mounts import Mount
from vagus_protocol.messages import DamagedMount, DegradedPool, DegradedRaid, Disk, Unread, UnreadCause

# This many file systems are read for every report. To keep reports small and cheap, the others are read only after a
# rescan, and are listed only if they have a fault or have used `_NOTABLE_SHARE` of their space or inodes.
_ALWAYS_LISTED: Final = 24
_NOTABLE_SHARE: Final = 0.5
# The limits for one mount point in characters, and for all file systems of a report in bytes.
_MAX_PATH: Final = 256
_MAX_BYTES: Final = 12_000
_EXT_TYPES: Final = ("ext2", "ext3", "ext4")
_TYPES_WITH_COUNTER: Final = (*_EXT_TYPES, "btrfs")

_Entry = Disk | DamagedMount | Unread


class Storage(NamedTuple):
    """The fields of `System` that describe disks."""

    disks: tuple[Disk, ...]
    unread: tuple[Unread, ...]
    damaged: tuple[DamagedMount, ...]
    omitted: int
    raids: tuple[DegradedRaid, ...]
    pools: tuple[DegradedPool, ...]


class DiskProbe:
    """Reads the configured mounts, all other local file systems, and the mounts that fstab requires."""

    def __init__(self, proc: str, sys: str, fstab: str, guard: HangGuard, read: Callable[[str], str | None]) -> None:
        self._proc = proc
        self._sys = sys
        self._guard = guard
        self._read = read
        self._table = MountTable(proc, fstab, read)
        self._raids: tuple[DegradedRaid, ...] = ()
        self._pools: tuple[DegradedPool, ...] = ()
        self._btrfs: dict[str, str] = {}
        # The mount points that are read for every report, and the entries of all others. None means "read them again".
        self._frequent: list[str] = []
        self._others: list[_Entry] | None = None
        # The sources that hung when the others were read.
        self._hanging: set[str] = set()
        # Each mounted device's number of errors since the last rescan, and when it was first read.
        self._errors: dict[str, int | None] = {}
        self._first_errors: dict[str, int] = {}

    def rescan(self) -> None:
        """Refresh the facts that rarely change: fstab, redundancy, error counters and minor file systems."""
        self._table.reload_fstab()
        if (mdstat := self._table.read_list(f"{self._proc}/mdstat")) is not None:
            self._raids = redundancy.parse_mdstat(mdstat)
        self._errors, self._others = {}, None

    def read(self, configured: Sequence[str]) -> Storage:
        if self._table.update(configured) or self._hanging != self._guard.hanging.keys():
            self._others, self._hanging = None, set(self._guard.hanging)
        if self._others is None:
            self._others = self._read_others(configured)
        entries = [entry for point in self._frequent for entry in self._measure(point, point in configured)]
        entries += [*self._others, *self._missing_mounts()]
        listed = _most_urgent(entries) if len(entries) > _ALWAYS_LISTED else entries
        files = sorted(self._table.unreadable - self._guard.hanging.keys())
        return Storage(
            disks=tuple(entry for entry in listed if isinstance(entry, Disk)),
            unread=(
                *(entry for entry in listed if isinstance(entry, Unread)),
                *(Unread(what=file, cause=UnreadCause.UNREADABLE.value) for file in files),
                *self._unmatched_btrfs(),
            ),
            damaged=tuple(entry for entry in listed if isinstance(entry, DamagedMount)),
            omitted=len(entries) - len(listed),
            raids=self._raids,
            pools=self._pools,
        )

    def _read_others(self, configured: Sequence[str]) -> list[_Entry]:
        """Choose the mounts to read for every report, and return what is notable about the rest."""
        table = self._table
        devices = {mount.device for mount in table.mounts.values()}
        self._first_errors = {device: count for device, count in self._first_errors.items() if device in devices}
        self._btrfs = redundancy.find_btrfs(self._sys, table.mounts.values(), self._read)
        self._pools = (*self._degraded_btrfs(), *redundancy.degraded_zfs_pools(self._proc, self._read))
        major = [mount.point for mount in table.local if not mounts.is_minor(mount, table.fstab)]
        self._frequent = list(dict.fromkeys((*configured, *major[:_ALWAYS_LISTED])))
        entries = [
            entry
            for mount in table.local
            if mount.point not in self._frequent
            for entry in self._measure(mount.point, False)
            if _is_notable(entry, is_minor=mounts.is_minor(mount, table.fstab))
        ]
        entries += [entry for mount in table.pod_volumes for entry in self._damage(mount)]
        for mount in table.fuse:
            if self._guard.call(mount.point, partial(_has_crashed, mount.point)):
                entries.append(Unread(what=mount.point[:_MAX_PATH], cause="ENOTCONN"))
        return entries

    def _degraded_btrfs(self) -> Iterator[DegradedPool]:
        for device, directory in self._btrfs.items():
            points = [mount.point for mount in self._table.mounts.values() if mount.device == device]
            point = min(points, key=lambda point: (point not in self._table.fstab, len(point), point))
            if pool := redundancy.degraded_btrfs(point[:_MAX_PATH], directory, self._read):
                yield pool

    def _unmatched_btrfs(self) -> Iterator[Unread]:
        if any(mount.type == "btrfs" and mount.device not in self._btrfs for mount in self._table.local):
            yield Unread(what=f"{self._sys}/fs/btrfs", cause=UnreadCause.UNMATCHED.value)

    def _missing_mounts(self) -> Iterator[Unread]:
        for point in self._table.missing:
            # fstab may name a symbolic link to the mount point.
            target = self._guard.call(point, partial(os.path.realpath, point))
            if target is not None and (target == point or target not in self._table.mounts):
                cause = UnreadCause.UNUSED if self._table.is_leftover(point) else UnreadCause.NOT_MOUNTED
                yield Unread(what=point[:_MAX_PATH], cause=cause.value)

    def _measure(self, point: str, is_configured: bool) -> Iterator[_Entry]:
        """Yield a file system's usage. If that is unknown, yield the reason, and any fault that shows without it."""
        result = self._guard.call(point, partial(self._stat, point, is_configured))
        if isinstance(result, tuple):
            yield self._describe(point, *result)
            return
        # A mount that nobody has asked for may be covered by a later one, or may just have been unmounted.
        if result is not None and (result.cause != "ENOENT" or is_configured or point in self._table.fstab):
            yield result
        if point in self._table.mounts:
            yield from self._damage(self._table.mounts[point])

    def _stat(self, point: str, is_configured: bool) -> tuple[Mount | None, os.statvfs_result] | Unread:
        """Return a mount and its usage, or the reason why the usage is unknown. This call may hang forever."""
        known = self._table.mounts
        # A name that is not UTF-8 was decoded with replacement characters, and cannot be opened.
        if not is_configured and (len(point) > _MAX_PATH or "\ufffd" in point):
            return Unread(what=point[:_MAX_PATH], cause=UnreadCause.BAD_NAME.value)
        if point in known and mounts.is_hidden(known, point):
            return Unread(what=point, cause=UnreadCause.PRIVATE_TMP.value)
        try:
            mount = known.get(os.path.realpath(point, strict=True) if is_configured else point)
            # The kernel would return the usage of the parent directory's disk.
            if mount is None and known:
                return Unread(what=point, cause=UnreadCause.NOT_MOUNTED.value)
            # systemd's sandbox hides a directory by mounting an empty directory from /run over it.
            if mount is not None and mount.root.endswith("/inaccessible/dir"):
                return Unread(what=point, cause="EACCES")
            usage = os.statvfs(point)
        except PermissionError:
            return Unread(what=point, cause="EACCES", closed_directory=_closed_directory(point))
        except OSError as error:
            return Unread(what=point, cause=errno.errorcode.get(error.errno or 0, "error"))
        # FUSE reports zero sizes to every user except the mount's owner.
        if mount and not usage.f_blocks and mount.type.startswith("fuse") and "allow_other" not in mount.options:
            return Unread(what=point, cause="EACCES")
        return mount, usage

    def _describe(self, point: str, mount: Mount | None, usage: os.statvfs_result) -> Disk:
        errors = self._count_errors(mount) if mount is not None else None
        # Like df, leave out the blocks that are reserved for root.
        used = usage.f_blocks - usage.f_bfree
        return Disk(
            mount=point,
            used=_share(used, used + usage.f_bavail) or 0.0,
            free_bytes=min(max(usage.f_bavail * usage.f_frsize, 0), 2**63 - 1),
            inodes_used=_share(usage.f_files - usage.f_ffree, usage.f_files),
            read_only=mount is not None and self._is_read_only(mount),
            errors=errors,
            type=mount.type if mount is not None and errors != 0 and mount.type in _TYPES_WITH_COUNTER else "",
        )

    def _damage(self, mount: Mount) -> Iterator[DamagedMount]:
        errors, is_read_only = self._count_errors(mount), self._is_read_only(mount)
        if errors or is_read_only:
            yield DamagedMount(mount=mount.point[:_MAX_PATH], read_only=is_read_only, errors=errors, type=mount.type)

    def _is_read_only(self, mount: Mount) -> bool:
        # Some kernels still list ext4 as "rw" after a new error has made it refuse writes.
        errors = self._count_errors(mount) or 0
        has_new_error = errors > self._first_errors.setdefault(mount.device, errors)
        return self._table.is_read_only(mount) or (has_new_error and "errors=remount-ro" in mount.options)

    def _count_errors(self, mount: Mount) -> int | None:
        """Return the number of errors that the file system has recorded, or None if it has no such counter."""
        if mount.device not in self._errors:
            files = []
            if mount.type in _EXT_TYPES:
                # A Pi calls its root device /dev/root, so find the name by the device number.
                name = os.path.basename(os.path.realpath(f"{self._sys}/dev/block/{mount.device}"))
                files = [f"{self._sys}/fs/ext4/{name}/errors_count"]
            elif mount.device in self._btrfs:
                files = glob.glob(f"{self._btrfs[mount.device]}/devinfo/*/error_stats")
            counts = [int(word) for file in files for word in (self._read(file) or "").split() if word.isdecimal()]
            self._errors[mount.device] = sum(counts) if counts else None
        return self._errors[mount.device]


def _closed_directory(point: str) -> str:
    """Return the first directory above `point` that the agent may not enter, or ""."""
    parents = map(str, reversed(PurePosixPath(point).parents))
    return next((parent for parent in parents if not os.access(parent, os.X_OK)), "")


def _has_crashed(point: str) -> bool:
    """Return whether the program behind a FUSE mount is gone. statvfs(3) would make it ask its server."""
    try:
        os.stat(point)
    except OSError as error:
        return error.errno == errno.ENOTCONN
    return False


def _is_notable(entry: _Entry, *, is_minor: bool) -> bool:
    if is_minor and not isinstance(entry, Disk):
        # Programs create such mounts for their own use, often in directories that only they may enter.
        return False
    return _urgency(entry) >= _NOTABLE_SHARE


def _urgency(entry: _Entry) -> float:
    """Return 1 for a fault or an unknown state, and otherwise the used share."""
    if not isinstance(entry, Disk) or entry.read_only or entry.errors:
        return 1.0
    return max(entry.used, entry.inodes_used or 0.0)


def _most_urgent(entries: list[_Entry]) -> list[_Entry]:
    """Return the most urgent entries that fit into a report, in their original order."""
    size, kept = 0, set()
    for entry in sorted(entries, key=_urgency, reverse=True):
        if (size := size + len(msgspec.json.encode(entry))) > _MAX_BYTES:
            break
        kept.add(entry)
    return [entry for entry in entries if entry in kept]


def _share(part: int, whole: int) -> float | None:
    return round(min(max(part / whole, 0.0), 1.0), 3) if whole > 0 else None
