"""Tests that the open faults of machines reach the store together with their incidents."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import HealthHarness, disk, on_a
from unit.controller.history.store_harness import DatabaseFile, opened
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_state import StatePersistence

__all__ = ["opened"]
READ_ONLY = on_a(disks=disk(0.4, read_only=True))


@pytest.fixture
def store(opened, tmp_path):
    return opened(DatabaseFile(tmp_path / "vagus.db"))


def restored_faults(store):
    engine = HealthHarness().engine
    StatePersistence(store, engine, Availability()).restore()
    return [fault.facts for _, fault in engine.machines.open_faults()]


def test_fault_and_recovery_are_saved_without_a_clean_shutdown(store):
    harness = HealthHarness()
    harness.outbox.save_incidents = StatePersistence(store, harness.engine, Availability()).save_incidents
    harness.live(180, READ_ONLY)
    [(_, fault)] = harness.engine.machines.open_faults()
    assert [repr(problem) for problem in restored_faults(store)] == [repr(fault.facts)]
    harness.live(180)
    assert restored_faults(store) == []


@pytest.mark.parametrize(("old", "new"), [(b'["/mnt/my-data"]', b"[1]"), (b"}", b"")])
def test_corrupt_faults_are_skipped(store, caplog, old, new):
    harness = HealthHarness()
    harness.live(180, READ_ONLY)
    store.save_state("faults", harness.open_faults.dump_state(harness.now).replace(old, new))
    assert restored_faults(store) == []
    assert "finding them again" in caplog.text
