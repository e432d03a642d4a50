"""Tests when a node may go down. a1, b1 and c1 run etcd, and vps relays the backup of c1."""

from __future__ import annotations

import pytest

from sim.engine.survival.survival_harness import RELAYED, SITES, SurvivalHarness
from vagus_controller.core.commands import Commands
from vagus_controller.core.survival.reboot_gate import RebootGate
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd

STOPPED = Etcd(answering=False, absence="gone", fault="refused")


def ask(fleet, node):
    view = fleet.may_reboot(node)
    return view.answer, *(reason.code for reason in view.reasons)


def with_members(*members):
    fleet = SurvivalHarness()
    fleet.members = members
    fleet.nodes = {name: fleet.node(name) for name in SITES}
    return fleet.run()


def test_every_node_of_a_healthy_fleet_may_reboot():
    fleet = SurvivalHarness().run()
    views = {node: fleet.may_reboot(node) for node in SITES}
    assert {(view.answer, view.reasons, view.not_ready) for view in views.values()} == {("yes", (), "")}
    assert [node for node, view in views.items() if view.notes] == ["vps"]


@pytest.mark.parametrize(
    "etcd",
    [STOPPED, Etcd(answering=False, absence="never", fault="refused"), build.member("b1", "a1", "c1", leader_id="")],
    ids=["stopped", "not started yet", "without a leader"],
)
def test_member_must_stay_while_another_does_not_work(etcd):
    fleet = SurvivalHarness().run()
    fleet.reports["b1"] = {"etcd": etcd}
    fleet.run(4)
    assert ask(fleet, "a1") == ("no", "quorum-lost")
    assert "b1" in fleet.may_reboot("a1").reasons[0].text
    assert ask(fleet, "a2") == ask(fleet, "b1") == ("yes",)
    assert fleet.may_reboot("b1").not_ready


def test_worker_must_stay_while_the_quorum_is_lost():
    fleet = SurvivalHarness().run()
    fleet.reports |= {"b1": {"etcd": STOPPED}, "c1": {"etcd": STOPPED}}
    assert ask(fleet.run(4), "a2") == ("no", "quorum-lost")


def test_member_that_has_just_died_does_not_count():
    fleet = SurvivalHarness().run()
    fleet.power_off("b1")
    assert ask(fleet, "a1")[0] != "yes"


def test_report_counts_only_if_etcd_was_queried_after_the_question():
    fleet = SurvivalHarness().run()
    fleet.reports["b1"] = {"etcd": build.member("b1", "a1", "c1", age_s=3.0)}
    gate = RebootGate(fleet.engine, "a1", fleet.now)
    assert [gate.answer(fleet.run(2).now).answer for _ in range(2)] == ["unknown", "yes"]


def test_stopped_agent_hides_its_member():
    fleet = SurvivalHarness().run()
    fleet.silent.add("b1")
    fleet._deliver("b1", "presence", build.goodbye("b1"))
    fleet.run(2)
    assert ask(fleet, "a1") == ("unknown", "quorum-unknown")
    assert ask(fleet, "b1") == ("unknown", "node-unseen")
    assert ask(fleet, "vps") == ("unknown", "relay-unknown")


def test_five_members_can_spare_a_second_one():
    fleet = with_members(*SITES)
    fleet.power_off("b1")
    assert ask(fleet, "a1") == ("yes",)


@pytest.mark.parametrize("members", [(), ("a1",), ("a1", "b1")])
def test_small_etcd_can_spare_no_member(members):
    fleet = with_members(*members)
    assert ask(fleet, "a1") == (("no", "too-few-members") if members else ("yes",))
    assert ask(fleet, "a2") == ("yes",)


def test_controller_that_has_just_started_or_lost_its_broker_cannot_tell():
    fleet = SurvivalHarness()
    assert ask(fleet, "a2") == ("unknown", "blind")
    fleet.run().engine.on_session(False, "lost", fleet.now)
    assert ask(fleet, "a2") == ("unknown", "blind")


def test_relay_must_stay_while_a_pair_has_no_other_path():
    fleet = SurvivalHarness().run()
    fleet.cut("overlay", "a2--c1")
    assert ask(fleet.run(), "vps") == ("no", "relay-in-use")


def test_relay_must_stay_while_it_carries_traffic_that_could_move():
    fleet = SurvivalHarness().run()
    Commands(fleet.engine).switchover(RELAYED[1], "backup", fleet.now, who="owner", reason="")
    assert ask(fleet, "vps") == ("no", "relay-in-use")


def test_node_that_kubernetes_does_not_show_as_ready_is_not_up_yet():
    fleet = SurvivalHarness()
    fleet.nodes["a2"] = fleet.node("a2", ready=None)
    assert "Ready" in fleet.run().may_reboot("a2").not_ready
