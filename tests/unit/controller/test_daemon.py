"""Tests how the parts of the controller daemon are connected, without starting the daemon."""

from __future__ import annotations

import gc
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest
from msgspec.structs import replace

from browser import incident_samples
from support import wording
from vagus_controller.config import StoreConfig
from vagus_controller.daemon import Controller
from vagus_controller.history import evidence
from vagus_controller.models.records import Severity
from vagus_controller.models.views import HistoryQuery
from vagus_lab.offline.messages import config, report, system
from vagus_lab.polling import until


def test_broken_store_is_reported_as_a_single_warning_event(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    url = f"sqlite:///{tmp_path}/file/vagus.db"
    settings = replace(config(), store=StoreConfig(url=url), http=replace(config().http, accounts_dir=str(tmp_path)))
    controller = Controller(tmp_path / "controller.toml", settings, b"k" * 32)
    controller._settings.read()
    controller._profiles.read()
    controller._checks.read()
    controller._checks.secret.read()
    controller._health.access = SimpleNamespace(notes=[], ending_tokens=list)
    controller._store.start()
    try:
        for _ in range(3):
            controller._health.report()
        events = [event for event in controller._store.events(HistoryQuery(100)) if event.kind == "store"]
        assert [(event.subject, event.severity) for event in events] == [(controller.config.name, Severity.WARNING)]
        assert f"{tmp_path}/file/vagus.db: history is {wording.MEMORY_ONLY}" in events[0].text
    finally:
        controller._store.stop()


def test_open_incidents_appear_in_fleet_view_and_in_stream_updates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller = Controller(
        tmp_path / "controller.toml",
        replace(config(), store=StoreConfig(url=f"sqlite:///{tmp_path}/vagus.db")),
        b"k" * 32,
    )
    briefs = (incident_samples.brief(incident_samples.osaka_overlay_incident()),)
    monkeypatch.setattr(controller._engine.incidents.tracker, "briefs", lambda _now: briefs)
    assert controller.operator.fleet().incidents == briefs
    # `head` holds the fleet-wide fields, which are part of every update streamed to the web page.
    assert controller.operator.snapshot().head.incidents == briefs


def test_clock_jump_corrects_stored_timestamps_and_logs_an_event(tmp_path: Path) -> None:
    controller = Controller(
        tmp_path / "controller.toml",
        replace(config(), store=StoreConfig(url=f"sqlite:///{tmp_path}/vagus.db")),
        b"k" * 32,
    )
    moved: list[tuple[float, float]] = []
    controller._health.access = SimpleNamespace(on_clock_jump=lambda by_s, since: moved.append((by_s, since)))
    controller._store.start()
    try:
        wall, ahead = 1_797_000_000.0, 3 * 3600.0
        controller.clock._read_clocks = lambda: (wall + ahead, 50.0)
        controller.clock.start()
        controller._outbox.event("x", "x", "pi-1", "meanwhile")
        controller._check_clock()
        ahead = 0.0
        controller._check_clock()
        controller._check_clock()
        assert moved == [(-3 * 3600.0, wall + 3 * 3600.0)]
        assert controller.clock() == controller.operator.snapshot().head.at == wall
        until(lambda: not controller._store._shifts, "the rows have moved")
        events = controller._store.events(HistoryQuery(10))
        assert [(event.kind, event.at) for event in events] == [("clock", wall), ("x", wall)]
        assert events[0].text == f"{wording.CLOCK_SET} back by 3 h; {wording.TIMES_CORRECTED} 0 ms were corrected"
    finally:
        controller._store.stop()


def test_usual_load_learned_for_each_node_survives_a_controller_restart(tmp_path: Path) -> None:
    settings = replace(config(), store=StoreConfig(url=f"sqlite:///{tmp_path}/vagus.db"))
    before, after = (Controller(tmp_path / "controller.toml", settings, b"k" * 32) for _ in range(2))
    before._store.start()
    message = report("pi", system=system(runnable=9, load5=9.0, load15=9.0))
    assert before._engine.load.on_report("pi", message, 100.0).state == "normal"
    before.state.save_baselines(100.0)
    before._store.stop()
    after._store.start()
    try:
        after.state.restore()
        assert after._engine.load.dump_state(100.0) == before._engine.load.dump_state(100.0)
        assert b'"pi"' in after._engine.load.dump_state(100.0)
    finally:
        after._store.stop()


def test_nothing_keeps_an_object_that_the_restored_evidence_replaces(tmp_path: Path) -> None:
    """Its holder would read the new engine's empty state for ever."""
    store, http = StoreConfig(url=f"sqlite:///{tmp_path}/vagus.db"), replace(config().http, accounts_dir=str(tmp_path))
    controller = Controller(tmp_path / "controller.toml", replace(config(), store=store, http=http), b"k" * 32)
    engine = controller._engine
    parts = [each for each in vars(engine).values() if hasattr(each, "__dict__")]
    before = [(part, name, value) for part in parts for name, value in vars(part).items()]
    assert evidence.restore(engine, evidence.dump(engine, "boot", 0.0), "boot", 3.0)
    replaced = {
        id(value): f"{type(part).__name__}.{name}"
        for part, name, value in before
        if getattr(part, name) is not value and (isinstance(value, dict | set | list) or hasattr(value, "__dict__"))
    }
    assert len(replaced) > 20
    reachable, waiting = set(), [controller]
    while waiting:
        each = waiting.pop()
        is_global = isinstance(each, type | ModuleType) or (isinstance(each, dict) and "__builtins__" in each)
        if id(each) not in reachable and not is_global:
            reachable.add(id(each))
            waiting += gc.get_referents(each)
    assert [name for key, name in replaced.items() if key in reachable] == []
