"""Parses mountinfo and fstab, and chooses the file systems to monitor. `disks.py` does the I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from posixpath import normpath
from typing import Final, NamedTuple

# These file systems answer statvfs(3) from memory, so a sleeping disk stays asleep.
_LOCAL_TYPES: Final = frozenset(
    {"ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "bcachefs", "jfs", "vfat", "exfat", "ntfs3", "fuseblk"}
)
_FUSE_POOLS: Final = frozenset({"fuse.mergerfs", "fuse.unionfs", "fuse.unionfs-fuse", "fuse.mhddfs"})
_IMAGE_TYPES: Final = frozenset({"squashfs", "erofs", "iso9660", "udf"})
# systemd mounts these without a line in fstab. log2ram and similar tools keep the logs of a Pi in a small tmpfs.
_USUAL_TMPFS: Final = frozenset({"/run", "/dev/shm", "/var/log"})
# The package overlayroot, which Raspberry Pi OS uses, keeps the changes to the root file system here.
_OVERLAY_STORE: Final = "/media/root-rw"
_CONTAINER_PATH: Final = re.compile(
    r"/(snap|var/snap|run(?!/media/)|var/lib/(docker|containerd|containers|lxc|lxd|incus|machines|snapd))/"
    r"|.*/(kubelet/(pods|plugins)|agent/containerd|containers/storage)/"
)
_POD_PATH: Final = re.compile(r".*/kubelet/(pods|plugins)/")
# With `PrivateTmp`, systemd mounts this subdirectory of /tmp and of /var/tmp over its parent.
_PRIVATE_TMP: Final = re.compile(r"/systemd-private-[^/]+/tmp(//deleted)?$")
# The agent's sandbox replaces parts of these trees.
_KERNEL_PATH: Final = re.compile(r"/(proc|sys|dev|run)(/|$)")
# Since Linux 6.15, ext4 keeps the option "rw" when it stops writing after an error, and adds one of these.
_STOPPED: Final = frozenset({"emergency_ro", "shutdown"})
_OCTAL: Final = re.compile(r"\\([0-7]{3})")

# The mount options of each mount point in fstab.
Fstab = Mapping[str, list[str]]


class Mount(NamedTuple):
    """A line of mountinfo; see proc(5). `root` is the directory of the file system that is mounted at `point`.

    `options` belong to the file system. `is_mounted_rw` is the mount's own flag, which the agent's sandbox clears.
    `expires` is true if an automounter unmounts the file system when it is idle. `is_private` is true for the agent's
    private /tmp and /var/tmp, whose `root` is that of the machine's directory.
    """

    point: str
    device: str
    root: str
    type: str
    source: str
    options: list[str]
    expires: bool
    is_mounted_rw: bool
    is_private: bool

    @property
    def is_on_disk(self) -> bool:
        return self.type in _LOCAL_TYPES or (self.source.startswith("/dev/") and not self.type.startswith("fuse"))

    @property
    def is_writable(self) -> bool:
        return "ro" not in self.options and _STOPPED.isdisjoint(self.options)


def parse_mountinfo(text: str) -> dict[str, Mount]:
    """Return the mounts by mount point. If several share a mount point, the latest wins."""
    mounts: dict[str, Mount] = {}
    for line in text.split("\n"):
        before, _, after = line.partition(" - ")
        head, tail = before.split(" "), after.split(" ")
        if len(head) < 6 or len(tail) < 3:
            continue
        point, options = _unescape(head[4]), tail[2].split(",")
        expires = (tail[0] == "autofs" and "timeout=0" not in options) or (point in mounts and mounts[point].expires)
        root, is_private = _PRIVATE_TMP.subn("", _unescape(head[3]))
        is_rw = head[5].startswith("rw")
        mounts[point] = Mount(point, head[2], root or "/", tail[0], tail[1], options, expires, is_rw, bool(is_private))
    return mounts


def parse_fstab(text: str) -> Fstab:
    entries = {}
    for fields in map(str.split, text.split("\n")):
        if len(fields) >= 3 and not fields[0].startswith("#") and fields[2] not in ("swap", "ignore"):
            point = normpath(_unescape(fields[1]))
            if point.startswith("/") and point.isprintable() and not _KERNEL_PATH.match(point):
                entries[point] = fields[3].split(",") if len(fields) > 3 else []
    return entries


def local_mounts(mounts: Mapping[str, Mount], fstab: Fstab, configured: Iterable[str]) -> list[Mount]:
    """Return one mount of each local file system that the `configured` mount points do not cover."""
    covered = {mounts[point].device for point in map(normpath, configured) if point in mounts}
    # An overlay root has the free space of the file system that holds its changes.
    if "/" in mounts and mounts["/"].type == "overlay" and _OVERLAY_STORE in mounts:
        covered.add(mounts[_OVERLAY_STORE].device)

    def preference(mount: Mount) -> tuple[object, ...]:
        return is_hidden(mounts, mount.point), mount.point not in fstab, len(mount.point), mount.point

    by_device: dict[str, Mount] = {}
    for mount in sorted(mounts.values(), key=preference):
        if mount.device not in covered and _is_local(mount, fstab):
            by_device.setdefault(mount.device, mount)
    return list(by_device.values())


def _is_local(mount: Mount, fstab: Fstab) -> bool:
    # Reading an automounted disk would keep it mounted for ever.
    if mount.expires or not (mount.is_on_disk or mount.type == "tmpfs" or mount.type in _FUSE_POOLS):
        return False
    if mount.point in fstab or mount.point in _USUAL_TMPFS:
        return True
    is_bind = mount.root != "/" and mount.type != "btrfs"
    return not is_bind and not _is_foreign(mount.point)


def _is_foreign(point: str) -> bool:
    """Return whether the mount point belongs to a container, a login or the kernel."""
    return bool(_CONTAINER_PATH.match(point) or _KERNEL_PATH.match(point)) and not point.startswith("/run/media/")


def is_minor(mount: Mount, fstab: Fstab) -> bool:
    """Return whether the file system is a tmpfs that only matters once it fills up."""
    return mount.type == "tmpfs" and mount.point not in fstab and mount.point not in ("/tmp", "/var/log")


def other_fuse_mounts(mounts: Mapping[str, Mount]) -> list[Mount]:
    """Return the FUSE mounts whose program must keep running, and whose space may belong to a remote server."""
    return [
        mount
        for mount in mounts.values()
        if mount.type.partition(".")[0] == "fuse" and mount.type not in _FUSE_POOLS and "allow_other" in mount.options
        if not (mount.expires or _is_foreign(mount.point) or is_hidden(mounts, mount.point))
    ]


def pod_volumes(mounts: Mapping[str, Mount]) -> list[Mount]:
    """Return one mount of each disk that only pods use. The path in a pod's directory has the volume's name."""
    shared = {mount.device for mount in mounts.values() if not _CONTAINER_PATH.match(mount.point)}
    volumes = (
        mount
        for mount in mounts.values()
        if mount.is_on_disk and mount.device not in shared and _POD_PATH.match(mount.point)
    )
    by_device: dict[str, Mount] = {}
    for mount in sorted(volumes, key=lambda mount: ("/volumes/" not in mount.point, mount.point)):
        by_device.setdefault(mount.device, mount)
    return list(by_device.values())


def is_hidden(mounts: Mapping[str, Mount], point: str) -> bool:
    """Return whether the agent's private /tmp or /var/tmp covers the mount point."""
    return any(point.startswith(f"{tmp}/") and tmp in mounts and mounts[tmp].is_private for tmp in ("/tmp", "/var/tmp"))


def is_scratch_disk(point: str, fstab: Fstab) -> bool:
    """Return whether this is the line that cloud-init writes for a scratch disk. It stays when the disk goes."""
    options = fstab.get(point, [])
    return point == "/mnt" and "comment=cloudconfig" in options and "nofail" in options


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
    if mount.is_writable or mount.type in _IMAGE_TYPES:
        return False
    return "ro" not in fstab[mount.point] if mount.point in fstab else was_writable


def _unescape(path: str) -> str:
    return _OCTAL.sub(lambda match: chr(int(match[1], 8)), path)
