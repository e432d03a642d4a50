"""Tests which verdicts are recorded as events."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from vagus_controller.api.stream import ChangeFeed
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.store import Store
from vagus_controller.models.records import Severity
from vagus_controller.models.views import EventEntry, Wanted


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(f"sqlite:///{tmp_path}/vagus.db", 90.0, 1000)
    store.start()
    yield store
    store.stop()


def verdict(state: str, severity: Severity, reason: str = "because") -> Verdict:
    return Verdict("link", "a--b/backup", state, severity, reason, (), 0.0)


def told(store: Store, *verdicts: Verdict) -> list[EventEntry]:
    """Pass the verdicts to an event log in order, and return the stored events, oldest first."""
    event_log = EventLog(store, ChangeFeed())
    for each in verdicts:
        event_log.verdicts([each])
    return store.events(Wanted(100))[::-1]


def test_only_state_changes_and_recoveries_become_events(store: Store) -> None:
    up, down = verdict("up", Severity.OK), verdict("down", Severity.CRITICAL)
    events = told(store, up, up, down, verdict("down", Severity.CRITICAL, "for longer"), up)
    assert [(each.text, each.severity) for each in events] == [
        ("down: because", Severity.CRITICAL),
        ("up: because", Severity.OK),
    ]


def test_first_verdict_of_an_unproven_standby_is_a_warning_event(store: Store) -> None:
    [event] = told(store, verdict("unproven", Severity.WARNING, "no reply ever, because a: the firewall drops it"))
    assert event.severity is Severity.WARNING
    assert event.text == "unproven: no reply ever, because a: the firewall drops it"


def test_obstacle_on_working_path_is_logged_when_it_appears_and_clears(store: Store) -> None:
    up, hindered = verdict("up", Severity.OK), verdict("up", Severity.WARNING, "up, but a: MTU")
    assert [(each.text, each.severity) for each in told(store, up, hindered, hindered, up)] == [
        ("up: up, but a: MTU", Severity.WARNING),
        ("up: because", Severity.OK),
    ]


def test_multiline_event_is_logged_on_one_line_but_stored_unchanged(
    store: Store, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level("INFO", "vagus"):
        EventLog(store, ChangeFeed()).event("pi-1", "agent", "pi-1", "all is well\nvps liveness: node down")
    assert caplog.messages == ["pi-1 agent: all is well vps liveness: node down"]
    assert store.events(Wanted(1))[0].text == "all is well\nvps liveness: node down"
