"""Tests how the playbooks interpret responses from Tailscale and from the controller."""

from __future__ import annotations

import base64
from ipaddress import ip_network
from typing import Any

import pytest

import wording
from unit.inventory_samples import KNOWN, SHIPPED, example, sound
from vagus_agent.cluster.plan import EVERYTHING
from vagus_agent.config import Cluster
from vagus_agent.overlay.checks import is_tailscales
from vagus_inventory import fleet, readiness, reload, settings, tailscale

RUNNING = {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32", "10.99.0.1/32"]}}
GOOD = {"AdvertiseRoutes": ["10.99.0.1/32"], "RouteAll": True, "NetfilterMode": 2}
OWN = ["10.99.0.1/32"]
NOTHING: dict[str, list[str]] = {"set": [], "missing": [], "person": []}


def test_correctly_configured_tailscale_needs_no_changes() -> None:
    assert tailscale.judge(GOOD, RUNNING, OWN, []) == NOTHING


def test_existing_advertised_routes_are_kept_when_adding_ours() -> None:
    told = tailscale.judge(GOOD | {"AdvertiseRoutes": ["192.168.1.0/24"]}, RUNNING, OWN, ["192.168.30.0/24"])
    assert told["set"] == ["--advertise-routes=192.168.1.0/24,10.99.0.1/32,192.168.30.0/24"]
    assert "approve 10.99.0.1/32, 192.168.30.0/24" in told["person"][0]


def test_accept_routes_is_turned_on_when_disabled() -> None:
    assert tailscale.judge(GOOD | {"RouteAll": False}, RUNNING, OWN, [])["set"] == ["--accept-routes=true"]


def test_operator_is_asked_to_approve_unapproved_routes() -> None:
    told = tailscale.judge(GOOD, {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32"]}}, OWN, [])
    assert told["set"] == []
    assert told["person"][0].startswith("approve 10.99.0.1/32: in the admin console under Machines")
    assert "headscale" in told["person"][0]


def test_headscale_approval_command_includes_already_approved_routes() -> None:
    """Headscale's approval command replaces the whole list of approved routes."""
    prefs = GOOD | {"AdvertiseRoutes": ["192.168.1.0/24", "172.16.0.0/12", "10.99.0.1/32"]}
    status = {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32", "192.168.1.0/24"]}}
    [told] = tailscale.judge(prefs, status, OWN, [])["person"]
    assert told.startswith("approve 10.99.0.1/32: ")
    assert "--routes 192.168.1.0/24,10.99.0.1/32`" in told


def test_fleet_using_tailscale_addresses_needs_no_route_settings() -> None:
    prefs, own = GOOD | {"RouteAll": False}, ["100.64.0.1/32"]
    assert tailscale.judge(prefs, RUNNING, own, [], ["100.64.0.2"], True) == NOTHING
    assert tailscale.judge(prefs, RUNNING, own, [], ["192.168.30.0/24"], True)["set"] == ["--accept-routes=true"]


def test_another_machines_tailscale_address_is_refused() -> None:
    [wrong] = tailscale.judge(GOOD, RUNNING, ["100.64.0.9/32"], [])["wrong"]
    assert "100.64.0.9/32 is not this node's Tailscale address, which is 100.64.0.1" in wrong


def test_tailscale_firewall_conflict_is_reported_without_changing_its_mode() -> None:
    told = tailscale.judge(GOOD, RUNNING, ["100.64.0.1/32"], [])
    assert told["set"] == []
    assert "vagus_cluster_manage" in told["person"][0]
    lifted = {"BackendState": "Running", "Self": {"CapMap": {"disable-linux-cgnat-drop-rule": None}}}
    assert tailscale.judge(GOOD, lifted, ["100.64.0.1/32"], []) == NOTHING
    assert tailscale.judge(GOOD | {"NetfilterMode": 1}, RUNNING, ["100.64.0.1/32"], []) == NOTHING


def test_only_shipped_inventory_uses_tailscale_addresses_and_manages_cluster() -> None:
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
def test_no_options_are_set_while_tailscale_is_not_running(state: str, told: str) -> None:
    assert tailscale.judge({}, {"BackendState": state}, OWN, []) == NOTHING | {"person": [told]}


def test_uninstall_withdraws_only_routes_added_by_vagus() -> None:
    prefs = {"AdvertiseRoutes": ["192.168.1.0/24", "10.99.0.1/32"]}
    assert tailscale.without(prefs, OWN, []) == "--advertise-routes=192.168.1.0/24"
    assert tailscale.without({"AdvertiseRoutes": OWN}, OWN, []) == "--advertise-routes="
    assert tailscale.without({"AdvertiseRoutes": None}, OWN, []) == ""


# --- Responses from the controller -----------------------------------------------------------------------------------


def node(name: str, **changes: Any) -> dict[str, Any]:
    liveness = {"state": "fresh", "reason": "reports"}
    return {"name": name, "online": True, "liveness": liveness, "report": {}} | changes


def test_nodes_that_are_not_reporting_are_listed() -> None:
    silent = node("berlin", liveness={"state": "silent", "reason": "for 12 s"})
    assert readiness.silent([node("tokyo"), silent], ["tokyo", "austin", "berlin"]) == [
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
def test_key_rotation_requires_a_stable_fleet(fleet: dict[str, Any], plans: list[Any], told: list[str]) -> None:
    whole = {"nodes": [node("tokyo")], "pauses": [], "pairs": [pair()]} | fleet
    assert readiness.hindrances(whole, plans) == told


def _agent(**changes: Any) -> str:
    fleet = sound({"tokyo": changes})
    tokyo = next(node for node in fleet.nodes if node.name == "tokyo")
    return settings.toml(settings.agent(fleet, tokyo))


def _controller(**changes: Any) -> str:
    fleet = sound({"vps": changes})
    return settings.toml(settings.controller(fleet, fleet.hosts["vps"]))


def _slurped(text: str) -> dict[str, str]:
    return {"content": base64.b64encode(text.encode()).decode()}


def test_agent_is_restarted_only_when_reload_is_not_enough() -> None:
    before = _slurped(_agent())
    assert not reload.needs_restart(before, _agent(vagus_agent_settings={"probe": {"burst": 6}}), "agent")
    assert not reload.needs_restart(before, _agent(vagus_site="Osaka"), "agent")
    assert reload.needs_restart(before, _agent(vagus_agent_settings={"probe": {"port": 5181}}), "agent")
    assert reload.needs_restart({"msg": "file not found"}, _agent(), "agent")
    assert reload.needs_restart(_slurped("nonsense"), _agent(), "agent")


def test_controller_is_restarted_only_when_reload_is_not_enough() -> None:
    before = _slurped(_controller())
    live = {"failover": {"mode": "auto"}, "liveness": {"late_intervals": 3.0}}
    assert not reload.needs_restart(before, _controller(vagus_controller_settings=live), "controller")
    assert reload.needs_restart(before, _controller(vagus_controller_settings={"http": {"port": 8119}}), "controller")
    assert reload.needs_restart(before, _controller(vagus_controller_name="brain"), "controller")
