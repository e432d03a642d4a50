"""What a stored table provides, so that it is loaded, replicated, checked and restored like all others.

`recovery/catalog.py` lists the tables.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec

from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile

log = logging.getLogger("vagus")

T = TypeVar("T")

# Why the present request's change, which has taken effect, is not on disk. The API reports this when the request ends.
UNSAVED: Final = ContextVar("unsaved", default="")


@dataclass
class Mailbox:
    """Holds this controller's copy of the table `name`, and the unread copies of other controllers by their names."""

    name: str
    # Whether there is another controller.
    is_shared: bool = False
    content: bytes = b""
    received: dict[str, bytes] = field(default_factory=dict)

    def pop(self, kind: type[T], version: int = 1) -> dict[str, T]:
        """Return the unread copies. Discard any that this release cannot use."""
        copies = {}
        for sender, data in self.received.items():
            try:
                if formats.is_newer(data, version):
                    raise ValueError("a newer release wrote it")
                copies[sender] = formats.parse(data, kind)
            except ValueError as error:
                log.warning("%s of controller %s is refused: %s", self.name, sender, error)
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
    """Holds a table while the controller runs.

    The owner's change is refused if it adds an entry and cannot be saved. Any other change may take access away, so it
    takes effect even then, and so does every change from another controller. `flush` saves it later.
    """

    is_loaded: bool
    problem: str

    def status(self) -> TableStatus:
        return TableStatus(self.is_loaded, self.problem)

    @property
    def is_saved(self) -> bool:
        raise NotImplementedError

    def read(self) -> None:
        """Load the table, unless the constructor has done so. This call blocks."""

    def on_read(self) -> None:
        """Apply the table after `read`, in the event loop."""

    def exchange(self, mailbox: Mailbox) -> None:
        """Merge the other controllers' copies, and offer this controller's copy."""
        raise NotImplementedError

    async def flush(self) -> None:
        """Try to save the changes that are not on disk yet."""
        raise NotImplementedError


class Restoring(NamedTuple):
    """A restore into the state `folder`. `contents` has the backup's files by path, and times are Unix milliseconds."""

    folder: Path
    contents: Mapping[str, bytes]
    made_ms: int
    now_ms: int
    # Whether the owner may ask for entries as they were. The file of `standby add` only passes its entries on.
    undoes_changes: bool = True
    # The backup itself.
    file: Path = Path()
    # The names of the entries that the owner has asked for. A final * stands for any text.
    wanted: Sequence[str] = ()

    def backed_up(self, file: StateFile) -> bytes | None:
        """Return the backup's content of `file`, or None if that is missing or damaged."""
        with suppress(KeyError, ValueError):
            file.validate(data := self.contents[os.path.normpath(file.path)])
            return data
        return None

    def wants(self, name: str) -> bool:
        return self.undoes_changes and any(
            name.startswith(each[:-1]) if each.endswith("*") else name == each for each in self.wanted
        )


class Restored(NamedTuple):
    """The files that take the place of the backup's. Entries have the names that the owner knows."""

    files: Mapping[Path, bytes] = {}
    # The entries that were added or changed since the backup.
    newer: Sequence[str] = ()
    # The backup's entries that were removed or changed since. An entry that gives access has the arguments of the
    # `vagusctl` command that creates it anew. The others have none, because the owner can ask the restore for them.
    left_out: Mapping[str, Sequence[str]] = {}
    # The backup's entries of which this machine had no record, so that it cannot know of later changes to them.
    recovered: Sequence[str] = ()
    # The entries that the owner has asked for.
    brought_back: Sequence[str] = ()


def differing(first: Mapping[str, object], second: Mapping[str, object]) -> list[str]:
    """Return the names of the entries in `first` that `second` lacks, or has with another value."""
    return sorted(name for name, entry in first.items() if name not in second or entry != second[name])
