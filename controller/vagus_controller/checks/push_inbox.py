"""Finds the check that a push belongs to, limits the rate of its pushes, and passes them to the engine."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from vagus_controller.checks.store import CheckStore
from vagus_controller.core.checks.push_runs import Push
from vagus_controller.core.checks.pushes import PushChecks
from vagus_controller.storage.state_file import SaveError

# Each check accepts this many requests at once, and then one a second.
BURST: Final = 20


class PushInbox:
    """`now` returns the engine's monotonic time, and `clock` the Unix time. Nothing here waits for the disk."""

    def __init__(
        self, pushes: PushChecks, store: CheckStore, now: Callable[[], float], clock: Callable[[], float]
    ) -> None:
        self._pushes = pushes
        self._store = store
        self._now = now
        self._clock = clock
        # When each check will have its whole allowance again, by its ID.
        self._rested_at: dict[str, float] = {}

    def find(self, token: str) -> str | None:
        """Return the ID of the token's check. Raises `SaveError` while the checks cannot be read."""
        if not self._store.is_complete:
            raise SaveError("the controller cannot read its checks: try again later")
        return self._store.tokens.get(token)

    def admit(self, check_id: str) -> bool:
        now = self._now()
        if (rested_at := max(self._rested_at.get(check_id, -math.inf), now) + 1) - now > BURST:
            return False
        self._rested_at[check_id] = rested_at
        return True

    def receive(self, check_id: str, push: Push, address: str) -> None:
        self._pushes.receive(check_id, push, address, self._now(), self._clock())
