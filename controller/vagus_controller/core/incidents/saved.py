"""The format in which incidents are saved across restarts. Times are saved as ages."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import cast

import msgspec

from vagus_controller.core.assessment.problem import (
    NODE_CONDITIONS,
    Key,
)
from vagus_controller.core.detect.machine.checks import BY_CODE
from vagus_controller.core.detect.machine.fault import CODE_ONLY
from vagus_controller.core.detect.verdict import Verdict, VerdictKind
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.incident import Incident, IncidentRecord
from vagus_controller.core.incidents.report import Ending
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
    variant: str = ""
    # The name of an `Ending`, or "" for a recovery.
    ending: str = ""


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
    dormant: bool = False
    planned: bool = False


def _saved_key(key: Key) -> Key:
    """Save newer kinds as problems of an unknown machine, which an older release simply ends after a rollback."""
    if key[0] == "machine":
        # Escape colons, because release 0.6 parses a saved machine subject as "KIND:SUBJECT".
        return key[0], key[1].replace("%", "%25").replace(":", "%3A")
    return ("machine", ":".join(key)) if key[0] in NODE_CONDITIONS else key


def _unescape(name: str) -> str:
    return name.replace("%3A", ":").replace("%25", "%")


def _saved_record(record: IncidentRecord) -> IncidentRecord:
    """Name the same unknown machine as the cause. Release 0.6 would otherwise announce that it has recovered."""
    cause = record.cause
    if cause.kind != "machine" or ":" not in cause.path:
        return record
    _, target = _saved_key(("machine", f"{cause.target}/{cause.path}"))
    return msgspec.structs.replace(record, cause=cause._replace(target=target, path=""))


def restored_record(saved: SavedIncident) -> IncidentRecord:
    cause = saved.kept.cause
    if cause.kind != "machine" or "/" not in cause.target:
        return saved.kept
    node, _, fault = _unescape(cause.target).partition("/")
    return msgspec.structs.replace(saved.kept, cause=cause._replace(target=node, path=fault))


def split_machines(troubles: Iterable[_SavedTrouble]) -> Iterator[_SavedTrouble]:
    """Yield the troubles, with one for each fault of a machine. Before release 0.7, a machine had only one in all."""
    for saved in troubles:
        if saved.kind != "machine" or saved.over_s is not None or {"/", ":"} & set(saved.subject):
            yield saved
            continue
        # Each problem is a code, which in release 0.6 may be followed by a subject.
        faults = [problem.partition(" ")[::2] for problem in saved.problems]
        if all(code != saved.state for code, _ in faults):
            faults.append((saved.state, ""))
        for code, subject in sorted(faults, key=lambda fault: fault[0] != saved.state):
            family = BY_CODE[code].family if code in BY_CODE else code
            name = f"{saved.subject}/{family}:{subject or CODE_ONLY.get(code, '')}"
            severity = saved.severity if code == saved.state else Severity.WARNING
            changes = {"state": code, "severity": severity, "rated_as": severity, "problems": (), "limits": None}
            yield msgspec.structs.replace(saved, subject=_saved_key(("machine", name))[1], **changes)


def from_saved(saved: _SavedTrouble, incident_severity: Severity, now: float) -> Trouble:
    kind, subject, fault = saved.kind, saved.subject, ""
    if kind == "machine" and ":" in subject:
        kind, _, subject = subject.rpartition(":")
    elif kind == "machine":
        subject, _, fault = _unescape(subject).partition("/")
    severity = saved.rated_as or saved.severity
    if saved.kind in ("link", "stuck") and saved.rated_as is None and incident_severity is not Severity.CRITICAL:
        # Releases before 0.6 saved only the detector's severity, which is critical for any dead link.
        severity = min(severity, Severity.WARNING, key=rank)
    started_at = now - saved.age_s
    verdict = Verdict(cast("VerdictKind", kind), subject, saved.state, severity, "", (), started_at, fault=fault)
    trouble = Trouble(verdict, started_at)
    trouble.verdict, trouble.severity, trouble.problems = None, saved.severity, saved.problems
    trouble.ended_at = None if saved.over_s is None else now - saved.over_s
    trouble.saved_variant = saved.variant
    trouble.ending = Ending.__members__.get(saved.ending)
    return trouble


def to_saved(incident: Incident, now: float) -> SavedIncident:
    return SavedIncident(
        kept=_saved_record(incident.record),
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
                variant=trouble.variant,
                ending=trouble.ending.name if trouble.ending else "",
            )
            for trouble in incident.troubles.values()
        ],
        moved=sorted(incident.moved),
        lasted_s=now - incident.since,
        acted=incident.acted,
        severity=incident.severity,
        dormant=incident.is_dormant,
        planned=incident.is_planned,
    )
