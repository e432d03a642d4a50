"""Tests what the owner hears when a whole home, or the controller's own line, goes dark."""

from __future__ import annotations

import pytest

from sim.engine.assessment.homes_harness import HomesHarness
from support import wording
from vagus_controller.models.records import Severity
from vagus_lab.offline.notifications import NOON
from vagus_protocol.messages import Mute

ONE_HOME = {"cloud": "vps", "tokyo": "pi1 pi2 pi3"}
TWO_HOMES = {"cloud": "vps", "tokyo": "pi1 pi2 pi3", "austin": "far"}
SPREAD = {"cloud": "vps", "tokyo": "pi1 pi2", "austin": "pi3 pi4"}
DOUBT = "cannot rule out a fault of the controller's own internet connection"


@pytest.mark.parametrize(("named", "place"), [(True, "site tokyo"), (False, "the home of pi1")])
@pytest.mark.parametrize(
    ("homes", "checks_internet", "has_doubt"),
    [(ONE_HOME, False, True), (ONE_HOME, True, False), (TWO_HOMES, False, False)],
)
def test_dark_home_is_one_alert_that_names_it(homes, checks_internet, has_doubt, named, place):
    fleet = HomesHarness(homes, named=named, checks_internet=checks_internet)
    fleet.offline.add("tokyo")
    [alert] = fleet.run(200)
    assert alert.title == f"[test] critical: {place} is unreachable (3 nodes)"
    assert f"Check the power and internet connection of {place}." in alert.text
    assert (DOUBT in alert.text) == has_doubt
    assert fleet.page.summary.lower().startswith(f"{place} is unreachable")
    fleet.offline.clear()
    [recovery] = fleet.run(60)
    assert recovery.title.endswith(f"{place} is back")


def test_healthy_nodes_fail_over_while_most_of_the_fleet_is_dark():
    fleet = HomesHarness(TWO_HOMES)
    fleet.offline.add("tokyo")
    fleet.run(60)
    fleet.dead.add(("far--vps", "overlay"))
    fleet.run(6)
    assert fleet.engine.failover.intents["far", "vps"].path == "backup"


@pytest.mark.parametrize(
    "homes", [ONE_HOME, SPREAD, {"tokyo": "pi1 pi2 pi3", "cloud": "vps"}, {"tokyo": "pi1 pi2", "austin": "pi3 pi4 vps"}]
)
def test_controller_without_internet_declares_no_node_dead(homes):
    fleet = HomesHarness(homes, etcd=("pi1", "pi3", "vps"), checks_internet=True)
    fleet.offline.add(fleet.own_home)
    [alert] = fleet.run(200)
    assert alert.title == "[test] critical: the controller lost its internet connection"
    assert "broker" not in alert.text
    fleet.offline.clear()
    assert [each.what for each in fleet.run(120)] == ["over"]


def test_controller_says_that_it_cannot_tell_when_several_homes_go_silent():
    fleet = HomesHarness(SPREAD, etcd=("pi1", "pi3", "vps"))
    fleet.offline.add("cloud")
    [alert] = fleet.run(200)
    assert alert.title == f"[test] critical: {wording.SELF_DOUBT}"
    assert "vagus cannot tell" in alert.text
    assert "Check the network of the controller's machine, and then the power and internet" in alert.text


def test_silent_neighbours_of_the_controller_are_dead_only_if_its_own_network_works():
    for checks_internet, title in (
        (False, "the controller lost contact with pi2, pi3"),
        (True, "pi2, pi3, pi4 and pi5 are unreachable"),
    ):
        fleet = HomesHarness({"tokyo": "pi1 pi2 pi3 pi4 pi5"}, checks_internet=checks_internet)
        fleet.off |= {"pi2", "pi3", "pi4", "pi5"}
        [alert] = fleet.run(200)
        assert title in alert.title


def test_majority_behind_a_dead_line_is_out_of_sight_and_not_lost():
    fleet = HomesHarness(ONE_HOME, etcd=("pi1", "pi2", "vps"), checks_internet=True)
    fleet.offline.add("tokyo")
    assert not fleet.run(60)
    [alert] = fleet.run(140)
    assert alert.title == "[test] critical: site tokyo is unreachable (3 nodes), and etcd's majority is out of sight"
    assert "may still have its quorum on pi1 and pi2" in alert.text
    assert not alert.quorum_lost
    assert "etcd's majority is out of sight" in fleet.page.summary
    fleet.offline.clear()
    assert [each.what for each in fleet.run(120)] == ["over"]


def test_router_that_reconnects_in_front_of_the_majority_sends_nothing():
    fleet = HomesHarness(ONE_HOME, etcd=("pi1", "pi2", "vps"))
    fleet.offline.add("tokyo")
    fleet.run(16)
    fleet.offline.clear()
    fleet.run(120)
    assert not fleet.outbox.notifications


def test_quorum_is_lost_at_once_if_one_member_saw_the_other_die():
    fleet = HomesHarness(ONE_HOME, etcd=("pi1", "pi2", "vps"))
    fleet.off.add("pi1")
    fleet.run(20)
    fleet.offline.add("tokyo")
    assert any(each.quorum_lost for each in fleet.run(30))


def test_silent_members_last_report_of_a_dead_member_expires():
    fleet = HomesHarness(ONE_HOME, etcd=("pi1", "pi2", "vps"))
    fleet.off.add("pi1")
    fleet.run(20)
    fleet.offline.add("tokyo")
    fleet.run(30)
    assert "etcd has lost quorum" in fleet.page.summary
    fleet.run(90)
    assert "etcd's majority is out of sight" in fleet.page.summary


def test_quorum_is_lost_at_once_if_two_homes_fail_while_the_controller_is_online():
    fleet = HomesHarness(SPREAD, etcd=("pi1", "pi3", "vps"), checks_internet=True)
    fleet.offline |= {"tokyo", "austin"}
    assert any(each.quorum_lost for each in fleet.run(30))


def test_mute_of_a_site_holds_when_the_controller_restarts_while_its_node_is_off():
    fleet = HomesHarness(TWO_HOMES, etcd=("far", "pi1", "vps"))
    mutes = (Mute(scope="site", target="austin", since=0, until=int(NOON) + 9000, who="owner"),)
    fleet.engine.set_mutes(mutes)
    fleet.off.add("far")
    fleet.run(100)
    fleet.restart_controller()
    fleet.engine.set_mutes(mutes)
    fleet.run(200)
    assert not fleet.outbox.notifications
    node = next(each for each in fleet.page.nodes if each.name == "far")
    assert (node.site, node.report_age_s, node.liveness.severity) == ("austin", 300, Severity.CRITICAL)
    assert fleet.engine.fleet.nodes["far"].runs_etcd


def test_unnamed_home_stays_one_incident_when_the_controller_restarts():
    fleet = HomesHarness(ONE_HOME, named=False)
    fleet.offline.add("tokyo")
    [alert] = fleet.run(120)
    fleet.restart_controller()
    assert not fleet.run(200)
    assert [each.title for each in fleet.page.incidents] == [alert.title.partition(": ")[2]]


def test_change_of_a_node_is_saved_without_waiting_for_a_shutdown():
    fleet = HomesHarness(ONE_HOME)
    saves = fleet.outbox.saves
    fleet.run(60)
    assert fleet.outbox.saves == saves
    fleet.off.add("pi1")
    fleet.run(60)
    assert fleet.outbox.saves == saves + 1
