"""Finds the md arrays, btrfs file systems and ZFS pools that have lost a disk. It reads only /proc and /sys."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from vagus_agent.collectors.mounts import Mount
from vagus_protocol.messages import DegradedPool, DegradedRaid

# The groups are an array's name, its state, the rest of its first line, and the indented lines that follow.
_ARRAY: Final = re.compile(r"^(md\S{1,60}) : (active|broken|inactive)(.*)((?:\n[ \t].*)*)", re.MULTILINE)
_MEMBER: Final = re.compile(r"\[\d+\]")
_COUNTS: Final = re.compile(r"\[(\d{1,4})/(\d{1,4})\]")
_REBUILD: Final = re.compile(r"(recovery|reshape) *=|resync=DELAYED")
# A firmware RAID has a container for its metadata, which is always inactive.
_CONTAINER: Final = re.compile(r"external:(imsm|ddf)")

ReadText = Callable[[str], str | None]


def parse_mdstat(text: str) -> tuple[DegradedRaid, ...]:
    raids = []
    for name, state, members, details in _ARRAY.findall(text):
        counts = _COUNTS.search(details)
        # Arrays without redundancy, and those that have not started, show no counts.
        disks, working = map(int, counts.groups()) if counts else (len(_MEMBER.findall(members)), 0)
        is_inactive = state != "active" and not _CONTAINER.search(details)
        if is_inactive or (counts and working < disks):
            is_rebuilding = bool(_REBUILD.search(details))
            raids.append(
                DegradedRaid(
                    device=f"/dev/{name}", disks=disks, working=working, rebuilding=is_rebuilding, inactive=is_inactive
                )
            )
    return tuple(raids)


def degraded_zfs_pools(proc: str, read: ReadText) -> Iterator[DegradedPool]:
    for file in sorted(glob.glob(f"{proc}/spl/kstat/zfs/*/state")):
        # A pool is "TRANSITIONING" for a moment while it is imported or exported.
        if (state := (read(file) or "").strip()) not in ("", "ONLINE", "TRANSITIONING"):
            yield DegradedPool(type="zfs", name=file.split("/")[-2], state=state[:20])


def find_btrfs(sys: str, mounts: Iterable[Mount], read: ReadText) -> dict[str, str]:
    """Map the device number of each btrfs mount to its directory in /sys/fs/btrfs.

    mountinfo has the name that was given to mount(8), and the agent's sandbox has no /dev in which to resolve it.
    """
    sources = {mount.device: os.path.basename(mount.source) for mount in mounts if mount.type == "btrfs"}
    directories: dict[str, str] = {}
    for device in glob.glob(f"{sys}/fs/btrfs/*/devices/*") if sources else ():
        directory, _, name = device.rpartition("/devices/")
        # LUKS and LVM volumes are called dm-N here, and /dev/mapper/NAME in mountinfo.
        mapped = (read(f"{device}/dm/name") or read(f"{sys}/block/{name}/dm/name") or "").strip()
        directories |= dict.fromkeys(filter(None, (name, mapped, os.path.basename(directory))), directory)
    found = {device: directories[name] for device, name in sources.items() if name in directories}
    # Other names, such as a Pi's /dev/root, can be matched only if there is one candidate.
    unmatched, unclaimed = sources.keys() - found.keys(), set(directories.values()) - set(found.values())
    if len(unmatched) == len(unclaimed) == 1:
        found[unmatched.pop()] = unclaimed.pop()
    return found


def degraded_btrfs(point: str, directory: str, read: ReadText) -> DegradedPool | None:
    def any_disk(flag: str) -> bool:
        return any((read(file) or "").strip() == "1" for file in glob.glob(f"{directory}/devinfo/*/{flag}"))

    if not any_disk("missing"):
        return None
    operation = (read(f"{directory}/exclusive_operation") or "").strip()
    is_rebuilding = operation in ("device replace", "device remove", "balance") or any_disk("replace_target")
    return DegradedPool(type="btrfs", name=point, rebuilding=is_rebuilding)
