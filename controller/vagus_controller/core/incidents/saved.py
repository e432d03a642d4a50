"""The format in which incidents are saved across restarts. Times are saved as ages."""

from __future__ import annotations

import math
from typing import cast

import msgspec

from vagus_controller.core.detect.subject import parse_key
from vagus_controller.core.detect.verdict import Verdict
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
    # The ages of the `Trouble`'s `active_since`, `detected_at`, `rated_at` and `gone_at`.
    active_s: float | None = None
    detected_s: float | None = None
    rated_s: float | None = None
    gone_s: float | None = None
    is_due_to_reboot: bool = False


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
    """Escape the colons in a machine's fault, which would otherwise be read as "KIND:SUBJECT"."""
    return name.replace("%", "%25").replace(":", "%3A")


def unescape(name: str) -> str:
    return name.replace("%3A", ":").replace("%25", "%")


def from_saved(saved: SavedTrouble, now: float) -> Trouble:
    kind, subject = parse_key(saved.kind, unescape(saved.subject) if saved.kind == "machine" else saved.subject)
    severity = saved.rated_as or saved.severity
    started_at = now - saved.age_s
    verdict = Verdict(kind, subject, saved.state, severity, saved.reason, (), started_at)
    trouble = Trouble(verdict, started_at)
    trouble.verdict, trouble.severity, trouble.problems = None, saved.severity, saved.problems
    trouble.ended_at = None if saved.over_s is None else now - saved.over_s
    trouble.saved_variant, trouble.because = saved.variant, cast("Because", saved.because)
    trouble.ending = Ending.__members__.get(saved.ending)
    times = (
        started_at if age_s is None else now - age_s for age_s in (saved.active_s, saved.detected_s, saved.rated_s)
    )
    trouble.active_since, trouble.detected_at, trouble.rated_at = times
    trouble.gone_at = math.inf if saved.gone_s is None else now - saved.gone_s
    trouble.is_due_to_reboot = saved.is_due_to_reboot
    trouble.rated = msgspec.structs.replace(trouble.rated, is_planned=saved.is_due_to_reboot)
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
                subject=escape(str(trouble.key[1])) if trouble.key[0] == "machine" else trouble.subject,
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
                active_s=now - (trouble.began if trouble.key[0] == "quorum" else trouble.active_since),
                detected_s=now - trouble.detected_at,
                rated_s=now - max(trouble.rated_at, trouble.waits_from),
                gone_s=None if trouble.gone_at == math.inf else now - trouble.gone_at,
                is_due_to_reboot=trouble.is_due_to_reboot,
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
