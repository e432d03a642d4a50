"""Exchanges a stamped table (`stamps.py`) with the other controllers in the background, because the disk may hang."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from vagus_controller.storage.stamps import TableCopy
from vagus_controller.storage.tables import Mailbox


class StampedExchange:
    """`adopt(sender, copy)` merges a copy, and returns the keys that it held back. `export` returns ours."""

    def __init__(
        self, adopt: Callable[[str, TableCopy], Awaitable[list[str]]], export: Callable[[], Awaitable[TableCopy]]
    ) -> None:
        self._adopt = adopt
        self._export = export
        self._task: asyncio.Task[None] | None = None
        self._exported: object = None
        self._held_back: dict[str, list[str]] = {}

    @property
    def notes(self) -> list[str]:
        return [
            f"only controller {sender} has {', '.join(keys)}, and this controller may have removed that earlier: "
            f"on {sender}, remove it, or change it to share it"
            for sender, keys in self._held_back.items()
            if keys
        ]

    def tick(self, mailbox: Mailbox, revision: object) -> None:
        """`revision` is an object that is replaced whenever the table changes."""
        if self._task is not None and self._task.done():
            finished, self._task = self._task, None
            finished.result()
        if self._task is None and (mailbox.received or revision is not self._exported):
            self._task = asyncio.create_task(self._run(mailbox, revision))

    async def _run(self, mailbox: Mailbox, revision: object) -> None:
        for sender, copy in mailbox.pop(TableCopy).items():
            self._held_back[sender] = await self._adopt(sender, copy)
        mailbox.send(await self._export())
        self._exported = revision
