"""Text for the notifications about a machine's faults."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import MachineFault, parse_fault
from vagus_controller.core.detect.verdict import awaiting_restart
from vagus_controller.core.incidents.report import IncidentChanges, IncidentReport
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count, join_limited, printable
from vagus_controller.models.records import TroubleView

# A summary gives details and advice for this many faults, and only names the others.
_MAX_DETAILED: Final = 4


def describe(view: IncidentReport, changes: IncidentChanges, url: str, note: str = "") -> str:
    """Return the body of a notification about an open incident."""
    first, *others = _ongoing(view)
    ended = (parse_fault(key.partition(":")[2]) for key in changes.recovered if key.startswith("machine:"))
    is_repairing = any(awaiting_restart(each.facts) for each in view.faults.values())
    lines = [
        _labelled("Repair", " ".join(f"{each.text} {each.advice}".rstrip() for each in changes.restarts)),
        _labelled("To do", first.advice) * is_repairing,
        first.detail,
        _labelled("Recovered", join_limited(fault_text.title_of(code, node, name) for node, code, name in ended)),
        *(_line(other) for other in others if other.is_cause),
        _labelled("Probably as a result", _effects(others)),
        _labelled("To do", first.advice) * (not is_repairing),
        _labelled("If this is expected", _how_to_ignore(view, first)),
        _labelled("Note", note),
        f"Began {seconds(first.since_s)} ago.",
        f"{url}/incidents/{view.id}" if url else f"Incident {view.id}",
    ]
    return "\n".join(filter(None, lines))


def summarise(views: Sequence[IncidentReport], url: str, *, is_over: bool) -> tuple[str, str]:
    """Return the title and body of one notification about several incidents of the same node."""
    node = views[0].cause.target
    lines = []
    for view in views[:_MAX_DETAILED]:
        if is_over or not (ongoing := _ongoing(view)):
            lines.append(f"- {view.ending or view.title}.")
        else:
            effects = _labelled(" Probably as a result", _effects(ongoing[1:]))
            lines.append(_line(ongoing[0]) + effects)
    rest = (
        printable(trouble.name) if trouble.state == views[0].cause.state else trouble.title or trouble.reason
        for view in views[_MAX_DETAILED:]
        for trouble in view.troubles
        if is_over or not trouble.over
    )
    can_ignore = not is_over and any(_how_to_ignore(view, each) for view in views for each in _ongoing(view)[:1])
    lines += [
        _labelled("Also", ", ".join(rest)),
        "You can ignore a harmless fault on the node's page." * can_ignore,
        url and f"{url}/nodes/{node}",
    ]
    title = (views[0].ending if is_over else "") or views[0].title
    return f"{title}, and {count(len(views) - 1, 'more fault')}", "\n".join(filter(None, lines))


def _how_to_ignore(view: IncidentReport, trouble: TroubleView) -> str:
    faults = (each.facts for each in view.faults.values() if isinstance(each.facts, MachineFault))
    same = (fault for fault in faults if (fault.check.code, fault.subject) == (trouble.state, trouble.name))
    return next(map(fault_text.how_to_ignore, same), "")


def _ongoing(view: IncidentReport) -> list[TroubleView]:
    return [trouble for trouble in view.troubles if not trouble.over]


def _line(fault: TroubleView) -> str:
    return " ".join(filter(None, (f"- {fault.title}.", fault.detail, fault.advice)))


def _effects(troubles: Iterable[TroubleView]) -> str:
    titles = [trouble.title or trouble.reason for trouble in troubles if not trouble.is_cause]
    return f"{join_limited(titles, 8)}." if titles else ""


def _labelled(label: str, text: str) -> str:
    return f"{label}: {text}" if text else ""
