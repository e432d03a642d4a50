"""Tests what the owner learns, and what vagus restarts, when tailscaled fails, carries nothing or loses its relay."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.repair_harness import RepairHarness
from vagus_controller.core.incidents.remedy_text import remedy
from vagus_controller.models.records import Refused
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.messages import LinkState, Relay, RestartOutcome, Tailscale, Transport, Units

BY_HAND = "`sudo systemctl restart tailscaled`"
CLOSED = Tailscale(backend_state="", error="tailscaled.sock: connection refused: is tailscaled running?")
NO_INTERFACE = {"obstacles": ("interface-missing",), "obstacle": f"tailscale0 does not exist: run {BY_HAND}"}


class SilentFleet(RepairHarness):
    def __init__(self, nodes: str = "abc", *, is_relayed: bool = False) -> None:
        self.failed: set[str] = set()
        self.is_relayed = is_relayed
        super().__init__(tuple(nodes))
        self.run(62)

    def more_fields(self, node: str) -> dict[str, Any]:
        return {"units": Units(failed=("tailscaled.service",) * (node in self.failed))}

    def _link(self, node: str, peer: str, path: str) -> Any:
        link = super()._link(node, peer, path)
        if path != "overlay":
            return link
        if self.tailscale[node] == CLOSED:
            return replace(link, **NO_INTERFACE)
        if self.is_relayed and link.state is LinkState.UP:
            return replace(link, relay=Relay.DERP, transport=Transport.RELAYED, relayed_by="DERP fra")
        return link if link.state is LinkState.DOWN else replace(link, relay=Relay.DIRECT, transport=Transport.DIRECT)

    def stop(self, node: str) -> None:
        self.tailscale[node] = CLOSED
        self.cut_off.add(node)

    def crash(self, node: str) -> None:
        self.stop(node)
        self.failed.add(node)

    def break_tunnels(self, node: str) -> None:
        self.cut_off.add(node)
        for each in self.nodes if len(self.nodes) == 2 else (node,):
            self.set_repair(each, carries_nothing=True)

    def recover(self, node: str) -> None:
        super().recover(node)
        self.failed.discard(node)
        for each in self.nodes if not self.cut_off else ():
            self.set_repair(each, carries_nothing=False)

    @property
    def texts(self) -> list[str]:
        return [each.text for each in self.notifications]


FAULTS = [
    pytest.param(SilentFleet.crash, "tailscaled has failed on b", id="failed"),
    pytest.param(SilentFleet.break_tunnels, "tailscaled on b passes `tailscale ping`, but carries no", id="no traffic"),
]


@pytest.mark.parametrize(("cause", "diagnosis"), FAULTS)
def test_repair_is_one_incident_with_an_alert_and_a_result(cause, diagnosis: str) -> None:
    fleet = SilentFleet()
    cause(fleet, "b")
    fleet.run(170)
    assert fleet.orders == []
    fleet.run(300)
    alert, result = fleet.texts
    assert alert.startswith("To do: vagus will restart tailscaled on b after 3 min")
    assert diagnosis in alert
    assert "systemctl" not in alert
    assert "vagus restarted tailscaled on b" in result
    assert (fleet.states, len(fleet.outbox.incident_views)) == (["helped"], 1)


@pytest.mark.parametrize(("cause", "diagnosis"), FAULTS)
def test_without_consent_the_owner_gets_the_cause_and_the_command_once(cause, diagnosis: str) -> None:
    fleet = SilentFleet()
    fleet.set_repair("b", allowed=False)
    cause(fleet, "b")
    fleet.run(400)
    assert diagnosis in fleet.texts[0]
    assert fleet.texts[0].count(BY_HAND) == 1
    assert (fleet.orders, len(fleet.outbox.incident_views)) == ([], 1)


class FleetWithSleepingPeer(SilentFleet):
    """Once b is cut off, c has not probed it for two minutes."""

    def _link(self, node: str, peer: str, path: str) -> Any:
        link = super()._link(node, peer, path)
        is_unaware = (node, peer, link.state) == ("c", "b", LinkState.DOWN)
        return replace(link, state=LinkState.UP, asleep=True, proven_s=120.0) if is_unaware else link


def test_reply_from_before_the_outage_does_not_prevent_the_restart() -> None:
    fleet = FleetWithSleepingPeer()
    fleet.break_tunnels("b")
    fleet.run(470)
    assert fleet.texts[0].startswith("To do: vagus will restart tailscaled on b after 3 min")
    assert fleet.states == ["helped"]


def test_alert_does_not_contradict_itself_if_the_node_still_receives_packets() -> None:
    fleet = SilentFleet()
    fleet.break_tunnels("b")
    fleet.set_repair("b", refusal=RestartOutcome.CARRIES_TRAFFIC)
    fleet.run(300)
    [alert] = fleet.texts
    assert "b still receives some packets from the tailnet" in alert
    assert ("still carries traffic" in alert, fleet.orders) == (False, [])


def test_refused_order_does_not_contradict_the_alert() -> None:
    fleet = SilentFleet()
    fleet.answer_with = RestartOutcome.CARRIES_TRAFFIC
    fleet.break_tunnels("b")
    fleet.run(470)
    assert "the node refused, because b still receives some packets" in fleet.texts[-1]
    assert "still carries traffic" not in str(fleet.texts)


def test_owner_is_not_asked_to_restart_a_tailscaled_that_vagus_is_restarting() -> None:
    fleet = SilentFleet()
    fleet.cures = False
    fleet.break_tunnels("b")
    fleet.run(200)
    fleet.set_repair("b", carries_nothing=False)
    fleet.stop("b")
    fleet.run(40)
    assert fleet.states == ["restarted"]
    assert BY_HAND not in str(fleet.texts)


def test_unit_that_keeps_failing_is_started_twice() -> None:
    fleet = SilentFleet("ab")
    fleet.cures = False
    fleet.crash("b")
    fleet.run(1200)
    assert fleet.orders == ["b", "b"]
    assert any("vagus has given up" in text for text in fleet.texts)


def test_failed_unit_that_the_node_does_not_start_is_not_called_stopped() -> None:
    fleet = SilentFleet()
    fleet.crash("b")
    fleet.set_repair("b", refusal=RestartOutcome.UNIT_STOPPED)
    fleet.run(300)
    with pytest.raises(Refused) as refusal:
        fleet.engine.restarts.order("b", "ann", "", fleet.now)
    assert fleet.orders == []
    assert "tailscaled has failed on b" in fleet.texts[0]
    assert "was stopped" not in f"{fleet.texts} {refusal.value}"


def test_stopped_unit_stays_stopped_and_its_alert_has_the_command_once() -> None:
    fleet = SilentFleet()
    fleet.stop("b")
    fleet.set_repair("b", refusal=RestartOutcome.UNIT_STOPPED)
    fleet.run(400)
    [alert] = fleet.texts
    assert (fleet.orders, alert.count(BY_HAND)) == ([], 1)
    assert "Survival" not in alert


@pytest.mark.parametrize("nodes", ["ab", "abc"])
def test_pages_give_the_command_for_a_stopped_tailscaled_once(nodes: str) -> None:
    fleet = SilentFleet(nodes)
    fleet.stop("b")
    fleet.set_repair("b", refusal=RestartOutcome.UNIT_STOPPED)
    fleet.run(90)
    view = EngineSnapshot(fleet.engine, fleet.now).full_view()
    [incident] = fleet.engine.incidents.tracker.reports(fleet.now)
    for advice in (view.faults[0].advice, view.pairs[0].summary.advice, remedy(incident)):
        assert advice.count(BY_HAND) == 1


def test_pair_and_fault_agree_on_a_tailscaled_that_carries_nothing() -> None:
    fleet = SilentFleet()
    fleet.break_tunnels("b")
    fleet.run(90)
    view = EngineSnapshot(fleet.engine, fleet.now).full_view()
    for advice in (view.faults[0].advice, view.pairs[0].summary.advice):
        assert "vagus will restart tailscaled on b" in advice


def test_restart_that_brings_no_traffic_is_not_repeated_until_traffic_has_returned(monkeypatch) -> None:
    monkeypatch.setattr("vagus_controller.core.repair.restarts.WINDOW_S", 600.0)
    fleet = SilentFleet()
    fleet.cures = False
    fleet.break_tunnels("b")
    fleet.run(400)
    assert "the last restart did not help" in fleet.texts[-1]
    fleet.restart_controller()
    fleet.run(1000)
    assert (fleet.orders, fleet.states) == (["b"], [])
    fleet.recover("b")
    fleet.run(10)
    fleet.break_tunnels("b")
    fleet.run(200)
    assert fleet.orders == ["b", "b"]


def test_fleet_of_two_tries_each_end_once() -> None:
    fleet = SilentFleet("ab")
    fleet.cures = False
    fleet.break_tunnels("b")
    fleet.run(1200)
    assert fleet.orders == ["a", "b"]


@pytest.mark.parametrize("cause", ["access rules", "whole fleet"])
def test_silence_without_evidence_against_one_node_restarts_nothing(cause: str) -> None:
    fleet = SilentFleet()
    if cause == "access rules":
        # The agent's ping inside the tunnel still passes, so it reports no symptom.
        fleet.cut_off.add("b")
    else:
        for node in fleet.nodes:
            fleet.break_tunnels(node)
    fleet.run(400)
    assert fleet.orders == []
    assert fleet.texts
    assert "will restart" not in str(fleet.texts)


@pytest.mark.parametrize("history", ["always relayed", "direct", "direct at first"])
def test_relay_is_named_only_for_a_pair_that_has_always_used_it(history: str) -> None:
    fleet = SilentFleet("ab", is_relayed=history == "always relayed")
    fleet.is_relayed = history != "direct"
    fleet.run(4)
    fleet.cut_off.add("b")
    fleet.run(400)
    assert ("nothing arrives through DERP fra" in fleet.texts[-1]) == (history == "always relayed")
    assert "restart" not in str(fleet.texts)
    assert fleet.orders == []
