"""The format in which incidents are saved across restarts. Times are saved as ages."""

from __future__ import annotations

from typing import cast

import msgspec

from vagus_controller.core.detect.verdict import Verdict, VerdictKind
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.incident import MAX_TROUBLES, Incident, IncidentRecord
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import Because, Trouble
from vagus_controller.models.records import IncidentView, Severity


class SavedTrouble(msgspec.Struct, array_like=True):
    kind: str
    subject: str
    state: str
    severity: Severity
    age_s: float
    over_s: float | None
    problems: tuple[str, ...] = ()
    limits: dict[str, float] | None = None
    rated_as: Severity | None = None
    variant: str = ""
    # The name of an `Ending`, or "" for a recovery.
    ending: str = ""
    reason: str = ""
    because: str = ""
    # For a quorum problem, the seconds since its state last changed.
    changed_s: float | None = None


class SavedIncident(msgspec.Struct):
    kept: IncidentRecord
    age_s: float
    quiet_s: float | None
    ended_s: float | None
    troubles: list[SavedTrouble]
    moved: list[Pair]
    lasted_s: float | None = None
    acted: bool = False
    severity: Severity = Severity.OK
    dormant: bool = False
    planned: bool = False
    closed: IncidentView | None = None


def escape(name: str) -> str:
    """Escape the colons in a machine's fault, which release 0.9 would otherwise read as "KIND:SUBJECT"."""
    return name.replace("%", "%25").replace(":", "%3A")


def unescape(name: str) -> str:
    return name.replace("%3A", ":").replace("%25", "%")


def from_saved(saved: SavedTrouble, now: float) -> Trouble:
    kind, subject, fault = saved.kind, saved.subject, ""
    if kind == "machine":
        subject, _, fault = unescape(subject).partition("/")
    severity = saved.rated_as or saved.severity
    started_at = now - saved.age_s
    verdict = Verdict(
        cast("VerdictKind", kind), subject, saved.state, severity, saved.reason, (), started_at, fault=fault
    )
    trouble = Trouble(verdict, started_at)
    trouble.verdict, trouble.severity, trouble.problems = None, saved.severity, saved.problems
    trouble.ended_at = None if saved.over_s is None else now - saved.over_s
    trouble.saved_variant, trouble.because = saved.variant, cast("Because", saved.because)
    trouble.ending = Ending.__members__.get(saved.ending)
    if saved.changed_s is not None:
        trouble.active_since = now - saved.changed_s
    return trouble


def to_saved(incident: Incident, now: float) -> SavedIncident:
    return SavedIncident(
        kept=incident.record,
        age_s=now - incident.opened,
        quiet_s=None if incident.quiet_since is None else now - incident.quiet_since,
        ended_s=None if incident.ended is None else now - incident.ended,
        troubles=[
            SavedTrouble(
                kind=trouble.key[0],
                subject=escape(trouble.key[1]) if trouble.key[0] == "machine" else trouble.key[1],
                state=trouble.state,
                severity=trouble.severity,
                age_s=now - trouble.started_at,
                over_s=None if trouble.ended_at is None else now - trouble.ended_at,
                problems=trouble.problems,
                limits=dict(trouble.limits),
                rated_as=trouble.rated.severity,
                variant=trouble.variant,
                ending=trouble.ending.name if trouble.ending else "",
                reason=trouble.worst.reason if incident.closed is None and index < MAX_TROUBLES else "",
                because=trouble.because,
                changed_s=now - trouble.began if trouble.key[0] == "quorum" else None,
            )
            for index, trouble in enumerate(incident.troubles.values())
        ],
        moved=sorted(incident.moved),
        lasted_s=now - incident.since,
        acted=incident.acted,
        severity=incident.severity,
        dormant=incident.is_dormant,
        planned=incident.is_planned,
        closed=incident.closed,
    )
