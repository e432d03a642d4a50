"""Implements vagus-upgrade.service, which asks the controller for orders (signed upgrade instructions).

The service runs only if the node's owner allows remote upgrades. A newly installed release is "on trial" until a second
order confirms the release. If no order arrives for `TRIAL_S` seconds during the trial, the node rolls back by itself.
So the node recovers without an operator when a release disconnects the node, or when a rollout is interrupted.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

from vagus_agent.upgrade import UpgradeError
from vagus_agent.upgrade.installation import Installation
from vagus_agent.upgrade.source import ReleaseSource
from vagus_protocol import __version__
from vagus_protocol.upgrades import EXPIRED_ID, MAX_TEXT, TRIAL_S, WAIT_S, Order, State, UpgradeAnswer
from vagus_runtime.settings import ConfigError

# The minimum seconds between two requests of an idle node.
_IDLE_S: Final = 10.0
# After this many failed requests, the controller is not merely restarting, and the pause grows to `_RETRY_S` seconds.
_QUICK_RETRIES, _RETRY_S = 10, 30.0
_BUSY_S: Final = 1.0
_CONTROLLER_CONFIG: Final = Path("/etc/vagus/controller.toml")
_EXPIRED: Final = Order(id=EXPIRED_ID, action="rollback")


def next_order(order: Order | None, done: str, *, on_trial: bool, silent_s: float) -> Order | None:
    """Return the upgrade order to carry out now, or None.

    This is the controller's `order`, unless its ID equals `done`, the ID of the last finished order. Without an order,
    the result is a rollback if a new release has waited too long for confirmation. `silent_s` is the number of seconds
    since an order was last seen or finished.
    """
    if order is not None:
        return order if order.id != done else None
    return _EXPIRED if on_trial and silent_s >= TRIAL_S else None


class OrderPoller:
    """Polls the controller and carries out its orders.

    `connect` creates a client for the controller, and is called again after a failed poll. It must read the settings
    each time, because the keys and the brokers may have changed.
    """

    def __init__(
        self, connect: Callable[[], ReleaseSource], installation: Installation, log: Callable[[str], None], now: float
    ) -> None:
        self._connect = connect
        self._installation = installation
        self._log = log
        installation.echo = self._progress
        self._source: ReleaseSource | None = None
        self._worker = ThreadPoolExecutor(1)
        self._work: tuple[Order, Future[str]] | None = None
        self._step = self._done = self._error = self._last_poll_error = ""
        self._ordered_at = now
        self._reported = State()
        self._failures = 0

    def run(self) -> None:
        """Poll the controller until an upgrade or rollback has finished. systemd then restarts this service.

        Until the controller confirms a new release, this process keeps running the code of the old release. The old
        code is known to work, so a rollback stays possible. After the restart, the service runs the new release.
        """
        while (busy := self.poll(time.monotonic())) or self._installation.active == __version__:
            if busy:
                time.sleep(_BUSY_S)
            else:
                self.wait()

    def wait(self) -> None:
        """Block until an idle node should ask again: the controller has an order, or the installation has changed."""
        if self._source is None:
            # All nodes lose a restarting controller at the same moment, and must not return together.
            time.sleep(random.uniform(0.5, 1.0) * (_IDLE_S if self._failures <= _QUICK_RETRIES else _RETRY_S))
            return
        time.sleep(_IDLE_S)
        for _ in range(round(WAIT_S / _IDLE_S) - 1):
            if self._state() != self._reported or self._source.wait(_IDLE_S):
                return

    def poll(self, now: float) -> bool:
        """Ask the controller once, and start any upgrade order that is due.

        Return whether an order is in progress or a new release still awaits confirmation.
        """
        if self._work is not None and self._work[1].done():
            self._done, self._error, self._step = self._work[0].id, self._work[1].result(), ""
            self._work, self._ordered_at = None, now
        answer = self._query()
        order = answer.order if answer is not None else None
        if order is not None:
            self._ordered_at = now
        on_trial = self._installation.on_trial
        if self._work is None and not on_trial:
            # No release is waiting for confirmation, so remove any leftover `trial` symlink. The symlink is left over
            # if its release never became active, or was rolled back by hand.
            self._installation.confirm()
        if self._work is None and (
            todo := next_order(order, self._done, on_trial=on_trial, silent_s=now - self._ordered_at)
        ):
            self._log("The release was not confirmed: rolling back" if todo is _EXPIRED else f"Ordered: {todo.action}")
            self._work = todo, self._worker.submit(self._execute, todo, self._source, answer)
        return order is not None or on_trial or self._work is not None

    def _state(self) -> State:
        return State(
            active=self._installation.active,
            previous=self._installation.previous,
            on_trial=self._installation.on_trial,
            controller=_CONTROLLER_CONFIG.exists(),
            step=self._step[:MAX_TEXT],
            done=self._done,
            error=self._error[:MAX_TEXT],
        )

    def _query(self) -> UpgradeAnswer | None:
        self._reported = self._state()
        try:
            self._source = self._source or self._connect()
            answer = self._source.query(self._reported)
        except (UpgradeError, ConfigError) as error:
            if str(error) != self._last_poll_error:
                self._log(str(error))
            self._source, self._last_poll_error = None, str(error)
            self._failures += 1
            return None
        self._last_poll_error, self._failures = "", 0
        return answer

    def _execute(self, order: Order, source: ReleaseSource | None, answer: UpgradeAnswer | None) -> str:
        """Carry out an order. Return an error message, or "" on success."""
        try:
            if order.action == "upgrade":
                assert source is not None
                assert answer is not None
                self._installation.upgrade(source, answer, trial=True)
            elif order.action == "keep":
                self._installation.confirm()
            else:
                self._installation.roll_back()
        except (UpgradeError, OSError) as error:
            self._log(f"Failed: {error}")
            return str(error)
        return ""

    def _progress(self, text: str) -> None:
        self._step = text
        self._log(text)
