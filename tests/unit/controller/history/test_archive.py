"""Tests the `Archive`, which stores metrics for charts, on real SQLite files and with a fake wall clock."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from support import wording
from unit.controller.history.archive_harness import (
    START,
    ArchiveHarness,
    HarnessFactory,
    _no_write_pauses,
    database,
    make_harness,
)
from unit.controller.history.store_harness import DatabaseFile
from vagus_controller.history import archive as archive_module
from vagus_controller.history.archive import SCHEMA_VERSION, archive_url

__all__ = ["_no_write_pauses", "database", "make_harness"]


def test_ten_second_samples_are_readable_before_and_after_being_written(make_harness: HarnessFactory) -> None:
    harness = make_harness("a")
    harness.run(60)
    assert harness.loads(START, START + 60, 10) == [1.0] * 6, "nothing is on disk yet"
    assert harness.row_count("raw") == 0
    harness.run(10)
    assert harness.row_count("raw") == 1
    assert harness.loads(START, START + 70, 10) == [1.0] * 7, "a minute on disk, the next in memory"


def test_response_times_of_checks_outlast_a_restart_and_have_gaps_while_down(make_harness: HarnessFactory) -> None:
    harness = make_harness("a")
    for response_s in ({"NAS": 0.02, "TV": 1.0}, {"TV": 1.0}, {"NAS": 0.04}):
        harness.run(60)
        harness.archive.collect_checks(response_s, harness.wall)
    harness.restart()
    history = harness.archive.check_history("NAS", START, START + 600, 60)
    assert history.columns[0].mean == [0.02, None, 0.04]
    assert harness.archive.check_history("new", START, START + 600, 60).at == []


def test_archive_does_not_sample_the_same_report_twice(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(120, every=30)
    samples = [load for load in harness.loads(START, START + 120, 10) if load is not None]
    assert len(samples) == 5, "four, and the one from before"


@pytest.mark.slow
def test_samples_are_rolled_up_into_minutes_and_hours(make_harness: HarnessFactory) -> None:
    harness = make_harness("a")
    for value in (1.0, 3.0):
        harness.load = value
        harness.run(1800)
    assert harness.row_count("minute") == 5
    assert harness.loads(START, START + 3600, 3600) == [2.0], "the hour that goes on, of what is there"
    harness.run(3 * 3600 + 130)
    assert harness.row_count("minute") == 24
    assert harness.row_count("hour") == 1, "of six hours"
    assert harness.loads(START, START + 4 * 3600, 3600) == [2.0, 3.0, 3.0, 3.0]
    assert harness.loads(START + 60, START + 3660, 60) == [1.0] * 29 + [3.0] * 31
    hour = harness.archive.node_history("a", START, START + 3600, 3600)
    column = next(candidate for candidate in hour.columns if candidate.metric == "load")
    assert (column.low, column.high) == ([1.0], [3.0])


@pytest.mark.slow
def test_charts_include_the_newest_samples_at_every_resolution(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(3600 + 700)
    now = int(harness.wall)
    for step in (10, 60, 120, 3600):
        start = (START // step) * step
        loads = harness.loads(start, now, step)
        assert set(loads) == {1.0}, f"at {step} s"


@pytest.mark.slow
@pytest.mark.parametrize("crash", [False, True])
def test_restart_loses_no_samples_and_crash_only_the_last_minute(make_harness: HarnessFactory, crash: bool) -> None:
    harness = make_harness()
    harness.run(1750)
    harness.restart(crash=crash)
    before = harness.loads(START, harness.wall, 60)
    assert before[:29] == [1.0] * 29
    assert before[29:] == ([None] if crash else [1.0])
    harness.load = 2.0
    harness.run(3600)
    hours = harness.loads(START, START + 3600, 3600)
    assert hours == [pytest.approx((1750 * 1.0 + 1850 * 2.0) / 3600, abs=0.02)]


def test_calm_node_leaves_no_gap_in_charts_until_it_stops_reporting(make_harness: HarnessFactory) -> None:
    harness = make_harness("a")
    harness.nodes = ()
    for seconds in (11, 9) * 3:
        harness.report("a", interval_s=10.0, hold_s=8.0)
        harness.run(seconds)
    harness.run(30)
    assert harness.loads(START, START + 90, 10) == [1.0] * 7 + [None] * 2


@pytest.mark.slow
def test_days_of_downtime_appear_as_a_gap_in_charts(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(1750)
    harness.restart()
    harness.wall += 3 * 86400
    harness.run(3600)
    loads = harness.loads(START, harness.wall, 3600)
    assert loads[0] == 1.0
    assert set(loads[1:72]) == {None}
    assert loads[72] == 1.0


@pytest.mark.slow
def test_clock_set_back_merges_samples_instead_of_overwriting_them(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(7200)
    harness.load = 5.0
    harness.wall -= 3600
    harness.run(1800)
    repeated_hour = START + 3600
    assert harness.loads(START, START + 3600, 3600) == [1.0]
    for step in (10, 60):
        history = harness.archive.node_history("a", repeated_hour + 60, repeated_hour + 60 + step, step)
        load = next(column for column in history.columns if column.metric == "load")
        assert (load.low, load.mean, load.high) == ([1.0], [3.0], [5.0]), "both are shown"
    harness.run(3600)
    assert harness.loads(START + 7260, START + 8940, 60) == [5.0] * 28, "and after the hour that came twice, all is new"


@pytest.mark.slow
def test_clock_years_ahead_damages_neither_old_nor_new_samples(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(3600)
    harness.wall += 70 * 365 * 86400
    harness.run(1800)
    assert harness.loads(START, START + 3600, 3600) == [1.0], "nothing is thrown away as too old at once"
    harness.wall = START + 5400.0
    harness.load = 2.0
    harness.run(3700)
    assert harness.loads(START, START + 10800, 3600) == [1.0, 2.0, 2.0]
    harness.wall = 5.0
    harness.run(700)
    assert harness.loads(START, START + 3600, 3600) == [1.0]


@pytest.mark.slow
def test_old_rows_are_pruned_by_each_resolutions_retention(
    make_harness: HarnessFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_module, "_PRUNE_INTERVAL_S", 0.0)
    harness = make_harness("a", raw_hours=0.5, minute_days=0.25, hour_days=1.0)
    harness.run(9 * 3600, every=5)
    assert 29 <= harness.row_count("raw") <= 32
    assert 35 <= harness.row_count("minute") <= 37
    assert harness.row_count("hour") == 2
    assert harness.loads(START, START + 9 * 3600, 3600) == [1.0] * 9
    harness.restart()
    harness.wall += 20 * 3600
    harness.run(1200)
    assert harness.row_count("hour") == 1, "the six hours in which it stopped"


@pytest.mark.slow
def test_oldest_rows_are_pruned_when_archive_exceeds_size_limit(
    make_harness: HarnessFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_module, "_PRUNE_INTERVAL_S", 0.0)
    harness = make_harness("a", "b", max_mb=10.0)
    harness.archive._max_bytes = 75_000
    harness.run(4 * 3600, every=5)
    assert harness.archive._used_bytes() <= 75_000
    assert harness.archive.used_share == 1.0
    assert harness.database.size() < 300_000
    recent = harness.loads(harness.wall - 600 - harness.wall % 60, harness.wall - harness.wall % 60, 60)
    assert recent == [1.0] * 10, "what is new is kept"


@pytest.mark.slow
def test_pair_history_shows_path_shares_and_round_trip_times(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(1800)
    harness.path = "backup"
    harness.run(1900)
    history = harness.archive.pair_history("a", "b", START, START + 3600, 3600)
    assert history.at == [START]
    for end in history.ends:
        assert end.shares.direct == pytest.approx(0.5, abs=0.01)
        assert end.shares.backup == pytest.approx(0.5, abs=0.01)
        assert [path.path for path in end.paths] == ["backup", "overlay"]
        assert end.paths[1].rtt_s is not None
        assert end.paths[1].rtt_s.mean == [0.01]


def test_sparklines_are_restored_after_a_restart(make_harness: HarnessFactory) -> None:
    harness = make_harness()
    harness.run(3600)
    before = harness.archive.sparklines()
    assert before.nodes["a"] == [1.0] * 30
    assert before.end == START + 3600
    harness.restart()
    harness.run(60)
    after = harness.archive.sparklines().nodes["a"]
    assert len([load for load in after if load == 1.0]) >= 25
    assert after[-1] == 1.0


def test_chart_uses_the_finest_resolution_that_suits_the_length_and_age_of_its_time_range(
    make_harness: HarnessFactory,
) -> None:
    harness = make_harness()
    harness.run(1)
    now = int(harness.wall)
    best = harness.archive.best_step
    assert best(now - 3600, now) == 10
    assert best(now - 86400, now) == 60
    assert best(now - 7 * 86400, now) == 3600
    assert best(now - 30 * 86400, now) == 3600
    assert best(now - 6 * 86400, now - 6 * 86400 + 3600) == 60, "an hour of last week: its minutes"
    assert best(now - 60 * 86400, now - 60 * 86400 + 3600) == 3600
    assert best(0, now) % 3600 == 0
    assert now / best(0, now) <= 1500


# --- disk failures ---------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_archive_memory_stays_bounded_while_disk_is_broken(make_harness: HarnessFactory, tmp_path: Path) -> None:
    harness = make_harness()
    database = harness.archive._database
    database._url = database._url.set(database=str(tmp_path / "missing/vagus-history.db"))
    harness.archive._problem = "broken"
    harness.run(3600)
    assert wording.MAKE_DIRECTORY in harness.archive.problem
    assert all(len(samples) == archive_module._MAX_WAITING for samples in harness.archive._waiting.values())
    assert harness.loads(harness.wall - 600, harness.wall, 60)[5] == 1.0


def test_corrupt_chart_row_is_skipped_and_logged(
    make_harness: HarnessFactory, caplog: pytest.LogCaptureFixture
) -> None:
    harness = make_harness("a")
    harness.run(250)
    harness.database.query(
        "update history_raw set data = substr(data, 1, 3) where id = (select min(id) from history_raw) returning id"
    )
    with caplog.at_level(logging.WARNING, "vagus.history"):
        loads = harness.loads(START, START + 180, 60)
    assert loads == [None, 1.0, 1.0]
    assert "corrupt" in caplog.text


def test_archive_with_newer_schema_is_left_untouched_and_a_new_one_is_used(make_harness: HarnessFactory) -> None:
    harness = make_harness("a")
    harness.run(120)
    harness.restart()
    before = harness.loads(START, START + 120, 10)
    harness.archive.stop()
    harness.database.query(f"update history_schema set version = {SCHEMA_VERSION + 1} returning version")
    untouched = harness.database.content()
    harness.restart(crash=True)
    assert "charts are kept in" in harness.archive.note
    assert harness.loads(START, START + 120, 10) == [None] * 12
    harness.run(120)
    harness.restart()
    assert harness.loads(START + 120, START + 240, 10) == [1.0] * 12
    harness.archive.stop()
    assert harness.database.content() == untouched
    harness.database.query(f"update history_schema set version = {SCHEMA_VERSION} returning version")
    harness.restart(crash=True)
    assert harness.loads(START, START + 120, 10) == before


def test_chart_data_gets_its_own_sqlite_file_but_shares_a_postgresql_database() -> None:
    assert archive_url("sqlite:////var/lib/vagus-controller/vagus.db").database == (
        "/var/lib/vagus-controller/vagus-history.db"
    )
    assert archive_url("postgresql://u@h/vagus").render_as_string() == "postgresql://u@h/vagus"


def test_archive_writes_pending_samples_when_it_stops(database: DatabaseFile) -> None:
    harness = ArchiveHarness(database)
    harness.run(5)
    harness.report("a")
    harness.archive.start()
    for _ in range(20):
        harness.wall += 1
        harness.now += 1
        harness.report("a")
        harness.archive.collect(harness.fleet.nodes, harness.now, harness.wall)
    harness.archive.stop()
    assert harness.row_count("raw") >= 1
