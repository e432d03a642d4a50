"""Puts the codes in a stored event or decision into words.

The stored text stays as it is, because programs read it. The words for people are made from the row's facts each
time that it is read. `legacy_rows` supplies the facts of older rows.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from msgspec.structs import asdict, replace

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.link.text import CONDITIONS
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine.fault import IGNORED
from vagus_controller.core.detect.machine.label_text import SUBJECT_LABELS
from vagus_controller.core.detect.machine.text import subject_label
from vagus_controller.core.detect.machine.variants import parse_rule
from vagus_controller.models.history import DecisionView, EventView
from vagus_controller.models.phrases import path_name, sentence
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.row_facts import EventFacts, SettingsFacts
from vagus_controller.models.views import EventEntry, TimelineEntry
from vagus_controller.views import legacy_rows
from vagus_faults.check_names import CHECK_PREFIX
from vagus_protocol.messages import EventDetails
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


def facts_of(row: EventEntry) -> EventFacts:
    return row.facts or legacy_rows.event_facts(row)


def event_view(row: EventEntry) -> EventView:
    names = (row.source, *row.subject.partition("/")[0].split("--"))
    return replace(EventView(**asdict(row)), severity=severity(row), summary=event(row, names))


def decision_view(row: LedgerEntry) -> DecisionView:
    summary = settings_change(row.reason, row.facts) if row.action == "settings" else row.reason
    return replace(DecisionView(**asdict(row)), summary=summary)


def with_summaries(entry: TimelineEntry) -> TimelineEntry:
    return replace(entry, events=tuple(map(event_view, entry.events)), ledger=tuple(map(decision_view, entry.ledger)))


def severity(row: EventEntry) -> Severity:
    """Return the event's severity. Agents mark every change of Tailscale's state as a warning, even a recovery."""
    details = facts_of(row).details
    is_running = details is not None and details.tailscale_state == "Running" and not details.tailscale_error
    return Severity.OK if is_running else row.severity


def event(row: EventEntry, names: Container[str]) -> str:
    """Return the event's text with readable labels in place of its codes. `names` are never capitalized."""
    facts = facts_of(row)
    if facts.details is not None and (state := _reported_state(facts.details)):
        return f"{state} ({facts.age_s:.0f} s ago)" if facts.age_s >= 1 else state
    return _verdict(row, facts.state, facts.reason, names) if facts.reason else row.text


def _reported_state(details: EventDetails) -> str:
    if details.tailscale_error:
        return f"Tailscale: {details.tailscale_error}"
    if state := details.tailscale_state:
        return f"Tailscale {_TAILSCALE_STATES.get(state, f'reports the state `{state}`')}"
    if details.etcd_term is not None:
        leader = f"the leader `{details.etcd_leader}`" if details.etcd_leader else "no leader"
        return f"etcd has {leader} in term {details.etcd_term}"
    return ""


def _verdict(row: EventEntry, state: str, reason: str, names: Container[str]) -> str:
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
    if (row.kind, state, row.severity) == ("controller", "connected", Severity.WARNING):
        return f"the internet connection is down: {reason}"
    # The reasons of all other verdicts already name the state.
    return reason


def settings_change(text: str, facts: SettingsFacts | None = None) -> str:
    """Return the description of a change of the settings, with labels and units in place of keys."""
    facts = facts or legacy_rows.settings_facts(text)
    match facts.table, facts.change:
        case "thresholds", change:
            limits = ", ".join(_threshold(key, value) for key, value in facts.limits.items())
            return f"thresholds for {facts.place} {change}: {limits}"
        case "channel", change:
            fields = ", ".join(CHANNEL_FIELDS.get(key, f"`{key}`") for key in facts.fields)
            return f"notification channel {facts.name} {change}: {fields}"
        case "health", "removed":
            return f"the rule about {_subject(facts.name)} was removed for {facts.place}"
        case "health", change:
            return f"{_subject(facts.name)} is now {change} for {facts.place}"
    return text


def _subject(name: str) -> str:
    variant, subject = parse_rule(name)
    if variant and subject.startswith(CHECK_PREFIX):
        return f'the fault "{variant}" of {subject_label(subject)}'
    return subject_label(name) or f"`{name}`"


def _threshold(key: str, value: float | None) -> str:
    if (limit := _LIMITS.get(key)) is None:
        return f"`{key}` removed" if value is None else f"`{key}` {value:g}"
    # A sensor's name is its title in lower case, which would misspell NVMe.
    name = SUBJECT_LABELS[sensor] if (sensor := _SENSOR_NAMES.get(key)) else limit.name
    amount = "removed" if value is None else f"{value * limit.factor:g} {limit.symbol}"
    return f"{name} {amount}".rstrip()
