"""Stores of events and decisions, and the place where they are kept."""

from __future__ import annotations

import contextlib
import sqlite3
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from vagus_controller.history import store as store_module
from vagus_controller.history.store import Store
from vagus_controller.records import Severity
from vagus_controller.views import EventEntry


class Place:
    """Where stores are: a file. tests/contract has another."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.url = f"sqlite:///{file}"

    def ask(self, sql: str) -> list[tuple[Any, ...]]:
        """What another program finds there."""
        with contextlib.closing(sqlite3.connect(self.file)) as other, other:
            return other.execute(sql).fetchall()

    def content(self) -> object:
        """All of it, to be compared. Who only reads may leave an empty -wal, and a -shm."""
        files = {each: self.file.with_name(self.file.name + each) for each in ("", "-wal")}
        return {each: file.read_bytes() for each, file in files.items() if file.exists() and file.stat().st_size}

    def size(self) -> int:
        """Bytes on disk."""
        return sum(each.stat().st_size for each in self.file.parent.iterdir())


def event(store: Store, subject: str = "pi-1", *, at: float | None = None, text: str = "it happened") -> EventEntry:
    at = time.time() if at is None else at
    return store.record_event(at=at, source="pi-1", kind="link", subject=subject, text=text, severity=Severity.WARNING)


def fill(ballast: Path) -> None:
    """Takes all space that is left on a disk."""
    with ballast.open("wb", buffering=0) as stream, contextlib.suppress(OSError):
        while True:
            stream.write(b"x" * 4096)


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Store]]:
    """Opens stores, and stops them at the end."""
    monkeypatch.setattr(store_module, "_RETRY_S", 0.05)
    stores: list[Store] = []

    def open_store(place: Place, keep_days: float = 90.0, keep_rows: int = 10_000) -> Store:
        store = Store(place.url, keep_days, keep_rows)
        store.start()
        stores.append(store)
        return store

    yield open_store
    for store in stores:
        store.stop()


Opener = Callable[..., Store]


def saved(store: Store, value: bytes) -> bool:
    """Whether the state is on disk in the end."""
    store.keep_state("controller", value)
    return store.wait_for_state("controller", 20)
