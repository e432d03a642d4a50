"""Tests the history store on real SQLite files, both healthy and damaged."""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

import wording
from browser import incident_samples
from unit.store_world import Opener, Place, event, opened, saved
from vagus_controller.history.store import SCHEMA_VERSION, Store
from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import Wanted, concerns
from vagus_lab.polling import until

__all__ = ["opened"]


def decision(store: Store, subject: str = "a--b", outcome: str = "started") -> LedgerEntry:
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
def place(tmp_path: Path) -> Place:
    return Place(tmp_path / "vagus.db")


# --- Normal operation ------------------------------------------------------------------------------------------------


def test_recorded_entries_are_readable_immediately_and_after_restart(opened: Opener, place: Place) -> None:
    store = opened(place)
    first, second = event(store), event(store, "a--b/overlay")
    entry = decision(store)
    assert store.events(Wanted(10)) == [second, first]
    assert store.ledger(Wanted(10)) == [entry]
    store.stop()
    again = opened(place)
    assert again.events(Wanted(10)) == [second, first]
    assert again.ledger(Wanted(10)) == [entry]
    assert event(again).id == second.id + 1
    assert decision(again).id == entry.id + 1


def test_rows_are_written_to_disk_without_stopping_the_store(opened: Opener, place: Place) -> None:
    store = opened(place)
    event(store)
    until(lambda: not store._events.waiting, "the row is written")
    assert place.ask("select subject, severity from events") == [("pi-1", "warning")]


def test_ledger_outcome_can_be_updated_before_and_after_flush(opened: Opener, place: Place) -> None:
    store = opened(place)
    entry = decision(store)
    store.update_outcome(entry.id, "one end applied")
    assert store.ledger(Wanted(1))[0].outcome == "one end applied"
    until(lambda: not store._ledger.waiting and not store._ledger.outcomes, "the row is written")
    store.update_outcome(entry.id, "both ends applied")
    assert store.ledger(Wanted(1))[0].outcome == "both ends applied"
    store.stop()
    assert opened(place).ledger(Wanted(1))[0].outcome == "both ends applied"


def test_ledger_entries_left_open_by_previous_run_are_closed(opened: Opener, place: Place) -> None:
    store = opened(place)
    done, open_ = decision(store, outcome="done"), decision(store, outcome="under way")
    store.stop()
    again = opened(place)
    again.close_open(("under way", "on trial"), "not known")
    fresh = decision(again, outcome="under way")
    expected = {done.id: "done", open_.id: "not known", fresh.id: "under way"}
    assert {entry.id: entry.outcome for entry in again.ledger(Wanted(10))} == expected
    again.stop()
    assert {entry.id: entry.outcome for entry in opened(place).ledger(Wanted(10))} == expected


def test_event_paging_spans_rows_on_disk_and_in_memory(opened: Opener, place: Place) -> None:
    store = opened(place)
    ids = [event(store).id for _ in range(30)]
    until(lambda: not store._events.waiting, "the rows are written")
    ids += [event(store).id for _ in range(5)]
    newest = [entry.id for entry in store.events(Wanted(10))]
    assert newest == ids[:-11:-1]
    assert [entry.id for entry in store.events(Wanted(100, before=newest[-1]))] == ids[-11::-1]
    assert len(store.events(Wanted(-3))) == 1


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
    opened: Opener, place: Place, wanted: str, expected: set[str]
) -> None:
    subjects = ["a", "a--b", "a--b/overlay", "a--c", "xb--b", "A--x", "y--B", "fleet"]
    store = opened(place)
    for subject in subjects:
        event(store, subject)
    assert {subject for subject in subjects if concerns(subject, wanted)} == expected
    until(lambda: not store._events.waiting, "the rows are written")
    assert {entry.subject for entry in store.events(Wanted(100, subject=wanted))} == expected


def test_incident_is_found_by_any_of_its_subjects(opened: Opener, place: Place) -> None:
    store = opened(place)
    store.record_incident(incident_samples.overlay_of("osaka", ("berlin--osaka", "osaka--vps"), 1))
    store.record_incident(replace(incident_samples.overlay_of("lima", ("lima--quito",), 2), subject=""))

    def found() -> dict[str, list[int]]:
        names = ("osaka", "berlin", "osaka--vps", "osak", "quito")
        return {name: [each.id for each in store.incidents(Wanted(10, subject=name))] for name in names}

    expected = {"osaka": [2, 1], "berlin": [2, 1], "osaka--vps": [2, 1], "osak": [2], "quito": [2]}
    assert found() == expected
    until(lambda: not store._incidents.waiting, "the rows are written")
    assert found() == expected


