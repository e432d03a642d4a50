"""Tests the chart archive on a real file system that is short of space."""

from __future__ import annotations

import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from unit.controller.history.archive_harness import START, ArchiveHarness, ChartDatabaseFile, _no_write_pauses
from vagus_controller.history import archive as archive_module
from vagus_controller.history.chart_tables import row_id
from vagus_controller.history.rollup import HOUR

__all__ = ["_no_write_pauses"]

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m", "vagus-test", tmp_path], check=True, timeout=10)
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True, timeout=10)


@pytest.fixture
def harness(disk: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ArchiveHarness]:
    monkeypatch.setattr(archive_module, "_PRUNE_INTERVAL_S", 0.0)
    harness = ArchiveHarness(ChartDatabaseFile(disk / "vagus.db"))
    yield harness
    harness.archive.stop()


def add_old_charts(harness: ArchiveHarness, days: int) -> None:
    archive, start = harness.archive, int(harness.wall) - (days + 1) * 86400
    with archive._database.engine.begin() as connection:
        number, times = archive._node_id(connection, "a"), range(start, start + days * 86400, HOUR.row_s)
        data = random.Random(0).randbytes(1800)
        archive._insert(connection, HOUR, [{"id": row_id(number, at), "data": data} for at in times])


def fill(disk: Path, leave: int) -> None:
    with (disk / "ballast").open("ab") as ballast:
        ballast.write(bytes(shutil.disk_usage(disk).free - leave))


def assert_newest_data_is_saved(harness: ArchiveHarness) -> None:
    harness.restart(crash=True)
    end = harness.wall - harness.wall % 60 - 60
    assert harness.loads(end - 1200, end, 10) == [1.0] * 120


def test_charts_stop_growing_and_survive_a_program_that_fills_the_disk(disk: Path, harness: ArchiveHarness) -> None:
    add_old_charts(harness, 100)
    harness.run(1200, every=5)
    assert (harness.archive.lacks_space, harness.row_count("hour")) == (False, 400)
    fill(disk, leave=2_000_000)
    harness.run(120, every=5)
    size = harness.database.size()
    for leave in (1 << 20, 0):
        fill(disk, leave)
        harness.run(2 * 3600, every=5)
        assert (harness.archive.lacks_space, harness.archive.problem, harness.database.size()) == (True, "", size)
        assert shutil.disk_usage(disk).free == leave
    assert harness.archive._used_bytes() > 0.85 * size
    assert 300 < harness.row_count("hour") < 400
    assert harness.archive.used_share < 0.8, "the page must not blame history.max_mb"
    (disk / "ballast").unlink()
    assert_newest_data_is_saved(harness)


def test_restarts_on_a_nearly_full_disk_neither_grow_nor_shrink_the_charts(disk: Path, harness: ArchiveHarness) -> None:
    add_old_charts(harness, 100)
    harness.run(1200, every=5)
    harness.restart()
    fill(disk, leave=2_000_000)
    sizes = set()
    for _ in range(6):
        harness.run(1200, every=5)
        harness.restart()
        sizes.add(harness.database.size())
    assert len(sizes) == 1
    assert harness.archive._used_bytes() > 0.85 * sizes.pop()


def test_young_history_keeps_its_newest_data_and_grows_again_when_there_is_space(
    disk: Path, harness: ArchiveHarness
) -> None:
    fill(disk, leave=1_000_000)
    harness.run(3 * 3600, every=5)
    assert (harness.archive.lacks_space, harness.archive.problem) == (True, "")
    assert 58 <= harness.row_count("raw") <= 64, "half an hour of two nodes"
    (disk / "ballast").unlink()
    harness.run(2 * 3600 + 1800, every=5)
    assert not harness.archive.lacks_space
    assert harness.loads(START, START + 5 * 3600, 60) == [1.0] * 300
    assert harness.row_count("raw") > 64
    assert_newest_data_is_saved(harness)
