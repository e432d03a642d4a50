"""Text for the notifications about a machine's faults and its checks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.machine.schedule_text import suggest_window
from vagus_controller.core.detect.subject import NodeFault, parse_key_name
from vagus_controller.core.detect.verdict import awaiting_restart
from vagus_controller.core.incidents.report import IncidentChanges, IncidentReport
from vagus_controller.core.notifications.repeats_text import ONLY_IF_WORSE, last_time
from vagus_controller.models.phrases import count, join_limited, printable
from vagus_controller.models.records import TroubleView
from vagus_faults.check_names import CHECK_PREFIX, check_name
from vagus_faults.check_results import FAILING_CHECK, UNKNOWN_JOB, FailingCheck
from vagus_faults.specs.memory import OUT_OF_MEMORY
from vagus_protocol.durations import seconds
from vagus_protocol.messages import CheckFailure
from vagus_protocol.phrases import join_names

# A summary gives details and advice for this many faults, and only names the others.
_MAX_DETAILED: Final = 4


def describe(view: IncidentReport, changes: IncidentChanges, url: str, note: str = "") -> str:
    """Return the body of a notification about an open incident."""
    first, *others = _ongoing(view)
    ended = (each for _, each in map(parse_key_name, changes.recovered) if isinstance(each, NodeFault))
    ended_titles = (check_label(each.name) or fault_text.title_of(each.family, each.node, each.name) for each in ended)
    is_repairing = any(awaiting_restart(each.facts) for each in view.faults.values())
    lines = [
        _labelled("Repair", " ".join(f"{each.text} {each.advice}".rstrip() for each in changes.restarts)),
        _labelled("To do", first.advice) * is_repairing,
        first.detail,
        _labelled("Recovered", join_limited(ended_titles)),
        *(_line(other) for other in others if _is_detailed(other)),
        _labelled("Probably as a result", _effects(others, first.title)),
        _labelled("To do", first.advice) * (not is_repairing),
        _labelled("If this is expected", _how_to_ignore(view, first)),
        _labelled("Note", note),
        suggest_window(_faults(view), view),
        f"Began {seconds(first.since_s)} ago.",
        f"{url}/incidents/{view.id}" if url else f"Incident {view.id}",
    ]
    return "\n".join(filter(None, lines))


def summarise(views: Sequence[IncidentReport], url: str, *, is_over: bool) -> tuple[str, str]:
    """Return the end of the title, and the body, of one notification about several incidents of the same node."""
    likewise = _likewise(views)
    lines = ["These faults are gone for now, but keep coming back."] if views[0].is_between_occurrences else []
    for view in views[:_MAX_DETAILED]:
        if is_over or not (ongoing := _ongoing(view)):
            lines.append(f"- {view.ending if is_over and view.ending else view.title + last_time(view)}.")
        else:
            effects = _labelled(" Probably as a result", _effects(ongoing[1:], ongoing[0].title))
            lines.append(_line(ongoing[0]) + effects)
    rest = (
        check_label(trouble.name) or printable(trouble.name)
        if trouble.state == views[0].cause.state
        else trouble.title or trouble.reason
        for view in views[_MAX_DETAILED:]
        for trouble in view.troubles
        if is_over or not trouble.over
    )
    causes = [(view, each) for view in views for each in _ongoing(view)[:1] if not is_over]
    lines += [
        _labelled("Also", ", ".join(rest)),
        "You can ignore a harmless fault on the node's page." if any(_how_to_ignore(*each) for each in causes) else "",
        _labelled("Note", ONLY_IF_WORSE * (views[0].recurring and not is_over)),
        suggest_window(_faults(views[0]), views[0]),
        # A node's window covers all of its services, but each check needs its own.
        *(suggest_window(_faults(view), view) for view in views[1:] if view.cause.state == FAILING_CHECK),
        f"The first began {seconds(max(each.since_s for _, each in causes))} ago." if causes else "",
        url and f"{url}/" + (f"nodes/{views[0].cause.target}" if views[0].cause.state != FAILING_CHECK else ""),
    ]
    names = fault_text.short_names(each.name for view in views[1:] for each in view.troubles[:1])
    return likewise or f", and {count(len(views) - 1, 'more fault')}{names}", "\n".join(filter(None, lines))


def check_label(subject: str) -> str:
    """Return the present name of the check that a fault is about, or "" for any other fault."""
    return printable(check_name(subject.removeprefix(CHECK_PREFIX))) if subject.startswith(CHECK_PREFIX) else ""


def _likewise(views: Sequence[IncidentReport]) -> str:
    """Continue the title "X is down" or "X is up again" of the first incident. Return "" if not all say just that."""
    if not all(map(_is_down_or_up, views)):
        return ""
    is_over = not views[0].faults
    names = [check_label(each.name) for view in views[1:] for each in view.troubles if is_over or not each.over]
    return f", and so {'is' if len(names) == 1 else 'are'} {join_names(sorted(names, key=str.casefold))}"


def _is_down_or_up(view: IncidentReport) -> bool:
    if view.recurring or view.state == "resolved" or not view.recovered:
        return False
    checks = (each.facts for each in _faults(view) if isinstance(each.facts, FailingCheck))
    has_other_title = any(
        each.failure in (CheckFailure.CHANGED_CERTIFICATE, UNKNOWN_JOB) or each.note.passes_second for each in checks
    )
    return not has_other_title and all(each.state == FAILING_CHECK for each in view.troubles)


def _faults(view: IncidentReport) -> list[MachineFault]:
    return [each.facts for each in view.faults.values() if isinstance(each.facts, MachineFault)]


def _how_to_ignore(view: IncidentReport, trouble: TroubleView) -> str:
    same = (fault for fault in _faults(view) if (fault.spec.code, fault.subject) == (trouble.state, trouble.name))
    return next(map(fault_text.how_to_ignore, same), "")


def _ongoing(view: IncidentReport) -> list[TroubleView]:
    return [trouble for trouble in view.troubles if not trouble.over]


def _is_detailed(fault: TroubleView) -> bool:
    return fault.is_cause or fault.state == OUT_OF_MEMORY


def _line(fault: TroubleView) -> str:
    return " ".join(filter(None, (f"- {fault.title}.", fault.detail, fault.advice)))


def _effects(troubles: Iterable[TroubleView], cause: str) -> str:
    """Checks that fail together share the title of their `cause`."""
    titles = [trouble.title or trouble.reason for trouble in troubles if not _is_detailed(trouble)]
    titles = [title for title in dict.fromkeys(titles) if title != cause]
    return f"{join_limited(titles, 8)}." if titles else ""


def _labelled(label: str, text: str) -> str:
    return f"{label}: {text}" if text else ""
