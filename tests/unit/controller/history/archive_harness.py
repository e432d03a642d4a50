"""Test helpers: the `Archive`, which stores metrics for charts, and nodes that report in virtual time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from unit.controller.history.store_harness import DatabaseFile
from vagus_controller.config import HistoryConfig
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.history import archive as archive_module
from vagus_controller.history.archive import Archive
from vagus_lab.offline.messages import config, link, observed, report, system

# One database row holds six hours of hourly values. Start two hours before the end of such a row.
START = 1_700_000_000 // 21600 * 21600 + 4 * 3600


@pytest.fixture(autouse=True)
def _no_write_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive_module, "_YIELD_S", 0.0)


class ArchiveHarness:
    """A fleet with its chart archive. The nodes report every second on a clock that only the test advances."""

    def __init__(self, place: DatabaseFile, *nodes: str, **settings: float) -> None:
        self.database = place
        self.nodes = nodes or ("a", "b")
        self.settings = HistoryConfig(**settings)
        self.wall = float(START - 10)
        self.now = 1000.0
        self.load = 1.0
        self.path = "overlay"
        self.seq = 0
        self.open()
        # Warm up, so that every node has reported before the archive first samples it.
        self.run(9)

    def open(self) -> None:
        self.fleet = Fleet(config())
        self.archive = Archive(self.database.url, self.settings)
        self.archive._open()

    def report(self, node: str, **changes: Any) -> None:
        self.seq += 1
        peer = "b" if node == "a" else "a"
        links = (link(peer, "overlay", rtt_s=0.01), link(peer, "backup", rtt_s=0.02))
        message = report(node, self.seq, system=system(cores=1, load1=self.load), links=links, **changes)
        self.fleet.on_report(message, self.now)
        self.fleet.on_observed(observed(node, paths={peer: self.path}), self.now)

    def run(self, seconds: int, *, every: int = 1) -> None:
        """Advance the clock by `seconds`, and run the archive's writer once a minute. The clock begins at `START`."""
        for _ in range(seconds):
            self.now += 1
            self.wall += 1
            if int(self.now) % every == 0:
                for node in self.nodes:
                    self.report(node)
            self.archive.collect(self.fleet.nodes, self.now, self.wall)
            if int(self.wall) % 60 == 1:
                self.archive.write_pending()
        self.archive.write_pending()

    def restart(self, *, crash: bool = False) -> None:
        if not crash:
            self.archive.write_pending(flush_all=True)
        self.archive._database.engine.dispose()
        self.open()

    def loads(self, start: float, end: float, step: int, node: str = "a") -> list[float | None]:
        history = self.archive.node_history(node, int(start), int(end), step)
        loads = dict(zip(history.at, self._column(history), strict=True))
        return [loads.get(timestamp) for timestamp in range(int(start), int(end), step)]

    @staticmethod
    def _column(history: Any) -> list[float | None]:
        columns = [column.mean for column in history.columns if column.metric == "load"]
        return columns[0] if columns else [None] * len(history.at)

    def row_count(self, level: str) -> int:
        return int(self.database.query(f"select count(*) from history_{level}")[0][0])


class ChartDatabaseFile(DatabaseFile):
    """The chart database, which lies next to the event store's file, as another program would open it."""

    def __init__(self, file: Path) -> None:
        super().__init__(file.with_name("vagus-history.db"))
        self.url = f"sqlite:///{file}"

    def size(self) -> int:
        return self.file.stat().st_size


@pytest.fixture
def database(tmp_path: Path) -> DatabaseFile:
    return ChartDatabaseFile(tmp_path / "vagus.db")


@pytest.fixture
def make_harness(database: DatabaseFile) -> Iterator[Callable[..., ArchiveHarness]]:
    harnesses: list[ArchiveHarness] = []

    def make(*nodes: str, **settings: float) -> ArchiveHarness:
        harnesses.append(ArchiveHarness(database, *nodes, **settings))
        return harnesses[-1]

    yield make
    for harness in harnesses:
        harness.archive.stop()


HarnessFactory = Callable[..., ArchiveHarness]
