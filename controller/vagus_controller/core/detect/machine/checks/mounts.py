"""The checks of file systems and the devices under them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_controller.core.detect.machine.check import (
    ETCD_MEMBER,
    NOT_READY,
    WHILE_REPORTED,
    Check,
    always,
    never,
    same_subject,
)
from vagus_controller.core.detect.machine.observation import Observation
from vagus_controller.core.detect.verdict import UNKNOWN_S
from vagus_controller.models.phrases import count
from vagus_protocol.messages import DegradedRaid, Unread, Unwritten

# The reasons for an unread mount point that show that nothing is mounted there, or that the file system is broken.
_NOT_MOUNTED: Final = ("not-mounted", "ENOENT")
_BROKEN: Final = ("EIO", "ESTALE", "ENOTCONN", "EUCLEAN")
_ESCAPE: Final = re.compile(rb"\\x([0-9a-f]{2})")
# Maps the cause of a failed write to its description and its remedy.
_WRITE_ERRORS: Final = {
    "EROFS": (
        "its file system is read-only",
        "check `sudo dmesg`. A failing SD card turns read-only and must be replaced",
    ),
    "ENOSPC": ("its disk is full", "free some space"),
    "EDQUOT": ("its quota is used up", "free some space"),
    "EIO": ("its disk reports errors", "check `sudo dmesg`, and replace the disk"),
    "EACCES": ("the agent has no permission", "run `sudo chown -R vagus-agent` on that directory"),
    "hangs": ("its disk is not responding", "check `sudo dmesg`, and the disk's cable or server"),
}

_STOPPED_SERVICES: Final = dict.fromkeys(("failed-service", "failing-check"), always)
# The consequences of a disk that accepts no writes.
REFUSED_WRITES: Final = {
    **_STOPPED_SERVICES,
    **dict.fromkeys(("kubernetes-api-failure", "unwritable-disk", NOT_READY, ETCD_MEMBER), always),
}


class ReadOnlyDisk(NamedTuple):
    mount: str


class DiskErrors(NamedTuple):
    """`errors` is None if the file system cannot be read at all."""

    mount: str
    errors: int | None


class MissingMount(NamedTuple):
    mount: str


def is_unread(seen: Observation, mount: str) -> bool:
    return seen.system is None or any(entry.what == mount for entry in seen.unread)


def _errors(seen: Observation) -> Iterator[tuple[str, DiskErrors]]:
    yield from ((disk.mount, DiskErrors(disk.mount, disk.errors)) for disk in seen.disks if disk.errors)
    yield from ((entry.what, DiskErrors(entry.what, None)) for entry in seen.unread if entry.cause in _BROKEN)


def _missing(seen: Observation) -> Iterator[tuple[str, MissingMount]]:
    failed = seen.report.units.failed if seen.report.units is not None else ()
    mounts = [entry.what for entry in seen.unread if entry.cause in _NOT_MOUNTED]
    mounts += [_mount_point(unit) for unit in failed if unit.endswith(".mount")]
    return ((mount, MissingMount(mount)) for mount in mounts)


def _mount_point(unit: str) -> str:
    """Return the path that a mount unit is named after; see systemd-escape(1)."""
    path = "/" + unit.removesuffix(".mount").replace("-", "/").strip("/")
    return _ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), path.encode()).decode(errors="replace")


def _may_still_be_missing(seen: Observation, mount: str) -> bool:
    has_unit_error = seen.report.units is not None and bool(seen.report.units.error)
    return is_unread(seen, mount) or (has_unit_error and all(disk.mount != mount for disk in seen.disks))


def _hanging(seen: Observation) -> Iterator[tuple[str, Unread]]:
    """A new agent counts the seconds from zero again, so an open fault needs no minimum."""
    for entry in seen.unread:
        is_lasting = (entry.since_s or 0.0) >= UNKNOWN_S or seen.is_open("unresponsive-device", entry.what)
        if entry.cause == "hangs" and is_lasting:
            yield entry.what, entry


def _write_error(file: Unwritten) -> tuple[str, str]:
    return _WRITE_ERRORS.get(file.cause, (f"of {file.cause}", "see `sudo journalctl -eu vagus-agent`"))


CHECKS: Final[tuple[Check[Any], ...]] = (
    Check(
        code="read-only-disk",
        find=lambda seen: ((disk.mount, ReadOnlyDisk(disk.mount)) for disk in seen.disks if disk.read_only),
        facts=ReadOnlyDisk,
        is_hidden=is_unread,
        # If the agent cannot write either, that is reported at once, and so is its cause.
        shorter_hold=lambda seen: None if seen.report.unwritten is None else 0.0,
        title="disk {subject} turned read-only on {node}",
        recovery="disk {subject} on {node} is writable again",
        impact="programs cannot save data there",
        remedy=lambda _: "check `sudo dmesg`, and replace the disk if it shows errors",
        explains={**REFUSED_WRITES, "disk-errors": same_subject},
    ),
    Check(
        code="missing-mount",
        find=_missing,
        facts=MissingMount,
        is_hidden=_may_still_be_missing,
        title="{subject} is not mounted on {node}",
        recovery="{subject} on {node} is no longer missing",
        impact="programs lack that disk's data, and may write to the wrong disk",
        remedy=lambda disk: f"check the disk, then run `sudo mount {quote(disk.mount)}`",
        explains=_STOPPED_SERVICES,
    ),
    Check(
        code="disk-errors",
        find=_errors,
        facts=DiskErrors,
        is_hidden=is_unread,
        title="disk {subject} has errors on {node}",
        recovery="disk {subject} on {node} reports no errors",
        detail=lambda disk: (
            "it cannot be read" if disk.errors is None else f"its file system recorded {count(disk.errors, 'error')}"
        ),
        impact="data may be damaged",
        remedy=lambda disk: (
            "check `sudo dmesg`, and the disk's cable or server"
            if disk.errors is None
            else "check `sudo dmesg`, back up the data, and repair the disk with fsck or `sudo btrfs scrub`"
        ),
    ),
    Check(
        code="degraded-raid",
        find=lambda seen: ((raid.device, raid) for raid in (seen.system.degraded_raids if seen.system else ())),
        facts=DegradedRaid,
        title="RAID {subject} is degraded on {node}",
        recovery="RAID {subject} on {node} is no longer degraded",
        detail=lambda raid: f"it runs on {raid.working} of {raid.disks} disks",
        impact="data may be lost if another disk fails",
        remedy=lambda raid: f"run `sudo mdadm --detail {quote(raid.device)}`, and replace the failed disk",
    ),
    Check(
        code="unresponsive-device",
        find=_hanging,
        facts=Unread,
        timing=WHILE_REPORTED._replace(clear_s=30.0),
        title="{subject} is not responding on {node}",
        recovery="{subject} on {node} responds again",
        impact="programs that use it hang",
        remedy=lambda _: "check `sudo dmesg`, and the device's cable or server",
    ),
    Check(
        code="unwritable-disk",
        find=lambda seen: [("agent-state", seen.report.unwritten)] if seen.report.unwritten is not None else [],
        facts=Unwritten,
        is_hidden=never,
        timing=WHILE_REPORTED,
        title="the agent on {node} cannot save its state",
        recovery="the agent on {node} can save its state again",
        detail=lambda file: f"{file.what} cannot be written, because {_write_error(file)[0]}",
        remedy=lambda file: _write_error(file)[1],
        blocks_upgrade=True,
    ),
)
