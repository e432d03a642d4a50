"""Parses the two formats of state files: a JSON document with a version, and a line of text.

After a rollback, a document may have a newer version than this release understands. That is not damage.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, TypeVar

import msgspec

from vagus_controller.storage.state_file import StateFile
from vagus_protocol.json_text import from_json
from vagus_runtime import text
from vagus_runtime.settings import ConfigError

T = TypeVar("T")
S = TypeVar("S", bound=msgspec.Struct)

# A JSON object that contains at most one further level of objects. The lookahead finds the inner ones too.
_ENTRY: Final = re.compile(rb"(?=(\{(?:[^{}]++|\{[^{}]*+\})*+\}))")


class _VersionHeader(msgspec.Struct):
    v: int = 1


def parse(data: bytes, kind: type[T]) -> T:
    """Decode JSON in any text encoding. Raises ValueError."""
    try:
        return from_json(text.decode(data), kind)
    except msgspec.MsgspecError as error:
        raise ValueError(str(error)) from None


def is_newer(data: bytes, version: int) -> bool:
    return parse(data, _VersionHeader).v > version


def document_validator(kind: type[msgspec.Struct], version: int, required: str) -> Callable[[bytes], None]:
    """Return a validator for a document. Without the field `required`, a damaged document would pass as empty."""

    def validate(data: bytes) -> None:
        if not is_newer(data, version):
            parse(data, kind)
            if required not in parse(data, dict[str, msgspec.Raw]):
                raise ValueError(f"the field `{required}` is missing")

    return validate


def validate_line(data: bytes) -> None:
    if not data or re.search(r"[\x00-\x08\x0e-\x1f\x7f]", text.decode(data)):
        raise ValueError("it is not a line of text")


def read_document(file: StateFile, kind: type[T], version: int) -> T | None:
    """Return the document, or None if there is no file. Raises `ConfigError` if it is unusable or too new."""
    if (data := file.read()) is None:
        return None
    if is_newer(data, version):
        raise ConfigError([f"{file.path}: written by a newer vagus-controller: upgrade to that version"])
    return parse(data, kind)


def fallback_file(file: StateFile, version: int) -> StateFile:
    """Return the file that this release uses instead of `file` while that has a newer version."""
    return dataclasses.replace(file, name=f"{file.path.stem}.version-{version}{file.path.suffix}", is_permanent=False)


def compatible_file(file: StateFile, version: int) -> StateFile:
    """Return `file`, or its fallback if a newer release wrote it."""
    # Leave it to `read_document` to report an unusable file.
    with suppress(ConfigError):
        if (data := file.read()) is not None and is_newer(data, version):
            return fallback_file(file, version)
    return file


def intact_entries(remains: bytes, kind: type[S]) -> Iterator[S]:
    """Yield the entries of type `kind` that can still be read in a damaged document."""
    for match in _ENTRY.finditer(remains):
        with suppress(ValueError):
            # An unknown field may be a damaged name, such as that of a token's expiry.
            if parse(match[1], dict[str, Any]).keys() <= set(kind.__struct_fields__):
                yield parse(match[1], kind)
