"""Parses mountinfo, fstab and mdstat, and chooses the file systems to monitor. `disks.py` does the I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from posixpath import normpath
from typing import Final, NamedTuple

from vagus_protocol.messages import DegradedRaid

# These file systems answer statvfs(3) from memory, so a sleeping disk stays asleep.
_LOCAL_TYPES: Final = frozenset(
    {"ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "bcachefs", "jfs", "vfat", "exfat", "ntfs3", "fuseblk"}
)
_CONTAINER_PATH: Final = re.compile(
    r"/(snap|var/snap|run(?!/media/)|var/lib/(docker|containerd|containers|lxc|lxd|incus|machines|snapd))/"
    r"|.*/(kubelet/(pods|plugins)|agent/containerd|containers/storage)/"
)
# The agent's sandbox replaces parts of these trees.
_KERNEL_PATH: Final = re.compile(r"/(proc|sys|dev|run)(/|$)")
# Since Linux 6.15, ext4 keeps the option "rw" when it stops writing after an error, and adds one of these.
_STOPPED: Final = frozenset({"emergency_ro", "shutdown"})
_OCTAL: Final = re.compile(r"\\([0-7]{3})")
# Newer kernels call an array "broken" once it has lost too many disks to work.
_RAID: Final = re.compile(r"^(md\S{1,60}) : (?:active|broken).*\n.*\[(\d{1,4})/(\d{1,4})\]", re.MULTILINE)

# The mount options of each mount point in fstab.
Fstab = Mapping[str, list[str]]


class Mount(NamedTuple):
    """A line of mountinfo; see proc(5). `root` is the directory of the file system that is mounted at `point`.

    `options` belong to the file system. The options of the mount are useless, because the agent's sandbox makes every
    mount read-only. `expires` is true if an automounter unmounts the file system when it is idle.
    """

    point: str
    device: str
    root: str
    type: str
    source: str
    options: list[str]
    expires: bool

    @property
    def is_writable(self) -> bool:
        return "ro" not in self.options and _STOPPED.isdisjoint(self.options)


def parse_mountinfo(text: str) -> dict[str, Mount]:
    """Return the mounts by mount point. If several share a mount point, the latest wins."""
    mounts: dict[str, Mount] = {}
    for line in text.split("\n"):
        before, _, after = line.partition(" - ")
        head, tail = before.split(" "), after.split(" ")
        if len(head) < 5 or len(tail) < 3:
            continue
        point, options = _unescape(head[4]), tail[2].split(",")
        expires = (tail[0] == "autofs" and "timeout=0" not in options) or (point in mounts and mounts[point].expires)
        mounts[point] = Mount(point, head[2], _unescape(head[3]), tail[0], tail[1], options, expires)
    return mounts


def parse_fstab(text: str) -> Fstab:
    entries = {}
    for fields in map(str.split, text.split("\n")):
        if len(fields) >= 3 and not fields[0].startswith("#") and fields[2] not in ("swap", "ignore"):
            point = normpath(_unescape(fields[1]))
            if point.startswith("/") and point.isprintable() and not _KERNEL_PATH.match(point):
                entries[point] = fields[3].split(",") if len(fields) > 3 else []
    return entries


def parse_mdstat(text: str) -> tuple[DegradedRaid, ...]:
    return tuple(
        DegradedRaid(device=f"/dev/{name}", disks=int(disks), working=int(working))
        for name, disks, working in _RAID.findall(text)
        if int(working) < int(disks)
    )


def local_mounts(mounts: Mapping[str, Mount], fstab: Fstab, configured: Iterable[str]) -> list[Mount]:
    """Return one mount of each local file system that the `configured` mount points do not cover."""
    covered = {mounts[point].device for point in map(normpath, configured) if point in mounts}
    by_device: dict[str, Mount] = {}
    for mount in sorted(mounts.values(), key=lambda mount: (mount.point not in fstab, len(mount.point), mount.point)):
        if mount.device not in covered and _is_local(mount, fstab):
            by_device.setdefault(mount.device, mount)
    return list(by_device.values())


def _is_local(mount: Mount, fstab: Fstab) -> bool:
    # Reading an automounted disk would keep it mounted for ever.
    if mount.expires:
        return False
    # log2ram and similar tools keep the logs of a Pi in a small tmpfs.
    if mount.point in fstab or mount.point == "/var/log":
        return mount.type in _LOCAL_TYPES or mount.type == "tmpfs"
    is_bind = mount.root != "/" and mount.type != "btrfs"
    return mount.type in _LOCAL_TYPES and not is_bind and not _CONTAINER_PATH.match(mount.point)


def missing_mounts(mounts: Mapping[str, Mount], fstab: Fstab) -> list[str]:
    """Return the mount points that fstab mounts at boot, and where nothing is mounted."""
    if "/" not in mounts:
        return []
    return [
        point
        for point, options in fstab.items()
        if "noauto" not in options
        and (point not in mounts or (_is_sandbox_bind(mounts[point], mounts["/"]) and "bind" not in options))
    ]


def _is_sandbox_bind(mount: Mount, root: Mount) -> bool:
    """Return whether a directory is only mounted on itself, which the sandbox does with /home."""
    return mount is not root and mount.type != "btrfs" and (mount.device, mount.root) == (root.device, mount.point)


def has_turned_read_only(mount: Mount, fstab: Fstab, *, was_writable: bool) -> bool:
    """Return whether the file system refuses writes although it should accept them."""
    if not _STOPPED.isdisjoint(mount.options):
        return True
    if mount.is_writable or mount.type in ("squashfs", "erofs", "iso9660", "udf"):
        return False
    return "ro" not in fstab[mount.point] if mount.point in fstab else was_writable


def _unescape(path: str) -> str:
    return _OCTAL.sub(lambda match: chr(int(match[1], 8)), path)
