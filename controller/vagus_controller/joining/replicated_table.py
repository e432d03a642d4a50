"""A table of entries in a state file, which stays the same on all controllers. For each key, the later change wins."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ClassVar, Final, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.storage import formats
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.state_file import SaveError
from vagus_controller.storage.tables import Mailbox, Restored, Restoring, TableStore, restored
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError

# Seconds between two writes in the background, so that many first boots share one, and a full disk is not hammered.
_SAVE_INTERVAL_S: Final = 5.0

Entry = TypeVar("Entry", NodeProfile, StoredCheck)


class ReplicatedTable(TableStore, Generic[Entry]):
    """Calls `apply` with all entries after each change. Call `read` first.

    A removed entry stays as `EMPTY` with the time of its removal, so that another controller cannot bring it back.
    """

    FILE: ClassVar[DocumentFile[Any]]
    EMPTY: ClassVar[Any]
    # What an entry is called before its key, and what happens while the file cannot be read.
    ENTRY: ClassVar[str]
    WHILE_UNREADABLE: ClassVar[str]

    def __init__(self, folder: Path, apply: Callable[[Mapping[str, Entry]], None], clock: Callable[[], float]) -> None:
        self._file = self.FILE.state_file(folder)
        self._empty: Entry = self.EMPTY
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
        self.problem = f"{self._file.path}: the disk is not responding"

    def read(self) -> None:
        """Load the entries from disk. This call blocks."""
        try:
            document = self.FILE.read(self._file.folder)
        except ConfigError as error:
            self.problem = f"{error}, or move it away, and then restart. Until then {self.WHILE_UNREADABLE}"
            return
        self.entries = self._saved = getattr(document, self.FILE.field)
        self.is_loaded, self.problem = True, ""

    def on_read(self) -> None:
        self._apply(self.entries)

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

    def exchange(self, mailbox: Mailbox) -> None:
        if not self.is_loaded:
            return
        for document in mailbox.pop(self.FILE.kind, self.FILE.version).values():
            remote: Mapping[str, Entry] = getattr(document, self.FILE.field)
            self._adopt({key: new for key, new in remote.items() if new.changed_ms > self.get(key).changed_ms})
        if mailbox.is_shared and self.entries is not self._published:
            self._published = self.entries
            mailbox.content = self._encode(self.entries)
        if self.entries != self._saved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.create_task(self._save_and_wait())

    async def _save_and_wait(self) -> None:
        await self.flush()
        await asyncio.sleep(_SAVE_INTERVAL_S)

    @classmethod
    def keep_newer(cls, restoring: Restoring) -> Restored:
        """Bring the backup's entries back as a new change, which other controllers adopt. Keep all later entries."""
        table = cls(restoring.folder, lambda *_: None, lambda: restoring.now_ms / 1000)
        backup: Mapping[str, Entry] = {}
        if (data := restoring.backed_up(table._file)) is not None:
            backup = getattr(formats.parse(data, cls.FILE.kind), cls.FILE.field)
        table.read()
        if not table.entries:
            return Restored()
        table._adopt({key: new for key, new in backup.items() if new.changed_ms > table.get(key).changed_ms})
        if restoring.undoes_changes:
            table._adopt(table._stamped({key: old for key, old in backup.items() if table._is_set(old)}))
        before, after = (
            {f"{cls.ENTRY} {key}": replace(each, changed_ms=0) for key, each in entries.items() if table._is_set(each)}
            for entries in (backup, table.entries)
        )
        return restored({table._file.path: table._encode(table.entries) + b"\n"}, before, after)

    def _is_set(self, entry: Entry) -> bool:
        return replace(entry, changed_ms=0) != self._empty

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
        return msgspec.json.encode(self.FILE.kind(**{self.FILE.field: dict(entries)}))
