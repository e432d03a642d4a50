"""The format in which incidents are saved across restarts. Times are saved as ages."""

from __future__ import annotations

from typing import cast

import msgspec

from vagus_controller.core.assessment.problem import (
    NODE_CONDITIONS,
    Key,
)
from vagus_controller.core.detect.verdict import Verdict, VerdictKind
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.incident import Incident, IncidentRecord
from vagus_controller.core.incidents.scopes import Trouble
from vagus_controller.models.records import (
    Severity,
    rank,
)


class _SavedTrouble(msgspec.Struct, array_like=True):
    kind: str
    subject: str
    state: str
    severity: Severity
    age_s: float
    over_s: float | None
    problems: tuple[str, ...] = ()
    limits: dict[str, float] | None = None
    rated_as: Severity | None = None


class SavedIncident(msgspec.Struct):
    kept: IncidentRecord
    age_s: float
    quiet_s: float | None
    ended_s: float | None
    troubles: list[_SavedTrouble]
    moved: list[Pair]
    lasted_s: float | None = None
    acted: bool = False
    severity: Severity = Severity.OK


def _saved_key(key: Key) -> Key:
    """Save newer kinds as problems of an unknown machine, which release 0.5 simply ends after a rollback."""
    return ("machine", ":".join(key)) if key[0] in NODE_CONDITIONS else key


def from_saved(saved: _SavedTrouble, incident_severity: Severity, now: float) -> Trouble:
    kind, _, subject = saved.subject.rpartition(":") if saved.kind == "machine" else ("", "", saved.subject)
    severity = saved.rated_as or saved.severity
    if saved.kind in ("link", "stuck") and saved.rated_as is None and incident_severity is not Severity.CRITICAL:
        # Releases before 0.6 saved only the detector's severity, which is critical for any dead link.
        severity = min(severity, Severity.WARNING, key=rank)
    started_at = now - saved.age_s
    verdict = Verdict(cast("VerdictKind", kind or saved.kind), subject, saved.state, severity, "", (), started_at)
    trouble = Trouble(verdict, started_at)
    trouble.verdict, trouble.severity, trouble.problems = None, saved.severity, saved.problems
    trouble.ended_at = None if saved.over_s is None else now - saved.over_s
    return trouble


def to_saved(incident: Incident, now: float) -> SavedIncident:
    return SavedIncident(
        kept=incident.record,
        age_s=now - incident.opened,
        quiet_s=None if incident.quiet_since is None else now - incident.quiet_since,
        ended_s=None if incident.ended is None else now - incident.ended,
        troubles=[
            _SavedTrouble(
                *_saved_key(trouble.key),
                state=trouble.state,
                severity=trouble.severity,
                age_s=now - trouble.started_at,
                over_s=None if trouble.ended_at is None else now - trouble.ended_at,
                problems=trouble.problems,
                limits=dict(trouble.limits),
                rated_as=trouble.rated.severity,
            )
            for trouble in incident.troubles.values()
        ],
        moved=sorted(incident.moved),
        lasted_s=now - incident.since,
        acted=incident.acted,
        severity=incident.severity,
    )
