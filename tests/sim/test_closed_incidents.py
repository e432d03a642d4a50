"""Tests the storms' check that closed incidents stay as they are."""

from __future__ import annotations

import pytest

from sim import storms
from sim.layouts import ANY
from vagus_controller.core.incidents.incident import Incident


def failed_checks(seed: int) -> set[str]:
    return {each.check for each in storms.prepare(seed, ANY, is_fast=True).check()[1]}


def test_incident_that_was_hidden_at_a_crash_has_one_length() -> None:
    assert "rewritten-incident" not in failed_checks(519)


def test_recomputed_incident_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Incident, "seal", lambda *_: None)
    assert "rewritten-incident" in failed_checks(500)
