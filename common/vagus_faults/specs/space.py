"""The faults of disk space and inodes."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.eviction import disks_of, find_kubelet
from vagus_faults.observation import Observation
from vagus_faults.spec import AT_ONCE, WHILE_REPORTED, FaultSpec, always
from vagus_faults.specs.mounts import REFUSED_WRITES, is_unmounted, is_unread
from vagus_protocol.health import DEFAULT_DISK_USED
from vagus_protocol.messages import Disk
from vagus_protocol.severity import Severity
from vagus_protocol.workloads import space_remedy

# A disk is nearly full, or full, from this used share, unless it still has this many bytes free.
_LOW_DISK: Final = DEFAULT_DISK_USED, 20 << 30
_FULL_DISK: Final = 0.99, 256 << 20
# A disk is out of inodes from this used share.
_NO_INODES: Final = 0.999
# To end a fault, the used share must fall this far below its limit, or the free space must rise by this factor.
_CLEAR_MARGIN, _CLEAR_FACTOR = 0.02, 1.5


class LowSpace(NamedTuple):
    mount: str
    used: float
    free_bytes: int
    full_in_s: float | None = None


class LowInodes(NamedTuple):
    mount: str
    used: float


class FullDisk(NamedTuple):
    """A disk above the owner's threshold."""

    mount: str
    used: float
    threshold: float


class NearEviction(NamedTuple):
    mount: str
    used: float
    warns_at: float
    evicts_at: float


def _exceeds(disk: Disk, share: float, free_bytes: int, *, lenient: bool) -> bool:
    if lenient:
        return disk.used >= share - _CLEAR_MARGIN and disk.free_bytes < free_bytes * _CLEAR_FACTOR
    return disk.used >= share and disk.free_bytes < free_bytes


def _full(seen: Observation) -> Iterator[tuple[str, LowSpace]]:
    for disk in seen.disks:
        if _exceeds(disk, *_FULL_DISK, lenient=isinstance(seen.faults.get(("full-disk", disk.mount)), LowSpace)):
            seen.trends.forecasts[disk.mount].forget_peaks()
            yield disk.mount, LowSpace(disk.mount, disk.used, disk.free_bytes)


def _inodes_above(seen: Observation, code: str, limit: float) -> Iterator[tuple[str, LowInodes]]:
    for disk in seen.disks:
        is_open = isinstance(seen.faults.get((code, disk.mount)), LowInodes)
        if disk.inodes_used is not None and disk.inodes_used >= limit - is_open * _CLEAR_MARGIN:
            yield disk.mount, LowInodes(disk.mount, disk.inodes_used)


def _above_threshold(seen: Observation) -> Iterator[tuple[str, FullDisk]]:
    if (threshold := seen.limits.get("disk_used")) is None:
        return
    for disk in seen.disks:
        if disk.used >= threshold - seen.is_open("full-disk", disk.mount) * _CLEAR_MARGIN:
            yield disk.mount, FullDisk(disk.mount, disk.used, threshold)


def _low(seen: Observation) -> Iterator[tuple[str, LowSpace]]:
    """The owner's threshold replaces the default limit, but not the forecast."""
    for disk in seen.disks:
        full_in_s = seen.trends.forecasts[disk.mount].full_in_s
        is_open = seen.is_open("low-disk-space", disk.mount)
        if full_in_s is not None or ("disk_used" not in seen.limits and _exceeds(disk, *_LOW_DISK, lenient=is_open)):
            yield disk.mount, LowSpace(disk.mount, disk.used, disk.free_bytes, full_in_s)


def _near_eviction(seen: Observation) -> Iterator[tuple[str, NearEviction]]:
    """The kubelet's limit is a share of the disk, however many bytes that leaves."""
    if "disk_used" in seen.limits:
        return
    # The fault continues while the kubelet is stopped, or the node's services are unknown.
    known = {each.mount: each for each in seen.faults.values() if isinstance(each, NearEviction)}
    if (kubelet := find_kubelet(seen)) is not None:
        for disk in disks_of(kubelet, seen):
            known.setdefault(disk.mount, NearEviction(disk.mount, disk.used, kubelet.warns_at, kubelet.evicts_at))
    for disk in seen.disks:
        if (near := known.get(disk.mount)) is not None:
            limit = near.warns_at - seen.is_open("low-disk-space", disk.mount) * _CLEAR_MARGIN
            if disk.used >= limit:
                yield disk.mount, near._replace(used=disk.used)


def _describe_space(disk: LowSpace) -> str:
    free = f"{disk.free_bytes / 2**30:.1f} GiB" if disk.free_bytes >= 2**30 else f"{disk.free_bytes >> 20} MiB"
    forecast = "" if disk.full_in_s is None else f", and will be full in about {_roughly(disk.full_in_s)}"
    return f"it is {disk.used:.0%} full, with {free} free{forecast}"


