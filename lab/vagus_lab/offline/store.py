"""Keeps a simulated controller's saved state in memory."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

_Splitter = Callable[[bytes], tuple[bytes, dict[str, bytes]]]


class SimStore:
    """The state table of `HistoryStore`. As there, a saved value reaches the disk only later, in `flush`."""

    def __init__(self) -> None:
        self.unsaved: dict[str, tuple[bytes, _Splitter | None]] = {}
        self._disk: dict[str, tuple[bytes, _Splitter | None]] = {}

    def save_state(self, key: str, value: bytes, split: _Splitter | None = None) -> None:
        self.unsaved[key] = value, split

    def flush(self) -> None:
        self._disk |= self.unsaved
        self.unsaved.clear()

    def load_state(self, key: str) -> bytes | None:
        value, split = self._disk.get(key, (None, None))
        return split(value)[0] if value and split else value

    def load_parts(self, key: str) -> dict[str, bytes]:
        value, split = self._disk[key]
        return split(value)[1] if split else {}

    def report_damage(self, message: str) -> None:
        raise AssertionError(f"A simulated disk is never damaged, but the controller says: {message}")

    def open_entries(self, _outcomes: object) -> list[Any]:
        return []
