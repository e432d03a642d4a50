"""Receives the node's checks from the settings and from the controller. Without any, this loads and starts nothing."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.config import Config
from vagus_protocol.messages import CheckOrder, CheckTrial, Report, Service
from vagus_runtime import threads

if TYPE_CHECKING:
    from vagus_agent.collectors.checks.scheduler import CheckScheduler

# Seconds to wait for the saved orders, so that a hung disk cannot keep the agent from starting.
_LOAD_TIMEOUT_S: Final = 2.0


class ServiceChecks(Component):
    """`session` identifies this run of the agent. `CheckScheduler` describes the callbacks and the other methods.

    `node_key` decrypts the logins in the orders, which stay encrypted on disk.
    """

    def __init__(
        self,
        config: Config,
        session: str,
        on_change: Callable[[str, Service], None],
        on_news: Callable[[], None],
        node_key: bytes = b"",
    ) -> None:
        self._file = Path(config.state_dir, "checks.json")
        self._config = config
        self._session = session
        self._callbacks = on_change, on_news
        self._node_key = node_key
        self._saved: tuple[CheckOrder, ...] | None = None
        self._orders: tuple[CheckOrder, ...] = ()
        self._trials: Sequence[CheckTrial] = ()
        self._scheduler: CheckScheduler | None = None

    async def start(self) -> None:
        """Start the checks from the settings, and resume the saved orders without waiting for a controller."""
        with suppress(TimeoutError):
            self._saved = await asyncio.wait_for(threads.run("checks", self._load), _LOAD_TIMEOUT_S)
        self.on_orders(self._saved, ())

    def _load(self) -> tuple[CheckOrder, ...]:
        if not os.path.exists(self._file):
            return ()
        from vagus_agent.collectors.checks.scheduler import load_orders

        return load_orders(self._file)

    def on_orders(self, orders: tuple[CheckOrder, ...] | None, trials: Sequence[CheckTrial]) -> None:
        """Apply the fields of an authentic `Desired` message."""
        self._orders = self._orders if orders is None else orders
        self._trials = [trial for trial in trials if trial.session == self._session and self._config.accept_checks]
        self._apply()

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self._trials = self._trials if config.accept_checks else ()
        self._apply()

    def _apply(self) -> None:
        orders = self._orders if self._config.accept_checks else ()
        if self._scheduler is None:
            if not (self._saved or self._trials or orders or self._config.checks):
                return
            from vagus_agent.collectors.checks.scheduler import CheckScheduler

            self._scheduler = CheckScheduler(self._file, self._saved, *self._callbacks, self._node_key)
        self._scheduler.set(self._config, orders, self._trials)

    def verify(self, peer: str, on_done: Callable[[tuple[str, ...]], None], closed_ports: Collection[int] = ()) -> None:
        if self._scheduler is not None:
            self._scheduler.verify(peer, on_done, closed_ports)

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, services=self.latest(), check_trials=self.trial_results())

    def latest(self) -> tuple[Service, ...]:
        return () if self._scheduler is None else self._scheduler.latest()

    def trial_results(self) -> tuple[Service, ...]:
        return () if self._scheduler is None else self._scheduler.trial_results()
