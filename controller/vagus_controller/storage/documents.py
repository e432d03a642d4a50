"""Describes a state file that holds one JSON document."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile

D = TypeVar("D", bound=msgspec.Struct)


@dataclass(frozen=True)
class DocumentFile(Generic[D]):
    """The file `name`, with a document of type `kind` whose entries are in `field`."""

    name: str
    kind: type[D]
    field: str
    version: int = 1
    is_secret: bool = False
    # An extra check of the decoded document, which raises ValueError for an invalid value.
    check: Callable[[D], None] | None = None

    def state_file(self, folder: Path) -> StateFile:
        return StateFile(folder, self.name, self._validate, is_secret=self.is_secret, is_permanent=True)

    def read(self, folder: Path) -> D:
        """Return the document, which is empty if the file is missing. Raises `ConfigError`."""
        return formats.read_document(self.state_file(folder), self.kind, self.version) or self.kind()

    def save(self, folder: Path, document: D) -> None:
        """Write the document and sync it to disk. Raises OSError."""
        self.state_file(folder).write(self.encode(document))

    def encode(self, document: D) -> bytes:
        # On a full disk, dropping the indentation makes room for a change.
        return msgspec.json.format(msgspec.json.encode(document), indent=1) + b"\n"

    def _validate(self, data: bytes) -> None:
        formats.document_validator(self.kind, self.version, self.field)(data)
        if self.check and not formats.is_newer(data, self.version):
            self.check(formats.parse(data, self.kind))
