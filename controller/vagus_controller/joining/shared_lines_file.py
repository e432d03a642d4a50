"""Reads and writes `join-lines.json`, the list of shared join lines. Release 0.6 leaves this file alone."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.joining.shared_lines import VERSION, SharedLines
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile
from vagus_protocol.json_text import from_json

FILE_NAME: Final = "join-lines.json"


def state_file(directory: Path) -> StateFile:
    validate = formats.document_validator(SharedLines, VERSION, "lines")
    return StateFile(directory, FILE_NAME, validate, is_secret=False, is_permanent=True)


def read(directory: Path) -> SharedLines:
    """Return the lines, or none if the file is missing. Raise `ConfigError` if it is unusable."""
    return formats.read_document(state_file(directory), SharedLines, VERSION) or SharedLines()


def save(directory: Path, lines: SharedLines) -> None:
    """Write the lines and sync them to disk. Raise `OSError` on failure."""
    state_file(directory).write(encode(lines) + b"\n")


def encode(lines: SharedLines) -> bytes:
    return msgspec.json.encode(lines)


def decode(content: str | bytes) -> SharedLines:
    """Parse a list of lines. Raise ValueError if it is malformed, or comes from a newer release."""
    try:
        lines = from_json(content, SharedLines)
    except msgspec.MsgspecError as error:
        raise ValueError(str(error)) from None
    if lines.v > VERSION:
        raise ValueError("a newer release wrote it")
    return lines
