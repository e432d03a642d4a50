"""The faults of vagus' own installation."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import AT_ONCE, FaultSpec, never


class LostUpgrade(NamedTuple):
    version: str


class FailedUpgrade(NamedTuple):
    version: str


def _failed_upgrade(seen: Observation) -> Iterator[tuple[str, FailedUpgrade]]:
    if seen.around.failed_upgrade:
        yield "rollout", FailedUpgrade(seen.around.failed_upgrade)


def _lost_upgrade(seen: Observation) -> Iterator[tuple[str, LostUpgrade]]:
    if seen.around.lost_upgrade:
        yield "upgrade", LostUpgrade(seen.around.lost_upgrade)


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="lost-upgrade",
        find=_lost_upgrade,
        facts=LostUpgrade,
        fixed_subject="upgrade",
        is_hidden=never,
        timing=AT_ONCE,
        title="{node} has lost its upgrade",
        recovery="{node} has been upgraded again",
        detail=lambda lost: f"release {lost.version} is gone, probably because its card discards all changes at boot",
        impact="rollouts leave it out",
        remedy=lambda _: "make the root file system writable and upgrade again, or replace the card",
        has_reminders=False,
    ),
    FaultSpec(
        code="failed-upgrade",
        find=_failed_upgrade,
        facts=FailedUpgrade,
        fixed_subject="rollout",
        is_hidden=never,
        timing=AT_ONCE,
        title="the postponed upgrade of {node} has failed",
        recovery="the postponed upgrade of {node} is done or cancelled",
        detail=lambda failed: f"vagus has stopped trying to install release {failed.version}",
        remedy=lambda _: "see the rollout's output on the Settings page, and then upgrade again",
        is_remedy_local=False,
        has_reminders=False,
    ),
)
