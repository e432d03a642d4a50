"""Stores a mapping as a JSON file in a daemon's state directory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from vagus_protocol.json_text import from_json
from vagus_runtime import durable, text, threads

T = TypeVar("T")


class JsonFile(Generic[T]):
    """A JSON file that caches a mapping. Use it only for data that the program can work without."""

    def __init__(self, directory: str, name: str, kind: type[dict[str, T]]) -> None:
        self._path = Path(directory) / name
        self._kind = kind
        self._stored: dict[str, T] = {}

    def load(self) -> dict[str, T]:
        """Return the saved mapping, or an empty one if the file cannot be read."""
        with suppress(text.UnusableFile, msgspec.MsgspecError):
            self._stored = from_json(text.read(self._path)[0], self._kind)
        return dict(self._stored)

    def save(self, content: dict[str, T]) -> None:
        """Write `content` and sync it to disk, unless it is unchanged. Raises OSError."""
        if content != self._stored:
            write_atomically(self._path, msgspec.json.encode(content))
            self._stored = content

    async def save_in_thread(self, content: dict[str, T]) -> None:
        """Like `save`, but without blocking. Unchanged content wakes no thread."""
        if content != self._stored:
            await threads.run("save", lambda: self.save(content))


def write_atomically(path: Path, data: bytes) -> None:
    """Like `durable.write`, but create the directory if it is missing."""
    path.parent.mkdir(parents=True, exist_ok=True)
    durable.write(path, data)


def sync(path: Path) -> None:
    """Flush a file or directory to disk. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
