"""Test helpers for the store of events and decisions, and for its database file."""

from __future__ import annotations

import contextlib
import sqlite3
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from vagus_controller.history import store as store_module
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity
from vagus_controller.models.views import EventEntry


class DatabaseFile:
    """The SQLite file of a store. tests/contract has another implementation of this interface."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.url = f"sqlite:///{file}"

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        """Run `sql` over a separate connection, as another program would, and return the rows."""
        with contextlib.closing(sqlite3.connect(self.file)) as connection, connection:
            return connection.execute(sql).fetchall()

    def content(self) -> object:
        """Return the bytes of the database files, for comparison.

        An empty -wal file and the -shm file are ignored, because a reader may leave them behind.
        """
        files = {suffix: self.file.with_name(self.file.name + suffix) for suffix in ("", "-wal")}
        return {suffix: file.read_bytes() for suffix, file in files.items() if file.exists() and file.stat().st_size}

    def size(self) -> int:
        """Return the total size of the database's folder in bytes."""
        return sum(file.stat().st_size for file in self.file.parent.iterdir())


def event(
    store: HistoryStore, subject: str = "pi-1", *, at: float | None = None, text: str = "it happened"
) -> EventEntry:
    at = time.time() if at is None else at
    return store.record_event(at=at, source="pi-1", kind="link", subject=subject, text=text, severity=Severity.WARNING)


def fill_disk(ballast: Path) -> None:
    """Fill the disk by writing to the file `ballast` until a write fails."""
    with ballast.open("wb", buffering=0) as stream, contextlib.suppress(OSError):
        while True:
            stream.write(b"x" * 4096)


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., HistoryStore]]:
    """Yield a function that opens stores, and stop them all after the test."""
    monkeypatch.setattr(store_module, "_RETRY_S", 0.05)
    stores: list[HistoryStore] = []

    def open_store(place: DatabaseFile, keep_days: float = 90.0, keep_rows: int = 10_000) -> HistoryStore:
        store = HistoryStore(place.url, keep_days, keep_rows)
        store.start()
        stores.append(store)
        return store

    yield open_store
    for store in stores:
        store.stop()


StoreOpener = Callable[..., HistoryStore]


def save_state(store: HistoryStore, value: bytes) -> bool:
    """Save `value` as the controller's state, and return whether it reached the disk within 20 s."""
    store.save_state("controller", value)
    return store.wait_for_state("controller", 20)
