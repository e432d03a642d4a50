"""Saves the agent's newest state to disk, and detects a disk that has stopped accepting writes.

A worn SD card may take seconds per write, hang, or become permanently read-only. The state may stay the same for weeks,
so such a fault could go unnoticed. The disk is therefore also checked when there is nothing new to save.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.base.schedule import periods, ticks
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.assigned.state_file import StateFile
from vagus_protocol.messages import Unwritten
from vagus_runtime import threads

# The disk is checked in two ways: often without writing, and every ten minutes with a test write. Only a real
# write proves that the disk is writable. A test write costs about 20 KB, which is too little to wear out an SD card.
_TEST_WRITE_INTERVAL_S: Final = 600.0
# A write that takes more seconds than this counts as hung.
_HUNG_AFTER_S: Final = 20.0
# The maximum seconds to wait for the disk when the agent starts and when it stops.
_LOAD_TIMEOUT_S: Final = 10.0
_FINAL_SAVE_TIMEOUT_S: Final = 3.0


class StateSaver:
    """Writes the state file in the background. The `state` callback returns the newest state."""

    def __init__(self, file: StateFile, state: Callable[[], SelectorState]) -> None:
        self._file = file
        self._state = state
        self._unsaved = ticks.Wakeup()
        self._written_at = -inf
        # When the current write or disk check began, or None if none is running.
        self._started_at: float | None = None
        # While writes are failing, the name of the errno and the time of the first failure. Otherwise None.
        self._failure: tuple[str, float] | None = None

    async def load(self) -> tuple[SelectorState, str]:
        """Load the state like `StateFile.load`, with a timeout so that a hung disk cannot block the start."""
        try:
            return await asyncio.wait_for(threads.run("load", self._file.load), _LOAD_TIMEOUT_S)
        except TimeoutError:
            return SelectorState(), f"cannot read {self._file}: the disk is not responding; starting without it"

    def save(self) -> None:
        """Request a save in the background, without waiting for the disk."""
        self._unsaved.set()

    def write_problem(self, now: float) -> Unwritten | None:
        """Return the current write problem, or None if the disk accepts writes. This never blocks."""
        cause, since = self._failure or ("", now)
        if self._started_at is not None and now - self._started_at > _HUNG_AFTER_S:
            cause, since = "hangs", min(since, self._started_at)
        return Unwritten(what=str(self._file), cause=cause, since_s=now - since) if cause else None

    async def run(self) -> None:
        unsaved = True
        while True:
            due = unsaved or monotonic() - self._written_at >= _TEST_WRITE_INTERVAL_S
            self._unsaved.clear()
            self._started_at = monotonic()
            try:
                if await threads.run("save", partial(self._save, self._state(), due)):
                    self._written_at = monotonic()
                self._failure = None
            except OSError as error:
                since = self._failure[1] if self._failure is not None else self._started_at
                self._failure = (errno.errorcode.get(error.errno or 0, "EIO"), since)
            self._started_at = None
            unsaved = await self._unsaved.wait(periods.DISK_CHECK_S)

    async def finish(self) -> None:
        """Save the state one last time before exit, and give up if the disk hangs."""
        with suppress(TimeoutError, OSError):
            await asyncio.wait_for(threads.run("save", partial(self._file.save, self._state())), _FINAL_SAVE_TIMEOUT_S)

    def _save(self, state: SelectorState, due: bool) -> bool:
        """Write to the disk if `due` is True, and return whether anything was written. Runs in a thread.

        Also write the file if the disk may be failing, because only a real write shows whether the disk works.
        """
        if not due and self._failure is None and not self._file.is_likely_unwritable():
            return False
        if not (due and self._failure is None and self._file.passes_write_test(state)):
            self._file.save(state)
        return True


def describe_cause(cause: str) -> str:
    """Return a readable description of why the state cannot be saved. `cause` comes from `Unwritten.cause`."""
    number = getattr(errno, cause, None)
    return os.strerror(number) if isinstance(number, int) else "its disk is not responding"
