"""What a stored table provides, so that it is loaded, replicated, checked and restored like all others.

`recovery/catalog.py` lists the tables.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeVar

import msgspec

from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile

log = logging.getLogger("vagus")

T = TypeVar("T")


@dataclass
class Mailbox:
    """Holds this controller's copy of the table `name`, and the unread copies of other controllers by their names."""

    name: str
    # Whether there is another controller.
    is_shared: bool = False
    content: bytes = b""
    received: dict[str, bytes] = field(default_factory=dict)

    def peek(self, kind: type[T], version: int = 1) -> dict[str, T]:
        """Return the unread copies. Discard any that this release cannot use."""
        copies = {}
        for sender, data in list(self.received.items()):
            try:
                if formats.is_newer(data, version):
                    raise ValueError("a newer release wrote it")
                copies[sender] = formats.parse(data, kind)
            except ValueError as error:
                log.warning("%s of controller %s is refused: %s", self.name, sender, error)
                del self.received[sender]
        return copies

    def pop(self, kind: type[T], version: int = 1) -> dict[str, T]:
        copies = self.peek(kind, version)
        self.received.clear()
        return copies

    def send(self, document: msgspec.Struct) -> None:
        self.content = msgspec.json.encode(document)


class TableStatus(NamedTuple):
    is_loaded: bool
    # Why the table cannot be read or saved, and how to fix that; "" if there is no problem.
    problem: str
    notes: Sequence[str] = ()


class TableStore:
    """Holds a table while the controller runs."""

    is_loaded: bool
    problem: str

    def status(self) -> TableStatus:
        return TableStatus(self.is_loaded, self.problem)

    def read(self) -> None:
        """Load the table, unless the constructor has done so. This call blocks."""

    def on_read(self) -> None:
        """Apply the table after `read`, in the event loop."""

    def exchange(self, mailbox: Mailbox) -> None:
        """Merge the other controllers' copies, offer this controller's copy, and do any write that is due."""
        raise NotImplementedError

    async def flush(self) -> None:
        """Finish any pending write before the controller stops."""


class Restoring(NamedTuple):
    """A restore into the state `folder`. `contents` has the backup's files by path, and times are Unix milliseconds."""

    folder: Path
    contents: Mapping[str, bytes]
    made_ms: int
    now_ms: int
    # Whether the owner wants earlier settings back. The file of `standby add` only passes its settings on.
    undoes_changes: bool = True

    def backed_up(self, file: StateFile) -> bytes | None:
        """Return the backup's content of `file`, or None if that is missing or damaged."""
        with suppress(KeyError, ValueError):
            file.validate(data := self.contents[os.path.normpath(file.path)])
            return data
        return None


class Restored(NamedTuple):
    """The files that take the place of the backup's. The other fields name the entries that differ from the backup."""

    files: Mapping[Path, bytes] = {}
    removed: Sequence[str] = ()
    newer: Sequence[str] = ()
    # The channels that were removed since the backup, and that get notifications again.
    revived: Sequence[str] = ()


def restored(files: Mapping[Path, bytes], backup: Mapping[str, object], result: Mapping[str, object]) -> Restored:
    """Compare the entries of the backup and of the result, which are given by the names that the owner knows."""
    newer = [name for name, entry in result.items() if name not in backup or entry != backup[name]]
    return Restored(files, sorted(backup.keys() - result.keys()), sorted(newer))
