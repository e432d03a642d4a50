"""Reads and writes `join-lines.json`, the list of shared join lines. Release 0.6 leaves this file alone."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.joining.shared_lines import VERSION, SharedLines
from vagus_protocol.json_text import from_json
from vagus_runtime import text
from vagus_runtime.durable import write
from vagus_runtime.settings import ConfigError

FILE_NAME: Final = "join-lines.json"


def read(directory: Path) -> SharedLines:
    """Return the lines, or none if the file is missing. Raise `ConfigError` if it is unusable."""
    path = directory / FILE_NAME
    try:
        return decode(text.decode(text.read(path)[0]))
    except text.MissingFile:
        return SharedLines()
    except (text.UnusableFile, ValueError) as error:
        raise ConfigError([f"{path}: cannot be read ({error}): restore it from a backup, or move it away"]) from None


def save(directory: Path, lines: SharedLines) -> None:
    """Write the lines and sync them to disk. Raise `OSError` on failure."""
    write(directory / FILE_NAME, encode(lines) + b"\n")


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
