"""Tests which verdicts (the detected state of a node, a link or the quorum) are recorded as events."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from vagus_controller.api.stream import ChangeFeed
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity
from vagus_controller.models.views import EventEntry, HistoryQuery


@pytest.fixture
def store(tmp_path: Path) -> Iterator[HistoryStore]:
    store = HistoryStore(f"sqlite:///{tmp_path}/vagus.db", 90.0, 1000)
    store.start()
    yield store
    store.stop()


def verdict(state: str, severity: Severity, reason: str = "because") -> Verdict:
    return Verdict("link", LinkId(("a", "b"), "backup"), state, severity, reason, (), 0.0)


def log_verdicts(store: HistoryStore, *verdicts: Verdict) -> list[EventEntry]:
    """Pass the verdicts to an event log in order, and return the stored events, oldest first."""
    event_log = EventLog(store, ChangeFeed().publish)
    for item in verdicts:
        event_log.verdicts([item])
    return store.events(HistoryQuery(100))[::-1]


def test_event_is_recorded_only_when_a_state_changes(store: HistoryStore) -> None:
    up, down = verdict("up", Severity.OK), verdict("down", Severity.CRITICAL)
    events = log_verdicts(store, up, up, down, verdict("down", Severity.CRITICAL, "for longer"), up)
    assert [(event.text, event.severity) for event in events] == [
        ("down: because", Severity.CRITICAL),
        ("up: because", Severity.OK),
    ]


def test_backup_that_has_never_worked_is_logged_as_a_warning(store: HistoryStore) -> None:
    [event] = log_verdicts(
        store, verdict("unproven", Severity.WARNING, "no reply ever, because a: the firewall drops it")
    )
    assert event.severity is Severity.WARNING
    assert event.text == "unproven: no reply ever, because a: the firewall drops it"


def test_warning_about_a_working_path_is_logged_when_it_appears_and_clears(store: HistoryStore) -> None:
    up, hindered = verdict("up", Severity.OK), verdict("up", Severity.WARNING, "up, but a: MTU")
    assert [(event.text, event.severity) for event in log_verdicts(store, up, hindered, hindered, up)] == [
        ("up: up, but a: MTU", Severity.WARNING),
        ("up: because", Severity.OK),
    ]


def test_multiline_event_is_logged_on_one_line_but_stored_unchanged(
    store: HistoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level("INFO", "vagus"):
        EventLog(store, ChangeFeed().publish).event("pi-1", "agent", "pi-1", "all is well\nvps liveness: node down")
    assert caplog.messages == ["pi-1 agent: all is well vps liveness: node down"]
    assert store.events(HistoryQuery(1))[0].text == "all is well\nvps liveness: node down"
