"""Keeps the newest state on disk, and notices when the disk takes no writes any more.

A worn SD card takes seconds for a write, hangs, or turns read-only for good. Decisions are weeks apart, so the disk is
checked without one.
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

from vagus_agent.core.conduct import State
from vagus_agent.state import StateFile
from vagus_protocol.messages import Unwritten
from vagus_runtime import threads

# A look writes nothing. Only a write proves that writes work: 20 KB, so often, wear out no card.
_LOOK_EVERY_S: Final = 15.0
_WRITE_EVERY_S: Final = 600.0
# A write that takes longer hangs.
_PATIENCE_S: Final = 20.0
# The agent's start and end do not wait longer for the disk.
_START_S: Final = 10.0
_LAST_S: Final = 3.0


class Saver:
    """`state`: the newest."""

    def __init__(self, file: StateFile, state: Callable[[], State]) -> None:
        self._file = file
        self._state = state
        self._unsaved = asyncio.Event()
        self._written_at = -inf
        # since when a write, or a look, is under way
        self._began: float | None = None
        # errno's name, and since when writes fail
        self._failing: tuple[str, float] | None = None

    async def load(self) -> tuple[State, str]:
        """As `StateFile.load`; a disk that hangs keeps no agent from its start."""
        try:
            return await asyncio.wait_for(threads.run("load", self._file.load), _START_S)
        except TimeoutError:
            return State(), f"cannot read {self._file}: the disk is not responding; starting without it"

    def save(self) -> None:
        """Soon: nobody waits for the disk."""
        self._unsaved.set()

    def trouble(self, now: float) -> Unwritten | None:
        """None while the disk takes writes. Never blocks."""
        cause, since = self._failing or ("", now)
        if self._began is not None and now - self._began > _PATIENCE_S:
            cause, since = "hangs", min(since, self._began)
        return Unwritten(what=str(self._file), cause=cause, since_s=now - since) if cause else None

    async def run(self) -> None:
        while True:
            due = self._unsaved.is_set() or monotonic() - self._written_at >= _WRITE_EVERY_S
            self._unsaved.clear()
            self._began = monotonic()
            try:
                if await threads.run("save", partial(self._save, self._state(), due)):
                    self._written_at = monotonic()
                self._failing = None
            except OSError as error:
                since = self._failing[1] if self._failing is not None else self._began
                self._failing = (errno.errorcode.get(error.errno or 0, "EIO"), since)
            self._began = None
            with suppress(TimeoutError):
                await asyncio.wait_for(self._unsaved.wait(), _LOOK_EVERY_S)

    async def finish(self) -> None:
        """The last write, unless the disk hangs."""
        with suppress(TimeoutError, OSError):
            await asyncio.wait_for(threads.run("save", partial(self._file.save, self._state())), _LAST_S)

    def _save(self, state: State, due: bool) -> bool:
        """In a thread; whether it wrote."""
        if not due and self._failing is None and not self._file.is_doubtful():
            return False
        self._file.save(state)
        return True


def why(cause: str) -> str:
    """The cause of an `Unwritten` in words."""
    number = getattr(errno, cause, None)
    return os.strerror(number) if isinstance(number, int) else "its disk is not responding"
