"""What playbooks make of Tailscale's and the controller's answers."""

from __future__ import annotations

import base64
from ipaddress import ip_network
from typing import Any

import pytest

import wording
from unit.inventory_samples import KNOWN, SHIPPED, example, sound
from vagus_agent.cluster.plan import EVERYTHING
from vagus_agent.config import Cluster
from vagus_agent.core.tailscale import is_tailscales
from vagus_inventory import calm, fleet, reload, settings, tailscale

RUNNING = {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32", "10.99.0.1/32"]}}
GOOD = {"AdvertiseRoutes": ["10.99.0.1/32"], "RouteAll": True, "NetfilterMode": 2}
OWN = ["10.99.0.1/32"]
NOTHING: dict[str, list[str]] = {"set": [], "missing": [], "person": []}


def test_nothing_is_said_of_a_tailscale_that_does_all() -> None:
    assert tailscale.judge(GOOD, RUNNING, OWN, []) == NOTHING


def test_what_others_advertise_stays_when_ours_is_added() -> None:
    told = tailscale.judge(GOOD | {"AdvertiseRoutes": ["192.168.1.0/24"]}, RUNNING, OWN, ["192.168.30.0/24"])
    assert told["set"] == ["--advertise-routes=192.168.1.0/24,10.99.0.1/32,192.168.30.0/24"]
    assert "approve 10.99.0.1/32, 192.168.30.0/24" in told["person"][0]


def test_routes_of_others_must_be_accepted() -> None:
    assert tailscale.judge(GOOD | {"RouteAll": False}, RUNNING, OWN, [])["set"] == ["--accept-routes=true"]


def test_what_is_not_approved_is_a_persons_to_do() -> None:
    told = tailscale.judge(GOOD, {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32"]}}, OWN, [])
    assert told["set"] == []
    assert told["person"][0].startswith("approve 10.99.0.1/32: in the admin console under Machines")
    assert "headscale" in told["person"][0]


def test_headscale_keeps_what_is_approved_already() -> None:
    """Its command replaces the whole list."""
    prefs = GOOD | {"AdvertiseRoutes": ["192.168.1.0/24", "172.16.0.0/12", "10.99.0.1/32"]}
    status = {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32", "192.168.1.0/24"]}}
    [told] = tailscale.judge(prefs, status, OWN, [])["person"]
    assert told.startswith("approve 10.99.0.1/32: ")
    assert "--routes 192.168.1.0/24,10.99.0.1/32`" in told


def test_a_fleet_on_tailscales_own_addresses_needs_nothing_of_it() -> None:
    prefs, own = GOOD | {"RouteAll": False}, ["100.64.0.1/32"]
    assert tailscale.judge(prefs, RUNNING, own, [], ["100.64.0.2"], True) == NOTHING
    assert tailscale.judge(prefs, RUNNING, own, [], ["192.168.30.0/24"], True)["set"] == ["--accept-routes=true"]


def test_another_machines_tailscale_address_is_refused() -> None:
    [wrong] = tailscale.judge(GOOD, RUNNING, ["100.64.0.9/32"], [])["wrong"]
    assert "100.64.0.9/32 is not this node's Tailscale address, which is 100.64.0.1" in wrong


def test_tailscales_firewall_is_named_and_its_mode_never_changed() -> None:
    told = tailscale.judge(GOOD, RUNNING, ["100.64.0.1/32"], [])
    assert told["set"] == []
    assert "vagus_cluster_manage" in told["person"][0]
    lifted = {"BackendState": "Running", "Self": {"CapMap": {"disable-linux-cgnat-drop-rule": None}}}
    assert tailscale.judge(GOOD, lifted, ["100.64.0.1/32"], []) == NOTHING
    assert tailscale.judge(GOOD | {"NetfilterMode": 1}, RUNNING, ["100.64.0.1/32"], []) == NOTHING


def test_the_shipped_inventory_keeps_tailscales_addresses_and_others_change_nothing_unasked() -> None:
    shipped, problems = fleet.read(*example(SHIPPED), KNOWN)
    assert problems + settings.mistakes(shipped) == []
    for node in shipped.nodes:
        assert all(is_tailscales(ip_network(address)) for address in node.addresses)
        assert Cluster(**settings.agent(shipped, node)["cluster"]) == EVERYTHING
    assert "cluster" not in settings.agent(sound(), sound().nodes[0])


@pytest.mark.parametrize(
    ("state", "told"),
    [
        ("NeedsLogin", "Tailscale is not logged in: tailscale up"),
        ("Stopped", "Tailscale is stopped: tailscale up"),
        ("NeedsMachineAuth", "Tailscale is waiting for an admin to approve this machine in the admin console"),
        ("", "Tailscale is not running: its state is nothing; systemctl status tailscaled"),
    ],
)
def test_nothing_is_set_on_a_tailscale_that_does_not_run(state: str, told: str) -> None:
    assert tailscale.judge({}, {"BackendState": state}, OWN, []) == NOTHING | {"person": [told]}


def test_uninstall_withdraws_what_is_ours_alone() -> None:
    prefs = {"AdvertiseRoutes": ["192.168.1.0/24", "10.99.0.1/32"]}
    assert tailscale.without(prefs, OWN, []) == "--advertise-routes=192.168.1.0/24"
    assert tailscale.without({"AdvertiseRoutes": OWN}, OWN, []) == "--advertise-routes="
    assert tailscale.without({"AdvertiseRoutes": None}, OWN, []) == ""


# --- the controller --------------------------------------------------------------------------------------------------


def node(name: str, **changes: Any) -> dict[str, Any]:
    liveness = {"state": "fresh", "reason": "reports"}
    return {"name": name, "online": True, "liveness": liveness, "report": {}} | changes


def test_who_does_not_report_is_told() -> None:
    silent = node("berlin", liveness={"state": "silent", "reason": "for 12 s"})
    assert calm.silent([node("tokyo"), silent], ["tokyo", "austin", "berlin"]) == [
        "austin has never reported",
        "berlin is silent: for 12 s",
    ]


def pair(**changes: Any) -> dict[str, Any]:
    paths = [{"path": "overlay"}, {"path": "backup"}]
    own = {"name": "austin--tokyo", "status": "settled", "assigned": "overlay", "reason": "it works", "paths": paths}
    return own | changes


@pytest.mark.parametrize(
    ("fleet", "plans", "told"),
    [
        ({}, [], []),
        ({"pauses": [{"reason": "works"}]}, [], ["a pause is active (works) and would be lost"]),
        (
            {},
            [{"state": "under way", "what": "all home"}, {"state": "done", "what": "x"}],
            [f"{wording.PLAN_UNDER_WAY}: all home"],
        ),
        ({"pairs": [pair(assigned="backup")]}, [], ["austin--tokyo is settled on backup: it works"]),
        ({"pairs": [pair(status="moving")]}, [], ["austin--tokyo is moving on overlay: it works"]),
        ({"nodes": [node("tokyo", online=False)]}, [], ["tokyo is fresh: reports"]),
    ],
)
def test_keys_are_changed_in_a_calm_fleet_only(fleet: dict[str, Any], plans: list[Any], told: list[str]) -> None:
    whole = {"nodes": [node("tokyo")], "pauses": [], "pairs": [pair()]} | fleet
    assert calm.hindrances(whole, plans) == told


def _agent(**changes: Any) -> str:
    fleet = sound({"tokyo": changes})
    tokyo = next(node for node in fleet.nodes if node.name == "tokyo")
    return settings.toml(settings.agent(fleet, tokyo))


def _controller(**changes: Any) -> str:
    fleet = sound({"vps": changes})
    return settings.toml(settings.controller(fleet, fleet.hosts["vps"]))


def _slurped(text: str) -> dict[str, str]:
    return {"content": base64.b64encode(text.encode()).decode()}


def test_an_agent_is_restarted_only_for_what_a_reload_cannot_do() -> None:
    before = _slurped(_agent())
    assert not reload.needs_restart(before, _agent(vagus_agent_settings={"probe": {"burst": 6}}), "agent")
    assert not reload.needs_restart(before, _agent(vagus_site="Osaka"), "agent")
    assert reload.needs_restart(before, _agent(vagus_agent_settings={"probe": {"port": 5181}}), "agent")
    assert reload.needs_restart({"msg": "file not found"}, _agent(), "agent")
    assert reload.needs_restart(_slurped("nonsense"), _agent(), "agent")


def test_a_controller_is_restarted_only_for_what_a_reload_cannot_do() -> None:
    before = _slurped(_controller())
    live = {"failover": {"mode": "auto"}, "liveness": {"late_intervals": 3.0}}
    assert not reload.needs_restart(before, _controller(vagus_controller_settings=live), "controller")
    assert reload.needs_restart(before, _controller(vagus_controller_settings={"http": {"port": 8119}}), "controller")
    assert reload.needs_restart(before, _controller(vagus_controller_name="brain"), "controller")
