"""Text for the notifications about a fault that keeps returning."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.machine.schedule_text import suggest_window
from vagus_controller.core.incidents.occurrences import PRESENT
from vagus_controller.core.incidents.report import IncidentChanges, IncidentReport
from vagus_protocol.durations import seconds

ONLY_IF_WORSE: Final = "Repeats are reported only if they are worse or last much longer."
_SLOWDOWN: Final = "This has changed often today. Unless it gets worse, the next change is reported once it has lasted."
MORE_FREQUENT: Final = ", now far more than usual"


def worsening(changes: IncidentChanges) -> str:
    """Return the end of a title that says how a recurring fault has become worse, or ""."""
    return ", this time for longer" if changes.is_longer else MORE_FREQUENT * changes.is_more_frequent


def last_time(view: IncidentReport) -> str:
    when = f"last {seconds(view.absent_s)} ago" if view.absent_s >= 1.0 else "ended just now"
    return f" ({when})" if view.is_between_occurrences else ""


def between(view: IncidentReport, changes: IncidentChanges) -> list[str]:
    """Return the lines of a notification that is sent between two occurrences."""
    last_s = view.occurrences[-1].lasted_s if view.occurrences else 0.0
    # An agent reports some events, such as a kill for lack of memory, for minutes, so their length would mislead.
    length = f", and lasted {seconds(last_s)}" if last_s >= 1.0 and not view.is_about_machine else ""
    last = f" It last occurred {f'{seconds(view.absent_s)} ago' if view.absent_s >= 1.0 else 'just now'}{length}."
    advice = [f"To do: {view.advice}"] if view.advice else []
    # With an `ending`, only a part of the site is back.
    is_gone = last_s and not view.ending
    state = "The fault is gone for now, but keeps coming back." if is_gone else "This keeps happening."
    pace = [_pace(view)] if changes.is_more_frequent else []
    return [*pace, state + last, *advice, f"Note: {ONLY_IF_WORSE}", *filter(None, [suggest_window((), view)])]


def note(view: IncidentReport, changes: IncidentChanges) -> str:
    """Return the note for a notification that is sent during an occurrence, or ""."""
    if not view.recurring or view.repeat is None or view.quorum_lost:
        return ""
    if changes.is_longer:
        earlier = f"The earlier {view.times - 1} times, it usually" if view.times > 2 else "The first time, it"
        return f"{earlier} ended within {seconds(max(view.repeat.shown_s, 1.0))}."
    return f"{_pace(view) if changes.is_more_frequent else 'This keeps coming back.'} {ONLY_IF_WORSE}"


def with_slowdown(text: str) -> str:
    """Add the note that further messages are delayed, above the last line, which refers to the incident."""
    *lines, reference = text.split("\n")
    return "\n".join((*lines, _SLOWDOWN, reference))


def stayed_away(quiet_s: float) -> str:
    return f"The fault has not returned for {seconds(quiet_s)}. vagus cannot tell whether its cause is fixed."


def _pace(view: IncidentReport) -> str:
    latest = view.occurrences[-PRESENT:]
    span_s, down_s = latest[-1].at + latest[-1].lasted_s - latest[0].at, sum(each.lasted_s for each in latest)
    down = f", and lasted {seconds(down_s)} in all" if down_s >= 1.0 else ""
    return f"The last {len(latest)} occurrences came within {seconds(span_s)}{down}."
