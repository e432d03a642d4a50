"""Tests the storms' check that closed incidents stay as they are."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim import storms
from sim.layouts import ANY, choose
from vagus_controller.core.incidents.incident import Incident
from vagus_lab.soak.schedule import TimedFault


def failed_checks(seed: int) -> set[str]:
    return {each.check for each in storms.prepare(seed, ANY, is_fast=True).check()[1]}


def test_incident_that_was_hidden_at_a_crash_has_one_length() -> None:
    assert "rewritten-incident" not in failed_checks(519)


@pytest.mark.parametrize("seed", [911170, 911290])
def test_span_that_ended_at_the_last_save_survives_a_crash(seed: int) -> None:
    assert failed_checks(seed) == set()


def test_incident_does_not_begin_with_a_consequence_that_it_took_over() -> None:
    assert failed_checks(911133) == set()


def test_recomputed_incident_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    close = Incident.close

    def close_without_a_seal(incident: Incident, state: str, now: float) -> None:
        close(incident, state, now)
        incident.closed = None

    monkeypatch.setattr(Incident, "close", close_without_a_seal)
    assert "rewritten-incident" in failed_checks(500)


def test_reopening_that_rewrites_a_span_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    layout, succeed = choose(0), Incident.succeed
    faults = [TimedFault("overlay-pair", tuple(layout.nodes[:2]), start, start + 20) for start in (0, 80)]
    storm = storms.Storm(0, layout, faults, is_fast=True)
    assert storm.check()[1] == []

    def succeed_without_the_moves(incident: Incident, past: Incident) -> None:
        succeed(incident, past)
        incident.record.spans = tuple(replace(each, did="") for each in incident.record.spans)

    monkeypatch.setattr(Incident, "succeed", succeed_without_the_moves)
    assert {each.check for each in storm.check()[1]} == {"rewritten-incident"}
