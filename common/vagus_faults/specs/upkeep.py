"""The faults that a drive reports about itself, and updates that have waited for longer than the owner allows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from shlex import quote
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from vagus_faults.observation import Observation
from vagus_faults.spec import WHILE_REPORTED, FaultSpec
from vagus_protocol.messages import Drive, Updates
from vagus_protocol.phrases import count, join_and
from vagus_protocol.severity import Severity

WORN_SHARE: Final = 0.9
# The bits of NVMe's critical warning.
_TEMPERATURE: Final = 0x2
_WARNINGS: Final = {
    0x1: "it has few spare blocks left",
    0x4: "its reliability is degraded",
    0x8: "it has turned read-only",
    0x10: "its protection against power loss has failed",
    0x20: "its persistent memory is unreliable",
}
_UPDATE_AGE: Final = "update_age_days"
_DAY_S: Final = 86_400


class LongWait(NamedTuple):
    days: int
    threshold: float
    updates: Updates


def _drives(seen: Observation) -> tuple[Drive, ...]:
    return seen.report.upkeep.drives if seen.report.upkeep is not None else ()


def _drive_spec(
    code: str, figures: tuple[str, ...], applies: Callable[[Drive], object], **texts: Any
) -> FaultSpec[Drive]:
    """`figures` are the fields of `Drive` that the condition needs. A failing drive may give only some of them."""

    def present(seen: Observation, device: str) -> Drive | None:
        return next((drive for drive in _drives(seen) if drive.device == device), None)

    def is_hidden(seen: Observation, device: str) -> bool:
        drive, faulty = present(seen, device), seen.faults.get((code, device))
        needed = (name for name in figures if getattr(faulty, name, None) is not None)
        return drive is None or bool(drive.gap) or any(getattr(drive, name) is None for name in needed)

    def is_gone(seen: Observation, device: str) -> bool:
        drive, faulty = present(seen, device), seen.faults.get((code, device))
        return drive is None or (isinstance(faulty, Drive) and drive.id not in ("", faulty.id))

    return FaultSpec(
        code=code,
        # Leave out the figures that always change, which would be news about the fault each time.
        find=lambda seen: ((drive.device, _steady(drive)) for drive in _drives(seen) if applies(drive)),
        facts=Drive,
        is_hidden=is_hidden,
        is_removed=lambda seen, device: seen.report.upkeep is not None and is_gone(seen, device),
        timing=WHILE_REPORTED._replace(counts_during_boot=True),
        **texts,
    )


def _steady(drive: Drive) -> Drive:
    return replace(drive, temperature_c=None, written_bytes=None)


def _is_failing(drive: Drive) -> bool:
    """An NVMe drive also fails its health test while it is too hot."""
    return bool(drive.warnings & ~_TEMPERATURE) or (drive.is_healthy is False and not drive.warnings)


def _describe_failure(drive: Drive) -> str:
    warnings = join_and(text for bit, text in _WARNINGS.items() if drive.warnings & bit)
    return f"the {drive.model or 'disk'} " + (f"warns that {warnings}" if warnings else "fails its own health test")


def _describe_rise(drive: Drive) -> str:
    counts = (
        ("bad sectors", drive.bad_sectors_before, drive.bad_sectors),
        ("media errors", drive.media_errors_before, drive.media_errors),
    )
    return ", and ".join(f"its {name} have risen from {old} to {new}" for name, old, new in counts if old is not None)


def _replace_it(drive: Drive) -> str:
    return f"back up its data, and replace it. `sudo smartctl -a {quote(drive.device)}` shows the details"


def _updates(seen: Observation) -> Updates | None:
    return seen.report.upkeep.updates if seen.report.upkeep is not None else None


def _overdue(subject: str, field: str, seen: Observation) -> Iterator[tuple[str, LongWait]]:
    updates, threshold = _updates(seen), seen.limits.get(_UPDATE_AGE)
    if updates is not None and threshold is not None and (age_s := getattr(updates, field) or 0) >= threshold * _DAY_S:
        yield (
            subject,
            LongWait(int(age_s // _DAY_S), threshold, Updates(pending=updates.pending, security=updates.security)),
        )


def _describe_updates(overdue: LongWait) -> str:
    pending, security = overdue.updates.pending or 0, overdue.updates.security
    return (
        f"apt has {count(pending, 'update')}{f', {security} for security' if security else ''}, and the oldest has "
        f"waited for {count(overdue.days, 'day')} (threshold {overdue.threshold:g})"
    )


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    _drive_spec(
        "failing-disk",
        ("is_healthy",),
        _is_failing,
        severity=Severity.CRITICAL,
        title="disk {subject} is failing on {node}",
        recovery="disk {subject} on {node} passes its health test again",
        detail=_describe_failure,
        impact="it may soon lose data",
        remedy=_replace_it,
    ),
    _drive_spec(
        "disk-temperature",
        ("is_healthy",),
        lambda drive: drive.warnings & _TEMPERATURE,
        title="disk {subject} on {node} warns of its temperature",
        recovery="disk {subject} on {node} no longer warns of its temperature",
        impact="it may slow down or switch off",
        remedy=lambda drive: f"check its cooling. `sudo smartctl -a {quote(drive.device)}` shows its temperature",
    ),
    _drive_spec(
        "rising-bad-sectors",
        ("bad_sectors", "media_errors"),
        lambda drive: drive.bad_sectors_before is not None or drive.media_errors_before is not None,
        title="disk {subject} has new errors on {node}",
        recovery="the errors of disk {subject} on {node} have stopped rising",
        detail=_describe_rise,
        impact="disks often fail after that",
        remedy=lambda drive: (
            f"back up its data, and replace it if the count keeps rising. `sudo smartctl -a {quote(drive.device)}` "
            "shows the details"
        ),
    ),
    _drive_spec(
        "worn-ssd",
        ("life_used",),
        lambda drive: (drive.life_used or 0.0) >= WORN_SHARE,
        title="SSD {subject} is wearing out on {node}",
        recovery="{subject} on {node} no longer reports wear",
        detail=lambda drive: f"the {drive.model or 'SSD'} has used {drive.life_used:.0%} of its rated life",
        impact="it may turn read-only or lose data",
        remedy=_replace_it,
        has_reminders=False,
    ),
    FaultSpec(
        code="overdue-updates",
        find=partial(_overdue, "updates", "pending_s"),
        facts=LongWait,
        fixed_subject="updates",
        is_hidden=lambda seen, _: (updates := _updates(seen)) is None or updates.pending is None,
        threshold=_UPDATE_AGE,
        title="updates are overdue on {node}",
        recovery="no update is overdue on {node}",
        detail=_describe_updates,
        remedy=lambda _: "run `sudo apt-get update && sudo apt-get dist-upgrade`",
        has_reminders=False,
        timing=WHILE_REPORTED,
    ),
    FaultSpec(
        code="overdue-reboot",
        find=partial(_overdue, "reboot", "reboot_s"),
        facts=LongWait,
        fixed_subject="reboot",
        is_hidden=lambda seen, _: _updates(seen) is None,
        threshold=_UPDATE_AGE,
        title="a reboot is overdue on {node}",
        recovery="{node} needs no reboot any more",
        detail=lambda overdue: (
            f"an update has waited for it for {count(overdue.days, 'day')} (threshold {overdue.threshold:g})"
        ),
        remedy=lambda _: "reboot the node when its page says that it may",
        is_remedy_local=False,
        has_reminders=False,
        timing=WHILE_REPORTED,
    ),
)
