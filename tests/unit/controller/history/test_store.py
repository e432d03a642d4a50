"""Tests the history store on real SQLite files, both healthy and damaged."""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from browser import incident_samples
from support import wording
from unit.controller.history.store_harness import DatabaseFile, StoreOpener, event, opened, save_state
from vagus_controller.history.store import SCHEMA_VERSION, HistoryStore
from vagus_controller.models.records import LedgerEntry, NoteView
from vagus_controller.models.views import HistoryQuery, concerns
from vagus_lab.polling import until

__all__ = ["opened"]


def record_decision(store: HistoryStore, subject: str = "a--b", outcome: str = "started") -> LedgerEntry:
    return store.record_ledger(
        at=time.time(),
        who="vagus",
        action="failover",
        subject=subject,
        reason="the overlay is down",
        evidence=("a: down", "b: down"),
        outcome=outcome,
    )


@pytest.fixture
def database(tmp_path: Path) -> DatabaseFile:
    return DatabaseFile(tmp_path / "vagus.db")


# --- Normal operation ------------------------------------------------------------------------------------------------


def test_recorded_entries_are_readable_immediately_and_after_restart(
    opened: StoreOpener, database: DatabaseFile
) -> None:
    store = opened(database)
    first, second = event(store), event(store, "a--b/overlay")
    entry = record_decision(store)
    assert store.events(HistoryQuery(10)) == [second, first]
    assert store.ledger(HistoryQuery(10)) == [entry]
    store.stop()
    reopened = opened(database)
    assert reopened.events(HistoryQuery(10)) == [second, first]
    assert reopened.ledger(HistoryQuery(10)) == [entry]
    assert event(reopened).id == second.id + 1
    assert record_decision(reopened).id == entry.id + 1