def test_store_keeps_any_text_and_replaces_nul_bytes(opened: Opener, place: Place) -> None:
    store = opened(place)
    odd = '50 % of Zürich\'s "π" 🥧; drop table events;\n\t\\'
    texts = {event(store, text=text).id: text for text in (odd, "a\0b", "")}
    entry, late = decision(store, outcome="a\0b"), decision(store)
    until(lambda: not store._events.waiting and not store._ledger.waiting, "the rows are written")
    store.update_outcome(late.id, "c\0d")
    until(lambda: not store._ledger.outcomes, "the outcome is written")
    assert store.problem == ""
    kept = {each.id: each.text for each in store.events(Wanted(10))}
    assert kept == {number: text.replace("\0", "\N{REPLACEMENT CHARACTER}") for number, text in texts.items()}
    assert [each.outcome for each in store.ledger(Wanted(2))] == [
        "c\N{REPLACEMENT CHARACTER}d",
        "a\N{REPLACEMENT CHARACTER}b",
    ]
    assert store.ledger(Wanted(2))[1] == msgspec.structs.replace(entry, outcome="a\N{REPLACEMENT CHARACTER}b")


def test_latest_saved_state_is_written_and_loaded_after_restart(opened: Opener, place: Place) -> None:
    store = opened(place)
    assert store.load_state("controller") is None
    assert saved(store, b"epoch 3")
    assert saved(store, b"epoch 4")
    assert [bytes(value) for (value,) in place.ask("select value from state")] == [b"epoch 4"]
    store.stop()
    assert opened(place).load_state("controller") == b"epoch 4"


