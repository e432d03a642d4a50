"""Tests what the owner is told when the controller's own line or network fails, or only seems to."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.assessment.homes_harness import HomesHarness
from vagus_controller.core.fleet.line import LineTest
from vagus_protocol.messages import Kubernetes, Service, Tailscale

HOME = {"tokyo": "pi1 pi2 pi3 pi4"}
WITH_VPS = {"tokyo": "pi1 pi2 pi3", "cloud": "vps"}
MEMBERS = ("pi1", "pi2", "pi3")
NO_LINE = "site tokyo lost its internet connection"


class LineHarness(HomesHarness):
    """`failing` holds any of "dns", "tailscale", "servers" and "election". `changes` alters the reports of a node."""

    def __init__(self, homes, *, servers=1, **options):
        self.servers, self.failing, self.changes, self.tests = servers, set(), {}, []
        self.health = ()
        super().__init__(homes, **options)

    def run(self, seconds):
        sent = []
        for _ in range(seconds // 4):
            sent += super().run(4)
            if self.servers and self.engine.liveness.contact.wants_internet_check:
                self.tests.append(self.now)
                self.engine.fleet.line.on_test(LineTest("servers" not in self.failing, self.now, self.servers, None))
        return sent

    def _publish(self, node, leaf, message):
        if leaf == "report":
            tailscale = Tailscale(backend_state="Running", offline="tailscale" in self.failing, health=self.health)
            message = replace(message, dns="dns" not in self.failing, tailscale=tailscale, **self.changes.get(node, {}))
            if message.etcd and "election" in self.failing:
                etcd = replace(message.etcd, read_s=None, read_error="timed out", leader_id="", reads_failing_s=100.0)
                message = replace(message, etcd=etcd)
        super()._publish(node, leaf, message)

    def lose_lan(self, seconds):
        self.off, self.failing = {"pi2", "pi3", "pi4"}, {"servers", "dns", "tailscale"}
        sent = self.run(seconds)
        self.off, self.failing = set(), set()
        return sent


def _titles(sent):
    return [each.title.partition(": ")[2] for each in sent]


@pytest.mark.parametrize(
    ("failing", "servers", "at_first", "after_six_minutes"),
    [
        ("servers dns tailscale", 1, True, True),
        ("dns tailscale", 0, True, True),
        # The only server may be at home, behind a public name.
        ("dns tailscale", 1, True, True),
        ("dns tailscale", 2, False, False),
        ("servers", 1, False, False),
        ("dns", 1, False, False),
        ("tailscale", 1, False, False),
        # The third witness may not have noticed yet.
        ("servers dns", 1, True, False),
        ("servers tailscale", 1, True, False),
        ("servers", 2, True, False),
    ],
)
def test_line_is_down_only_if_two_witnesses_fail_and_nothing_disproves_it(
    failing, servers, at_first, after_six_minutes
):
    fleet = LineHarness({"tokyo": "pi1 pi2"}, servers=servers)
    fleet.failing = set(failing.split())
    fleet.engine.fleet.line.suspect(fleet.now)
    fleet.run(20)
    assert fleet.engine.fleet.line.is_down is at_first
    fleet.run(340)
    assert fleet.engine.fleet.line.is_down is after_six_minutes


def test_report_from_another_home_shows_that_the_line_works():
    fleet = LineHarness(WITH_VPS)
    fleet.failing = {"servers", "dns", "tailscale"}
    assert _titles(fleet.run(150)) == ["DNS lookups fail on pi1"]


def test_line_is_tested_only_while_a_fault_could_be_its_own():
    fleet = LineHarness(HOME)
    nas = Service(name="nas", ok=False, failure="timeout", address="192.168.1.20")
    fleet.changes["pi2"] = {"services": (nas,)}
    fleet.run(60)
    assert fleet.tests == []
    fleet.changes["pi2"] = {"services": (replace(nas, address="203.0.113.9"),)}
    fleet.run(150)
    assert len(fleet.tests) == 3


def test_new_warning_from_tailscale_causes_one_test():
    fleet = LineHarness(HOME)
    fleet.health = ("Tailscale could not connect to the 'Tokyo' relay server.",)
    fleet.run(150)
    assert len(fleet.tests) == 1


def test_dns_that_stays_broken_after_the_line_is_reported():
    fleet = LineHarness(HOME)
    fleet.failing = {"servers", "dns", "tailscale"}
    assert _titles(fleet.run(300)) == [NO_LINE]
    fleet.failing = {"dns"}
    assert _titles(fleet.run(200)) == ["the internet connection is back", "DNS lookups fail on pi1"]


def test_node_that_dies_while_the_line_is_down_is_reported():
    fleet = LineHarness(HOME)
    fleet.failing = {"servers", "dns", "tailscale"}
    fleet.run(100)
    fleet.off.add("pi4")
    assert _titles(fleet.run(100)) == ["pi4 is unreachable"]


def test_node_that_died_long_ago_does_not_turn_a_dead_line_into_lost_contact():
    fleet = LineHarness(WITH_VPS)
    fleet.off.add("vps")
    fleet.run(400)
    fleet.failing = {"servers", "dns", "tailscale"}
    assert _titles(fleet.run(100)) == [NO_LINE]


def test_node_behind_the_dead_line_joins_its_incident_when_cached_names_delay_the_evidence():
    fleet = LineHarness(WITH_VPS)
    fleet.offline, fleet.failing = {"tokyo"}, {"servers"}
    [first] = fleet.run(120)
    fleet.failing.add("tailscale")
    sent = fleet.run(120)
    assert "the controller lost its internet connection" in sent[-1].title
    fleet.offline, fleet.failing = set(), set()
    sent += fleet.run(120)
    assert {each.incident for each in sent} == {first.incident}
    assert sent[-1].what == "over"


def test_election_after_the_lan_is_back_belongs_to_the_outage():
    fleet = LineHarness(HOME, etcd=MEMBERS)
    [alert] = fleet.lose_lan(120)
    assert alert.title.endswith("the controller on pi1 lost its local network")
    fleet.failing = {"election"}
    assert not fleet.run(20)
    fleet.failing = set()
    assert [(each.incident, each.what) for each in fleet.run(120)] == [(alert.incident, "over")]


def test_quorum_that_does_not_return_with_the_lan_is_reported():
    fleet = LineHarness(HOME, etcd=MEMBERS)
    fleet.lose_lan(120)
    fleet.failing = {"election"}
    assert any(each.quorum_lost for each in fleet.run(60))


def test_quorum_that_is_lost_in_sight_just_after_the_lan_is_back_is_sent_at_once():
    fleet = LineHarness(HOME, etcd=MEMBERS)
    fleet.lose_lan(120)
    fleet.run(10)
    fleet.failing = {"election"}
    assert any(each.quorum_lost for each in fleet.run(15))


def test_node_that_does_not_return_with_the_lan_is_reported():
    fleet = LineHarness(HOME, etcd=MEMBERS)
    fleet.lose_lan(120)
    fleet.off = {"pi4"}
    assert "pi4 is unreachable" in _titles(fleet.run(130))


def test_kubernetes_api_that_the_controllers_node_could_not_reach_belongs_to_the_outage():
    fleet = LineHarness(HOME, etcd=MEMBERS)
    fleet.changes["pi1"] = {"kubernetes": Kubernetes(error="the API server does not answer")}
    [alert] = fleet.lose_lan(400)
    assert any(each.state == "kubernetes-api-failure" for each in fleet.engine.machines.verdicts("pi1"))
    fleet.changes["pi1"] = {"kubernetes": Kubernetes()}
    assert [(each.incident, each.what) for each in fleet.run(200)] == [(alert.incident, "over")]
