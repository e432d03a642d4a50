"""Tests that a harmless load spike that recurs with the same cause is one incident, notified once."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_controller.core.detect.verdict import LoadFacts
from vagus_controller.models.records import Severity
from vagus_lab.offline.notifications import VerdictFeedHarness, channel, notification_kinds

DAY = 86_400.0
BACKUP = LoadFacts(load=9.0, kinds=("io", "process"), takers=("restic",))
NOTIFIED = ["began", "over"]


def spike(
    feed: VerdictFeedHarness,
    facts: LoadFacts = BACKUP,
    duration_s: float = 900.0,
    nodes: tuple[str, ...] = ("tokyo-1",),
    idle_s: float = DAY,
) -> list[str]:
    before = len(feed.sent)
    for node in nodes:
        feed.set_verdict("load", node, "spike", facts=facts)
        feed.run(20)
    feed.run(duration_s)
    for node in nodes:
        feed.set_verdict("load", node, "normal", Severity.OK)
        feed.run(60)
    feed.incident_harness.fleet_harness.advance(idle_s)
    return notification_kinds(feed.sent[before:])


@pytest.mark.slow
def test_nightly_backup_spike_is_notified_once_across_restarts() -> None:
    feed = VerdictFeedHarness()
    assert spike(feed) == NOTIFIED
    for night in range(40):
        feed.restart()
        assert spike(feed, duration_s=600 + 20 * night) == []
        incident = feed.incident_harness.incidents.find(night + 2, feed.incident_harness.now)
        assert abs(incident.duration_s - (620 + 20 * night)) <= 10


@pytest.mark.parametrize(
    ("subsiding", "advice"),
    [
        ([True], "The load has dropped. If it rises again, reduce the work on tokyo-1."),
        ([True, False], "Reduce the load on tokyo-1."),
    ],
)
def test_first_warning_has_the_advice_for_the_present_load(subsiding: list[bool], advice: str) -> None:
    feed = VerdictFeedHarness()
    for is_subsiding in subsiding:
        feed.set_verdict("load", "tokyo-1", "spike", facts=replace(BACKUP, subsiding=is_subsiding))
        feed.run(1)
    feed.run(20)
    [warning] = feed.sent
    assert f"To do: {advice}" in warning.text


def test_routine_spike_is_news_once_when_it_becomes_much_more_frequent() -> None:
    feed = VerdictFeedHarness()
    assert [kind for _ in range(4) for kind in spike(feed, duration_s=10)] == NOTIFIED
    assert [kind for _ in range(16) for kind in spike(feed, duration_s=10, idle_s=600)] == NOTIFIED


def test_repeated_cpu_steal_is_notified_once_whichever_process_is_busiest() -> None:
    feed = VerdictFeedHarness()
    for index in range(12):
        facts = LoadFacts(load=6.0, kinds=("steal", "process"), takers=(f"job-{index}",))
        spike(feed, facts, duration_s=(10, 600, 60)[index % 3], idle_s=(120, 7200)[index % 2])
    assert notification_kinds(feed.sent) == NOTIFIED


def test_recurring_fleet_wide_spike_is_notified_once_in_any_order() -> None:
    feed = VerdictFeedHarness()
    assert spike(feed, nodes=feed.incident_harness.names)
    assert spike(feed, nodes=feed.incident_harness.names[::-1]) == []
    assert spike(feed, nodes=feed.incident_harness.names[:2]) == []


@pytest.mark.parametrize(
    "facts",
    [
        LoadFacts(load=9.0, kinds=("io", "process"), takers=("xmrig",)),
        LoadFacts(load=9.0, kinds=("memory", "process"), takers=("restic",)),
        LoadFacts(load=9.0, kinds=("cpu",)),
    ],
)
def test_spike_with_a_different_cause_is_notified(facts: LoadFacts) -> None:
    feed = VerdictFeedHarness()
    spike(feed)
    assert spike(feed, facts) == NOTIFIED
    assert spike(feed) == []


def test_recurring_spike_is_notified_again_if_its_node_duration_or_timing_is_unusual() -> None:
    feed = VerdictFeedHarness()
    spike(feed)
    assert spike(feed, nodes=("berlin-1",)) == NOTIFIED
    assert spike(feed, duration_s=3600, idle_s=60 * DAY) == NOTIFIED
    assert spike(feed) == NOTIFIED


def test_a_spike_that_harms_a_link_is_notified_each_time() -> None:
    feed, link = VerdictFeedHarness(), "berlin-1--tokyo-1/overlay"
    spike(feed)
    for _ in range(2):
        feed.set_verdict("load", "tokyo-1", "spike", facts=BACKUP)
        assert feed.run(60) == []
        feed.set_verdict("link", link, "overloaded")
        assert notification_kinds(feed.run(60)) in (["began"], ["back"])
        feed.set_verdict("link", link, "up", Severity.OK)
        assert spike(feed, duration_s=20) == ["over"]
    assert spike(feed) == []


def test_spike_hidden_by_quiet_hours_is_notified_when_it_recurs() -> None:
    feed = VerdictFeedHarness(channel(quiet=("* 11:00-13:00",)))
    assert spike(feed, idle_s=7200) == []
    assert spike(feed) == NOTIFIED


def test_spike_without_an_identified_cause_does_not_silence_later_ones() -> None:
    feed, unidentified = VerdictFeedHarness(), LoadFacts(load=9.0, kinds=("cpu",))
    assert [spike(feed, unidentified, idle_s=4 * DAY) for _ in range(3)] == [NOTIFIED] * 3
    assert not any("Repeats are reported" in notification.text for notification in feed.sent)
