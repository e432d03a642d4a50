"""A table of entries in a state file, which stays the same on all controllers. For each key, the later change wins."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from typing import ClassVar, Final, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import SaveError, StateFile
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError

log = logging.getLogger("vagus.joining")

# Seconds between two writes in the background, so that many first boots share one, and a full disk is not hammered.
_SAVE_INTERVAL_S: Final = 5.0

Entry = TypeVar("Entry", NodeProfile, StoredCheck)


class ReplicatedTable(Generic[Entry]):
    """Calls `apply` with all entries after each change. Call `read` first.

    A removed entry stays as `empty` with the time of its removal, so that another controller cannot bring it back.
    """

    # The file's document, its version, and its field that holds the entries.
    DOCUMENT: ClassVar[type[msgspec.Struct]]
    VERSION: ClassVar[int]
    FIELD: ClassVar[str]
    # What the entries are called in a message, and what happens while the file cannot be read.
    CONTENT: ClassVar[str]
    WHILE_UNREADABLE: ClassVar[str]

    def __init__(
        self, file: StateFile, empty: Entry, apply: Callable[[Mapping[str, Entry]], None], clock: Callable[[], float]
    ) -> None:
        self._file = file
        self._empty: Entry = empty
        self._apply: Callable[[Mapping[str, Entry]], None] = apply
        self._clock = clock
        self._lock = asyncio.Lock()
        self.entries: Mapping[str, Entry] = {}
        self._saved: Mapping[str, Entry] = self.entries
        self._published: Mapping[str, Entry] = self.entries
        self._saving: asyncio.Task[None] | None = None
        # A file that could not be read must not be overwritten.
        self.is_loaded = False
        # Why the file cannot be read or saved, and how to fix that; "" if there is no problem.
        self.problem = f"{file.path}: the disk is not responding"

    def read(self) -> None:
        """Load the entries from disk. This call blocks."""
        try:
            document = formats.read_document(self._file, self.DOCUMENT, self.VERSION) or self.DOCUMENT()
        except ConfigError as error:
            self.problem = f"{error}, or move it away, and then restart. Until then {self.WHILE_UNREADABLE}"
            return
        self.entries = self._saved = getattr(document, self.FIELD)
        self.is_loaded, self.problem = True, ""

    def get(self, key: str) -> Entry:
        return self.entries.get(key, self._empty)

    async def commit(self, changes: Callable[[], Mapping[str, Entry]]) -> None:
        """Save and apply the entries that `changes` returns. No other commit runs in between. Raises `SaveError`."""
        async with self._lock:
            changed = self._stamped(changes())
            await self._write({**self.entries, **changed})
            self._adopt(changed)

    async def flush(self) -> None:
        async with self._lock:
            if self.is_loaded and self.entries != self._saved:
                try:
                    await self._write(self.entries)
                except SaveError as error:
                    self.problem = str(error)

    def _exchange(self, received: Iterable[str], publish: Callable[[str], None] | None) -> None:
        """Merge the other controllers' documents, publish this one's, and save any entries that have changed."""
        for content in received:
            self._merge(content)
        if self.entries is not self._published and publish is not None:
            self._published = self.entries
            publish(self._encode(self.entries).decode() if self.entries else "")
        if self.entries != self._saved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.create_task(self._save_and_wait())

    async def _save_and_wait(self) -> None:
        await self.flush()
        await asyncio.sleep(_SAVE_INTERVAL_S)

    def _merge(self, content: str) -> None:
        try:
            if formats.is_newer(content.encode(), self.VERSION):
                return
            remote: Mapping[str, Entry] = getattr(formats.parse(content.encode(), self.DOCUMENT), self.FIELD)
        except ValueError as error:
            log.warning("another controller's %s are refused: %s", self.CONTENT, error)
            return
        self._adopt({key: new for key, new in remote.items() if new.changed_ms > self.get(key).changed_ms})

    def _stamped(self, changes: Mapping[str, Entry]) -> Mapping[str, Entry]:
        """Return the entries that differ, each with a later time than before, even if the clock is wrong."""
        now_ms = int(self._clock() * 1000)
        return {
            key: replace(entry, changed_ms=max(now_ms, self.get(key).changed_ms + 1))
            for key, entry in changes.items()
            if replace(entry, changed_ms=self.get(key).changed_ms) != self.get(key)
        }

    def _adopt(self, changed: Mapping[str, Entry]) -> None:
        if changed:
            self.entries = {**self.entries, **changed}
            self._apply(self.entries)

    async def _write(self, entries: Mapping[str, Entry]) -> None:
        if not self.is_loaded:
            raise SaveError(self.problem)
        try:
            await threads.run(self._file.name, lambda: self._file.write(self._encode(entries) + b"\n"))
        except OSError as error:
            raise SaveError(
                f"{self._file.path} cannot be written: {error.strerror}. Free some space, or check the disk"
            ) from None
        self._saved, self.problem = entries, ""

    def _encode(self, entries: Mapping[str, Entry]) -> bytes:
        return msgspec.json.encode(self.DOCUMENT(**{self.FIELD: dict(entries)}))
