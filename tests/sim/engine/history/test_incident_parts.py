"""Tests that a save writes only the incidents that changed, and that all of them are restored."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

from sim.engine.incidents.paging_harness import PagingHarness
from support.sources import REPOSITORY
from unit.controller.history.store_harness import DatabaseFile, StoreOpener, opened
from vagus_controller.history import incident_parts
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_state import StatePersistence
from vagus_controller.history.store import HistoryStore

__all__ = ["opened"]
RELEASES = sorted((REPOSITORY / "tests/contract/stored").glob("*/controller.tar.xz"))


@pytest.fixture(scope="module")
def states() -> list[bytes]:
    """Return three states with an ended and an open incident: the first, a later one, and one with a new note."""
    harness = PagingHarness()
    harness.cut("backup", "a--b")
    harness.run(130)
    harness.restore_links()
    harness.run(200)
    harness.cut("backup", "b--c")
    harness.run(130)
    assert sorted(view.state == "open" for view in harness.outbox.incident_views.values()) == [False, True]
    saved = []
    for later_s in (0.123, 7.654321):
        harness.engine.incidents.save(harness.now + later_s)
        saved.append(harness.outbox.incident_state)
    harness.engine.incidents.note(max(harness.outbox.incident_views), "a ticket", harness.now + 9, 0.0, who="me")
    return [*saved, harness.outbox.incident_state]


@pytest.fixture
def database(tmp_path: Path) -> DatabaseFile:
    return DatabaseFile(tmp_path / "vagus.db")


def save(store: HistoryStore, state: bytes) -> StatePersistence:
    persistence = StatePersistence(store, PagingHarness().engine, Availability())
    persistence.save_incidents(state)
    assert persistence.wait_for_incidents(20)
    return persistence


def restored_ids(store: HistoryStore) -> set[int]:
    harness = PagingHarness()
    StatePersistence(store, harness.engine, Availability()).restore()
    harness.engine.incidents.save(harness.now)
    return incident_ids(harness.outbox.incident_state)


def incident_ids(state: bytes) -> set[int]:
    return {entry["kept"]["id"] for entry in json.loads(state)["incidents"]}


def roughly(state: bytes) -> Any:
    return json.loads(state, parse_float=lambda text: pytest.approx(float(text), abs=1e-4))


def test_only_the_changed_incident_is_written(states: list[bytes], opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    save(store, states[0])
    rows = database.query("select count(*) from state")
    database.query("create table written (key)")
    database.query("create trigger log before insert on state begin insert into written values (new.key); end")
    save(store, states[1])
    assert database.query("select key from written") == [("incidents",)], "add the new age to incident_parts._LISTS"
    save(store, states[2])
    assert len(database.query("select key from written where key <> 'incidents'")) == 1
    assert database.query("select count(*) from state") == rows
    assert len(store.load_state("incidents")) < 1000


def test_whole_state_is_restored_after_a_crash(
    states: list[bytes], opened: StoreOpener, database: DatabaseFile
) -> None:
    for state in states:
        save(opened(database), state)
        store = opened(database)
        joined, missing = incident_parts.join(store.load_state("incidents"), store.load_parts("incidents"))
        assert (json.loads(joined), missing) == (roughly(state), 0)
        assert restored_ids(store) == incident_ids(state)


def test_damaged_part_loses_only_its_own_incident(
    states: list[bytes], opened: StoreOpener, database: DatabaseFile, caplog: pytest.LogCaptureFixture
) -> None:
    save(store := opened(database), states[2])
    [name] = (name for name, part in store.load_parts("incidents").items() if b"a ticket" in part)
    database.query(f"update state set value = x'00' where key = 'incidents/{name}'")
    assert restored_ids(store) == {min(incident_ids(states[2]))}
    assert "corrupt" in caplog.text


@pytest.mark.parametrize("archive", RELEASES, ids=lambda archive: archive.parent.name)
def test_incidents_of_an_earlier_release_are_restored(
    archive: Path, opened: StoreOpener, database: DatabaseFile
) -> None:
    with tarfile.open(archive) as files:
        for member in files:
            if (name := Path(member.name).name).startswith("vagus.db"):
                database.file.with_name(name).write_bytes(files.extractfile(member).read())
    store = opened(database)
    head, parts = store.load_state("incidents"), store.load_parts("incidents")
    state, missing = incident_parts.join(head, parts)
    assert missing == 0
    # Releases before 0.6 saved the state in one piece.
    assert parts or json.loads(state) == json.loads(head)
    assert restored_ids(store) == incident_ids(state) != set()
