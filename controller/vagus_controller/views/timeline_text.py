"""The text of a timeline entry, built from the entry's main row."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from vagus_controller.core import engine_text
from vagus_controller.core.detect.link.text import CONDITIONS
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.quorum.text import STATES
from vagus_controller.models.phrases import path_name, sentence
from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import EventEntry

# These replace an agent's own text, which names probe internals in older releases.
_AGENT_MOVES: Final = {"reflex": "{node} moved the traffic on its own", "steering": "{node} updated its route"}
_QUORUM_STATES: Final = (*STATES, "healthy")
_LIVENESS: Final[dict[str, str]] = {
    LivenessState.FRESH: "is reporting",
    LivenessState.LATE: "is late",
    LivenessState.OFFLINE: "is not reporting",
    LivenessState.CUT_OFF: "is not reporting",
    LivenessState.UNKNOWN: "is not reporting",
    LivenessState.DOWN: "is unreachable",
}
_ACTIONS: Final = {"adopt": "failover", "revert": "move undone"}


def event(row: EventEntry, nodes: Container[str]) -> str:
    if row.source != "controller":
        return _agent_event(row)
    if row.kind == "leadership":
        leads = row.text.startswith(engine_text.LEADS)
        name = "the controller" if row.subject == "controller" else row.subject
        return f"{name} is {'now the leader' if leads else 'on standby'}"
    # A verdict is stored as "STATE: REASON", where STATE is a code.
    state, _, reason = row.text.partition(": ")
    if row.kind == "controller" or (row.kind == "quorum" and state in _QUORUM_STATES):
        # These reasons already name the state.
        return reason or row.text
    heading = _verdict_heading(row, state)
    return f"{heading}. {sentence(reason, nodes)}" if heading and reason else row.text


def _verdict_heading(row: EventEntry, state: str) -> str:
    """Return a clause for the state code of a verdict, or "" if there is none."""
    if row.kind == "link" and state in CONDITIONS:
        return f"{path_name(row.subject.partition('/')[2])} {CONDITIONS[state]}"
    if row.kind == "liveness" and state in _LIVENESS:
        return f"{row.subject} {_LIVENESS[state]}"
    return ""


def _agent_event(row: EventEntry) -> str:
    pair, _, path = row.subject.partition("/")
    if row.kind == "link" and path and row.text.startswith(f"{path} to "):
        # An agent writes "PATH to PEER is STATE: EVIDENCE".
        return f"{row.source} reported that {row.text.partition(': ')[0].replace(path, path_name(path), 1)}"
    if "--" in pair and row.kind in _AGENT_MOVES:
        return _AGENT_MOVES[row.kind].format(node=row.source)
    return row.text


def decision(row: LedgerEntry) -> str:
    if row.action in ("hold", "recommend", "refuse"):
        return row.reason
    if row.action == "pause":
        return f"{row.who} paused automatic moves for {row.subject} ({row.reason})"
    if row.action == "resume":
        return "automatic moves resumed" if row.who == "vagus" else f"{row.who} resumed automatic moves"
    text = f"{_ACTIONS.get(row.action, row.action)}: {row.reason}"
    return text if row.outcome in ("", "done") else f"{text}. {sentence(row.outcome, row.subject.split('--'))}"
