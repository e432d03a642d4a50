"""Tests that the account has everything that is wrong, in the incidents' words, and is built only after a change."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.engine.assessment.owner_harness import OwnerHarness
from vagus_controller.core.incidents import account
from vagus_controller.models.records import Severity
from vagus_lab.offline.modelled_fleet import ModelledFleet


def test_fault_has_the_words_of_its_notification_before_it_is_announced() -> None:
    fleet = OwnerHarness()
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(3)
    [early] = fleet.page.faults
    assert (early.incident, early.nodes, early.label) == (None, ("a",), "On backup")
    assert early.text == f"{early.title}; 2 pairs moved to the backup"
    fleet.run(120)
    [late], [notification] = fleet.page.faults, fleet.notifications
    assert (late.id, late.title, late.advice) == (early.id, early.title, early.advice)
    assert notification.title.lower().endswith(late.title.lower())
    assert f"To do: {late.advice}" in notification.text


def test_fault_stays_on_the_page_after_an_operator_has_resolved_its_incident() -> None:
    fleet = OwnerHarness()
    fleet.cut("backup", "a--b")
    fleet.run(60)
    [before] = fleet.page.faults
    fleet.engine.incidents.tracker.resolve(before.incident, "known", "ann", fleet.now, 0.0)
    for seconds in (0, 60):
        fleet.run(seconds)
        [after] = fleet.page.faults
        assert (after.title, after.text, after.advice) == (before.title, before.text, before.advice)
        assert (after.severity, after.incident) == (Severity.WARNING, None)


def test_pair_names_the_faults_that_explain_its_state() -> None:
    fleet = OwnerHarness()
    fleet.cut("overlay", "a--b")
    fleet.cut("backup", "b--c")
    fleet.run(60)
    paths = {fault.id: fault.path for fault in fleet.page.faults}
    by_pair = {name: [paths[each] for each in fleet.pair(name).fault_ids] for name in ("a--b", "a--c", "b--c")}
    assert by_pair == {"a--b": ["overlay"], "a--c": [], "b--c": ["backup"]}


def test_incident_is_not_worded_again_at_each_read_or_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet, worded, entry_of = OwnerHarness(), [], account.entry_of
    fleet.cut("backup", "a--b")
    fleet.run(60)
    monkeypatch.setattr(account, "entry_of", lambda report, *rest: worded.append(report) or entry_of(report, *rest))
    for _ in range(10):
        fleet.run(2)
        assert fleet.engine.account.read(fleet.now) is fleet.engine.account.read(fleet.now)
    assert len(worded) == 1


def test_nodes_of_a_large_fleet_share_a_line_and_keep_their_own_advice(tmp_path: Path) -> None:
    fleet = ModelledFleet(tmp_path)
    fleet.grow(40)
    fleet.run(60)
    silent = sorted(fleet.agents)[::10]
    for name in silent:
        fleet.agents[name].stop()
    fleet.run(60)
    [fault] = fleet.view().faults
    assert (fault.title.startswith("4 nodes "), fault.nodes) == (True, tuple(silent))
    assert all(name in fault.advice_by_node[name] for name in silent)
