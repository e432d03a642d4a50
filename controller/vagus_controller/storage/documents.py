"""Describes a state file that holds one JSON document."""

from __future__ import annotations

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

    def state_file(self, folder: Path) -> StateFile:
        validate = formats.document_validator(self.kind, self.version, self.field)
        return StateFile(folder, self.name, validate, is_secret=self.is_secret, is_permanent=True)

    def read(self, folder: Path) -> D:
        """Return the document, which is empty if the file is missing. Raises `ConfigError`."""
        return formats.read_document(self.state_file(folder), self.kind, self.version) or self.kind()

    def save(self, folder: Path, document: D) -> None:
        """Write the document and sync it to disk. Raises OSError."""
        self.state_file(folder).write(msgspec.json.encode(document) + b"\n")
