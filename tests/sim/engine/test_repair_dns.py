"""Tests what the owner learns when a frozen tailscaled also stops its node's DNS."""

from __future__ import annotations

from math import inf
from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.repair_harness import HUNG, RepairHarness
from vagus_lab.offline.notifications import NOON
from vagus_protocol.messages import RestartOutcome, Service

BY_HAND = "systemctl restart tailscaled"
NO_DNS = "machine:a/dns-failure:dns"


class MagicDnsFleet(RepairHarness):
    """Node a's tailscaled has just frozen. An agent notices 20 s late that its lookups work again."""

    def __init__(self, nodes: tuple[str, ...] = ("a", "b"), *, has_check: bool = False) -> None:
        self.no_dns_until, self.has_check = dict.fromkeys(nodes, -inf), has_check
        super().__init__(nodes)
        self.run(62)
        self.hang("a")

    def more_fields(self, node: str) -> dict[str, Any]:
        if self.tailscale[node] == HUNG:
            self.no_dns_until[node] = max(self.no_dns_until[node], self.now + 20)
        works = self.now > self.no_dns_until[node]
        return {"dns": works, "services": (Service(name="web", ok=works),) * self.has_check}

    @property
    def kinds(self) -> list[str]:
        return [each.what for each in self.notifications]


@pytest.mark.parametrize("situation", ["two nodes", "three nodes", "failing check", "acknowledged", "new controller"])
def test_repaired_freeze_is_one_incident_with_an_alert_and_a_result(situation: str) -> None:
    fleet = MagicDnsFleet(tuple("abc" if situation == "three nodes" else "ab"), has_check=situation == "failing check")
    fleet.run(90)
    [alert] = fleet.notifications
    if situation == "acknowledged":
        fleet.engine.incidents.acknowledge(alert.incident, fleet.now, NOON + fleet.now, who="ann")
    fleet.run(60)
    [incident] = fleet.outbox.incident_views.values()
    assert "dns-failure" in {trouble.state for trouble in incident.troubles}
    if situation == "new controller":
        fleet.restart_controller()
        fleet.run(200)
    fleet.run(240)
    assert (fleet.kinds, fleet.states, len(fleet.outbox.incident_views)) == (["began", "over"], ["helped"], 1)
    assert alert.text.startswith("To do: vagus will restart tailscaled on a")
    assert "vagus restarted tailscaled on a" in fleet.notifications[1].text
    assert not any("sudo" in each.text for each in fleet.notifications)


def test_dns_failure_that_outlasts_the_repair_is_notified() -> None:
    fleet = MagicDnsFleet()
    fleet.no_dns_until["a"] = inf
    fleet.run(400)
    [dns] = [each for each in fleet.notifications if NO_DNS in each.faults]
    assert (dns.what, BY_HAND in dns.text, fleet.states) == ("began", False, ["helped"])
    assert [view.id for view in fleet.outbox.incident_views.values() if view.state == "open"] == [dns.incident]


def test_repair_does_not_hide_the_dns_failure_of_another_node() -> None:
    fleet = MagicDnsFleet()
    fleet.answer_with = None
    fleet.no_dns_until["b"] = inf
    fleet.run(300)
    assert any("DNS lookups fail on b" in each.title for each in fleet.notifications)
    assert not any(BY_HAND in each.text for each in fleet.notifications)


@pytest.mark.parametrize("answer", [RestartOutcome.RESTARTED, RestartOutcome.FAILED, RestartOutcome.LINE_DOWN])
def test_failed_repair_is_notified_with_the_dns_failure(answer: RestartOutcome) -> None:
    fleet = MagicDnsFleet()
    fleet.answer_with, fleet.cures = answer, False
    fleet.run(620)
    assert fleet.kinds == ["began", "update"]
    update = fleet.notifications[1]
    assert "repair failed" in update.title
    assert "DNS lookups fail on a" in update.text
    assert update.text.count(BY_HAND) == 1


def test_dns_failure_is_notified_in_the_same_incident_if_restarts_are_not_allowed() -> None:
    fleet = MagicDnsFleet()
    fleet.set_repair("a", allowed=False)
    fleet.run(300)
    alert, update = fleet.notifications
    assert (update.incident, NO_DNS in update.faults) == (alert.incident, True)
    assert "DNS lookups fail on a" in update.text
    assert [each.text.count(BY_HAND) for each in (alert, update)] == [1, 1]


def test_page_gives_no_manual_advice_for_dns_during_a_repair() -> None:
    fleet, advice = MagicDnsFleet(), set()
    for _ in range(30):
        fleet.run(10)
        troubles = (each for view in fleet.outbox.incident_views.values() for each in view.troubles)
        advice |= {each.advice for each in troubles if each.state == "dns-failure" and not each.over}
    assert {each.split()[0] for each in advice} == {"vagus"}


@pytest.mark.parametrize("allowed", [True, False])
def test_channel_without_a_wait_learns_of_the_plan_before_the_agent_confirms_the_hang(allowed: bool) -> None:
    fleet = RepairHarness()
    fleet.channel = replace(fleet.channel, wait_s=0)
    fleet.restart_controller()
    fleet.run(62)
    fleet.hang("a")
    fleet.set_repair("a", symptom="", allowed=allowed)
    fleet.run(10)
    [alert] = fleet.notifications
    assert (alert.text.startswith("To do: vagus will restart"), BY_HAND in alert.text) == (allowed, not allowed)
