"""Schedules the checks and trials that the controller has ordered. The agent imports this only once it has any."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from vagus_agent.collectors.ordered_request import run_order
from vagus_protocol import checks
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import CheckOrder, CheckTrial, Service
from vagus_runtime import text, threads
from vagus_runtime.json_file import write_atomically

log = logging.getLogger("vagus")

# The minimum seconds between the starts of two runs, however often the orders change.
_GAP_S: Final = 0.2


def load_orders(file: Path) -> tuple[CheckOrder, ...]:
    """This call blocks. The controller sends the orders again, so an unreadable file only delays the checks."""
    try:
        return from_json(text.read(file)[0], tuple[CheckOrder, ...])
    except (text.UnusableFile, msgspec.MsgspecError) as error:
        log.error("ignoring %s: %s; the checks start when the controller is reachable", file, error)
        return ()


class OrderedChecks:
    """`saved` is what `file` holds. `on_news` is called when a report should be sent without delay."""

    def __init__(
        self,
        file: Path,
        saved: tuple[CheckOrder, ...] | None,
        on_change: Callable[[str, Service], None],
        on_news: Callable[[], None],
    ) -> None:
        self._file = file
        self._saved = saved
        self._on_change = on_change
        self._on_news = on_news
        self._orders: tuple[CheckOrder, ...] = ()
        # The tasks and results of the checks by their revision, and those of the trials by their ID.
        self._checks: dict[str, asyncio.Task[None]] = {}
        self._trials: dict[str, asyncio.Task[None]] = {}
        self._results: dict[str, Service] = {}
        self._saving: asyncio.Task[None] | None = None
        self._turn = asyncio.Lock()
        self._next_start = 0.0

    def latest(self) -> tuple[Service, ...]:
        return tuple(self._results[key] for key in self._checks if key in self._results)

    def trial_results(self) -> tuple[Service, ...]:
        return tuple(self._results[key] for key in self._trials if key in self._results)

    def set_orders(self, orders: Sequence[CheckOrder]) -> None:
        """Unchanged checks keep their schedule and their result."""
        self._orders = tuple(orders[: checks.MAX_CHECKS_PER_NODE])
        wanted = {checks.revision(order): order for order in self._orders}
        self._checks = self._reconcile(self._checks, wanted, self._repeat)
        if self._orders != self._saved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.create_task(self._save())

    def set_trials(self, trials: Sequence[CheckTrial]) -> None:
        """Each trial runs once, however often the message is delivered."""
        wanted = {trial.id: trial.check for trial in trials[: checks.MAX_TRIALS]}
        self._trials = self._reconcile(self._trials, wanted, self._try)

    def _reconcile(
        self,
        tasks: dict[str, asyncio.Task[None]],
        wanted: dict[str, CheckOrder],
        work: Callable[[str, CheckOrder], Coroutine[Any, Any, None]],
    ) -> dict[str, asyncio.Task[None]]:
        for key in tasks.keys() - wanted.keys():
            tasks[key].cancel()
            self._results.pop(key, None)
        return {key: tasks.get(key) or asyncio.create_task(work(key, order)) for key, order in wanted.items()}

    async def _repeat(self, key: str, order: CheckOrder) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            started = await self._wait_for_turn()
            result = await run_order(order, key)
            before, self._results[key] = self._results.get(key), result
            if result.ok != (before is None or before.ok):
                self._on_change(result.name, result)
            if before is None and self._results.keys() >= self._checks.keys():
                self._on_news()
            await asyncio.sleep(started + checks.INTERVAL_S - clock())

    async def _try(self, key: str, order: CheckOrder) -> None:
        await self._wait_for_turn()
        self._results[key] = await run_order(order, key)
        self._on_news()

    async def _wait_for_turn(self) -> float:
        clock = asyncio.get_running_loop().time
        async with self._turn:
            if (wait_s := self._next_start - clock()) > 0:
                await asyncio.sleep(wait_s)
            self._next_start = clock() + _GAP_S
            return clock()

    async def _save(self) -> None:
        while (orders := self._orders) != self._saved:
            try:
                await threads.run("checks", partial(self._write, orders))
            except OSError as error:
                log.error("cannot write %s: %s; after a restart, checks wait for the controller", self._file, error)
                return
            self._saved = orders

    def _write(self, orders: tuple[CheckOrder, ...]) -> None:
        if orders:
            write_atomically(self._file, msgspec.json.encode(orders))
        else:
            self._file.unlink(missing_ok=True)
