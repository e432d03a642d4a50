"""Upgrades the monitored nodes that have returned after missing a rollout."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from time import monotonic
from typing import Final

from vagus_controller.core.engine import Engine
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.upgrade.rollout import RolloutProcess

_INTERVAL_S: Final = 5.0


async def keep_catching_up(
    upgrades: Upgrades, rollout: RolloutProcess, engine: Engine, removed: Callable[[], Collection[str]]
) -> None:
    while True:
        upgrades.backlog.forget(removed())
        engine.lost_upgrades = upgrades.backlog.lost_upgrades
        engine.failed_upgrades = upgrades.backlog.failed_upgrades
        upgrades.save_backlog()
        if not rollout.is_running and (due := upgrades.take_due(engine.version, monotonic())):
            rollout.catch_up(due)
        await asyncio.sleep(_INTERVAL_S)
