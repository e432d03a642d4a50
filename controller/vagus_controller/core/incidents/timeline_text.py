"""Text for an incident's timeline, and for the summary of vagus's response to the incident."""

from __future__ import annotations

from enum import Enum
from typing import Final

from vagus_controller.core.assessment import conditions_text
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.machine.text import title_of
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.incidents.incident_text import describe_cause, link_problem, machine_fault, recovered
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import Trouble, own_cause
from vagus_controller.core.moves.plans import OPEN
from vagus_controller.models.phrases import count, join_and, join_limited, pair_name, path_name, sentence
from vagus_controller.models.records import IncidentStep, LedgerEntry
from vagus_faults.check_results import CheckNote
from vagus_protocol.durations import seconds

NOT_REPORTED: Final = "not reported again since the restart"
_ENDINGS: Final = {
    Ending.THRESHOLD_CHANGED: "no longer reported, after a threshold was changed",
    Ending.IGNORED: "no longer reported, because it is now ignored or not required",
    Ending.UNCONFIGURED: "no longer configured",
    Ending.EASED: "back at the level that is ignored",
    Ending.ACCEPTED: "has not changed back, and now counts as usual",
    Ending.HIDDEN: "no longer visible, because the access rules hide the nodes from each other",
    Ending.REPLACED: "now reported in a separate incident",
    Ending.FORGOTTEN: "no longer marked as failed after a reboot",
    Ending.PLANNED: "now falls into a maintenance window",
    Ending.QUIET: "has not happened again",
}
_HEADINGS: Final = {
    "node down": "unreachable",
    "cut off": "not reporting",
    "unknown": "not reporting",
    "offline": "agent stopped",
    "spike": "load spike",
}
_PHASES: Final = {
    "blind": "no contact",
    "connected": "no internet",
    "degraded": "losing packets",
    "one-way-loss": "losing packets one way",
    "black-hole": "dropping large packets",
    "churning": "changing leaders",
    "healthy": "quorum kept",
    "lost": "quorum lost",
    # The time of a crash is unknown. The gap counts from the last save, so it may have been shorter.
    "unseen": "unseen for up to",
}
_ACTIONS: Final = {
    "failover": "traffic failed over",
    "adopt": "traffic failed over",
    "failback": "traffic moved back",
    "revert": "move undone",
    "hold": "vagus could not move the traffic",
    "recommend": "approval is needed to move the traffic",
    "refuse": "move refused",
}
_NO_MOVE: Final = ("hold", "recommend", "refuse")


class IncidentEvent(Enum):
    """Timeline events that concern the incident as a whole."""

    GREW = "reopened, because a new or worse problem was found"
    OUTGREW = "the acknowledgement has ended, because the problem has become worse"
    RETURNED = "the problem came back after {duration}"
    OVER = "closed, because everything has worked for {duration}"
    EMPTY = "closed, because no problem is left in this incident"
    QUIET = "closed, because the fault has not returned for {duration}"
    EXPLAINED = "this incident has a new cause, and was first reported as: {detail}"
    MERGED = "merged incident {who} into this one: {detail}"
    RELEASED = "moved to a separate incident, because the cause has ended: {detail}"
    ACKNOWLEDGED = "acknowledged by {who}"
    RESOLVED = "resolved by {who}: {detail}"

    def describe(self, who: str, detail: str, duration_s: float) -> str:
        return self.value.format(who=who, detail=detail, duration=seconds(duration_s))