def test_rows_are_written_to_disk_without_stopping_the_store(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    event(store)
    until(lambda: not store._events.waiting, "the row is written")
    assert database.query("select subject, severity from events") == [("pi-1", "warning")]


def test_ledger_outcome_can_be_updated_before_and_after_flush(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    entry = record_decision(store)
    store.update_outcome(entry.id, "one end applied")
    assert store.ledger(HistoryQuery(1))[0].outcome == "one end applied"
    until(lambda: not store._ledger.waiting and not store._ledger.outcomes, "the row is written")
    store.update_outcome(entry.id, "both ends applied")
    assert store.ledger(HistoryQuery(1))[0].outcome == "both ends applied"
    store.stop()
    assert opened(database).ledger(HistoryQuery(1))[0].outcome == "both ends applied"


def test_ledger_entries_left_open_by_previous_run_can_be_closed(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    done, open_ = record_decision(store, outcome="done"), record_decision(store, outcome="under way")
    store.stop()
    reopened = opened(database)
    assert reopened.open_entries(("under way", "on trial")) == [open_]
    reopened.update_outcome(open_.id, "not known")
    fresh = record_decision(reopened, outcome="under way")
    expected = {done.id: "done", open_.id: "not known", fresh.id: "under way"}
    assert {entry.id: entry.outcome for entry in reopened.ledger(HistoryQuery(10))} == expected
    reopened.stop()
    assert {entry.id: entry.outcome for entry in opened(database).ledger(HistoryQuery(10))} == expected


def test_event_paging_spans_rows_on_disk_and_in_memory(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    ids = [event(store).id for _ in range(30)]
    until(lambda: not store._events.waiting, "the rows are written")
    ids += [event(store).id for _ in range(5)]
    newest = [entry.id for entry in store.events(HistoryQuery(10))]
    assert newest == ids[:-11:-1]
    assert [entry.id for entry in store.events(HistoryQuery(100, before=newest[-1]))] == ids[-11::-1]
    assert len(store.events(HistoryQuery(-3))) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        ("a", {"a", "a--b", "a--b/overlay", "a--c"}),
        ("c", {"a--c"}),
        ("b", {"a--b", "a--b/overlay", "xb--b"}),
        ("a--b", {"a--b", "a--b/overlay"}),
        ("a--b/overlay", {"a--b/overlay"}),
        ("x_", set()),
        ("%", set()),
    ],
)
def test_subject_filter_includes_related_pairs_and_links(
    opened: StoreOpener, database: DatabaseFile, wanted: str, expected: set[str]
) -> None:
    subjects = ["a", "a--b", "a--b/overlay", "a--c", "xb--b", "A--x", "y--B", "fleet"]
    store = opened(database)
    for subject in subjects:
        event(store, subject)
    assert {subject for subject in subjects if concerns(subject, wanted)} == expected
    until(lambda: not store._events.waiting, "the rows are written")
    assert {entry.subject for entry in store.events(HistoryQuery(100, subject=wanted))} == expected


def test_text_filter_is_the_same_before_and_after_the_rows_are_written(
    opened: StoreOpener, database: DatabaseFile
) -> None:
    store = opened(database)
    for subject, text in (("a", "the Disk is 100% full"), ("a--b/overlay", "down"), ("b", "quorum is at risk")):
        event(store, subject, text=text)
    expected = {"dISK": ["a"], "0%": ["a"], "_": [], "\0": [], "etcd": ["b"], "overlay": ["a--b/overlay"]}

    def search() -> dict[str, list[str]]:
        return {text: [row.subject for row in store.events(HistoryQuery(10, text=text))] for text in expected}

    assert search() == expected
    until(lambda: not store._events.waiting, "the rows are written")
    assert search() == expected


def test_incident_is_found_by_any_of_its_subjects(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    store.record_incident(incident_samples.overlay_incident("osaka", ("berlin--osaka", "osaka--vps"), 1))
    store.record_incident(replace(incident_samples.overlay_incident("lima", ("lima--quito",), 2), subject=""))

    def search() -> dict[str, list[int]]:
        names = ("osaka", "berlin", "osaka--vps", "osak", "quito")
        return {name: [incident.id for incident in store.incidents(HistoryQuery(10, subject=name))] for name in names}

    expected = {"osaka": [2, 1], "berlin": [2, 1], "osaka--vps": [2, 1], "osak": [2], "quito": [2]}
    assert search() == expected
    until(lambda: not store._incidents.waiting, "the rows are written")
    assert search() == expected


def test_incident_is_found_by_a_lost_quorum_that_its_title_omits(opened: StoreOpener, database: DatabaseFile) -> None:
    store, sample = opened(database), incident_samples.overlay_incident("osaka", ("osaka--vps",), 1)
    store.record_incident(replace(sample, troubles=sample.troubles[:1]))
    store.record_incident(replace(sample, id=2))
    assert [each.id for each in store.incidents(HistoryQuery(10, text="etcd"))] == [2]
    until(lambda: not store._incidents.waiting, "the rows are written")
    assert [each.id for each in store.incidents(HistoryQuery(10, text="etcd"))] == [2]


def test_incident_is_found_by_its_check(opened: StoreOpener, database: DatabaseFile) -> None:
    store, sample = opened(database), incident_samples.overlay_incident("osaka", ("osaka--vps",), 1)
    names = ('check:Büro "1" 100%', "check:Büro", "check:a--b/c")
    for number, name in enumerate(names, 1):
        store.record_incident(
            replace(sample, id=number, subject="", troubles=(replace(sample.troubles[0], name=name),))
        )
    until(lambda: not store._incidents.waiting, "the rows are written")
    found = [[each.id for each in store.incidents(HistoryQuery(10, subject=name))] for name in names]
    assert found == [[1], [2], [3]]


def test_period_can_include_the_incidents_that_began_earlier(opened: StoreOpener, database: DatabaseFile) -> None:
    store, now = opened(database), time.time()
    sample = incident_samples.overlay_incident("osaka", ("osaka--vps",), 1)
    sample = replace(sample, at=now - 900, notes=(NoteView(at=now, who="ines", text="a\0b \\u0000"),))
    store.record_incident(sample)
    for number, ended_at in ((2, now - 501), (3, now - 499)):
        store.record_incident(replace(sample, id=number, state="over", ended_at=ended_at))
    query = HistoryQuery(10, since=now - 500, overlapping=True)
    assert [incident.id for incident in store.incidents(query)] == [3, 1]
    until(lambda: not store._incidents.waiting, "the rows are written")
    assert [incident.id for incident in store.incidents(query)] == [3, 1]
    assert not store.incidents(query._replace(overlapping=False))


def test_store_keeps_any_text_and_replaces_nul_bytes(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    odd = '50 % of Zürich\'s "π" 🥧; drop table events;\n\t\\'
    texts = {event(store, text=text).id: text for text in (odd, "a\0b", "")}
    entry, late = record_decision(store, outcome="a\0b"), record_decision(store)
    until(lambda: not store._events.waiting and not store._ledger.waiting, "the rows are written")
    store.update_outcome(late.id, "c\0d")
    until(lambda: not store._ledger.outcomes, "the outcome is written")
    assert store.problem == ""
    stored = {row.id: row.text for row in store.events(HistoryQuery(10))}
    assert stored == {number: text.replace("\0", "\N{REPLACEMENT CHARACTER}") for number, text in texts.items()}
    assert [row.outcome for row in store.ledger(HistoryQuery(2))] == [
        "c\N{REPLACEMENT CHARACTER}d",
        "a\N{REPLACEMENT CHARACTER}b",
    ]
    assert store.ledger(HistoryQuery(2))[1] == msgspec.structs.replace(entry, outcome="a\N{REPLACEMENT CHARACTER}b")


def test_latest_saved_state_is_written_and_loaded_after_restart(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    assert store.load_state("controller") is None
    assert save_state(store, b"epoch 3")
    assert save_state(store, b"epoch 4")
    assert [bytes(value) for (value,) in database.query("select value from state")] == [b"epoch 4"]
    store.stop()
    assert opened(database).load_state("controller") == b"epoch 4"


def test_concurrent_writes_from_many_threads_lose_no_events(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    threads = [threading.Thread(target=lambda: [event(store) for _ in range(500)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        ids = [entry.id for entry in store.events(HistoryQuery(1000))]
        assert ids == sorted(set(ids), reverse=True)
    for thread in threads:
        thread.join()
    store.stop()
    assert database.query("select count(*), count(distinct id) from events") == [(2000, 2000)]


def test_timestamps_from_a_wrong_clock_are_shifted_when_corrected(opened: StoreOpener, database: DatabaseFile) -> None:
    """Rows that are still in memory are corrected too.

    An incident that the caller records again with corrected times must not be shifted a second time.
    """
    store, now = opened(database), float(int(time.time()))
    before = event(store, at=now)
    first = store.next_ids()
    sample = incident_samples.osaka_overlay_incident()
    shifted, rerecorded = (replace(sample, id=store.new_incident_id()) for _ in range(2))
    wrong, entry = event(store, at=now + 2000), record_decision(store)
    store.record_incident(shifted)
    store.record_incident(rerecorded)
    store.shift_times(first, -1000.0, [rerecorded.id])
    after = event(store, at=now + 1500)
    assert save_state(store, b"a barrier")
    until(lambda: not store._shifts, "the rows have moved")
    store.stop()
    reopened = opened(database)
    assert reopened.events(HistoryQuery(10)) == [after, replace(wrong, at=now + 1000), before]
    assert reopened.ledger(HistoryQuery(10)) == [replace(entry, at=pytest.approx(entry.at - 1000))]
    assert reopened.incident(rerecorded.id) == rerecorded
    moved = reopened.incident(shifted.id)
    assert moved is not None
    assert moved.at == shifted.at - 1000
    assert [step.at for step in moved.timeline] == [step.at - 1000 for step in shifted.timeline]
    assert (
        replace(moved, at=shifted.at, ended_at=shifted.ended_at, timeline=shifted.timeline, notes=shifted.notes)
        == shifted
    )


# --- Retention limits ------------------------------------------------------------------------------------------------


def test_expired_rows_are_pruned_at_startup(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    event(store, at=time.time() - 8 * 86400)
    recent = event(store, at=time.time() - 6 * 86400)
    store.stop()
    reopened = opened(database, keep_days=7)
    assert save_state(reopened, b"a barrier")
    until(lambda: reopened._prune_at > 0, "the first pruning")
    assert reopened.events(HistoryQuery(10)) == [recent]


@pytest.mark.slow
def test_rows_beyond_the_row_limit_are_pruned(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database, keep_rows=1000)
    for _ in range(5000):
        event(store)
        record_decision(store)
    until(lambda: not store._events.waiting and not store._ledger.waiting, "the rows are written")
    store.stop()
    reopened = opened(database, keep_rows=1000)
    event(reopened)
    until(lambda: reopened._prune_at > 0, "the first pruning")
    assert database.query("select count(*) from events") == [(1000,)]
    assert database.query("select count(*) from ledger") == [(1000,)]
    assert len(reopened.events(HistoryQuery(1000))) == 1000


def test_pruning_rows_frees_disk_space(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database, keep_rows=1_000_000)
    for _ in range(5000):
        event(store, text="x" * 500)
    store.stop()
    before = database.size()
    reopened = opened(database, keep_rows=1000)
    event(reopened)
    until(lambda: reopened._prune_at > 0, "the first pruning")
    reopened.stop()
    assert database.query("select count(*) from events") == [(1000,)]
    assert database.size() < before / 3


@pytest.mark.slow
def test_database_size_stays_bounded_under_heavy_writes(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database, keep_rows=1000)
    largest = 0
    for _ in range(20):
        for _ in range(1000):
            event(store, text="x" * 200)
        until(lambda: not store._events.waiting, "the rows are written")
        largest = max(largest, database.size())
    # Of all the rows written, pruning leaves 1,000 to 3,000 of 0.3 kB each. Their indexes and SQLite's write-ahead log
    # of up to 4 MiB come on top.
    assert largest < 6_000_000
    assert len(store.events(HistoryQuery(1000))) == 1000


# --- Damaged, missing or newer databases -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "content", [b"this is no database, " * 500, b"SQLite format 3\0" + os.urandom(20_000)], ids=["a text", "noise"]
)
def test_damaged_database_is_reported_and_recreated_once_moved_away(
    opened: StoreOpener, database: DatabaseFile, content: bytes
) -> None:
    database.file.write_bytes(content)
    store = opened(database)
    entry = event(store)
    assert "move it" in store.problem
    assert store.events(HistoryQuery(10)) == [entry]
    assert store.load_state("controller") is None
    database.file.rename(database.file.with_suffix(".damaged"))
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert store.events(HistoryQuery(10)) == [entry]
    assert event(store).id == entry.id + 1


def test_missing_database_directory_is_reported_until_it_exists(opened: StoreOpener, tmp_path: Path) -> None:
    store = opened(DatabaseFile(tmp_path / "nowhere" / "vagus.db"))
    assert wording.MAKE_DIRECTORY in store.problem
    (tmp_path / "nowhere").mkdir()
    until(lambda: store.problem == "", "the store recovers")


def test_database_with_newer_schema_is_untouched_and_fallback_is_used(
    opened: StoreOpener, database: DatabaseFile
) -> None:
    """Simulates a rollback to an older release, a restart of that release, and the next upgrade."""
    newer = opened(database)
    before = event(newer)
    assert save_state(newer, b"newer")
    newer.stop()
    database.query(f"update schema set version = {SCHEMA_VERSION + 1} returning version")
    untouched = database.content()
    older = opened(database)
    assert f"schema {SCHEMA_VERSION + 1}, this release supports {SCHEMA_VERSION}" in older.note
    assert (older.problem, older.events(HistoryQuery(10)), older.load_state("controller")) == ("", [], None)
    meanwhile = event(older)
    assert meanwhile.id == before.id + 1
    assert save_state(older, b"older")
    older.stop()
    reopened = opened(database)
    assert reopened.events(HistoryQuery(10)) == [meanwhile]
    assert event(reopened).id > meanwhile.id
    assert reopened.load_state("controller") == b"older"
    reopened.stop()
    assert database.content() == untouched
    database.query(f"update schema set version = {SCHEMA_VERSION} returning version")
    upgraded = opened(database)
    assert (upgraded.note, upgraded.events(HistoryQuery(10)), upgraded.load_state("controller")) == (
        "",
        [before],
        b"newer",
    )


def test_database_migrated_while_open_receives_no_more_writes(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    event(store)
    until(lambda: not store._events.waiting, "the row is written")
    database.query(f"update schema set version = {SCHEMA_VERSION + 1} returning version")
    store._needs_reopen = True
    late = event(store)
    until(lambda: not store._events.waiting and store.note != "", "the row is written elsewhere")
    assert store.events(HistoryQuery(10)) == [late]
    assert database.query("select count(*) from events") == [(1,)]
