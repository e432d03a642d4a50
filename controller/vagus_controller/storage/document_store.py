"""Holds a table whose whole state file travels to the other controllers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from typing import Any, ClassVar, Generic, TypeVar

import msgspec

from vagus_controller.storage import formats, stamps
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.stamps import TableCopy
from vagus_controller.storage.state_file import SaveError
from vagus_controller.storage.tables import UNSAVED, Mailbox, Restored, Restoring, TableStore, differing
from vagus_runtime.settings import ConfigError

D = TypeVar("D", bound=msgspec.Struct)


class DocumentLayout(Generic[D]):
    """Converts a document to and from the entries of `stamps.py`. Does no I/O."""

    def as_copy(self, document: D, other: D) -> TableCopy:
        """`other` is the document that this one will be merged with."""
        raise NotImplementedError

    def from_copy(self, copy: TableCopy, local: D, remote: D) -> D:
        raise NotImplementedError

    def named(self, document: D) -> Mapping[str, tuple[str, object]]:
        """Return the key and the value of each entry that a restore may list, by the name that the owner knows."""
        raise NotImplementedError

    def commands(self, backup: D, result: D) -> Mapping[str, tuple[str, ...]] | None:
        """If the entries give access, return the arguments of `vagusctl` that create each missing one anew."""
        return None

    def stamped(self, before: D, after: D, now_ms: int) -> D:
        copy = stamps.with_entries(self.as_copy(before, before), self.as_copy(after, after).entries, now_ms)
        return self.from_copy(copy, after, after)

    def merge(self, local: D, remote: D) -> D:
        merged = stamps.merge(self.as_copy(local, remote), self.as_copy(remote, local))
        return self.from_copy(merged.copy, local, remote)


class DocumentStore(TableStore, Generic[D]):
    FILE: ClassVar[DocumentFile[Any]]
    LAYOUT: ClassVar[DocumentLayout[Any]]

    def __init__(self, folder: Path, clock: Callable[[], float]) -> None:
        self._file = self.FILE.state_file(folder)
        self._clock = clock
        self.document: D = self.FILE.kind()
        self._saved = self.document
        self._published: D | None = None
        # A file that could not be read must not be overwritten.
        self.is_loaded = False
        # Why the file cannot be read or saved, and how to fix that; "" if there is no problem.
        self.problem = f"{self._file.path}: the disk is not responding: check it"

    @property
    def is_saved(self) -> bool:
        return self.document is self._saved or not self.is_loaded

    def exchange(self, mailbox: Mailbox) -> None:
        if not self.is_loaded:
            return
        for remote in mailbox.pop(self.FILE.kind, self.FILE.version).values():
            if (merged := self._without_expired(self.LAYOUT.merge(self.document, remote))) != self.document:
                self._on_merged(merged)
        if mailbox.is_shared and self.document is not self._published:
            self._published = self.document
            mailbox.send(self.document)

    async def flush(self) -> None:
        if not self.is_saved:
            self._try_to_write(self.document)

    @classmethod
    def keep_newer(cls, restoring: Restoring) -> Restored:
        """Merge the backup's copy into this machine's, as if it came from another controller."""
        file, layout, here = cls.FILE.state_file(restoring.folder), cls.LAYOUT, cls.FILE.read(restoring.folder)
        data = restoring.backed_up(file)
        backup = formats.parse(data, cls.FILE.kind) if data else cls.FILE.kind()
        old, known = layout.named(backup), layout.as_copy(here, backup).stamps.keys
        recovered = [name for name, (key, _) in old.items() if key not in known]
        if here == cls.FILE.kind() and not restoring.wanted:
            return Restored(recovered=recovered)
        result = layout.merge(here, backup)
        commands = layout.commands(backup, result)
        if wanted := {key for name, (key, _) in old.items() if commands is None and restoring.wants(name)}:
            copy, entries = layout.as_copy(result, backup), layout.as_copy(backup, result).entries
            earlier = {key: entries[key] for key in wanted}
            copy = stamps.with_entries(copy, copy.entries | earlier, restoring.now_ms)
            result = layout.from_copy(copy, result, result)
        new = layout.named(result)
        left_out = dict.fromkeys(differing(old, new), ()) if commands is None else commands
        brought_back = [name for name, (key, _) in new.items() if key in wanted]
        return Restored({file.path: cls.FILE.encode(result)}, differing(new, old), left_out, recovered, brought_back)

    def _read_within(self, timeout_s: float) -> D:
        """Raises `ConfigError`, and TimeoutError if the disk hangs."""
        result: Future[D] = Future()

        def read() -> None:
            try:
                result.set_result(self.FILE.read(self._file.folder))
            except ConfigError as error:
                result.set_exception(error)

        Thread(target=read, name=self._file.name, daemon=True).start()
        return result.result(timeout_s)

    def _on_loaded(self, document: D) -> None:
        self.document = self._saved = document
        self.is_loaded, self.problem = True, ""

    def _without_expired(self, document: D) -> D:
        return document

    def _adopt(self, document: D) -> None:
        self.document = document

    def _on_merged(self, document: D) -> None:
        self._adopt(document)
        self._try_to_write(document)

    def _stamped(self, changed: D) -> D:
        stamped: D = self.LAYOUT.stamped(self.document, changed, int(self._clock() * 1000))
        return stamped

    def _save(self, changed: D) -> None:
        """Apply a change only if it reaches the disk. This call blocks, and raises `SaveError`."""
        self._write(changed := self._stamped(changed))
        self._adopt(changed)

    def _revoke(self, changed: D) -> None:
        """Apply a change even if the disk refuses it. This call blocks."""
        self._adopt(self._stamped(changed))
        self._try_to_write(self.document)
        UNSAVED.set("" if self.is_saved else self.problem)

    def _try_to_write(self, document: D) -> None:
        try:
            if self.is_loaded:
                self._write(document, is_urgent=True)
        except SaveError as error:
            self.problem = str(error)

    def _write(self, document: D, *, is_urgent: bool = False) -> None:
        if not self.is_loaded:
            raise SaveError(self.problem)
        try:
            self._file.write(self.FILE.encode(document), is_urgent=is_urgent)
        except OSError as error:
            raise SaveError(
                f"{self._file.path} cannot be written: {error.strerror}. Free some space, or check the disk"
            ) from None
        self._saved, self.problem = document, ""
