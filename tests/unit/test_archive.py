"""Tests the chart archive on real SQLite files, with a fake wall clock."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

import wording
from unit.archive_world import START, Make, Site, _breathless, place, site
from unit.store_world import Place
from vagus_controller.history import archive as archive_module
from vagus_controller.history.archive import SCHEMA_VERSION, beside

__all__ = ["_breathless", "place", "site"]


def test_ten_second_samples_are_readable_before_and_after_being_written(site: Make) -> None:
    here = site("a")
    here.run(60)
    assert here.loads(START, START + 60, 10) == [1.0] * 6, "nothing is on disk yet"
    assert here.rows("raw") == 0
    here.run(10)
    assert here.rows("raw") == 1
    assert here.loads(START, START + 70, 10) == [1.0] * 7, "a minute on disk, the next in memory"


def test_archive_does_not_sample_the_same_report_twice(site: Make) -> None:
    here = site()
    here.run(120, every=30)
    taken = [each for each in here.loads(START, START + 120, 10) if each is not None]
    assert len(taken) == 5, "four, and the one from before"


def test_samples_are_rolled_up_into_minutes_and_hours(site: Make) -> None:
    here = site("a")
    for value in (1.0, 3.0):
        here.load = value
        here.run(1800)
    assert here.rows("minute") == 5
    assert here.loads(START, START + 3600, 3600) == [2.0], "the hour that goes on, of what is there"
    here.run(3 * 3600 + 130)
    assert here.rows("minute") == 24
    assert here.rows("hour") == 1, "of six hours"
    assert here.loads(START, START + 4 * 3600, 3600) == [2.0, 3.0, 3.0, 3.0]
    assert here.loads(START + 60, START + 3660, 60) == [1.0] * 29 + [3.0] * 31
    hour = here.archive.node_history("a", START, START + 3600, 3600)
    column = next(each for each in hour.columns if each.metric == "load")
    assert (column.low, column.high) == ([1.0], [3.0])


def test_charts_include_the_newest_samples_at_every_resolution(site: Make) -> None:
    here = site()
    here.run(3600 + 700)
    now = int(here.wall)
    for step in (10, 60, 120, 3600):
        start = (START // step) * step
        shown = here.loads(start, now, step)
        assert set(shown) == {1.0}, f"at {step} s"


@pytest.mark.parametrize("crash", [False, True])
def test_restart_loses_no_samples_and_crash_only_the_last_minute(site: Make, crash: bool) -> None:
    here = site()
    here.run(1750)
    here.restart(crash=crash)
    before = here.loads(START, here.wall, 60)
    assert before[:29] == [1.0] * 29
    assert before[29:] == ([None] if crash else [1.0])
    here.load = 2.0
    here.run(3600)
    hours = here.loads(START, START + 3600, 3600)
    assert hours == [pytest.approx((1750 * 1.0 + 1850 * 2.0) / 3600, abs=0.02)]


def test_days_of_downtime_appear_as_a_gap_in_charts(site: Make) -> None:
    here = site()
    here.run(1750)
    here.restart()
    here.wall += 3 * 86400
    here.run(3600)
    shown = here.loads(START, here.wall, 3600)
    assert shown[0] == 1.0
    assert set(shown[1:72]) == {None}
    assert shown[72] == 1.0


def test_clock_set_back_merges_samples_instead_of_overwriting_them(site: Make) -> None:
    here = site()
    here.run(7200)
    here.load = 5.0
    here.wall -= 3600
    here.run(1800)
    again = START + 3600
    assert here.loads(START, START + 3600, 3600) == [1.0]
    for step in (10, 60):
        twice = here.archive.node_history("a", again + 60, again + 60 + step, step)
        load = next(column for column in twice.columns if column.metric == "load")
        assert (load.low, load.mean, load.high) == ([1.0], [3.0], [5.0]), "both are shown"
    here.run(3600)
    assert here.loads(START + 7260, START + 8940, 60) == [5.0] * 28, "and after the hour that came twice, all is new"


def test_clock_years_ahead_damages_neither_old_nor_new_samples(site: Make) -> None:
    here = site()
    here.run(3600)
    here.wall += 70 * 365 * 86400
    here.run(1800)
    assert here.loads(START, START + 3600, 3600) == [1.0], "nothing is thrown away as too old at once"
    here.wall = START + 5400.0
    here.load = 2.0
    here.run(3700)
    assert here.loads(START, START + 10800, 3600) == [1.0, 2.0, 2.0]
    here.wall = 5.0
    here.run(700)
    assert here.loads(START, START + 3600, 3600) == [1.0]


def test_old_rows_are_pruned_by_each_resolutions_retention(site: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive_module, "_PRUNE_EVERY_S", 0.0)
    here = site("a", raw_hours=0.5, minute_days=0.25, hour_days=1.0)
    here.run(9 * 3600, every=5)
    assert 29 <= here.rows("raw") <= 32
    assert 35 <= here.rows("minute") <= 37
    assert here.rows("hour") == 2
    assert here.loads(START, START + 9 * 3600, 3600) == [1.0] * 9
    here.restart()
    here.wall += 20 * 3600
    here.run(1200)
    assert here.rows("hour") == 1, "the six hours in which it stopped"


def test_oldest_rows_are_pruned_when_archive_exceeds_size_limit(site: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive_module, "_PRUNE_EVERY_S", 0.0)
    here = site("a", "b", max_mb=10.0)
    here.archive._most_bytes = 130_000
    here.run(4 * 3600, every=5)
    assert here.archive._used_bytes() <= 130_000
    assert here.place.size() < 300_000
    recent = here.loads(here.wall - 600 - here.wall % 60, here.wall - here.wall % 60, 60)
    assert recent == [1.0] * 10, "what is new is kept"


def test_pair_history_shows_path_shares_and_round_trip_times(site: Make) -> None:
    here = site()
    here.run(1800)
    here.path = "backup"
    here.run(1900)
    found = here.archive.pair_history("a", "b", START, START + 3600, 3600)
    assert found.at == [START]
    for end in found.ends:
        assert end.shares.direct == pytest.approx(0.5, abs=0.01)
        assert end.shares.backup == pytest.approx(0.5, abs=0.01)
        assert [each.path for each in end.paths] == ["backup", "overlay"]
        assert end.paths[1].rtt_s is not None
        assert end.paths[1].rtt_s.mean == [0.01]


def test_sparklines_are_restored_after_a_restart(site: Make) -> None:
    here = site()
    here.run(3600)
    before = here.archive.sparklines()
    assert before.nodes["a"] == [1.0] * 30
    assert before.end == START + 3600
    here.restart()
    here.run(60)
    after = here.archive.sparklines().nodes["a"]
    assert len([each for each in after if each == 1.0]) >= 25
    assert after[-1] == 1.0


def test_best_step_is_the_finest_resolution_kept_for_the_range(site: Make) -> None:
    here = site()
    here.run(1)
    now = int(here.wall)
    best = here.archive.best_step
    assert best(now - 3600, now) == 10
    assert best(now - 86400, now) == 60
    assert best(now - 7 * 86400, now) == 3600
    assert best(now - 30 * 86400, now) == 3600
    assert best(now - 6 * 86400, now - 6 * 86400 + 3600) == 60, "an hour of last week: its minutes"
    assert best(now - 60 * 86400, now - 60 * 86400 + 3600) == 3600
    assert best(0, now) % 3600 == 0
    assert now / best(0, now) <= 1500


# --- disk failures ---------------------------------------------------------------------------------------------------


def test_archive_memory_stays_bounded_while_disk_is_broken(site: Make, tmp_path: Path) -> None:
    here = site()
    database = here.archive._database
    database._url = database._url.set(database=str(tmp_path / "missing/vagus-history.db"))
    here.archive._problem = "broken"
    here.run(3600)
    assert wording.MAKE_DIRECTORY in here.archive.problem
    assert all(len(samples) == archive_module._MOST_WAITING for samples in here.archive._waiting.values())
    assert here.loads(here.wall - 600, here.wall, 60)[5] == 1.0


def test_corrupt_chart_row_is_skipped_and_logged(site: Make, caplog: pytest.LogCaptureFixture) -> None:
    here = site("a")
    here.run(250)
    here.place.ask(
        "update history_raw set data = substr(data, 1, 3) where id = (select min(id) from history_raw) returning id"
    )
    with caplog.at_level(logging.WARNING, "vagus.history"):
        shown = here.loads(START, START + 180, 60)
    assert shown == [None, 1.0, 1.0]
    assert "corrupt" in caplog.text


def test_archive_with_newer_schema_is_left_untouched_and_another_used(site: Make) -> None:
    here = site("a")
    here.run(120)
    here.restart()
    before = here.loads(START, START + 120, 10)
    here.archive.stop()
    here.place.ask(f"update history_schema set version = {SCHEMA_VERSION + 1} returning version")
    untouched = here.place.content()
    here.restart(crash=True)
    assert "charts are kept in" in here.archive.note
    assert here.loads(START, START + 120, 10) == [None] * 12
    here.run(120)
    here.restart()
    assert here.loads(START + 120, START + 240, 10) == [1.0] * 12
    here.archive.stop()
    assert here.place.content() == untouched
    here.place.ask(f"update history_schema set version = {SCHEMA_VERSION} returning version")
    here.restart(crash=True)
    assert here.loads(START, START + 120, 10) == before


def test_archive_uses_a_sibling_sqlite_file_or_the_same_postgresql() -> None:
    assert beside("sqlite:////var/lib/vagus-controller/vagus.db").database == (
        "/var/lib/vagus-controller/vagus-history.db"
    )
    assert beside("postgresql://u@h/vagus").render_as_string() == "postgresql://u@h/vagus"


def test_archive_writes_pending_samples_when_it_stops(place: Place) -> None:
    here = Site(place)
    here.run(5)
    here.say("a")
    here.archive.start()
    for _ in range(20):
        here.wall += 1
        here.now += 1
        here.say("a")
        here.archive.take(here.fleet.nodes, here.now, here.wall)
    here.archive.stop()
    assert here.rows("raw") >= 1
