"""The faults of file systems and the devices under them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from posixpath import dirname
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.disk_stalls import STALLED_S, StallingDisk
from vagus_faults.observation import Observation
from vagus_faults.spec import (
    ETCD_MEMBER,
    NOT_READY,
    WHILE_REPORTED,
    FaultSpec,
    Timing,
    always,
    never,
    same_subject,
)
from vagus_faults.specs import blind_spots
from vagus_faults.specs.services import runs_kubernetes
from vagus_protocol.durations import duration
from vagus_protocol.health import BROKEN, CRASHED, DISK_STALLS_WITHIN_S, NOT_MOUNTED, mount_point
from vagus_protocol.messages import DamagedMount, Disk, Unread, UnreadCause, Unwritten, WornDisk
from vagus_protocol.phrases import count

# Seconds for which a device must hang. A sleeping disk needs less to spin up.
_HANGS_S: Final = 60.0
# With these causes, the agent cannot measure the space, but sees whether the file system is mounted and healthy.
_SPACE_ONLY: Final = ("EACCES", UnreadCause.PRIVATE_TMP, UnreadCause.BAD_NAME)
# A USB disk that drops out looks like a broken one, but its cable or power is the usual cause.
_CHECK_DISK: Final = "run `sudo dmesg`. Check a USB disk's cable and power first. A failing SD card must be replaced"
# Maps the cause of a failed write to its description and its remedy.
_WRITE_ERRORS: Final = {
    "EROFS": ("its file system is read-only", _CHECK_DISK),
    "ENOSPC": ("its disk is full", "free some space"),
    "EDQUOT": ("its quota is used up", "free some space"),
    "EIO": ("its disk reports errors", _CHECK_DISK),
    "EACCES": ("the agent has no permission", "run `sudo chown -R vagus-agent {directory}`"),
    "hangs": ("its disk is not responding", "check `sudo dmesg`, and the disk's cable or server"),
}

_SYSTEM_DISK: Final = re.compile(r"/|/(run|tmp|usr|var|var/lib|var/log)|/var/lib/(rancher|kubelet|containerd|docker)")


def _can_stop(mount: str, subject: str) -> bool:
    """Return whether a fault of the disk at `mount` can explain the failure of `subject`.

    Every service depends on the system disks, and Kubernetes may keep pod data on any disk. For other disks and
    services, the dependency is unknown, so only a failure at the same time counts (`takes_data_away`).
    """
    return _SYSTEM_DISK.fullmatch(mount) is not None or runs_kubernetes(subject)


SERVICE_FAULTS: Final = ("failed-service", "failed-workload", "failing-check")
_STOPPED_SERVICES: Final = dict.fromkeys(SERVICE_FAULTS, _can_stop)
# The consequences of a disk that accepts no writes.
REFUSED_WRITES: Final = {
    **_STOPPED_SERVICES,
    "unwritable-disk": _can_stop,
    **dict.fromkeys(("kubernetes-api-failure", NOT_READY, ETCD_MEMBER), always),
}


class ReadOnlyDisk(NamedTuple):
    mount: str


class DiskErrors(NamedTuple):
    """`errors` is None if the file system cannot be read at all."""

    mount: str
    errors: int | None


class MissingMount(NamedTuple):
    mount: str


class ReadOnlyVolume(NamedTuple):
    """A disk that only a pod uses."""

    mount: str


class BtrfsErrors(NamedTuple):
    mount: str
    errors: int


class CrashedMount(NamedTuple):
    """A FUSE mount whose program has ended."""

    mount: str


def is_unread(seen: Observation, mount: str) -> bool:
    return any(entry.what == mount for entry in seen.unread) or blind_spots.may_be_unlisted(seen, mount)


def is_unmounted(seen: Observation, mount: str) -> bool:
    return mount in seen.trends.unmounted


def _has_unknown_health(seen: Observation, mount: str) -> bool:
    if seen.system is None:
        return True
    causes = [entry.cause for entry in seen.unread if entry.what == mount]
    return any(cause not in _SPACE_ONLY for cause in causes) if causes else is_unread(seen, mount)


def _has_unknown_errors(seen: Observation, mount: str) -> bool:
    """A counter that could not be read is not zero."""
    facts = seen.faults.get(("disk-errors", mount))
    had_counter = isinstance(facts, DiskErrors | BtrfsErrors) and facts.errors is not None
    lacks_counter = any(disk.mount == mount and disk.errors is None and disk.type for disk in seen.disks)
    return _has_unknown_health(seen, mount) or (had_counter and lacks_counter)


def _file_systems(seen: Observation) -> tuple[Disk | DamagedMount, ...]:
    return (*seen.disks, *seen.system.damaged_mounts) if seen.system is not None else ()


def _is_pod_volume(mount: str) -> bool:
    return "/kubelet/pods/" in mount or "/kubelet/plugins/" in mount


def _read_only(seen: Observation, *, of_pods: bool) -> Iterator[str]:
    return (each.mount for each in _file_systems(seen) if each.read_only and _is_pod_volume(each.mount) == of_pods)


def _errors(seen: Observation) -> Iterator[tuple[str, DiskErrors]]:
    for each in _file_systems(seen):
        if each.errors and each.type != "btrfs":
            yield each.mount, DiskErrors(each.mount, each.errors)
    yield from ((entry.what, DiskErrors(entry.what, None)) for entry in seen.unread if entry.cause in BROKEN)


def _btrfs_errors(seen: Observation) -> Iterator[tuple[str, BtrfsErrors]]:
    for each in _file_systems(seen):
        if each.errors and each.type == "btrfs":
            yield each.mount, BtrfsErrors(each.mount, each.errors)


def _missing(seen: Observation) -> Iterator[tuple[str, MissingMount]]:
    units = seen.report.units
    failed = units.failed + units.more_failed if units is not None else ()
    mounts = [entry.what for entry in seen.unread if entry.cause in NOT_MOUNTED]
    mounts += [mount_point(unit) for unit in failed if unit.endswith(".mount")]
    return ((mount, MissingMount(mount)) for mount in mounts)


def _may_still_be_missing(seen: Observation, mount: str) -> bool:
    if any(disk.mount == mount for disk in seen.disks):
        return False
    lacks_units = seen.report.units is not None and blind_spots.may_be_omitted(seen, "any.mount")
    return _has_unknown_health(seen, mount) or blind_spots.cannot_read(seen, "fstab") or lacks_units


def _hanging(seen: Observation) -> Iterator[tuple[str, Unread]]:
    """An open fault needs no minimum duration, because a restarted agent counts from zero again."""
    for entry in seen.unread:
        is_lasting = (entry.since_s or 0.0) >= _HANGS_S or seen.is_open("unresponsive-device", entry.what)
        if entry.cause == "hangs" and is_lasting:
            yield entry.what, entry


def _advise_hanging(entry: Unread) -> str:
    """The kernel logs nothing about a hanging FUSE mount. With -C, findmnt does not touch the mount, so cannot hang."""
    if entry.what.startswith(("/proc/", "/sys/", "/etc/")):
        return "check `sudo dmesg`, and the device's cable"
    return f"run `findmnt -CM {quote(entry.what)}` and `sudo dmesg`, and check that device's cable or that server"


def _write_error(file: Unwritten) -> tuple[str, str]:
    return _WRITE_ERRORS.get(file.cause, (f"of {file.cause}", "see `sudo journalctl -eu vagus-agent --no-pager`"))


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="read-only-disk",
        find=lambda seen: ((mount, ReadOnlyDisk(mount)) for mount in _read_only(seen, of_pods=False)),
        facts=ReadOnlyDisk,
        is_gone=is_unmounted,
        is_hidden=_has_unknown_health,
        # If the agent cannot write either, that is reported at once, and so is its cause.
        shorter_hold=lambda seen, _: None if seen.report.unwritten is None else 0.0,
        title="disk {subject} turned read-only on {node}",
        recovery="disk {subject} on {node} is writable again",
        impact="programs cannot save data there",
        remedy=lambda _: _CHECK_DISK,
        can_be_harmless=True,
        explains={**REFUSED_WRITES, "disk-errors": same_subject},
        takes_data_away=True,
    ),
    FaultSpec(
        code="read-only-disk",
        find=lambda seen: ((mount, ReadOnlyVolume(mount)) for mount in _read_only(seen, of_pods=True)),
        facts=ReadOnlyVolume,
        is_hidden=is_unread,
        title="a pod's volume turned read-only on {node}",
        recovery="disk {subject} on {node} is writable again",
        detail=lambda volume: f"the pod cannot save data in {volume.mount}",
        remedy=lambda _: "run `sudo dmesg` to see why. Then delete the pod, so that its volume is mounted again",
        explains={"disk-errors": same_subject},
    ),
    FaultSpec(
        code="missing-mount",
        find=_missing,
        facts=MissingMount,
        is_hidden=_may_still_be_missing,
        title="{subject} is not mounted on {node}",
        recovery="{subject} on {node} is no longer missing",
        impact="programs lack that disk's data, and may write to the wrong disk",
        can_be_harmless=True,
        remedy=lambda disk: f"check the disk's cable and power, then run `sudo mount {quote(disk.mount)}`",
        explains=_STOPPED_SERVICES,
        takes_data_away=True,
    ),
    FaultSpec(
        code="disk-errors",
        find=_errors,
        facts=DiskErrors,
        is_gone=is_unmounted,
        is_hidden=_has_unknown_errors,
        title="disk {subject} has errors on {node}",
        recovery="disk {subject} on {node} reports no errors",
        detail=lambda disk: (
            "it cannot be read" if disk.errors is None else f"its file system recorded {count(disk.errors, 'error')}"
        ),
        impact="data may be damaged",
        remedy=lambda disk: (
            "run `sudo dmesg`, and check the disk's cable and power, or its server"
            if disk.errors is None
            else "run `sudo dmesg`, and check a USB disk's cable and power. Back up the data, and repair it with fsck"
        ),
    ),
    FaultSpec(
        code="disk-errors",
        find=_btrfs_errors,
        facts=BtrfsErrors,
        is_gone=is_unmounted,
        is_hidden=_has_unknown_errors,
        title="disk {subject} has errors on {node}",
        recovery="disk {subject} on {node} reports no errors",
        detail=lambda disk: f"btrfs recorded {count(disk.errors, 'error')}",
        impact="data may be damaged",
        # btrfs keeps its counters after a repair.
        remedy=lambda disk: (
            "back up the data, then run "
            f"`sudo btrfs scrub start -B {quote(disk.mount)} && sudo btrfs device stats -z {quote(disk.mount)}`"
        ),
    ),
    FaultSpec(
        code="disk-errors",
        find=lambda seen: ((entry.what, CrashedMount(entry.what)) for entry in seen.unread if entry.cause == CRASHED),
        facts=CrashedMount,
        is_hidden=_has_unknown_health,
        title="the program behind {subject} crashed on {node}",
        recovery="disk {subject} on {node} reports no errors",
        impact="its files cannot be read",
        remedy=lambda fuse: (
            f"run `sudo umount -l {quote(fuse.mount)} && sudo mount {quote(fuse.mount)}`, or restart its service"
        ),
        explains=_STOPPED_SERVICES,
        takes_data_away=True,
    ),
    FaultSpec(
        code="worn-disk",
        find=lambda seen: ((disk.device, disk) for disk in (seen.system.worn_disks if seen.system else ())),
        facts=WornDisk,
        is_hidden=lambda seen, _: (
            seen.system is None or any(blind_spots.cannot_read(seen, file) for file in ("life_time", "pre_eol_info"))
        ),
        title="the eMMC storage {subject} is wearing out on {node}",
        recovery="{subject} on {node} no longer reports wear",
        detail=lambda disk: (
            "it has few spare blocks left"
            if disk.lacks_spares
            else f"it has used over {disk.life_used:.0%} of its life"
        ),
        impact="it may soon turn read-only or lose data",
        remedy=lambda _: "back up the data, and move the system to other storage",
    ),
    FaultSpec(
        code="stalling-disk",
        find=lambda seen: ((f"/dev/{name}", disk) for name, disk in seen.trends.disk_stalls.findings.items()),
        facts=StallingDisk,
        earlier_s=lambda _seen, _subject, _disk: STALLED_S,
        is_hidden=lambda seen, _: seen.system is None or not seen.system.disk_io,
        # The stalls of a dying card come and go, so only hours without one end the fault.
        timing=Timing(hold_s=0.0, clear_s=DISK_STALLS_WITHIN_S),
        title="disk {subject} stalls on {node}",
        recovery="disk {subject} on {node} has stopped stalling",
        detail=lambda disk: (
            "it is busy, but completes no requests"
            if disk.await_s is None
            else f"a request takes {duration(disk.await_s)}, although it moves little data"
        ),
        impact="programs freeze while it stalls, and it may be failing",
        remedy=lambda _: (
            "back up the data, and look for disk errors with `sudo dmesg`. Replace an SD card, or check a USB disk's "
            "cable and power"
        ),
        can_be_harmless=True,
        explains=dict.fromkeys(("io-stall", "slow-etcd-disk"), always),
    ),
    FaultSpec(
        code="unresponsive-device",
        find=_hanging,
        facts=Unread,
        timing=WHILE_REPORTED._replace(clear_s=30.0),
        title="{subject} is not responding on {node}",
        recovery="{subject} on {node} responds again",
        impact="programs that use it hang",
        remedy=_advise_hanging,
    ),
    FaultSpec(
        code="unwritable-disk",
        find=lambda seen: [("agent-state", seen.report.unwritten)] if seen.report.unwritten is not None else [],
        facts=Unwritten,
        fixed_subject="agent-state",
        is_hidden=never,
        timing=WHILE_REPORTED,
        title="the agent on {node} cannot save its state",
        recovery="the agent on {node} can save its state again",
        detail=lambda file: f"{file.what} cannot be written, because {_write_error(file)[0]}",
        remedy=lambda file: _write_error(file)[1].format(directory=quote(dirname(file.what))),
        blocks_upgrade=True,
    ),
)
