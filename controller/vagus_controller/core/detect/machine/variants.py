"""Names each fault exactly enough that the owner can ignore it without hiding a worse or a different one.

A fault's *variant* is its code, unless that code stands for several faults. A rule with the name "VARIANT:SUBJECT"
ignores that variant and its milder stages.
The variants are part of stored rules, so never rename one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from vagus_faults.check_names import named
from vagus_faults.specs import BY_CODE
from vagus_faults.specs.blind_spots import OmittedUnits
from vagus_faults.specs.jobs import MissedJob, StoppedTimer, StuckJob
from vagus_faults.specs.memory import Thrashing
from vagus_faults.specs.mounts import BtrfsErrors, CrashedMount, DiskErrors
from vagus_faults.specs.redundancy import InactiveRaid
from vagus_faults.specs.services import RestartingUnit, StoppedUnit
from vagus_faults.specs.space import FullDisk, LowInodes, LowSpace
from vagus_faults.specs.workloads import (
    RestartingWorkload,
    StoppedWorkload,
    UnhealthyContainer,
)
from vagus_protocol.messages import DegradedPool, DegradedRaid
from vagus_protocol.tailscale_gaps import TailscaleGap, justify_restart


def _has(kind: type) -> Callable[[object], bool]:
    return lambda facts: isinstance(facts, kind)


# The other variants of each code, with a test of the fault's facts. The first match applies.
_SPECIAL: Final[dict[str, dict[str, Callable[[Any], bool]]]] = {
    "full-disk": {"no-inodes": _has(LowInodes), "disk-above-threshold": _has(FullDisk)},
    "low-disk-space": {
        "low-inodes": _has(LowInodes),
        "disk-full-soon": lambda disk: isinstance(disk, LowSpace) and disk.full_in_s is not None,
    },
    "disk-errors": {"crashed-mount": _has(CrashedMount), "unreadable-disk": lambda disk: disk.errors is None},
    "worn-disk": {"few-spare-blocks": lambda disk: disk.lacks_spares},
    "degraded-raid": {
        "inactive-raid": _has(InactiveRaid),
        "several-disks-lost": lambda raid: isinstance(raid, DegradedRaid) and raid.disks - raid.working > 1,
        "failed-pool": lambda pool: isinstance(pool, DegradedPool) and pool.type == "zfs" and pool.state != "DEGRADED",
    },
    "io-stall": {"thrashing": _has(Thrashing)},
    "failed-service": {
        "restarting-service": _has(RestartingUnit),
        "stopped-service": _has(StoppedUnit),
        "stopped-timer": _has(StoppedTimer),
        "stuck-job": _has(StuckJob),
        "missed-job": _has(MissedJob),
    },
    "failed-workload": {
        "restarting-workload": _has(RestartingWorkload),
        "unhealthy-container": _has(UnhealthyContainer),
        "stopped-workload": _has(StoppedWorkload),
    },
    "kubernetes-pressure": {
        "disk-pressure": lambda node: node.conditions == ("DiskPressure",),
        "memory-pressure": lambda node: node.conditions == ("MemoryPressure",),
        "pid-pressure": lambda node: node.conditions == ("PIDPressure",),
    },
    "broken-tailscale": {
        "diverted-tailscale": lambda broken: TailscaleGap.DIVERTED in broken.gaps,
        "partly-broken-tailscale": lambda broken: not justify_restart(broken.gaps),
    },
    "blind-spot": {"unlisted-units": _has(OmittedUnits)},
}
# The errors of a file system have risen far beyond the number that the owner ignored.
_RISING_ERRORS: Final = "rising-disk-errors"
MILDER_STAGES: Final = {
    _RISING_ERRORS: ("disk-errors",),
    "full-disk": ("disk-full-soon", "disk-above-threshold", "low-disk-space"),
    "disk-full-soon": ("low-disk-space",),
    "expired-certificate": ("expiring-certificate",),
    "due-tailscale-key": ("expiring-tailscale-key",),
    "no-inodes": ("low-inodes",),
    "few-spare-blocks": ("worn-disk",),
    "several-disks-lost": ("degraded-raid",),
    "thermal-throttling": ("high-temperature",),
    "kubernetes-pressure": tuple(_SPECIAL["kubernetes-pressure"]),
}
# The code of each variant.
VARIANTS: Final = {variant: code for code in BY_CODE for variant in (code, *_SPECIAL.get(code, ()))}
VARIANTS[_RISING_ERRORS] = "disk-errors"


def error_count(facts: object) -> int | None:
    return facts.errors if isinstance(facts, DiskErrors | BtrfsErrors) else None


def variant_of(code: str, facts: object, *, has_risen: bool = False) -> str:
    """Return a fault's variant, or "" if that depends on facts that were lost in a restart."""
    if facts is None and code in _SPECIAL:
        return ""
    if has_risen and error_count(facts):
        return _RISING_ERRORS
    return next((variant for variant, applies in _SPECIAL.get(code, {}).items() if applies(facts)), code)


def covering(own: str) -> list[str]:
    """Return the variants whose rules ignore a fault: its `own`, and its worse stages."""
    return [own, *(worse for worse, milder in MILDER_STAGES.items() if own in milder)] if own else []


def rule_name(variant: str, subject: str) -> str:
    """Return the name of the rule that ignores just this fault, or "" if too little is known about the fault."""
    return f"{variant}:{named(subject)}" if variant and subject else ""


def parse_rule(name: str) -> tuple[str, str]:
    """Split a rule's name into variant and subject. The variant is "" if the rule covers every fault of its subject."""
    variant, colon, subject = name.partition(":")
    return (variant, subject) if colon and variant in VARIANTS else ("", name)
