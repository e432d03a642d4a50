"""Tests how the agent numbers its events, and which changes in its health produce one."""

from __future__ import annotations

import asyncio
import logging

import pytest

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.config import ProbeConfig
from vagus_agent.links.link import LinkMonitor
from vagus_agent.uplink import events
from vagus_agent.uplink.events import EventPublisher, HealthEvents
from vagus_protocol.messages import Etcd, Event, EventKind, System, Unread, Unwritten


@pytest.fixture
def sent() -> list[Event]:
    return []


@pytest.fixture
def publisher(sent: list[Event]) -> EventPublisher:
    return EventPublisher(AGENT_CONFIG, "s", sent.append)


def test_link_events_and_other_events_are_numbered_by_one_counter(publisher: EventPublisher, sent: list[Event]) -> None:
    publisher.publish(EventKind.AGENT, "first")
    publisher.publish_link(LinkMonitor("b", "overlay", 0.2, ProbeConfig(), 0.0, []), [])
    publisher.publish(EventKind.DRIFT, "third", logging.ERROR)
    assert [(event.seq, event.kind, event.warning) for event in sent] == [
        (1, EventKind.AGENT, False),
        (2, EventKind.LINK, False),
        (3, EventKind.DRIFT, True),
    ]
    assert publisher.seq == 3


def test_long_text_is_cut_in_the_event_but_not_in_the_log(
    publisher: EventPublisher, sent: list[Event], caplog: pytest.LogCaptureFixture
) -> None:
    publisher.publish(EventKind.AGENT, "x" * 1500, logging.WARNING)
    assert (len(sent[0].text), len(caplog.messages[0])) == (1000, 1500)


def test_one_event_is_sent_when_reading_a_disk_starts_to_hang_and_one_when_the_hang_ends(
    publisher: EventPublisher, sent: list[Event]
) -> None:
    health = HealthEvents(publisher)
    for cause in ("not-mounted", "hangs", "hangs", "not-mounted", "not-mounted"):
        unread = (Unread(what="/data", cause=cause),)
        health.check_hanging_sources(System(cores=1, load1=0, load5=0, load15=0, uptime_s=1, unread=unread))
    assert [event.warning for event in sent] == [True, False]


def test_write_error_is_published_again_only_if_its_cause_changes(publisher: EventPublisher, sent: list[Event]) -> None:
    health = HealthEvents(publisher)
    for cause in ("", "ENOSPC", "ENOSPC", "EROFS", "", ""):
        health.check_write_errors(Unwritten(what="state.json", cause=cause, since_s=1.0) if cause else None)
    assert [event.warning for event in sent] == [True, True, False]


def test_warning_counts_all_datagrams_rejected_since_the_previous_warning(
    publisher: EventPublisher, sent: list[Event], monkeypatch: pytest.MonkeyPatch
) -> None:
    health = HealthEvents(publisher)
    for now, total in ((0.0, 3), (10.0, 5), (70.0, 9), (200.0, 9)):
        monkeypatch.setattr(events, "monotonic", lambda now=now: now)
        health.check_rejected_datagrams(total)
    assert [event.text.split()[0] for event in sent] == ["3", "6"]


def test_etcd_change_during_shutdown_is_ignored(publisher: EventPublisher, sent: list[Event]) -> None:
    loop = asyncio.new_event_loop()
    loop.close()
    HealthEvents(publisher).on_etcd_change(loop, Etcd(answering=False, age_s=0.0))
    assert sent == []
