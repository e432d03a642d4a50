"""The faults of md arrays, btrfs file systems and ZFS pools that have lost a disk."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec
from vagus_faults.specs.blind_spots import cannot_read
from vagus_protocol.messages import DegradedPool, DegradedRaid

_AT_RISK: Final = "data may be lost if another disk fails"
_RECOVERY: Final = "RAID {subject} on {node} is no longer degraded"


class InactiveRaid(NamedTuple):
    device: str


def _raids(seen: Observation) -> tuple[DegradedRaid, ...]:
    return seen.system.degraded_raids if seen.system is not None else ()


def _pools(seen: Observation) -> Iterator[tuple[str, DegradedPool]]:
    for pool in seen.system.degraded_pools if seen.system is not None else ():
        yield (f"zfs:{pool.name}" if pool.type == "zfs" else pool.name), pool


def _raid_remedy(command: str, *, is_rebuilding: bool) -> str:
    """ZFS does not show a rebuild, during which removing the wrong disk loses all data."""
    if is_rebuilding:
        return f"leave all disks connected until the rebuild ends. `{command}` shows its progress"
    return f"run `{command}`. Unless it shows a rebuild, check the lost disk's cable and power, or replace that disk"


def _advise_pool(pool: DegradedPool) -> str:
    if pool.type == "zfs":
        return _raid_remedy(f"sudo zpool status {quote(pool.name)}", is_rebuilding=pool.rebuilding)
    return _raid_remedy(f"sudo btrfs filesystem show {quote(pool.name)}", is_rebuilding=pool.rebuilding)


def _describe_pool(pool: DegradedPool) -> str:
    if pool.type == "zfs":
        return f"ZFS reports the pool as {pool.state}"
    return f"{pool.type} has lost a disk" + (", and is rebuilding" if pool.rebuilding else "")


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="degraded-raid",
        find=lambda seen: ((raid.device, raid) for raid in _raids(seen) if not raid.inactive),
        facts=DegradedRaid,
        is_hidden=lambda seen, _: seen.system is None or cannot_read(seen, "mdstat"),
        title="RAID {subject} is degraded on {node}",
        recovery=_RECOVERY,
        detail=lambda raid: (
            f"it runs on {raid.working} of {raid.disks} disks" + (", and is rebuilding" if raid.rebuilding else "")
        ),
        impact=_AT_RISK,
        remedy=lambda raid: _raid_remedy(f"sudo mdadm --detail {quote(raid.device)}", is_rebuilding=raid.rebuilding),
    ),
    FaultSpec(
        code="degraded-raid",
        find=lambda seen: ((raid.device, InactiveRaid(raid.device)) for raid in _raids(seen) if raid.inactive),
        facts=InactiveRaid,
        is_hidden=lambda seen, _: seen.system is None or cannot_read(seen, "mdstat"),
        title="RAID {subject} is not running on {node}",
        recovery=_RECOVERY,
        impact="its data is unavailable",
        remedy=lambda raid: f"run `sudo mdadm --detail {quote(raid.device)}`, and check its disks' cables and power",
        can_be_harmless=True,
    ),
    FaultSpec(
        code="degraded-raid",
        find=_pools,
        facts=DegradedPool,
        is_hidden=lambda seen, _: (
            seen.system is None or any(cannot_read(seen, file) for file in ("mountinfo", "btrfs", "state", "missing"))
        ),
        title="RAID {subject} is degraded on {node}",
        recovery=_RECOVERY,
        detail=_describe_pool,
        impact=_AT_RISK,
        remedy=_advise_pool,
    ),
)
