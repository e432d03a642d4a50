"""Runs the store's SQLite tests against a real PostgreSQL, and tests server outages and misconfiguration."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

import pytest

from contract.postgresql import PostgresDatabase, PostgreSQL
from support import wording
from unit.controller.history import test_store as suite
from unit.controller.history.store_harness import StoreOpener, event, opened, save_state
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.views import HistoryQuery
from vagus_lab.polling import until

__all__ = ["opened"]

# The unit tests to repeat on PostgreSQL. Those about files and disks apply only to SQLite and are left out.
SUITE: tuple[Callable[..., None], ...] = (
    suite.test_recorded_entries_are_readable_immediately_and_after_restart,
    suite.test_rows_are_written_to_disk_without_stopping_the_store,
    suite.test_ledger_outcome_can_be_updated_before_and_after_flush,
    suite.test_ledger_entries_left_open_by_previous_run_can_be_closed,
    suite.test_event_paging_spans_rows_on_disk_and_in_memory,
    suite.test_subject_filter_includes_related_pairs_and_links,
    suite.test_period_can_include_the_incidents_that_began_earlier,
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
def own_database(postgresql: PostgreSQL) -> PostgresDatabase:
    return PostgresDatabase(postgresql)


def test_store_buffers_rows_during_a_database_outage_and_writes_them_afterwards(
    opened: StoreOpener, own_database: PostgresDatabase, caplog: pytest.LogCaptureFixture
) -> None:
    store = opened(own_database)
    first = event(store)
    assert save_state(store, b"before")
    own_database.server.stop()
    try:
        with caplog.at_level(logging.WARNING, "vagus.store"):
            rest = [event(store) for _ in range(50)]
            until(lambda: store.problem != "", "the problem is told")
            assert wording.MEMORY_ONLY in store.problem
            assert "\n" not in store.problem
            assert not save_state(store, b"while away")
            assert store.load_state("controller") == b"while away"
            assert store.events(HistoryQuery(50)) == rest[::-1]
    finally:
        own_database.server.start()
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert store.events(HistoryQuery(100)) == [*rest[::-1], first]
    assert bytes(own_database.query("select value from state")[0][0]) == b"while away"


def test_database_restart_between_writes_loses_no_rows(opened: StoreOpener, own_database: PostgresDatabase) -> None:
    store = opened(own_database)
    first = event(store)
    until(lambda: not store._events.waiting, "the row is written")
    own_database.server.stop()
    own_database.server.start()
    second = event(store)
    until(lambda: not store._events.waiting and store.problem == "", "the row is written")
    assert store.events(HistoryQuery(10)) == [second, first]
    assert own_database.query("select count(*) from events") == [(2,)]


def test_frozen_database_server_does_not_block_startup(opened: StoreOpener, own_database: PostgresDatabase) -> None:
    own_database.server.freeze()
    try:
        starting = threading.Thread(target=lambda: opened(own_database), daemon=True)
        starting.start()
        starting.join(60)
        assert not starting.is_alive()
    finally:
        own_database.server.thaw()


def test_store_recovers_once_missing_database_is_created(opened: StoreOpener, own_database: PostgresDatabase) -> None:
    own_database.query("select 1")
    own_database.server.query("postgres", f"drop database {own_database.name}")
    store = opened(own_database)
    entry = event(store)
    assert f'database "{own_database.name}" does not exist' in store.problem
    assert store.events(HistoryQuery(10)) == [entry]
    own_database.server.query("postgres", f"create database {own_database.name}")
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert own_database.query("select count(*) from events") == [(1,)]


def test_missing_permission_to_create_tables_is_reported_with_a_remedy(
    opened: StoreOpener, own_database: PostgresDatabase
) -> None:
    own_database.server.query("postgres", "drop role if exists guest")
    own_database.server.query("postgres", "create role guest login")
    own_database.url = own_database.server.url(own_database.name, "guest")
    store = opened(own_database)
    assert "permission denied" in store.problem
    assert "make this user the owner of the database" in store.problem
    own_database.server.query("postgres", f"alter database {own_database.name} owner to guest")
    until(lambda: store.problem == "", "the store recovers")


def test_database_without_utf8_encoding_is_refused(opened: StoreOpener, postgresql: PostgreSQL) -> None:
    database = PostgresDatabase(postgresql, "encoding 'LATIN1' template template0")
    assert "its encoding is LATIN1: create the database with ENCODING 'UTF8'" in opened(database).problem
    assert database.query("select count(*) from pg_tables where schemaname = 'public'") == [(0,)]


def test_second_controller_cannot_write_to_a_database_that_is_already_in_use(
    opened: StoreOpener, own_database: PostgresDatabase
) -> None:
    first = opened(own_database)
    second = opened(own_database)
    assert (
        "in use by another vagus-controller, from this machine: each controller needs its own database"
        in second.problem
    )
    entry, other = event(first), event(second)
    assert save_state(first, b"ours")
    assert not save_state(second, b"theirs")
    assert first.events(HistoryQuery(10)) == [entry]
    assert second.events(HistoryQuery(10)) == [other]
    first.stop()
    until(lambda: second.problem == "" and not second._events.waiting, "the other one takes over")
    assert {row.id for row in second.events(HistoryQuery(10))} == {entry.id, other.id}


def test_connection_options_in_the_url_take_effect(own_database: PostgresDatabase) -> None:
    store = HistoryStore(f"{own_database.url}&options=-c%20statement_timeout%3D4321&connect_timeout=7", 90.0, 1000)
    store.start()
    try:
        with store._database.engine.connect() as connection:
            assert connection.exec_driver_sql("show statement_timeout").scalar() == "4321ms"
            assert connection.exec_driver_sql("show application_name").scalar().startswith("vagus schema ")
    finally:
        store.stop()


def test_table_of_an_older_release_gets_the_column_for_facts(
    opened: StoreOpener, own_database: PostgresDatabase
) -> None:
    store = opened(own_database)
    old = event(store)
    store.stop()
    own_database.query("alter table events drop column facts")
    assert opened(own_database).events(HistoryQuery(1)) == [old]
    assert own_database.query("select facts from events") == [(None,)]
