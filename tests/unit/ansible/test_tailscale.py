"""Tests how the playbooks interpret responses from Tailscale and from the controller."""

from __future__ import annotations

import base64
from ipaddress import ip_network
from typing import Any

import pytest

from support import wording
from unit.ansible.inventory_samples import DECLARED_VARIABLES, SHIPPED, load_example, valid_fleet
from vagus_agent.config import ClusterConfig
from vagus_agent.failover.cluster.plan import ALL_ENABLED
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_inventory import fleet, readiness, reload, settings, tailscale

RUNNING = {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32", "10.99.0.1/32"]}}
GOOD_PREFS = {"AdvertiseRoutes": ["10.99.0.1/32"], "RouteAll": True, "NetfilterMode": 2}
OWN_ROUTES = ["10.99.0.1/32"]
NO_CHANGES: dict[str, list[str]] = {"set": [], "missing": [], "manual_steps": []}


def test_correctly_configured_tailscale_needs_no_changes() -> None:
    assert tailscale.required_changes(GOOD_PREFS, RUNNING, OWN_ROUTES, []) == NO_CHANGES


def test_routes_that_a_node_already_advertises_are_kept() -> None:
    result = tailscale.required_changes(
        GOOD_PREFS | {"AdvertiseRoutes": ["192.168.1.0/24"]}, RUNNING, OWN_ROUTES, ["192.168.30.0/24"]
    )
    assert result["set"] == ["--advertise-routes=192.168.1.0/24,10.99.0.1/32,192.168.30.0/24"]
    assert "approve 10.99.0.1/32, 192.168.30.0/24" in result["manual_steps"][0]


def test_accept_routes_is_turned_on_when_disabled() -> None:
    assert tailscale.required_changes(GOOD_PREFS | {"RouteAll": False}, RUNNING, OWN_ROUTES, [])["set"] == [
        "--accept-routes=true"
    ]


def test_operator_is_asked_to_approve_unapproved_routes() -> None:
    result = tailscale.required_changes(
        GOOD_PREFS, {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32"]}}, OWN_ROUTES, []
    )
    assert result["set"] == []
    assert result["manual_steps"][0].startswith("approve 10.99.0.1/32: in the admin console under Machines")
    assert "headscale" in result["manual_steps"][0]


def test_headscale_approval_command_includes_already_approved_routes() -> None:
    """Headscale's approval command replaces the whole list of approved routes."""
    prefs = GOOD_PREFS | {"AdvertiseRoutes": ["192.168.1.0/24", "172.16.0.0/12", "10.99.0.1/32"]}
    status = {"BackendState": "Running", "Self": {"AllowedIPs": ["100.64.0.1/32", "192.168.1.0/24"]}}
    [instruction] = tailscale.required_changes(prefs, status, OWN_ROUTES, [])["manual_steps"]
    assert instruction.startswith("approve 10.99.0.1/32: ")
    assert "--routes 192.168.1.0/24,10.99.0.1/32`" in instruction


def test_fleet_using_tailscale_addresses_needs_no_route_settings() -> None:
    prefs, own = GOOD_PREFS | {"RouteAll": False}, ["100.64.0.1/32"]
    assert tailscale.required_changes(prefs, RUNNING, own, [], ["100.64.0.2"], True) == NO_CHANGES
    assert tailscale.required_changes(prefs, RUNNING, own, [], ["192.168.30.0/24"], True)["set"] == [
        "--accept-routes=true"
    ]


def test_another_machines_tailscale_address_is_refused() -> None:
    [error] = tailscale.required_changes(GOOD_PREFS, RUNNING, ["100.64.0.9/32"], [])["errors"]
    assert "100.64.0.9/32 is not this node's Tailscale address, which is 100.64.0.1" in error


def test_playbook_reports_a_conflict_with_tailscales_firewall_instead_of_changing_it() -> None:
    result = tailscale.required_changes(GOOD_PREFS, RUNNING, ["100.64.0.1/32"], [])
    assert result["set"] == []
    assert "vagus_cluster_manage" in result["manual_steps"][0]
    lifted = {"BackendState": "Running", "Self": {"CapMap": {"disable-linux-cgnat-drop-rule": None}}}
    assert tailscale.required_changes(GOOD_PREFS, lifted, ["100.64.0.1/32"], []) == NO_CHANGES
    assert tailscale.required_changes(GOOD_PREFS | {"NetfilterMode": 1}, RUNNING, ["100.64.0.1/32"], []) == NO_CHANGES


def test_shipped_inventory_uses_tailscale_addresses_and_enables_cluster_support() -> None:
    shipped, problems = fleet.read_inventory(*load_example(SHIPPED), DECLARED_VARIABLES)
    assert problems + settings.validate(shipped) == []
    for node in shipped.nodes:
        assert all(in_tailscale_range(ip_network(address)) for address in node.addresses)
        assert ClusterConfig(**settings.agent_settings(shipped, node)["cluster"]) == ALL_ENABLED
    assert "cluster" not in settings.agent_settings(valid_fleet(), valid_fleet().nodes[0])


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ("NeedsLogin", "Tailscale is not logged in: sudo tailscale up"),
        ("Stopped", "Tailscale is stopped: sudo tailscale up"),
        ("NeedsMachineAuth", "Tailscale is waiting for an admin to approve this machine in the admin console"),
        ("", "Tailscale is not running: its state is nothing; systemctl status tailscaled"),
    ],
)
def test_no_options_are_set_while_tailscale_is_not_running(state: str, expected: str) -> None:
    assert tailscale.required_changes({}, {"BackendState": state}, OWN_ROUTES, []) == NO_CHANGES | {
        "manual_steps": [expected]
    }