def test_concurrent_writes_from_many_threads_lose_no_events(opened: Opener, place: Place) -> None:
    store = opened(place)
    threads = [threading.Thread(target=lambda: [event(store) for _ in range(500)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        found = [entry.id for entry in store.events(Wanted(1000))]
        assert found == sorted(set(found), reverse=True)
    for thread in threads:
        thread.join()
    store.stop()
    assert place.ask("select count(*), count(distinct id) from events") == [(2000, 2000)]


def test_timestamps_from_a_wrong_clock_are_shifted_when_corrected(opened: Opener, place: Place) -> None:
    """Rows that are not on disk yet are shifted too, and so are incidents unless they were recorded again."""
    store, now = opened(place), float(int(time.time()))
    before = event(store, at=now)
    first = store.next_ids()
    told = incident_samples.overlay_of_osaka()
    own, anew = (replace(told, id=store.new_incident_id()) for _ in range(2))
    wrong, made = event(store, at=now + 2000), decision(store)
    store.record_incident(own)
    store.record_incident(anew)
    store.move(first, -1000.0, [anew.id])
    after = event(store, at=now + 1500)
    assert saved(store, b"a barrier")
    until(lambda: not store._moves, "the rows have moved")
    store.stop()
    again = opened(place)
    assert again.events(Wanted(10)) == [after, replace(wrong, at=now + 1000), before]
    assert again.ledger(Wanted(10)) == [replace(made, at=pytest.approx(made.at - 1000))]
    assert again.incident(anew.id) == anew
    moved = again.incident(own.id)
    assert moved is not None
    assert moved.at == own.at - 1000
    assert [step.at for step in moved.timeline] == [step.at - 1000 for step in own.timeline]
    assert replace(moved, at=own.at, ended_at=own.ended_at, timeline=own.timeline, notes=own.notes) == own


# --- Retention limits ------------------------------------------------------------------------------------------------


def test_expired_rows_are_pruned_at_startup(opened: Opener, place: Place) -> None:
    store = opened(place)
    event(store, at=time.time() - 8 * 86400)
    kept = event(store, at=time.time() - 6 * 86400)
    store.stop()
    again = opened(place, keep_days=7)
    assert saved(again, b"a barrier")
    until(lambda: again._prune_at > 0, "the first pruning")
    assert again.events(Wanted(10)) == [kept]


def test_rows_beyond_the_row_limit_are_pruned(opened: Opener, place: Place) -> None:
    store = opened(place, keep_rows=1000)
    for _ in range(5000):
        event(store)
        decision(store)
    until(lambda: not store._events.waiting and not store._ledger.waiting, "the rows are written")
    store.stop()
    again = opened(place, keep_rows=1000)
    event(again)
    until(lambda: again._prune_at > 0, "the first pruning")
    assert place.ask("select count(*) from events") == [(1000,)]
    assert place.ask("select count(*) from ledger") == [(1000,)]
    assert len(again.events(Wanted(1000))) == 1000


def test_pruning_rows_frees_disk_space(opened: Opener, place: Place) -> None:
    store = opened(place, keep_rows=1_000_000)
    for _ in range(5000):
        event(store, text="x" * 500)
    store.stop()
    before = place.size()
    again = opened(place, keep_rows=1000)
    event(again)
    until(lambda: again._prune_at > 0, "the first pruning")
    again.stop()
    assert place.ask("select count(*) from events") == [(1000,)]
    assert place.size() < before / 3


def test_database_size_stays_bounded_under_heavy_writes(opened: Opener, place: Place) -> None:
    store = opened(place, keep_rows=1000)
    largest = 0
    for _ in range(20):
        for _ in range(1000):
            event(store, text="x" * 200)
        until(lambda: not store._events.waiting, "the rows are written")
        largest = max(largest, place.size())
    # After 20,000 rows of 0.3 kB, only 1,000 to 3,000 rows, their indexes and a WAL of up to 4 MiB remain.
    assert largest < 6_000_000
    assert len(store.events(Wanted(1000))) == 1000


# --- Damaged, missing or newer databases -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "content", [b"this is no database, " * 500, b"SQLite format 3\0" + os.urandom(20_000)], ids=["a text", "noise"]
)
def test_damaged_database_is_reported_and_recreated_once_moved_away(
    opened: Opener, place: Place, content: bytes
) -> None:
    place.file.write_bytes(content)
    store = opened(place)
    entry = event(store)
    assert "move it" in store.problem
    assert store.events(Wanted(10)) == [entry]
    assert store.load_state("controller") is None
    place.file.rename(place.file.with_suffix(".damaged"))
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert store.events(Wanted(10)) == [entry]
    assert event(store).id == entry.id + 1


def test_missing_database_directory_is_reported_until_it_exists(opened: Opener, tmp_path: Path) -> None:
    store = opened(Place(tmp_path / "nowhere" / "vagus.db"))
    assert wording.MAKE_DIRECTORY in store.problem
    (tmp_path / "nowhere").mkdir()
    until(lambda: store.problem == "", "the store recovers")


def test_database_with_newer_schema_is_untouched_and_fallback_is_used(opened: Opener, place: Place) -> None:
    """Simulate a rollback, a restart, and the next upgrade."""
    newer = opened(place)
    before = event(newer)
    assert saved(newer, b"newer")
    newer.stop()
    place.ask(f"update schema set version = {SCHEMA_VERSION + 1} returning version")
    untouched = place.content()
    older = opened(place)
    assert f"schema {SCHEMA_VERSION + 1}, this release supports {SCHEMA_VERSION}" in older.note
    assert (older.problem, older.events(Wanted(10)), older.load_state("controller")) == ("", [], None)
    meanwhile = event(older)
    assert meanwhile.id == before.id + 1
    assert saved(older, b"older")
    older.stop()
    again = opened(place)
    assert again.events(Wanted(10)) == [meanwhile]
    assert event(again).id > meanwhile.id
    assert again.load_state("controller") == b"older"
    again.stop()
    assert place.content() == untouched
    place.ask(f"update schema set version = {SCHEMA_VERSION} returning version")
    upgraded = opened(place)
    assert (upgraded.note, upgraded.events(Wanted(10)), upgraded.load_state("controller")) == ("", [before], b"newer")


def test_database_migrated_while_open_receives_no_more_writes(opened: Opener, place: Place) -> None:
    store = opened(place)
    event(store)
    until(lambda: not store._events.waiting, "the row is written")
    place.ask(f"update schema set version = {SCHEMA_VERSION + 1} returning version")
    store._suspect = True
    late = event(store)
    until(lambda: not store._events.waiting and store.note != "", "the row is written elsewhere")
    assert store.events(Wanted(10)) == [late]
    assert place.ask("select count(*) from events") == [(1,)]
