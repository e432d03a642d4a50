"""Tests the alert and the repair when a running tailscaled has lost its address, and vagus makes up for it."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.repair_harness import HUNG, OFFLINE, RUNNING, RepairHarness
from vagus_controller.config import HealthRule
from vagus_controller.models.records import Refused
from vagus_protocol.messages import PodNetwork, RestartOutcome, Unprotected, UnprotectedCode

BROKEN = replace(RUNNING, gaps=("address",))
BY_HAND = "systemctl restart tailscaled"
BOUND_FLANNEL = PodNetwork(network="10.42.0.0/16", subnet="10.42.1.0/24", backend="vxlan", risks=("vxlan-bound",))


class BrokenFleet(RepairHarness):
    """Node a has just lost its Tailscale address. `fields` are added to its reports."""

    def __init__(self, *, loses_dns: bool = False, **settings: Any) -> None:
        self.fields: dict[str, Any] = {}
        self.loses_dns = loses_dns
        super().__init__(("a", "b"), **settings)
        self.run(62)
        self.tailscale["a"] = BROKEN

    def more_fields(self, node: str) -> dict[str, Any]:
        has_dns = not (self.loses_dns and self.tailscale[node].gaps)
        return {"unprotected": (), "dns": has_dns, **(self.fields if node == "a" else {})}

    @property
    def kinds(self) -> list[str]:
        return [each.what for each in self.notifications]


@pytest.mark.parametrize("effect", ["none", "no DNS", "dead links"])
def test_repair_sends_one_alert_with_the_plan_and_one_result(effect: str) -> None:
    fleet = BrokenFleet(loses_dns=effect == "no DNS")
    fleet.cut_off = {"a"} if effect == "dead links" else set()
    fleet.run(170)
    assert [view.stuck_tailscaled for view in fleet.outbox.incident_views.values()] == [("a",)]
    fleet.run(250)
    assert (fleet.kinds, fleet.states) == (["began", "over"], ["helped"])
    alert, result = fleet.notifications
    assert alert.text.startswith("To do: vagus will restart tailscaled on a")
    assert "Repair: vagus restarted tailscaled on a" in result.text


@pytest.mark.parametrize(("has_traffic", "orders"), [(None, ["a"]), (True, [])])
def test_monitored_peer_blocks_a_restart_only_while_it_has_traffic(has_traffic: bool | None, orders: list[str]) -> None:
    fleet = RepairHarness(("a", "b", "k"))
    fleet.presence["k"] = {"monitor_only": True}
    fleet.announce()
    fleet.dead |= {("a--k", "backup"), ("b--k", "backup")}
    fleet.more_fields = lambda node: {
        "unprotected": (),
        "links": tuple(replace(link, has_traffic=has_traffic) for link in fleet.links(node)),
    }
    fleet.tailscale["a"] = BROKEN
    fleet.run(200)
    assert fleet.orders == orders


UNSAFE = {
    "no permission": lambda fleet: fleet.set_repair("a", allowed=False),
    "offline": lambda fleet: fleet.tailscale.update(a=replace(OFFLINE, gaps=BROKEN.gaps)),
    "line down": lambda fleet: fleet.set_repair("a", refusal=RestartOutcome.LINE_DOWN),
    "dead backup": lambda fleet: fleet.dead.add(("a--b", "backup")),
    "open session": lambda fleet: fleet.fields.update(
        unprotected=(Unprotected(code=UnprotectedCode.TAILSCALE_SESSION),)
    ),
    "bound flannel": lambda fleet: fleet.fields.update(pods=(BOUND_FLANNEL,)),
    "IPv4 works": lambda fleet: fleet.tailscale.update(a=replace(RUNNING, gaps=("ipv6",))),
}


@pytest.mark.parametrize("change", UNSAFE.values(), ids=UNSAFE)
def test_unsafe_restart_is_left_to_the_owner(change) -> None:
    fleet = BrokenFleet()
    change(fleet)
    fleet.run(200)
    [alert] = [each for each in fleet.notifications if "broken-tailscale" in each.faults.values()]
    assert (fleet.orders, BY_HAND in alert.text) == ([], True)
    with pytest.raises(Refused):
        fleet.engine.restarts.order("a", "ann", "", fleet.now)


@pytest.mark.parametrize("reason", ["ignored", "paused peer", "moves need approval"])
def test_only_an_operator_restarts_it_against_the_settings(reason: str) -> None:
    fleet = BrokenFleet(mode="recommend" if reason == "moves need approval" else "auto")
    if reason == "ignored":
        fleet.engine.reconfigure(replace(fleet.config, health=(HealthRule(name="tailscale-routing"),)))
    elif reason == "paused peer":
        fleet.commands.pause("node", "b", fleet.now, who="ann", reason="", for_s=3600)
    fleet.run(200)
    assert fleet.orders == []
    fleet.engine.restarts.order("a", "ann", "", fleet.now)
    fleet.run(10)
    assert fleet.states == ["helped"]


def test_dropped_plan_is_notified() -> None:
    fleet = BrokenFleet()
    fleet.run(90)
    UNSAFE["line down"](fleet)
    fleet.run(200)
    _, update = fleet.notifications
    assert ("no automatic restart" in update.title, BY_HAND in update.text) == (True, True)


def test_restart_has_not_helped_while_the_address_is_missing() -> None:
    fleet = BrokenFleet()
    fleet.cures = False
    fleet.run(700)
    assert (fleet.kinds, fleet.states) == (["began", "update"], ["did not help"] * 2)
    assert "repair failed" in fleet.notifications[1].title
    assert "routing is still broken" in fleet.notifications[1].text


def test_starting_tailscaled_is_silent_and_a_silent_one_is_no_recovery() -> None:
    fleet = BrokenFleet()
    for status, seconds, kinds in (
        (BROKEN, 30, []),
        (RUNNING, 90, []),
        (BROKEN, 90, ["began"]),
        (HUNG, 200, ["began"]),
    ):
        fleet.tailscale["a"] = status
        fleet.run(seconds)
        assert fleet.kinds == kinds


def test_failed_magicdns_is_reported_without_a_restart_until_a_lookup_works() -> None:
    fleet = BrokenFleet()
    for names_fail, kinds in ((True, ["began"]), (None, ["began"]), (False, ["began", "over"])):
        fleet.tailscale["a"] = replace(RUNNING, names_fail=names_fail)
        fleet.run(200)
        assert (fleet.kinds, fleet.orders) == (kinds, [])
