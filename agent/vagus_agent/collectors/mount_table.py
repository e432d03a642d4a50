"""Follows the machine's mounts and fstab, and remembers which file systems have been writable."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from vagus_agent.collectors import mounts
from vagus_agent.collectors.mounts import Fstab, Mount


class MountTable:
    """The file systems to monitor. A node with pods has hundreds of mounts, so they are sorted only after a change.

    `local` has those whose space is measured. `fuse` has those that only have to answer, and `pod_volumes` those that
    only have to stay free of errors. `unreadable` has the files that exist but cannot be read.
    """

    def __init__(self, proc: str, fstab: str, read: Callable[[str], str | None]) -> None:
        self.mounts: dict[str, Mount] = {}
        self.fstab: Fstab = {}
        self.local: list[Mount] = []
        self.fuse: list[Mount] = []
        self.pod_volumes: list[Mount] = []
        self.missing: list[str] = []
        self.unreadable: set[str] = set()
        self._proc = proc
        self._fstab_path = fstab
        self._read = read
        self._inputs: object = None
        # The devices that have been writable since they were mounted, and the lines of fstab that have been mounted.
        self._writable: set[str] = set()
        self._used: set[str] = set()

    def read_list(self, path: str) -> str | None:
        """Return the text of a file that lists things to monitor: "" if it is absent, and None if it is unreadable."""
        text = self._read(path)
        if text is None and os.path.exists(path):
            self.unreadable.add(path)
            return None
        self.unreadable.discard(path)
        return text or ""

    def reload_fstab(self) -> None:
        if (text := self.read_list(self._fstab_path)) is not None:
            self.fstab = mounts.parse_fstab(text)

    def update(self, configured: Sequence[str]) -> bool:
        """Read the mounts, and return whether anything has changed."""
        text = self.read_list(f"{self._proc}/self/mountinfo")
        if text is None or (inputs := (hash(text), self.fstab, configured)) == self._inputs:
            return False
        self._inputs, self.mounts = inputs, mounts.parse_mountinfo(text)
        local, volumes = mounts.local_mounts(self.mounts, self.fstab, configured), mounts.pod_volumes(self.mounts)
        self._update_writable([*local, *volumes, *(self.mounts[point] for point in configured if point in self.mounts)])
        # A file system that is read-only on purpose cannot fill up.
        self.local = [mount for mount in local if mount.is_writable or self.is_read_only(mount)]
        self.fuse = [mount for mount in mounts.other_fuse_mounts(self.mounts) if mount.point not in configured]
        self.pod_volumes = volumes
        self.missing = [point for point in mounts.missing_mounts(self.mounts, self.fstab) if point not in configured]
        self._used |= (self.fstab.keys() & self.mounts.keys()) - set(self.missing)
        return True

    def _update_writable(self, watched: list[Mount]) -> None:
        self._writable = {
            mount.device for mount in self.mounts.values() if mount.is_writable or mount.device in self._writable
        }
        # When the kernel stops writing to a disk, its mount keeps the flag "rw". That shows a fault which began before
        # the agent started. Only the mounts of PID 1 have their true flags.
        if stopped := {mount.device for mount in watched} - self._writable:
            outside = mounts.parse_mountinfo(self._read(f"{self._proc}/1/mountinfo") or "")
            both = (*outside.values(), *self.mounts.values())
            self._writable |= stopped & {mount.device for mount in both if mount.is_mounted_rw}

    def is_read_only(self, mount: Mount) -> bool:
        return mounts.has_turned_read_only(mount, self.fstab, was_writable=mount.device in self._writable)

    def is_leftover(self, point: str) -> bool:
        """Return whether `point` is a stale fstab entry: a cloud-init scratch disk that was never seen mounted."""
        return point not in self._used and mounts.is_scratch_disk(point, self.fstab)
