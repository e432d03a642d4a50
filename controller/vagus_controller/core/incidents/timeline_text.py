"""Text for an incident's timeline, and for the summary of vagus's response to the incident."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.incidents.report import Ending, Event, Response
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count, some_of
from vagus_controller.models.records import IncidentStep, LedgerEntry

NOT_REPORTED: Final = "not reported again since the restart"
_ENDINGS: Final = {
    Ending.DRILL_PASSED: "it passed its drill",
    Ending.UNSTUCK: "it can fail over, or no longer needs to",
    Ending.UNCONFIGURED: "no longer configured",
}
_EVENTS: Final = {
    Event.GREW: "reopened: a new or worse problem was found",
    Event.RETURNED: "recurred {duration} after it cleared",
    Event.OVER: "resolved: healthy for {duration}",
    Event.EXPLAINED: "cause identified; previously: {detail}",
    Event.MERGED: "merged incident {who} into this one: {detail}",
    Event.RELEASED: "outlasted its cause, now tracked separately: {detail}",
    Event.ACKNOWLEDGED: "acknowledged by {who}",
    Event.RESOLVED: "resolved by {who}: {detail}",
}


def event(what: Event, who: str, detail: str, duration_s: float) -> str:
    return _EVENTS[what].format(who=who, detail=detail, duration=seconds(duration_s))


def recovery(kind: str, how: Verdict | Ending) -> tuple[str, str]:
    """Describe a recovery. Return the heading under which similar entries are grouped, and the entry's own text."""
    return f"{kind} recovered", _ENDINGS[how] if isinstance(how, Ending) else f"{how.state}: {how.reason}"


def action(entry: LedgerEntry) -> str:
    return f"{entry.action}: {entry.reason if entry.outcome in ('', 'done') else entry.outcome}"


def grouped(heading: str, steps: list[IncidentStep]) -> str:
    return f"{heading}: {some_of(dict.fromkeys(step.subject for step in steps))}; the first: {steps[0].text}"


def failed_drill(brief: str) -> str:
    return f"it failed its last drill: {brief}"


def response(did: Response) -> str:
    parts = [f"moved {count(number, 'pair')} to {path}" for path, number in sorted(did.moved.items())]
    rest = (
        (did.on_trial, "pair", "on trial"),
        (did.back, "pair", "back on primary"),
        (did.stuck, "pair", "cannot fail over"),
        (did.awaiting_approval, "move", "waiting for approval"),
    )
    return "; ".join(parts + [f"{count(number, noun)} {how}" for number, noun, how in rest if number])


def not_open(incident: int, state: str, merged_into: int | None) -> str:
    into = f" into incident {merged_into}" if merged_into is not None else ""
    return f"incident {incident} is {state}{into}: no further action is possible"
