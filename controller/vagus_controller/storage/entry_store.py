"""Holds a table of named entries, and writes it in a thread, because the disk may hang."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ClassVar, Generic, TypeVar

from msgspec.structs import replace

from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.storage.document_store import DocumentStore
from vagus_controller.storage.tables import UNSAVED
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError

Entry = TypeVar("Entry", NodeProfile, StoredCheck)


class EntryStore(DocumentStore[Any], Generic[Entry]):
    """Calls `apply` with all entries after each change. Call `read` first. Setting an entry to `EMPTY` removes it."""

    EMPTY: ClassVar[Any]
    # What happens while the file cannot be read.
    WHILE_UNREADABLE: ClassVar[str]

    def __init__(self, folder: Path, apply: Callable[[Mapping[str, Entry]], None], clock: Callable[[], float]) -> None:
        super().__init__(folder, clock)
        self._apply: Callable[[Mapping[str, Entry]], None] = apply
        self._lock = asyncio.Lock()

    @property
    def entries(self) -> Mapping[str, Entry]:
        entries: Mapping[str, Entry] = getattr(self.document, self.FILE.field)
        return entries

    def read(self) -> None:
        try:
            self._on_loaded(self.FILE.read(self._file.folder))
        except ConfigError as error:
            self.problem = f"{error}, or move it away, and then restart. Until then {self.WHILE_UNREADABLE}"

    def on_read(self) -> None:
        self._apply(self.entries)

    def get(self, name: str) -> Entry:
        return self.entries.get(name, self.EMPTY)

    def update(self, changes: Mapping[str, Entry]) -> None:
        """Apply the changes at once, and leave the write to `flush`."""
        if any(replace(new, changed_ms=self.get(name).changed_ms) != self.get(name) for name, new in changes.items()):
            self._adopt(self._stamped(self._with(changes)))

    async def commit(self, changes: Callable[[], Mapping[str, Entry]]) -> None:
        """Save and apply the entries that `changes` returns. No other commit runs in between. Raises `SaveError`."""
        async with self._lock:
            before, changed = self.document, changes()
            after = self._stamped(self._with(changed))
            old, new = ({key for key, _ in self.LAYOUT.named(each).values()} for each in (before, after))
            write = self._try_to_write if new <= old and self.is_loaded else self._write
            await threads.run(self._file.name, lambda: write(after))
            # Another controller's change may have arrived during the write.
            self._adopt(after if self.document is before else self.LAYOUT.merge(self.document, after))
            UNSAVED.set(self.problem)

    async def flush(self) -> None:
        async with self._lock:
            if not self.is_saved:
                await threads.run(self._file.name, lambda: self._try_to_write(self.document))

    def _with(self, changes: Mapping[str, Entry]) -> Any:
        return replace(self.document, **{self.FILE.field: {**self.entries, **changes}})

    def _on_merged(self, document: Any) -> None:
        self._adopt(document)

    def _adopt(self, document: Any) -> None:
        self.document = document
        self._apply(self.entries)
