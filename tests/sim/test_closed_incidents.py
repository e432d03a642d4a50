"""Plays storms, and checks that their closed incidents stay as they are."""

from __future__ import annotations

from typing import Any

import pytest

from sim import storms
from sim.closed_incidents import ClosedIncidents
from sim.controller import SimController
from sim.layouts import ANY
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import IncidentView


class CheckedFleet(storms.StormFleet):
    def __init__(self, storm: storms.Storm) -> None:
        self.incidents, self.failures = ClosedIncidents(), list[str]()
        super().__init__(storm.seed, storm.layout, is_fast=True)
        self.play(storm.faults)
        # The API answers from the running controller, which must agree with the history.
        assert self.controller.engine is not None
        for report in self.controller.engine.incidents.tracker.reports(self.controller.process.now):
            self.failures += self.incidents.on_incident(report.view())

    def _record_incident(self, controller: SimController, view: IncidentView) -> None:
        self.failures += self.incidents.on_incident(view)

    def _record_notification(self, controller: SimController, sent: Notification, **_: Any) -> None:
        self.failures += self.incidents.on_notification(sent)


@pytest.mark.parametrize("seed", [500, 504, 519])
def test_closed_incidents_stay_as_they_are(seed: int) -> None:
    fleet = CheckedFleet(storms.prepare(seed, ANY))
    assert any(view.state == "over" for view in fleet.incidents.latest.values())
    assert fleet.failures == []


def test_recomputed_incident_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Incident, "seal", lambda *_: None)
    assert any("changed from" in each for each in CheckedFleet(storms.prepare(500, ANY)).failures)
