"""Runs the unit tests of the archive (the stored chart data) against a real PostgreSQL instead of SQLite.

Also checks that the archive keeps to its size limit there.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from contract.postgresql import PostgresDatabase, PostgreSQL
from unit.controller.history import test_archive as suite
from unit.controller.history import test_archive_clock, test_late_samples
from unit.controller.history.archive_harness import START, _no_write_pauses, make_harness
from unit.controller.history.line_harness import line
from vagus_controller.config import HistoryConfig
from vagus_controller.history.archive import Archive
from vagus_controller.history.chart_tables import row_id
from vagus_controller.history.rollup import LEVELS, MINUTE, RAW

__all__ = ["_no_write_pauses", "line", "make_harness"]

# The unit tests to repeat on PostgreSQL. Those about files and disks apply only to SQLite and are left out.
SUITE: tuple[Callable[..., None], ...] = (
    suite.test_ten_second_samples_are_readable_before_and_after_being_written,
    suite.test_samples_are_rolled_up_into_minutes_and_hours,
    suite.test_charts_include_the_newest_samples_at_every_resolution,
    suite.test_restart_loses_no_samples_and_crash_only_the_last_minute,
    suite.test_days_of_downtime_appear_as_a_gap_in_charts,
    suite.test_clock_set_back_merges_samples_instead_of_overwriting_them,
    suite.test_clock_years_ahead_damages_neither_old_nor_new_samples,
    suite.test_old_rows_are_pruned_by_each_resolutions_retention,
    test_archive_clock.test_samples_from_before_the_clock_was_wrong_are_not_moved,
    suite.test_pair_history_shows_path_shares_and_round_trip_times,
    suite.test_sparklines_are_restored_after_a_restart,
    suite.test_corrupt_chart_row_is_skipped_and_logged,
    suite.test_archive_with_newer_schema_is_left_untouched_and_a_new_one_is_used,
    suite.test_archive_writes_pending_samples_when_it_stops,
    test_late_samples.test_repeated_batches_change_nothing,
    test_late_samples.test_corrected_clock_moves_the_stored_usage,
)
globals().update({test.__name__: test for test in SUITE})


def test_chart_data_stays_within_its_size_limit_in_postgresql(postgresql: PostgreSQL) -> None:
    """The test server has autovacuum off, so the archive must reclaim space by itself."""
    database = PostgresDatabase(postgresql)
    archive = Archive(database.url, HistoryConfig(raw_hours=200.0, minute_days=9.0))
    archive._max_bytes = max_bytes = 3_000_000
    archive._open()
    try:
        sizes, at = [], START
        for _ in range(12):
            with archive._database.engine.begin() as connection:
                number = archive._node_id(connection, "a")
                # Include rows large enough for PostgreSQL to store them out of line (TOAST).
                for level, step, size in ((RAW, RAW.row_s, 700), (MINUTE, MINUTE.row_s, 2600)):
                    times = range(at, at + 60_000, step)
                    rows = [{"id": row_id(number, time), "data": os.urandom(size)} for time in times]
                    archive._insert(connection, level, rows)
            at += 60_000
            archive._prune(at)
            sizes.append(sum(database.relation_size(f"history_{level.name}") for level in LEVELS))
        # The test wrote about three times `max_bytes`, in twelve rounds. Old rows are deleted only after each round, so
        # the size may exceed the limit by one round's data. The factor of 1.4 allows for that.
        assert max(sizes) <= 1.4 * max_bytes
        assert archive._used_bytes() <= max_bytes
        [(oldest, newest)] = database.query("select min(id), max(id) from history_raw")
        assert (oldest > row_id(number, START), newest) == (True, row_id(number, at - RAW.row_s))
    finally:
        archive.stop()
