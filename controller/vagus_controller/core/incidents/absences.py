"""Turns the controller's absence into an incident. The absence is over by then, so the incident is closed at once."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.absence import text
from vagus_controller.core.absence.facts import Absence, AbsenceKind
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.scopes import IncidentCause, Trouble
from vagus_controller.models.records import IncidentView, Severity

# An absence is told in full, unless it is one of more than this many in a series, and shorter than `_LONG_S` seconds.
_TOLD_IN_FULL: Final = 2
_LONG_S: Final = 3600.0


def is_absence(view: IncidentView) -> bool:
    return view.cause.state in tuple(AbsenceKind)


def as_occurrence(absence: Absence, refresh: Callable[[Incident, float], None], now: float, at: float) -> Incident:
    """Return an incident about reboots that have ended, which `refresh` has counted in their series."""
    began_at = min(absence.began_at, at)
    began, ended_at = now - (at - began_at), min(began_at + absence.length_s, at)
    incident = _reboots(absence, began, began_at)
    refresh(incident, began)
    incident.quiet_since = ended = began + ended_at - began_at
    for trouble in incident.troubles.values():
        trouble.ended_at = ended
        incident.add_verdict_step(trouble, began_at)
    refresh(incident, ended)
    return incident


def is_long(absence: Absence) -> bool:
    return absence.length_s >= _LONG_S


def is_usual(absence: Absence, occurrence: Incident) -> bool:
    return occurrence.record.recurring and occurrence.series.times > _TOLD_IN_FULL and not is_long(absence)


def as_story(absence: Absence, incident_id: int, now: float) -> Incident:
    """Return the closed incident that tells what happened."""
    incident = _reboots(absence, now - absence.length_s, absence.began_at)
    for trouble in incident.troubles.values():
        trouble.ended_at = now
    record = incident.record
    record.id, record.called = incident_id, absence.kind
    record.worst = incident.severity = Severity.WARNING
    record.title, record.why = text.title(absence), text.story(absence)
    ended_at = absence.began_at + absence.length_s
    incident.add_step("verdict", "down", absence.host, text.went_down(absence), Severity.WARNING, absence.began_at)
    incident.add_step("verdict", "up", absence.host, text.booted(absence.together), Severity.OK, ended_at)
    incident.close("over", now)
    incident.closed = replace(incident.view(now), doubts=text.doubts(absence), advice=text.advice(absence))
    return incident


def _reboots(absence: Absence, since: float, at: float) -> Incident:
    cause = IncidentCause("liveness", "node", absence.host)
    if absence.kind is AbsenceKind.POWER_CUT:
        cause = IncidentCause("liveness", "site", absence.home) if absence.home else IncidentCause("liveness", "fleet")
    incident = Incident(cause, since, at)
    for node in absence.together:
        verdict = Verdict("liveness", node, LivenessState.REBOOTED.value, Severity.WARNING, text.REBOOTED, (), since)
        trouble = Trouble(verdict, since)
        trouble.scopes = (cause,)
        incident.add_trouble(trouble)
    return incident
