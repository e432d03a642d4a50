"""Runs the store's SQLite tests against a real PostgreSQL, and tests server outages and misconfiguration."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

import pytest

import wording
from contract.postgresql import PostgresPlace, PostgreSQL
from unit import test_store as suite
from unit.store_world import Opener, event, opened, saved
from vagus_controller.history.store import Store
from vagus_controller.models.views import Wanted
from vagus_lab.polling import until

__all__ = ["opened"]

# Tests that concern files and disks run only in tests/unit.
SUITE: tuple[Callable[..., None], ...] = (
    suite.test_recorded_entries_are_readable_immediately_and_after_restart,
    suite.test_rows_are_written_to_disk_without_stopping_the_store,
    suite.test_ledger_outcome_can_be_updated_before_and_after_flush,
    suite.test_ledger_entries_left_open_by_previous_run_are_closed,
    suite.test_event_paging_spans_rows_on_disk_and_in_memory,
    suite.test_subject_filter_includes_related_pairs_and_links,
    suite.test_store_keeps_any_text_and_replaces_nul_bytes,
    suite.test_latest_saved_state_is_written_and_loaded_after_restart,
    suite.test_concurrent_writes_from_many_threads_lose_no_events,
    suite.test_timestamps_from_a_wrong_clock_are_shifted_when_corrected,
    suite.test_expired_rows_are_pruned_at_startup,
    suite.test_rows_beyond_the_row_limit_are_pruned,
    suite.test_database_with_newer_schema_is_untouched_and_fallback_is_used,
    suite.test_database_migrated_while_open_receives_no_more_writes,
)
globals().update({test.__name__: test for test in SUITE})


# --- Unavailable or misconfigured server -----------------------------------------------------------------------------


@pytest.fixture
def base(postgresql: PostgreSQL) -> PostgresPlace:
    return PostgresPlace(postgresql)


def test_store_reports_database_outage_buffers_rows_and_recovers(
    opened: Opener, base: PostgresPlace, caplog: pytest.LogCaptureFixture
) -> None:
    store = opened(base)
    first = event(store)
    assert saved(store, b"before")
    base.server.stop()
    try:
        with caplog.at_level(logging.WARNING, "vagus.store"):
            rest = [event(store) for _ in range(50)]
            until(lambda: store.problem != "", "the problem is told")
            assert wording.MEMORY_ONLY in store.problem
            assert "\n" not in store.problem
            assert not saved(store, b"while away")
            assert store.load_state("controller") == b"while away"
            assert store.events(Wanted(50)) == rest[::-1]
    finally:
        base.server.start()
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert store.events(Wanted(100)) == [*rest[::-1], first]
    assert bytes(base.ask("select value from state")[0][0]) == b"while away"


def test_database_restart_between_writes_loses_no_rows(opened: Opener, base: PostgresPlace) -> None:
    store = opened(base)
    first = event(store)
    until(lambda: not store._events.waiting, "the row is written")
    base.server.stop()
    base.server.start()
    second = event(store)
    until(lambda: not store._events.waiting and store.problem == "", "the row is written")
    assert store.events(Wanted(10)) == [second, first]
    assert base.ask("select count(*) from events") == [(2,)]


def test_frozen_database_server_does_not_block_startup(opened: Opener, base: PostgresPlace) -> None:
    base.server.freeze()
    try:
        starting = threading.Thread(target=lambda: opened(base), daemon=True)
        starting.start()
        starting.join(60)
        assert not starting.is_alive()
    finally:
        base.server.thaw()


def test_store_recovers_once_missing_database_is_created(opened: Opener, base: PostgresPlace) -> None:
    base.ask("select 1")
    base.server.ask("postgres", f"drop database {base.name}")
    store = opened(base)
    entry = event(store)
    assert f'database "{base.name}" does not exist' in store.problem
    assert store.events(Wanted(10)) == [entry]
    base.server.ask("postgres", f"create database {base.name}")
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert base.ask("select count(*) from events") == [(1,)]


def test_missing_create_permission_is_reported_with_a_remedy(opened: Opener, base: PostgresPlace) -> None:
    base.server.ask("postgres", "drop role if exists guest")
    base.server.ask("postgres", "create role guest login")
    base.url = base.server.url(base.name, "guest")
    store = opened(base)
    assert "permission denied" in store.problem
    assert "make this user the owner of the database" in store.problem
    base.server.ask("postgres", f"alter database {base.name} owner to guest")
    until(lambda: store.problem == "", "the store recovers")


def test_database_without_utf8_encoding_is_refused(opened: Opener, postgresql: PostgreSQL) -> None:
    place = PostgresPlace(postgresql, "encoding 'LATIN1' template template0")
    assert "its encoding is LATIN1: create the database with ENCODING 'UTF8'" in opened(place).problem
    assert place.ask("select count(*) from pg_tables where schemaname = 'public'") == [(0,)]


def test_two_controllers_do_not_share_a_database(opened: Opener, base: PostgresPlace) -> None:
    ours = opened(base)
    theirs = opened(base)
    assert (
        "in use by another vagus-controller, from this machine: each controller needs its own database"
        in theirs.problem
    )
    entry, other = event(ours), event(theirs)
    assert saved(ours, b"ours")
    assert not saved(theirs, b"theirs")
    assert ours.events(Wanted(10)) == [entry]
    assert theirs.events(Wanted(10)) == [other]
    ours.stop()
    until(lambda: theirs.problem == "" and not theirs._events.waiting, "the other one takes over")
    assert {each.id for each in theirs.events(Wanted(10))} == {entry.id, other.id}


def test_connection_options_in_the_url_take_effect(base: PostgresPlace) -> None:
    store = Store(f"{base.url}&options=-c%20statement_timeout%3D4321&connect_timeout=7", 90.0, 1000)
    store.start()
    try:
        assert store._engine is not None
        with store._engine.connect() as connection:
            assert connection.exec_driver_sql("show statement_timeout").scalar() == "4321ms"
            assert connection.exec_driver_sql("show application_name").scalar().startswith("vagus schema ")
    finally:
        store.stop()
