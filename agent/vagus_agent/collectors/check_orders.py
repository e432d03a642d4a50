"""Receives the controller's orders for checks. On a node that has none, this loads and starts nothing."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from vagus_agent.config import Config
from vagus_protocol.messages import CheckOrder, CheckTrial, Service
from vagus_runtime import threads

if TYPE_CHECKING:
    from vagus_agent.collectors.ordered_checks import OrderedChecks

# Seconds to wait for the saved orders, so that a hung disk cannot keep the agent from starting.
_LOAD_TIMEOUT_S: Final = 2.0


class CheckOrders:
    """`session` identifies this run of the agent. `OrderedChecks` describes the callbacks."""

    def __init__(
        self, config: Config, session: str, on_change: Callable[[str, Service], None], on_news: Callable[[], None]
    ) -> None:
        self._file = Path(config.state_dir, "checks.json")
        self._accepts = config.accept_checks
        self._session = session
        self._callbacks = on_change, on_news
        self._saved: tuple[CheckOrder, ...] | None = None
        self._orders: tuple[CheckOrder, ...] = ()
        self._runner: OrderedChecks | None = None

    async def start(self) -> None:
        """Resume the saved checks, without waiting for a controller."""
        with suppress(TimeoutError):
            self._saved = await asyncio.wait_for(threads.run("checks", self._load), _LOAD_TIMEOUT_S)
        self.on_orders(self._saved, ())

    def _load(self) -> tuple[CheckOrder, ...]:
        if not os.path.exists(self._file):
            return ()
        from vagus_agent.collectors.ordered_checks import load_orders

        return load_orders(self._file)

    def on_orders(self, orders: tuple[CheckOrder, ...] | None, trials: Sequence[CheckTrial]) -> None:
        """Apply the fields of an authentic `Desired` message."""
        self._orders = self._orders if orders is None else orders
        trials = [trial for trial in trials if trial.session == self._session and self._accepts]
        if self._runner is None:
            if not (self._saved or trials or (self._orders and self._accepts)):
                return
            from vagus_agent.collectors.ordered_checks import OrderedChecks

            self._runner = OrderedChecks(self._file, self._saved, *self._callbacks)
        self._runner.set_trials(trials)
        self._runner.set_orders(self._orders if self._accepts else ())

    def reconfigure(self, config: Config) -> None:
        if config.accept_checks != self._accepts:
            self._accepts = config.accept_checks
            self.on_orders(None, ())

    def latest(self) -> tuple[Service, ...]:
        return () if self._runner is None else self._runner.latest()

    def trial_results(self) -> tuple[Service, ...]:
        return () if self._runner is None else self._runner.trial_results()
