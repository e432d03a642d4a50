"""Text for an incident's timeline, and for the summary of vagus's response to the incident."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.incidents.report import Ending, IncidentEvent, ResponseCounts
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count, join_limited
from vagus_controller.models.records import IncidentStep, LedgerEntry

NOT_REPORTED: Final = "not reported again since the restart"
_ENDINGS: Final = {
    Ending.DRILL_PASSED: "it passed its drill",
    Ending.UNSTUCK: "it can fail over, or no longer needs to",
    Ending.UNCONFIGURED: "no longer configured",
}
_EVENTS: Final = {
    IncidentEvent.GREW: "reopened: a new or worse problem was found",
    IncidentEvent.RETURNED: "recurred {duration} after it cleared",
    IncidentEvent.OVER: "resolved: healthy for {duration}",
    IncidentEvent.EXPLAINED: "cause identified; previously: {detail}",
    IncidentEvent.MERGED: "merged incident {who} into this one: {detail}",
    IncidentEvent.RELEASED: "outlasted its cause, now tracked separately: {detail}",
    IncidentEvent.ACKNOWLEDGED: "acknowledged by {who}",
    IncidentEvent.RESOLVED: "resolved by {who}: {detail}",
}


def event(kind: IncidentEvent, who: str, detail: str, duration_s: float) -> str:
    return _EVENTS[kind].format(who=who, detail=detail, duration=seconds(duration_s))


def recovery(kind: str, ending: Verdict | Ending) -> tuple[str, str]:
    """Return (heading, text) for the timeline entry about a recovery. Entries with the same heading can be grouped."""
    return f"{kind} recovered", _ENDINGS[ending] if isinstance(ending, Ending) else f"{ending.state}: {ending.reason}"


def action(entry: LedgerEntry) -> str:
    return f"{entry.action}: {entry.reason if entry.outcome in ('', 'done') else entry.outcome}"


def grouped(heading: str, steps: list[IncidentStep]) -> str:
    return f"{heading}: {join_limited(dict.fromkeys(step.subject for step in steps))}; the first: {steps[0].text}"


def failed_drill(brief: str) -> str:
    return f"it failed its last drill: {brief}"


def response(counts: ResponseCounts) -> str:
    parts = [f"moved {count(number, 'pair')} to {path}" for path, number in sorted(counts.moved.items())]
    rest = (
        (counts.on_trial, "pair", "on trial"),
        (counts.back, "pair", "back on primary"),
        (counts.stuck, "pair", "cannot fail over"),
        (counts.awaiting_approval, "move", "waiting for approval"),
    )
    return "; ".join(parts + [f"{count(number, noun)} {label}" for number, noun, label in rest if number])


def not_open(incident: int, state: str, merged_into: int | None) -> str:
    into = f" into incident {merged_into}" if merged_into is not None else ""
    return f"incident {incident} is {state}{into}: no further action is possible"


def notified(channel: str, title: str) -> str:
    return f"notified {channel}: {title}"


def ledger_reason(incident_id: int, title: str, note: str) -> str:
    """Return the text with which the audit log describes an operator's action on an incident."""
    return f"incident {incident_id} ({title})" + (f": {note}" if note else "")
