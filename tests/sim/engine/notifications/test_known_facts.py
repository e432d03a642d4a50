"""Tests that notifications and the headline say what the controller knows, and no more."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, NODES
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.config import QualityConfig
from vagus_controller.core.detect.verdict import QuorumFacts
from vagus_controller.core.engine import TICK_S
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FaultView
from vagus_controller.views.faults import find_faults
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON, VerdictFeedHarness, channel, notification_kinds
from vagus_protocol.messages import (
    Card,
    Etcd,
    FirewallRule,
    Link,
    LinkState,
    Member,
    Tunnel,
    Unprotected,
    UnprotectedCode,
)
from vagus_protocol.signing import node_key, seal_card

LAN = ("192.168.30.0/24",)
BLOCKED = Unprotected(
    code=UnprotectedCode.FORWARDING_BLOCKED,
    networks=LAN,
    path="backup",
    rule=FirewallRule(table="ip filter", chain="FORWARD"),
)
# A tenth of the packets in each direction.
HEAVY_LOSS = 0.19


class Fleet(PagingHarness):
    """Three nodes that confirm every move. `fields` maps a (pair, path) to link fields that both ends report."""

    def __init__(self, **failover: Any) -> None:
        self.fields: dict[tuple[str, str], dict[str, Any]] = {}
        super().__init__(**failover)

    def links(self, node: str) -> tuple[Link, ...]:
        return tuple(
            replace(link, rtt_s=0.02, **self.fields.get(("--".join(sorted((node, link.peer))), link.path), {}))
            for link in super().links(node)
        )

    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds / TICK_S)):
            super().run(TICK_S)
            self.answer()

    def lose(self, share: float, *pairs: str) -> None:
        for pair in pairs:
            self.fields[pair, "overlay"] = {"state": LinkState.DEGRADED, "loss_10s": share, "loss_60s": share}

    def publish_endpoint(self, node: str, endpoint: str) -> None:
        tunnels = {"backup": Tunnel(key="A" * 43 + "=", endpoint=endpoint)}
        member = Member(name=node, addresses=("10.99.0.9",), paths={"backup": ()}, tunnels=tunnels)
        card = seal_card(Card(v=1, fleet="test", member=member), node_key(KEY, node))
        self.receive(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node), card=card))

    @property
    def fault(self) -> FaultView:
        return find_faults(self.engine, self.now)[0]


# --- traffic that a move cuts ---


@pytest.mark.parametrize("finding", [BLOCKED, Unprotected(code=UnprotectedCode.FORWARDING_OFF, networks=LAN)])
def test_failover_that_cuts_a_forwarded_lan_is_critical(finding: Unprotected) -> None:
    fleet = Fleet()
    fleet.extra["c"] = {"unprotected": (finding,)}
    fleet.cut("overlay", "a--c", "b--c")
    [message] = fleet.collect_notifications(10)
    assert (fleet.notifications[0].severity, fleet.fault.severity) == (Severity.CRITICAL, Severity.CRITICAL)
    for text in (message, f"{fleet.fault.text} {fleet.fault.advice}"):
        assert "Forwarded traffic of 192.168.30.0/24 is lost, because" in text
        assert "Run `sudo vagus-agent doctor` on c" in text
        assert "not urgent" not in text


def test_incident_gets_worse_when_the_cut_is_found_after_the_failover() -> None:
    fleet = Fleet()
    fleet.cut("overlay", "a--c", "b--c")
    [first] = fleet.collect_notifications(10)
    assert "This is not urgent" in first
    assert fleet.fault.advice.startswith("This is not urgent")
    fleet.extra["c"] = {"unprotected": (BLOCKED,)}
    [second] = fleet.collect_notifications(10)
    assert second.startswith("[test] worse, now critical: ")


@pytest.mark.parametrize(
    "findings", [None, (Unprotected(code=UnprotectedCode.FORWARDING_UNCHECKED),), (replace(BLOCKED, path="third"),)]
)
def test_failover_that_may_have_cut_traffic_is_not_called_harmless(findings: tuple[Unprotected, ...] | None) -> None:
    fleet = Fleet()
    fleet.extra["c"] = {"unprotected": findings}
    fleet.cut("overlay", "a--c", "b--c")
    [message] = fleet.collect_notifications(10)
    assert message.startswith("[test] warning: ")
    assert "not urgent" not in message + fleet.fault.advice


# --- etcd ---


def etcd_fleet() -> Fleet:
    fleet = Fleet()
    for node in NODES:
        others = (other for other in NODES if other != node)
        fleet.extra[node] = {"etcd": build.member(node, *others, cluster_id="original")}
    fleet.run(5)
    return fleet


@pytest.mark.parametrize(
    ("cluster", "phrase"),
    [("restored", "belongs to another cluster"), ("original", "a different etcd member runs on c")],
)
def test_headline_does_not_call_a_restored_etcd_member_silent(cluster: str, phrase: str) -> None:
    fleet = etcd_fleet()
    fleet.extra["c"] = {"etcd": build.member("c", cluster_id=cluster, member_id="id-new", applied_index=1)}
    fleet.run(5)
    assert phrase in fleet.fault.text
    assert "does not answer" not in fleet.fault.text
    assert "etcd is running" not in fleet.fault.advice
    assert fleet.fault.label == "Check etcd"


def test_headline_does_not_call_an_unmonitored_etcd_member_silent() -> None:
    fleet = Fleet()
    for node in NODES:
        others = (other for other in (*NODES, "d") if other != node)
        fleet.extra[node] = {"etcd": build.member(node, *others, alarms=("NOSPACE",))}
    fleet.run(90)
    assert fleet.fault.text.endswith("No agent monitors the etcd member d")


# --- a closed WireGuard port ---


def test_backup_outage_of_the_fleet_names_the_public_node_and_its_port() -> None:
    fleet = Fleet()
    fleet.publish_endpoint("c", "203.0.113.7:51820")
    fleet.cut("backup")
    [message] = fleet.collect_notifications(10)
    assert "UDP port 51820 is open on c" in message
    assert "UDP port 51820 is open on c" in fleet.fault.advice


@pytest.mark.parametrize("pairs", [("a--c",), ("a--b", "a--c")])
def test_port_is_not_blamed_while_another_node_reaches_it(pairs: tuple[str, ...]) -> None:
    fleet = Fleet()
    fleet.publish_endpoint("c", "203.0.113.7:51820")
    fleet.cut("backup", *pairs)
    [message] = fleet.collect_notifications(10)
    assert "On a, run" in message
    assert "51820" not in message + fleet.fault.advice


def test_diagnosis_that_arrives_after_the_first_notification_is_sent_once() -> None:
    fleet = Fleet()
    fleet.cut("backup", "a--c")
    fleet.run(10)
    diagnosis = {"obstacle": "relay c does not answer; open UDP port 51820", "obstacles": ("relay-silent",)}
    fleet.fields["a--c", "backup"] = diagnosis
    [update] = fleet.collect_notifications(35)
    assert "open UDP port 51820" in update
    fleet.fields.clear()
    fleet.run(2)
    fleet.fields["a--c", "backup"] = diagnosis
    fleet.run(35)
    assert notification_kinds(fleet.notifications) == ["began", "update"]


# --- packet loss ---


@pytest.mark.parametrize(("heavy_loss", "loss"), [(0.0, HEAVY_LOSS), (0.1, 0.08)])
def test_move_that_waits_for_approval_is_notified_with_the_command(heavy_loss: float, loss: float) -> None:
    fleet = Fleet(quality=QualityConfig(heavy_loss=heavy_loss))
    fleet.lose(loss, "a--c", "b--c")
    *_, update = fleet.collect_notifications(75)
    assert "a ↔ c, b ↔ c does not move until you approve it" in update
    assert "`sudo vagusctl approve a--c`" in update
    assert fleet.assignment("a", "c").path == "overlay"
    assert notification_kinds(fleet.notifications) == ["began", "update"]


def test_heavy_loss_moves_every_affected_pair_without_approval() -> None:
    fleet = Fleet()
    fleet.lose(HEAVY_LOSS, "a--c", "b--c")
    fleet.run(60)
    assert [fleet.assignment(node, "c").path for node in "ab"] == ["backup", "backup"]
    assert not fleet.entries("recommend")


def test_heavy_loss_still_needs_approval_if_all_moves_do() -> None:
    fleet = Fleet(mode="recommend")
    fleet.lose(HEAVY_LOSS, "a--c")
    fleet.run(40)
    assert fleet.engine.failover.recommended() == [("a", "c")]


# --- labels and ages ---


def test_new_loss_at_the_same_severity_is_not_called_a_rise_in_severity() -> None:
    harness = VerdictFeedHarness()
    harness.set_verdict("quorum", "test", "at-risk", facts=QuorumFacts())
    harness.run(60)
    harness.set_verdict("quorum", "test", "at-risk", facts=QuorumFacts(oom_killed=("tokyo-1",)))
    [notification] = harness.run(60)
    assert notification.title.startswith("[harbour] new problem, still warning: ")


def test_reminder_states_the_present_age_of_the_incident() -> None:
    harness = VerdictFeedHarness(channel(repeat_s=600))
    harness.set_verdict("liveness", "tokyo-1", "node down", Severity.CRITICAL)
    _, reminder = harness.run(700)
    assert "Open for 10 min" in reminder.text


def test_outage_keeps_its_age_across_a_crash_of_the_controller() -> None:
    fleet = Fleet()
    fleet.mute.add("c")
    began = fleet.now
    for path in build.PATHS:
        fleet.cut(path, "a--c", "b--c")
    fleet.run(60)
    saved = fleet.outbox.incident_state
    fleet.now += 600
    fleet.start(fleet.engine.dump_state(fleet.now), "s2")
    assert not fleet.engine.incidents.restore(saved, fleet.now)
    fleet.run(40)
    [incident] = fleet.incidents.open(fleet.now)
    node = EngineSnapshot(fleet.engine, fleet.now, at=NOON + fleet.now).node("c")
    ages = [incident.duration_s, incident.lasted_s, fleet.fault.since_s, node.liveness.since_s]
    assert ages == [pytest.approx(fleet.now - began, abs=15)] * 4


@pytest.mark.parametrize(("stopped", "has_running_member"), [("ab", True), ("abc", False)])
def test_advice_to_leave_etcd_members_running_needs_a_running_one(stopped: str, has_running_member: bool) -> None:
    fleet = Fleet()
    fleet.extra = {node: {"etcd": build.member(node, *set(NODES) - {node})} for node in NODES}
    fleet.run(30)
    for node, fields in fleet.extra.items():
        leaderless = replace(fields["etcd"], leader_id="", read_s=None, read_error="timed out")
        fields["etcd"] = Etcd(answering=False, absence="gone", fault="refused") if node in stopped else leaderless
    [alert] = fleet.collect_notifications(90)
    assert "lost quorum" in alert
    assert ["Do not restart" in text for text in (alert, fleet.fault.advice)] == [has_running_member] * 2
