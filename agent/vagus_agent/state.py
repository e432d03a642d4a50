"""Keeps on disk what survives a restart."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final, Generic, TypeVar

import msgspec

from vagus_agent.core.conduct import State
from vagus_protocol.json_text import from_json
from vagus_runtime import text

__all__ = ["JsonFile", "RosterFile", "State", "StateFile"]

T = TypeVar("T")

# bytes: less is a disk that is full
_ROOM: Final = 1 << 16


class _Term(msgspec.Struct):
    epoch: int
    generation: int
    author: str = ""


class StateFile:
    def __init__(self, directory: str) -> None:
        self._path = Path(directory) / "state.json"
        # A write that its caller gave up still goes on.
        self._writing = threading.Lock()

    def __str__(self) -> str:
        return str(self._path)

    def load(self) -> tuple[State, str]:
        """The state and "", or what is left of it and why the file could not be used (it is put aside, not
        overwritten)."""
        try:
            data, _ = text.read(self._path)
        except text.Missing:
            return State(), ""
        except text.Unusable as error:
            return State(), f"{self._path} {error}"
        try:
            return from_json(text.decode(data), State), ""
        except (msgspec.MsgspecError, text.Unusable) as error:
            left, aside = _left_of(data), self._path.with_suffix(".damaged")
            try:
                self._path.replace(aside)
            except OSError as failed:
                return left, f"{self._path} is damaged ({error}) and could not be moved aside: {failed.strerror}"
            why = f"{self._path} was damaged, or written by a newer release ({error})"
            return left, f"{why}; moved it to {aside.name} and started with fresh state"

    def save(self, state: State) -> None:
        """Write durably. Raises OSError."""
        with self._writing:
            _write(self._path, msgspec.json.encode(state))

    def is_doubtful(self) -> bool:
        """Whether its disk may take no writes, found without one."""
        folder = self._path.parent
        try:
            if not os.access(folder, os.W_OK, effective_ids=True):
                return True
            disk = os.statvfs(folder)
            # It reaches the device, and on an ext4 that errors made read-only it fails, where mount flags say "rw".
            _sync(self._path)
        except OSError:
            return True
        return disk.f_bavail * disk.f_frsize < _ROOM or (disk.f_files > 0 and disk.f_favail == 0)


class RosterFile:
    """The newest roster as it came: its signature is looked at again when it is read."""

    def __init__(self, directory: str) -> None:
        self._path = Path(directory) / "roster.json"

    def __str__(self) -> str:
        return str(self._path)

    def load(self) -> bytes:
        """Empty: there is none that can be read."""
        try:
            return text.read(self._path)[0]
        except text.Unusable:
            return b""

    def save(self, payload: bytes) -> None:
        """Write durably. Raises OSError."""
        _write(self._path, payload)


class JsonFile(Generic[T]):
    """A mapping that the agent can do without."""

    def __init__(self, directory: str, name: str, kind: type[dict[str, T]]) -> None:
        self._path = Path(directory) / name
        self._kind = kind
        self._stored: dict[str, T] = {}

    def load(self) -> dict[str, T]:
        """Empty where it cannot be read."""
        with suppress(text.Unusable, msgspec.MsgspecError):
            self._stored = from_json(text.read(self._path)[0], self._kind)
        return dict(self._stored)

    def save(self, content: dict[str, T]) -> None:
        """Write durably, if it has changed. Raises OSError."""
        if content != self._stored:
            _write(self._path, msgspec.json.encode(content))
            self._stored = content


def _write(path: Path, data: bytes) -> None:
    """The file, then its directory."""
    temporary = path.with_suffix(".new")
    path.parent.mkdir(parents=True, exist_ok=True)
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    _sync(path.parent)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _left_of(data: bytes) -> State:
    """After a rollback the rest may have another form, and older decisions must still not count. The last one counts
    again, as it brings back what is assigned."""
    try:
        term = from_json(data, _Term)
    except msgspec.MsgspecError:
        return State()
    return State(epoch=term.epoch, generation=max(term.generation - 1, 0), author=term.author)
