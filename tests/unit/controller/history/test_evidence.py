"""The detectors' evidence survives a quick restart, but only if it is authentic and still valid."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, ControllerHarness, MemoryOutbox
from vagus_controller.core.engine import Engine
from vagus_controller.history import evidence
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_state import StatePersistence
from vagus_lab.offline import messages as build
from vagus_lab.offline.store import SimStore


@pytest.fixture(scope="module")
def stopped() -> ControllerHarness:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.run(5)
    return harness


def new_engine(harness: ControllerHarness, key: bytes = KEY, version: str = "", **settings: Any) -> Engine:
    engine = Engine(replace(harness.config, **settings), key, "s2", MemoryOutbox(), harness.now, version=version)
    assert engine.restore(harness.engine.dump_state(harness.now), harness.now) == ""
    return engine


def test_detectors_continue_after_a_quick_restart(stopped: ControllerHarness) -> None:
    engine = new_engine(stopped)
    evidence.restore(engine, evidence.dump(stopped.engine, "boot", stopped.now), "boot", stopped.now + 3)
    assert engine.links.verdicts == stopped.engine.links.verdicts != {}
    assert engine.fleet.nodes["a"].report == stopped.engine.fleet.nodes["a"].report
    assert engine.fleet.config is engine.config
    assert not engine.fleet.connected


@pytest.mark.parametrize(
    "change",
    [
        {"boot": "another"},
        {"gap_s": evidence.MAX_GAP_S + 1},
        {"suffix": b"."},
        {"key": b"x" * 32},
        {"version": "99.0"},
        {"nodes": ("a", "b")},
        {"log_level": "debug"},
    ],
    ids=lambda change: next(iter(change)),
)
def test_evidence_is_ignored_if_it_is_forged_or_out_of_date(stopped: ControllerHarness, change: dict[str, Any]) -> None:
    change = dict(change)
    boot, gap_s = change.pop("boot", "boot"), change.pop("gap_s", 3)
    saved = evidence.dump(stopped.engine, "boot", stopped.now) + change.pop("suffix", b"")
    engine = new_engine(stopped, **change)
    evidence.restore(engine, saved, boot, stopped.now + gap_s)
    assert engine.links.verdicts == {}


def test_evidence_is_ignored_after_another_run_has_led(stopped: ControllerHarness) -> None:
    engine = new_engine(stopped)
    engine.leadership.record_epoch(stopped.engine.leadership.epoch + 1)
    assert not evidence.restore(engine, evidence.dump(stopped.engine, "boot", stopped.now), "boot", stopped.now + 3)


def test_restart_forgets_a_removed_node() -> None:
    harness = ControllerHarness()
    harness.engine.remove("c")
    assert evidence.dump(harness.engine, "boot", harness.now) == b""


def test_evidence_is_read_only_once(stopped: ControllerHarness) -> None:
    store: Any = SimStore()
    engines = [new_engine(stopped), new_engine(stopped)]
    StatePersistence(store, stopped.engine, Availability(), lambda: stopped.now).save_evidence("boot")
    for engine in engines:
        store.flush()
        StatePersistence(store, engine, Availability(), lambda: stopped.now).restore_evidence("boot")
    assert [bool(engine.links.verdicts) for engine in engines] == [True, False]


def test_repeated_goodbye_keeps_the_time_of_the_shutdown() -> None:
    harness = ControllerHarness()
    goodbye = replace(build.presence("c"), online=False, reason="stopped")
    harness.receive("c", "presence", goodbye)
    stopped_at, harness.now = harness.now, harness.now + 1
    harness.receive("c", "presence", goodbye)
    assert harness.engine.fleet.nodes["c"].presence_at == stopped_at