def _roughly(value_s: float) -> str:
    return f"{value_s / 3600:.0f} h" if value_s >= 5400 else f"{max(round(value_s / 600), 1) * 10} min"


def _find_large_files(disk: LowSpace | FullDisk | NearEviction) -> str:
    return f"run `sudo du -xh -d2 {quote(disk.mount)} | sort -h | tail` to see what takes the space"


def _find_container_data(seen: Observation, mount: str) -> str:
    problems = seen.report.workloads.problems if seen.report.workloads is not None else ()
    parts = [space_remedy(mount, [disk.mount for disk in seen.disks], seen.trends.workloads.listed or (), problems)]
    if (kubelet := find_kubelet(seen)) is not None and any(disk.mount == mount for disk in disks_of(kubelet, seen)):
        folders = " ".join(("/var/log/pods", *kubelet.directories))
        parts.append(f"For the pods' logs, volumes and images, run `sudo du -xh -d1 {folders} | sort -h | tail`")
    return ". ".join(filter(None, parts))


def _find_small_files(disk: LowInodes) -> str:
    return f"run `sudo du -x --inodes -d3 {quote(disk.mount)} | sort -n | tail` to find the many small files"


_HAS_ROOM: Final = "disk {subject} on {node} has room again"

SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="full-disk",
        find=_full,
        facts=LowSpace,
        is_hidden=is_unread,
        is_gone=is_unmounted,
        timing=AT_ONCE,
        severity=Severity.CRITICAL,
        stage_of="low-disk-space",
        title="disk {subject} is full on {node}",
        recovery=_HAS_ROOM,
        detail=lambda disk: f"it has {disk.free_bytes >> 20} MiB free",
        impact="programs cannot save data there",
        remedy=_find_large_files,
        more_remedy=_find_container_data,
        explains={**REFUSED_WRITES, "kubernetes-pressure": always},
        blocks_upgrade=True,
    ),
    FaultSpec(
        code="full-disk",
        find=lambda seen: _inodes_above(seen, "full-disk", _NO_INODES),
        facts=LowInodes,
        is_hidden=is_unread,
        is_gone=is_unmounted,
        timing=AT_ONCE,
        severity=Severity.CRITICAL,
        stage_of="low-disk-space",
        title="disk {subject} is out of inodes on {node}",
        recovery=_HAS_ROOM,
        impact="programs cannot create files there",
        remedy=_find_small_files,
        explains={**REFUSED_WRITES, "kubernetes-pressure": always},
        blocks_upgrade=True,
    ),
    FaultSpec(
        code="full-disk",
        find=_above_threshold,
        facts=FullDisk,
        is_hidden=is_unread,
        is_gone=is_unmounted,
        threshold="disk_used",
        timing=WHILE_REPORTED,
        stage_of="low-disk-space",
        title="disk {subject} is above its threshold on {node}",
        recovery=_HAS_ROOM,
        detail=lambda disk: f"it is {disk.used:.0%} full (threshold {disk.threshold:.0%})",
        remedy=_find_large_files,
        more_remedy=_find_container_data,
        blocks_upgrade=True,
    ),
    FaultSpec(
        code="low-disk-space",
        find=_low,
        facts=LowSpace,
        is_hidden=is_unread,
        is_gone=is_unmounted,
        threshold="disk_used",
        title="disk {subject} is filling up on {node}",
        recovery=_HAS_ROOM,
        detail=_describe_space,
        remedy=_find_large_files,
        more_remedy=_find_container_data,
        explains={"kubernetes-pressure": always},
    ),
    FaultSpec(
        code="low-disk-space",
        find=lambda seen: _inodes_above(seen, "low-disk-space", DEFAULT_DISK_USED),
        facts=LowInodes,
        is_hidden=is_unread,
        is_gone=is_unmounted,
        title="disk {subject} is running out of inodes on {node}",
        recovery=_HAS_ROOM,
        detail=lambda disk: f"it has used {disk.used:.0%} of them, and each new file needs one",
        remedy=_find_small_files,
        explains={"kubernetes-pressure": always},
    ),
    FaultSpec(
        code="low-disk-space",
        find=_near_eviction,
        facts=NearEviction,
        is_hidden=is_unread,
        is_gone=is_unmounted,
        title="disk {subject} is filling up on {node}",
        recovery=_HAS_ROOM,
        detail=lambda disk: (
            f"it is {disk.used:.0%} full, and by default Kubernetes evicts pods at {disk.evicts_at:.0%}"
        ),
        remedy=_find_large_files,
        more_remedy=_find_container_data,
        explains={"kubernetes-pressure": always},
    ),
)
