"""The text of a timeline entry, built from the entry's main row."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Final

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.link.text import CONDITIONS
from vagus_controller.models.labels import node_label, node_labels, scope_label
from vagus_controller.models.phrases import join_and, path_name, sentence
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.views import EventEntry
from vagus_controller.views import timeline_rows

# These replace an agent's own text, which names probe internals in older releases.
_AGENT_MOVES: Final = {"reflex": "{node} moved the traffic on its own", "steering": "{node} updated its route"}
# The words before the reason of a decision. Other actions, such as "failover", are already a plain word.
_ACTIONS: Final = {
    "adopt": "failover:",
    "revert": "move undone:",
    "restart": "restart of tailscaled:",
    "acknowledge": "acknowledged",
    "resolve": "resolved",
    "note": "note on",
    "test": "tested with",
    "sign-out": "signed out:",
    "add node": "adding the node:",
    "remove node": "removed from the fleet:",
}
_PLURAL_CONDITIONS: Final[dict[str, str]] = {
    Condition.DOWN: "are down",
    Condition.DIRECT_BUT_DEAD: "are down",
    Condition.UNKNOWN: "are in an unknown state",
}


def event(row: EventEntry, names: Container[str]) -> str:
    """Describe an event. `names` keep their case."""
    pair, _, path = row.subject.partition("/")
    if row.source == "controller":
        return _leadership(row) if row.kind == "leadership" else timeline_rows.event(row, names)
    if row.kind == "link" and path and row.severity is Severity.OK:
        return f"{path_name(path)} is up"
    if "--" in pair and row.kind in _AGENT_MOVES:
        return _AGENT_MOVES[row.kind].format(node=node_label(row.source))
    return timeline_rows.event(row, names)


def links(rows: Sequence[EventEntry], names: Container[str]) -> str:
    """Describe several paths of one pair that changed together. `names` keep their case."""
    if states := conditions(rows):
        reasons = (timeline_rows.facts_of(row).reason for row in rows if row.severity is not Severity.OK)
        return " ".join(dict.fromkeys(sentence(clause, names) for clause in (states, *reasons)))
    return " ".join(dict.fromkeys(sentence(event(row, names), names) for row in rows))


def _paths(rows: Sequence[EventEntry]) -> str:
    return join_and(sorted(path_name(row.subject.partition("/")[2]) for row in rows))


def conditions(rows: Sequence[EventEntry]) -> str:
    """Describe the state of one pair's paths, such as "the overlay is down". Return "" if a row has no known state."""
    if all(row.severity is Severity.OK for row in rows):
        return f"{_paths(rows)} {'is' if len(rows) == 1 else 'are'} up"
    states = [timeline_rows.facts_of(row).state for row in rows]
    if not all(state in CONDITIONS for state in states):
        return ""
    plural = {_PLURAL_CONDITIONS.get(state) for state in states}
    if len(rows) > 1 and len(plural) == 1 and (shared := plural.pop()):
        return f"{_paths(rows)} {shared}"
    return ", and ".join(
        sorted(f"{_paths([row])} {CONDITIONS[state]}" for row, state in zip(rows, states, strict=True))
    )


def example(text: str, pair: str) -> str:
    """Mark `text` as the description of only one of an entry's pairs."""
    return f"{text} These details are from {' ↔ '.join(node_labels(pair.split('--')))}."


def _leadership(row: EventEntry) -> str:
    name = "the controller" if row.subject == "controller" else f"controller {row.subject}"
    return f"{name} is {'active, and makes the failover decisions' if row.severity is Severity.INFO else 'on standby'}"


def decision(row: LedgerEntry) -> str:
    if row.action == "hold":
        return f"{row.reason}. Traffic did not move"
    if row.action in ("recommend", "refuse"):
        return row.reason
    if row.action == "pause":
        scope, _, target = row.subject.partition(" ")
        place = scope_label(scope, target) if scope == "node" else row.subject
        return f"{row.who} paused automatic moves for {place}. Reason: {row.reason}"
    if row.action == "resume":
        return "automatic moves resumed" if row.who == "vagus" else f"{row.who} resumed automatic moves"
    if row.action == "settings":
        return timeline_rows.settings_change(row.reason, row.facts)
    if row.action in ("accounts", "trial"):
        text = row.reason
    else:
        text = f"{_ACTIONS.get(row.action, f'{row.action}:')} {row.reason}"
    return text if row.outcome in ("", "done") else f"{text}. {sentence(row.outcome, row.subject.split('--'))}"
