"""The text of the event that records a changed verdict."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.link.text import CONDITIONS
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.phrases import path_name
from vagus_controller.models.records import Severity

_LIVENESS: Final[dict[str, str]] = {
    LivenessState.LATE: "is late with its report",
    LivenessState.OFFLINE: "is not reporting",
    LivenessState.CUT_OFF: "is not reporting",
    LivenessState.UNKNOWN: "is not reporting",
    LivenessState.DOWN: "is unreachable",
}


def describe(verdict: Verdict) -> str:
    match verdict.kind, verdict.state:
        case "controller" | "quorum", _:
            # These reasons already name the state.
            return verdict.reason
        case "link", state if state in CONDITIONS:
            return _link(verdict)
        case "liveness", LivenessState.FRESH:
            return f"{verdict.subject} reports on time"
        case "liveness", state if state in _LIVENESS:
            return f"{verdict.subject} {_LIVENESS[state]}: {verdict.reason}"
        case "load", "spike":
            return f"load spike: {verdict.reason}"
    return f"{verdict.state}: {verdict.reason}"


def _link(verdict: Verdict) -> str:
    """Describe a link. The reason is left out if it would only repeat that the link is up or down."""
    state = f"{path_name(verdict.subject.partition('/')[2])} {CONDITIONS[verdict.state]}"
    is_up = verdict.state == Condition.UP and verdict.severity is Severity.OK
    is_unexplained_outage = verdict.state == Condition.DOWN and not verdict.facts.remedy
    return state if is_up or is_unexplained_outage else f"{state}: {verdict.reason}"