def test_uninstall_withdraws_only_routes_added_by_vagus() -> None:
    prefs = {"AdvertiseRoutes": ["192.168.1.0/24", "10.99.0.1/32"]}
    assert tailscale.withdraw_argument(prefs, OWN_ROUTES, []) == "--advertise-routes=192.168.1.0/24"
    assert tailscale.withdraw_argument({"AdvertiseRoutes": OWN_ROUTES}, OWN_ROUTES, []) == "--advertise-routes="
    assert tailscale.withdraw_argument({"AdvertiseRoutes": None}, OWN_ROUTES, []) == ""


# --- Responses from the controller -----------------------------------------------------------------------------------


def node(name: str, **changes: Any) -> dict[str, Any]:
    liveness = {"state": "fresh", "reason": "reports"}
    return {"name": name, "online": True, "liveness": liveness, "report": {}} | changes


def test_nodes_that_are_not_reporting_are_listed() -> None:
    silent = node("berlin", liveness={"state": "silent", "reason": "for 12 s"})
    assert readiness.silent_nodes([node("tokyo"), silent], ["tokyo", "austin", "berlin"]) == [
        "austin has never reported",
        "berlin is silent: for 12 s",
    ]


def pair(**changes: Any) -> dict[str, Any]:
    paths = [{"path": "overlay"}, {"path": "backup"}]
    defaults = {
        "name": "austin--tokyo",
        "status": "settled",
        "assigned": "overlay",
        "reason": "it works",
        "paths": paths,
    }
    return defaults | changes


@pytest.mark.parametrize(
    ("fleet", "plans", "expected"),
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
def test_key_rotation_is_refused_while_the_fleet_is_not_stable(
    fleet: dict[str, Any], plans: list[Any], expected: list[str]
) -> None:
    view = {"nodes": [node("tokyo")], "pauses": [], "pairs": [pair()]} | fleet
    assert readiness.rotation_blockers(view, plans) == expected


def _agent(**changes: Any) -> str:
    fleet = valid_fleet({"tokyo": changes})
    tokyo = next(node for node in fleet.nodes if node.name == "tokyo")
    return settings.to_toml(settings.agent_settings(fleet, tokyo))


def _controller(**changes: Any) -> str:
    fleet = valid_fleet({"vps": changes})
    return settings.to_toml(settings.controller_settings(fleet, fleet.hosts["vps"]))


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
