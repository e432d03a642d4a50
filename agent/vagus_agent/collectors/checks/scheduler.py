"""Schedules the checks from agent.toml, the controller's checks and its trials, and keeps their latest results."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from vagus_agent.collectors.checks.configured import run_configured, target_of
from vagus_agent.collectors.checks.ordered import run_order
from vagus_agent.config import CheckConfig, Config
from vagus_protocol import checks
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import CheckFailure, CheckOrder, CheckTrial, Service
from vagus_runtime import text, threads
from vagus_runtime.json_file import write_atomically

log = logging.getLogger("vagus")

# The minimum seconds between the starts of two ordered runs, however often the orders change.
_GAP_S: Final = 0.2
# Every check from agent.toml has started within this many seconds, so that the controller can tell when one is gone.
_MAX_STAGGER_S: Final = 60.0

_Job = CheckConfig | CheckOrder | CheckTrial


def load_orders(file: Path) -> tuple[CheckOrder, ...]:
    """This call blocks. The controller sends the orders again, so an unreadable file only delays the checks."""
    try:
        return from_json(text.read(file)[0], tuple[CheckOrder, ...])
    except (text.UnusableFile, msgspec.MsgspecError) as error:
        log.error("ignoring %s: %s; the checks start when the controller is reachable", file, error)
        return ()


class CheckScheduler:
    """`saved` is what `file` holds.

    `on_change(name, result)` is called when a check fails or recovers, and `on_news` when a report is due at once.
    """

    _config: Config

    def __init__(
        self,
        file: Path,
        saved: tuple[CheckOrder, ...] | None,
        on_change: Callable[[str, Service], None],
        on_news: Callable[[], None],
        node_key: bytes,
    ) -> None:
        self._file = file
        self._saved = saved
        self._on_change = on_change
        self._on_news = on_news
        self._node_key = node_key
        self._orders: tuple[CheckOrder, ...] = ()
        self._tasks: dict[_Job, asyncio.Task[None]] = {}
        self._results: dict[_Job, Service] = {}
        # The running verification for each peer.
        self._verifying: dict[str, asyncio.Task[None]] = {}
        self._saving: asyncio.Task[None] | None = None
        self._turn = asyncio.Lock()
        self._next_start = 0.0

    def latest(self) -> tuple[Service, ...]:
        jobs = (job for job in self._tasks if not isinstance(job, CheckTrial))
        return tuple(self._results[job] for job in jobs if job in self._results)

    def trial_results(self) -> tuple[Service, ...]:
        return tuple(result for job, result in self._results.items() if isinstance(job, CheckTrial))

    def set(self, config: Config, orders: Sequence[CheckOrder], trials: Sequence[CheckTrial]) -> None:
        """Unchanged checks keep their schedule and their result. A trial runs once, however often it is delivered."""
        self._config, self._orders = config, tuple(orders[: checks.MAX_CHECKS_PER_NODE])
        wanted: dict[_Job, None] = dict.fromkeys((*config.checks, *self._orders, *trials[: checks.MAX_TRIALS]))
        for job in self._tasks.keys() - wanted.keys():
            self._tasks[job].cancel()
            self._results.pop(job, None)
        self._tasks = {job: self._tasks.get(job) or asyncio.create_task(self._work(job)) for job in wanted}
        if self._orders != self._saved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.create_task(self._save())

    def _work(self, job: _Job) -> Coroutine[Any, Any, None]:
        if isinstance(job, CheckTrial):
            return self._try(job)
        if isinstance(job, CheckOrder):
            return self._repeat(job, checks.INTERVAL_S, 0.0)
        # Stagger the checks over their interval, so that they do not all start at once.
        share = self._config.checks.index(job) / len(self._config.checks)
        return self._repeat(job, job.interval_s, share * min(job.interval_s, _MAX_STAGGER_S))

    async def _repeat(self, check: CheckConfig | CheckOrder, interval_s: float, delay_s: float) -> None:
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(delay_s)
        while True:
            if isinstance(check, CheckOrder):
                started = await self._wait_for_turn()
                self._record(check, await run_order(check, checks.revision(check), node_key=self._node_key))
            else:
                started = clock()
                self._record(check, await run_configured(check, self._config))
            await asyncio.sleep(started + interval_s - clock())

    async def _try(self, trial: CheckTrial) -> None:
        await self._wait_for_turn()
        self._results[trial] = await run_order(trial.check, trial.id, is_trial=True, node_key=self._node_key)
        self._on_news()

    def _record(self, check: CheckConfig | CheckOrder, result: Service) -> None:
        before, self._results[check] = self._results.get(check), result
        if _is_down(result) != (before is not None and _is_down(before)) and (result.ok or _is_down(result)):
            self._on_change(result.name, result)
        if before is None and isinstance(check, CheckOrder) and all(each in self._results for each in self._orders):
            self._on_news()

    async def _wait_for_turn(self) -> float:
        clock = asyncio.get_running_loop().time
        async with self._turn:
            if (wait_s := self._next_start - clock()) > 0:
                await asyncio.sleep(wait_s)
            self._next_start = clock() + _GAP_S
            return clock()

    def verify(self, peer: str, on_done: Callable[[tuple[str, ...]], None], closed_ports: Collection[int]) -> None:
        """Run the checks of `peer` from agent.toml immediately.

        `on_done` receives the names of the checks that passed last time and fail now. `on_done` is not called if the
        peer has no checks, or if `verify` is called again for the same peer before the checks finish.

        A check of one of the `closed_ports` never counts as failed, because the tailnet's rules close them on purpose.
        """
        if (running := self._verifying.pop(peer, None)) is not None:
            running.cancel()
        if own := [check for check in self._config.checks if check.peer == peer]:
            self._verifying[peer] = asyncio.create_task(self._verify(own, closed_ports, on_done))

    async def _verify(
        self, own: Sequence[CheckConfig], closed_ports: Collection[int], on_done: Callable[[tuple[str, ...]], None]
    ) -> None:
        passed = (check for check in own if check in self._results and self._results[check].ok)
        counted = {check.name for check in passed if target_of(check).port not in closed_ports}
        results = await asyncio.gather(*(run_configured(check, self._config, is_urgent=True) for check in own))
        for check, result in zip(own, results, strict=True):
            if check in self._tasks:
                self._record(check, result)
        on_done(tuple(result.name for result in results if not result.ok and result.name in counted))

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


def _is_down(result: Service) -> bool:
    return not result.ok and result.failure != CheckFailure.NOT_ALLOWED
