"""Tests that brief outages are shown but not sent, unless they keep coming back."""

from __future__ import annotations

import pytest

from sim.engine.assessment.owner_harness import OwnerHarness, default_channel
from vagus_controller.config import NotifyConfig
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState


@pytest.mark.parametrize("seconds", [16, 60])
def test_etcd_member_that_is_back_within_a_minute_is_shown_but_sends_nothing(seconds):
    fleet = OwnerHarness()
    fleet.run_etcd()
    fleet.run(10)
    fleet.blip("a", seconds)
    assert fleet.page.severity is Severity.CRITICAL
    fleet.run(120)
    assert fleet.notifications == []
    [incident] = fleet.outbox.incident_views.values()
    assert incident.state == "over"
    assert "did not outlast its wait" in incident.not_notified[0]


def test_blip_during_a_known_warning_is_not_sent_as_critical():
    fleet = OwnerHarness()
    fleet.cut("backup", "a--b", "a--c")
    assert len(fleet.collect_notifications(90)) == 1
    fleet.blip("a", 40)
    fleet.run(200)
    assert len(fleet.notifications) == 1


@pytest.mark.parametrize(("gap_s", "minutes"), [(40, 2), (300, 11)])
def test_repeated_blips_send_one_warning_and_do_not_hide_a_long_outage(gap_s, minutes):
    fleet = OwnerHarness()
    for _ in range(5):
        fleet.blip("a", 20)
        fleet.run(gap_s)
    assert [each.title for each in fleet.notifications] == [
        f"[test] warning: a keeps dropping out, 3 times in {minutes} minutes"
    ]
    fleet.off.add("a")
    [alert] = fleet.collect_notifications(90)
    assert "critical: a is unreachable" in alert


def test_machine_that_answers_pings_again_is_not_notified_as_unreachable():
    fleet = OwnerHarness()
    fleet.blip("a", 20)
    fleet.mute.add("a")
    for pinged_s in (10.0, 60.0):
        pinged = {"state": LinkState.DOWN, "proven_s": None, "since_s": 30.0, "pinged_s": pinged_s}
        fleet.link_fields = {(pair, path): pinged for pair in ("a--b", "a--c") for path in ("overlay", "backup")}
        fleet.run(90)
    assert [each.title for each in fleet.notifications] == ["[test] warning: a has a stopped agent"]


def test_wait_for_a_lost_pair_does_not_start_again_when_its_node_becomes_unreachable():
    fleet = OwnerHarness()
    fleet.stop("a")
    fleet.run(130)
    fleet.cut("overlay", "a--b")
    fleet.run(56)
    fleet.off.add("a")
    [alert] = fleet.collect_notifications(30)
    assert "critical: a is unreachable" in alert


def test_pair_that_works_only_for_moments_is_critical():
    fleet = OwnerHarness()
    for _ in range(3):
        fleet.cut("overlay", "a--b")
        fleet.cut("backup", "a--b")
        fleet.run(30)
        fleet.restore_links()
        fleet.run(4)
    assert [each.severity for each in fleet.notifications] == [Severity.CRITICAL]


def test_each_channel_has_its_own_wait_which_survives_a_restart():
    fleet = OwnerHarness(default_channel("log", wait_s=0), default_channel(), default_channel("phone", wait_s=200))
    fleet.off.add("a")
    for seconds, notified in ((20, ["log"]), (70, ["log", "ops"]), (140, ["log", "ops", "phone"])):
        fleet.run(seconds)
        assert [each.channel for each in fleet.notifications] == notified
        fleet.restart()
    fleet.run(20)
    assert fleet.incidents.find(1, fleet.now).not_notified == ()


def test_outage_is_not_reported_from_stale_data_while_the_controller_has_no_broker():
    fleet = OwnerHarness()
    fleet.blip("a", 50)
    fleet.mute.update("abc")
    fleet.engine.on_session(False, "the broker restarts", fleet.now)
    fleet.run(40)
    fleet.mute.clear()
    fleet.connect()
    fleet.run(100)
    assert fleet.notifications == []


@pytest.mark.parametrize(
    ("channels", "reason"),
    [
        ((), "there is no channel"),
        ((default_channel(severities=("critical",)),), "other severities"),
        ((default_channel(quiet=("* 11:00-13:00",)),), "quiet hours"),
        ((default_channel(wait_s=600),), "is notified only of faults that outlast"),
    ],
)
def test_incident_shows_why_it_sent_no_notification(channels, reason):
    fleet = OwnerHarness()
    fleet.configure(notify=NotifyConfig(channel=channels))
    fleet.cut("backup", "a--b")
    assert fleet.collect_notifications(100) == []
    assert reason in fleet.outbox.incident_views[1].not_notified[0]
