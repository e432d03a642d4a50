"""Text for the notifications about a fault that keeps returning."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.models.durations import seconds

ONLY_IF_WORSE: Final = "Repeats are reported only if they are worse or last much longer."
LONGER: Final = ", this time for longer"


def between(view: IncidentReport) -> list[str]:
    """Return the lines of a notification that is sent between two occurrences."""
    last_s = view.occurrences[-1].lasted_s if view.occurrences else 0.0
    # A machine's fault ends only after its check has been clear for a while, so its length would mislead.
    length = f" The last time, it lasted {seconds(last_s)}." * (last_s >= 1.0 and not view.is_about_machine)
    advice = [f"To do: {view.advice}"] * bool(view.advice)
    state = "The fault is gone for now, but keeps coming back." if last_s else "This keeps happening."
    return [state + length, *advice, f"Note: {ONLY_IF_WORSE}"]


def note(view: IncidentReport, *, is_longer: bool) -> str:
    """Return the note for a notification that is sent during an occurrence, or ""."""
    if not view.recurring or view.repeat is None or view.quorum_lost:
        return ""
    if is_longer:
        earlier = f"The earlier {view.times - 1} times, it usually" if view.times > 2 else "The first time, it"
        return f"{earlier} ended within {seconds(max(view.repeat.usual_s, 1.0))}."
    return f"This keeps coming back. {ONLY_IF_WORSE}"


def stayed_away(view: IncidentReport) -> str:
    return f"The fault has not returned for {seconds(view.idle_s)}."