def problem(trouble: Trouble) -> tuple[str, str]:
    """Return (heading, text) for the timeline entry about a problem. Entries with the same heading can be grouped."""
    kind, subject = trouble.key[0], trouble.subject
    reason = trouble.verdict.reason if trouble.verdict is not None else ""
    name = describe_cause(own_cause(trouble.key), trouble.state, 1, trouble)
    if kind == "machine":
        # The usual title of a check also names the checks that failed with it.
        note = getattr(trouble.fault and trouble.fault.facts, "note", None)
        is_shared = isinstance(note, CheckNote) and (note.together or note.same_certificate)
        line = title_of(trouble.state, subject, as_fault(trouble.key[1]).name) if is_shared else name
        return line, line
    if kind == "link":
        heading = f"{path_name(trouble.link.path)} {link_problem(trouble.state)}"
        reason = "" if trouble.state in (Condition.DOWN, Condition.DIRECT_BUT_DEAD) else reason
    elif trouble.state in ("stuck", "unfit"):
        heading = "the backup failed its drill" if trouble.state == "unfit" else "traffic did not fail over"
    else:
        heading = _HEADINGS.get(trouble.state, trouble.state.replace("-", " "))
    if kind == "quorum" and reason:
        return f"etcd: {heading}", reason
    return heading, f"{name}. {sentence(reason, (subject, *trouble.nodes))}" if reason and reason != name else name


def recovery(trouble: Trouble, ending: Verdict | Ending) -> tuple[str, str]:
    """Return (heading, text) for the timeline entry about a recovery."""
    kind = trouble.key[0]
    if kind == "machine":
        line = f"{machine_fault(trouble)}: {_ENDINGS[ending]}" if isinstance(ending, Ending) else ending.reason
        return line, line
    if isinstance(ending, Ending):
        return _ENDINGS[ending], _ENDINGS[ending]
    if kind == "stuck":
        return conditions_text.ended(trouble.state), conditions_text.ended(trouble.state)
    heading = f"{path_name(ending.link.path)} has recovered" if kind == "link" else "recovered"
    return heading, recovered(own_cause(ending.key), trouble)


def phase_label(kind: str, state: str) -> str:
    """Name a span's state. `kind` is that of the incident's cause."""
    if kind == "quorum" and state in ("lost", "unknown"):
        return state
    return _PHASES.get(state) or _HEADINGS.get(state, state.replace("-", " "))


def action_heading(action_name: str) -> str:
    """Return the heading for a ledger action. Failovers by agents and by the controller share one."""
    return _ACTIONS.get(action_name, action_name)


def action(entry: LedgerEntry) -> str:
    text = entry.reason if entry.action in _NO_MOVE else f"{action_heading(entry.action)}: {entry.reason}"
    if entry.outcome in ("", "done", *OPEN) or entry.action in _NO_MOVE:
        return text
    return f"{text.rstrip('.')}. {sentence(entry.outcome, entry.subject.split('--'))}"


def grouped(heading: str, steps: list[IncidentStep]) -> str:
    subjects = list(dict.fromkeys(pair_name(step.subject.partition("/")[0].split("--")) for step in steps))
    if "--" not in steps[0].subject:
        return f"{heading}: {join_limited(subjects)}"
    return f"{heading} for {count(len(subjects), 'pair')}: {join_limited(subjects, 2)}"


def response(moved: dict[str, int], on_trial: int, back: int, stuck: int, awaiting_approval: int) -> str:
    """Describe in one clause what happened to how many pairs, or return "". `moved` counts them by their new path."""
    parts = [f"{count(number, 'pair')} moved to {path_name(path)}" for path, number in sorted(moved.items())]
    rest = (
        (on_trial, "pair", "is moving", "are moving"),
        (back, "pair", "failed over and moved back", "failed over and moved back"),
        (stuck, "pair", "did not fail over", "did not fail over"),
        (awaiting_approval, "move", "needs approval", "need approval"),
    )
    parts += [f"{count(number, noun)} {one if number == 1 else many}" for number, noun, one, many in rest if number]
    return join_and(parts)


def not_open(incident: int, state: str, merged_into: int | None) -> str:
    into = f" into incident {merged_into}" if merged_into is not None else ""
    return f"incident {incident} is {state}{into}: no further action is possible"


def notified(channel: str, title: str) -> str:
    return f'sent the notification "{title}" to the channel "{channel}"'


def ledger_reason(incident_id: int, title: str, note: str) -> str:
    """Return the text with which the audit log describes an operator's action on an incident."""
    return f"incident {incident_id} ({title})" + (f": {note}" if note else "")
