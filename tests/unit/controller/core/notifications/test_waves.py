"""Tests which notifications the nodes of a large fleet share. `sim/test_shared_notifications.py` has whole fleets."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_controller.core.notifications.notification import Progress
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import IncidentHarness
from vagus_lab.offline.notifications import VerdictFeedHarness, channel

OK, CRITICAL = Severity.OK, Severity.CRITICAL


def fleet_of(**settings):
    nodes = IncidentHarness({f"shop-{name}": (name,) for name in "abcdef"})
    fleet = VerdictFeedHarness(channel(**settings), incident_harness=nodes)
    fleet.notifier.shares_messages = True
    return fleet


def fail(fleet, nodes):
    for node in nodes:
        fleet.set_verdict("liveness", node, "node down", CRITICAL)


def recover(fleet, nodes):
    for node in nodes:
        fleet.set_verdict("liveness", node, "fresh", OK)


def sent(fleet, seconds):
    return [(each.what, each.severity, "".join(each.nodes) or each.cause.target) for each in fleet.run(seconds)]


def three_down(**settings):
    fleet = fleet_of(**settings)
    fail(fleet, "abc")
    assert sent(fleet, 30) == [("began", CRITICAL, "abc")]
    return fleet


@pytest.mark.parametrize("recovery", [True, False])
def test_recovery_of_the_whole_wave_is_one_recovery(recovery):
    fleet = three_down(recovery=recovery)
    recover(fleet, "a")
    assert sent(fleet, 300) == []
    recover(fleet, "bc")
    assert sent(fleet, 300) == [("over", OK, "abc")] * recovery


def test_node_whose_incident_continued_another_outage_gets_a_recovery_that_names_both():
    fleet = three_down()
    record = fleet.notifier._sent.get(fleet.sent[-1].channel, fleet.sent[-1].incident)
    record.faults["liveness:f"], record.inherited = "node down", {"liveness:f"}
    recover(fleet, "abc")
    assert sent(fleet, 300) == [("over", OK, "a"), ("over", OK, "bc")]
    assert "Recovered: f\n" in fleet.sent[-2].text


@pytest.mark.parametrize(("back", "seconds"), [("ab", 300), ("a", 1100)])
def test_partial_recovery_is_an_update_that_stays_critical(back, seconds):
    fleet = three_down()
    recover(fleet, back)
    assert sent(fleet, seconds) == [("update", CRITICAL, back)]


def test_later_nodes_share_a_message_and_then_the_reminders():
    fleet = three_down(repeat_s=600)
    for node in "de":
        fail(fleet, node)
        assert sent(fleet, 20) == []
    assert sent(fleet, 100) == [("began", CRITICAL, "de")]
    assert "5 nodes" in fleet.sent[-1].title
    assert sent(fleet, 600) == [("lasts", CRITICAL, "abcde")]


def test_lone_failure_does_not_wait():
    fleet = fleet_of()
    fail(fleet, "a")
    assert sent(fleet, 20) == [("began", CRITICAL, "a")]


def test_first_message_waits_for_the_nodes_that_are_about_to_follow():
    fleet = fleet_of(wait_s=60)
    fail(fleet, "a")
    fleet.run(20)
    fail(fleet, "bc")
    assert sent(fleet, 100) == [("began", CRITICAL, "abc")]


def test_outage_that_ends_while_it_waits_for_other_nodes_is_still_reported():
    fleet = three_down()
    fail(fleet, "d")
    assert sent(fleet, 30) == []
    recover(fleet, "d")
    assert sent(fleet, 300) == [("over", OK, "d")]


def test_standby_sends_a_shared_message_only_when_it_takes_over():
    fleet = fleet_of()
    fleet.leads = False
    fail(fleet, "abc")
    assert sent(fleet, 30) == []
    fleet.leads = True
    assert sent(fleet, 10) == [("began", CRITICAL, "abc")]


def test_summary_follows_if_a_shared_message_is_replaced_in_the_queue():
    fleet = three_down()
    [shared] = fleet.sent
    fleet.notifier.on_queued([replace(shared, other_incidents=())], [shared], fleet.incident_harness.now)
    assert [(each.what, each.faults) for each in fleet.run(10)] == [("summary", shared.faults)]


def test_no_summary_follows_if_the_replaced_message_has_reached_a_recipient():
    fleet = three_down()
    [shared] = fleet.sent
    arrived = replace(shared, progress=Progress(since=0.0, reached=frozenset({"owner"})))
    fleet.notifier.on_queued([replace(shared, other_incidents=())], [arrived], fleet.incident_harness.now)
    assert fleet.run(10) == []
