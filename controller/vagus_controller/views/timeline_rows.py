"""Puts the codes in a stored event or decision into words.

The stored text stays as it is, because programs read it. Its wording is therefore chosen each time that a row is read,
which also covers the rows of older releases.
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final, get_args

from msgspec.structs import asdict, replace

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.link.text import CONDITIONS
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine.fault import IGNORED
from vagus_controller.core.detect.machine.label_text import SUBJECT_LABELS
from vagus_controller.core.detect.verdict import VerdictKind
from vagus_controller.models import verdict_event
from vagus_controller.models.history import DecisionView, EventView
from vagus_controller.models.phrases import path_name, sentence
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.views import EventEntry, TimelineEntry
from vagus_protocol.metrics import LIMITS, SENSORS

_LIVENESS: Final[dict[str, str]] = {
    LivenessState.LATE: "is late with its report",
    LivenessState.OFFLINE: "is not reporting",
    LivenessState.CUT_OFF: "is not reporting",
    LivenessState.UNKNOWN: "is not reporting",
    LivenessState.DOWN: "is unreachable",
}
_LOAD: Final = {"spike": "load spike", "normal": "the load is normal again", "unknown": "the load is unknown"}
# The values of tailscaled's BackendState.
_TAILSCALE_STATES: Final = {
    "NoState": "is starting",
    "Starting": "is starting",
    "Running": "is running",
    "Stopped": "is stopped",
    "NeedsLogin": "is logged out",
    "NeedsMachineAuth": "is waiting for the approval of this device",
    "InUseOtherUser": "is in use by another user",
}
# The fields of a notification channel.
CHANNEL_FIELDS: Final = {
    "url": "URL",
    "severities": "severities",
    "kinds": "causes",
    "sites": "sites",
    "quiet": "quiet hours",
    "quiet_severities": "severities during quiet hours",
    "wait_s": "wait",
    "repeat_s": "reminders",
    "recovery": "notice of recovery",
}
_LIMITS: Final = {limit.key: limit for limit in LIMITS}
_SENSOR_NAMES: Final = {sensor.key: sensor.name for sensor in SENSORS}

_STATE_CODE: Final = re.compile(r"[a-z]+(?:-[a-z]+)*")
_TAILSCALE_STATE: Final = re.compile(r"tailscale: backend is (\w+)")
_ETCD_TERM: Final = re.compile(r"etcd: term (\d+), leader (\w+)")
_THRESHOLDS: Final = re.compile(r"(thresholds .+ (?:set|changed): )(.+)")
_THRESHOLD: Final = re.compile(r"(\w+) (removed|\d+(?:\.\d+)?)")
_CHANNEL: Final = re.compile(r"(notification channel \S+ changed: )(.+)")
_RULE_SET: Final = re.compile(r"(\S+) (ignored|required) for (.+)")
_RULE_REMOVED: Final = re.compile(r"rule about (\S+) removed for (.+)")


def event_view(row: EventEntry) -> EventView:
    names = (row.source, *row.subject.partition("/")[0].split("--"))
    return replace(EventView(**asdict(row)), severity=severity(row), summary=event(row, names))


def decision_view(row: LedgerEntry) -> DecisionView:
    summary = settings_change(row.reason) if row.action == "settings" else row.reason
    return replace(DecisionView(**asdict(row)), summary=summary)


def with_summaries(entry: TimelineEntry) -> TimelineEntry:
    return replace(entry, events=tuple(map(event_view, entry.events)), ledger=tuple(map(decision_view, entry.ledger)))


def severity(row: EventEntry) -> Severity:
    """Return the event's severity. Agents mark every change of Tailscale's state as a warning, even a recovery."""
    found = _TAILSCALE_STATE.match(row.text) if row.kind == "tailscale" else None
    return Severity.OK if found and found[1] == "Running" else row.severity


def event(row: EventEntry, names: Container[str]) -> str:
    """Return the event's text with readable labels in place of its codes. `names` are never capitalized."""
    if row.source == "controller":
        return _verdict(row, names) if row.kind in get_args(VerdictKind) else row.text
    if row.kind == "tailscale":
        return _TAILSCALE_STATE.sub(_tailscale_state, row.text, count=1).replace("tailscale: ", "Tailscale: ", 1)
    if row.kind == "etcd":
        return _ETCD_TERM.sub(_etcd_term, row.text, count=1)
    return row.text


def _tailscale_state(found: re.Match[str]) -> str:
    state = _TAILSCALE_STATES.get(found[1], f"reports the state `{found[1]}`")
    return f"Tailscale {state}"


def _etcd_term(found: re.Match[str]) -> str:
    leader = "no leader" if found[2] == "none" else f"the leader `{found[2]}`"
    return f"etcd has {leader} in term {found[1]}"


def _verdict(row: EventEntry, names: Container[str]) -> str:
    state, reason = verdict_event.decode(row.text)
    if not reason:
        return row.text
    if row.kind == "link":
        if state not in CONDITIONS:
            return row.text
        heading = f"{path_name(row.subject.partition('/')[2])} {CONDITIONS[state]}"
        is_healthy = state == Condition.UP and row.severity is Severity.OK
        return heading if is_healthy else f"{heading}. {sentence(reason, names)}"
    if row.kind == "liveness":
        if state == LivenessState.FRESH:
            return f"{row.subject} reports on time"
        if state in _LIVENESS:
            return f"{row.subject} {_LIVENESS[state]}. {sentence(reason, names)}"
    if row.kind == "load":
        return f"{_LOAD[state]}: {reason}" if state in _LOAD else row.text
    if (row.kind, state) == ("machine", IGNORED):
        return f"now ignored: {reason}"
    # The reasons of all other verdicts already name the state.
    return reason if _STATE_CODE.fullmatch(state) else row.text


def settings_change(text: str) -> str:
    """Return the description of a change of the settings, with labels and units in place of keys."""
    if found := _THRESHOLDS.fullmatch(text):
        return found[1] + _THRESHOLD.sub(_threshold, found[2])
    if found := _CHANNEL.fullmatch(text):
        return found[1] + ", ".join(CHANNEL_FIELDS.get(key, f"`{key}`") for key in found[2].split(", "))
    if found := _RULE_SET.fullmatch(text):
        return f"{_subject(found[1])} is now {found[2]} for {found[3]}"
    if found := _RULE_REMOVED.fullmatch(text):
        return f"the rule about {_subject(found[1])} was removed for {found[2]}"
    return text


def _subject(name: str) -> str:
    return SUBJECT_LABELS.get(name, f"`{name}`")


def _threshold(found: re.Match[str]) -> str:
    key, value = found.groups()
    if (limit := _LIMITS.get(key)) is None:
        return f"`{key}` {value}"
    # A sensor's name is its title in lower case, which would misspell NVMe.
    name = SUBJECT_LABELS[sensor] if (sensor := _SENSOR_NAMES.get(key)) else limit.name
    amount = value if value == "removed" else f"{float(value) * limit.factor:g} {limit.symbol}"
    return f"{name} {amount}".rstrip()
