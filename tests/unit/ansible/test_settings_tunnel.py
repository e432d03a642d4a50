"""Tests the backup tunnel settings that an inventory generates for each agent."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Mapping
from typing import Any

import pytest

from unit.ansible.inventory_samples import read_fleet, valid_fleet
from vagus_install.settings import interface_addresses, tunnel_change
from vagus_inventory import plan, secrets, settings

NODES = ("vps", "tokyo", "austin", "berlin")
SECRETS, _ = secrets.generate_missing({}, users=["controller", *NODES], tunnels=NODES, hosts=None, random=os.urandom)
OVERLAY = {"name": "overlay", "interface": "tailscale0"}
UNMANAGED = {name: {"vagus_backup_manage": False} for name in NODES}

Changes = Mapping[str, Mapping[str, Any]]


def plan_for(name: str, changes: Mapping[str, Any] = {}, **groups: list[str]) -> dict[str, Any]:
    fleet = valid_fleet(changes, **groups)
    assert settings.validate(fleet) == []
    return plan.host_plan(fleet, fleet.hosts[name], SECRETS, "")


def backup_path(name: str, changes: Mapping[str, Any] = {}, **groups: list[str]) -> Any:
    return tomllib.loads(plan_for(name, changes, **groups)["node"]["toml"])["paths"][1]


def peer_tunnels(name: str, changes: Mapping[str, Any] = {}) -> dict[str, Any]:
    tables = tomllib.loads(plan_for(name, changes)["node"]["toml"])["peers"]
    return {peer["name"]: peer.get("tunnels", {}).get("backup") for peer in tables}


def test_node_behind_nat_gets_tunnel_settings_for_peers_and_relay() -> None:
    key = {name: secrets.public_key(private) for name, private in SECRETS["wireguard"].items()}
    assert peer_tunnels("tokyo") == {
        "vps": {"key": key["vps"], "port": 51820, "endpoint": "203.0.113.7:51820", "relay": True},
        "austin": {"key": key["austin"], "port": 52002},
        "berlin": {"key": key["berlin"], "port": 52003},
    }
    assert backup_path("vps")["endpoint"] == "203.0.113.7:51820"
    assert "endpoint" not in backup_path("tokyo")
    assert interface_addresses(backup_path("tokyo")) == ["10.88.0.1/24", "fd88::1/64"]


def test_tunnel_carries_ipv4_even_if_service_addresses_are_ipv6_only() -> None:
    changes = {name: {"vagus_service_addresses": [f"fd99::{n}"]} for n, name in enumerate(NODES, 1)}
    vps = tomllib.loads(plan_for("tokyo", changes)["node"]["toml"])["peers"][0]
    assert vps["via"] == {"backup": ["10.88.0.4", "fd88::4"]}


def test_listen_port_of_a_node_does_not_depend_on_other_nodes() -> None:
    assert (
        backup_path("berlin")["tunnel"]["port"]
        == backup_path("berlin", vagus_nodes=["berlin", "vps"])["tunnel"]["port"]
        == 52003
    )


@pytest.mark.parametrize("port", [51820, 4500])
def test_port_mtu_and_keepalive_variables_configure_the_tunnel(port: int) -> None:
    changes = {"tokyo": {"vagus_backup_port": port, "vagus_backup_mtu": 1320, "vagus_backup_keepalive": 0}}
    assert backup_path("tokyo", changes)["tunnel"].items() >= {"port": port, "mtu": 1320, "keepalive_s": 0}.items()
    assert peer_tunnels("vps", changes)["tokyo"]["port"] == port


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "lan"),
    [
        ({"ansible_host": "192.168.1.10"}, ["192.168.1.10"]),
        ({"ansible_host": "192.168.1.10", "vagus_backup_lan_addresses": ["10.0.0.5"]}, ["10.0.0.5"]),
        *(({"ansible_host": other}, None) for other in ("pi.local", "100.64.0.1", "10.99.0.1", "10.88.0.1", "::1")),
    ],
)
def test_ansible_host_is_the_default_lan_address_if_it_is_private(
    variables: dict[str, Any], lan: list[str] | None
) -> None:
    assert peer_tunnels("austin", {"tokyo": variables})["tokyo"].get("lan") == lan


def test_generated_tunnel_settings_are_merged_with_the_users_own_settings() -> None:
    overrides = {
        "paths": [OVERLAY, {"name": "backup", "interface": "wg-vagus", "metered": True}],
        "peers": [
            {"name": "vps", "addresses": ["10.99.0.4", "fd99::4"]},
            {"name": "austin", "addresses": ["10.99.0.2"], "paths": ["overlay"]},
            {"name": "nas", "addresses": ["10.99.0.9"]},
        ],
    }
    changes = {"tokyo": {"vagus_agent_settings": overrides, "vagus_backup_endpoint": "2001:db8::1"}}
    assert backup_path("tokyo", changes)["tunnel"]["addresses"] == ["10.88.0.1", "fd88::1"]
    assert [name for name, end in peer_tunnels("tokyo", changes).items() if end] == ["vps"]
    assert peer_tunnels("vps", changes)["tokyo"].items() >= {"endpoint": "[2001:db8::1]:51820", "relay": False}.items()


@pytest.mark.parametrize(
    "overrides",
    [
        *({key: value} for key in ("paths", "peers") for value in (5, [5], {"name": "vps"})),
        {"paths": [OVERLAY, {"interface": "wg-vagus", "tunnel": 5}]},
        {"peers": [{"name": "vps", "paths": 5, "tunnels": 5}]},
    ],
    ids=str,
)
def test_malformed_paths_and_peers_are_reported(overrides: dict[str, Any]) -> None:
    fleet, problems = read_fleet({"tokyo": {"vagus_agent_settings": overrides}})
    assert fleet is not None
    assert {line.split(":")[0] for line in problems + settings.validate(fleet)} == {"tokyo"}


def test_no_tunnel_is_configured_if_the_user_runs_the_backup_network() -> None:
    assert "tunnel" not in plan_for("vps", UNMANAGED)
    assert backup_path("vps", UNMANAGED).keys() == {"name", "interface", "networks"}
    assert not any(peer_tunnels("vps", UNMANAGED).values())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "change"),
    [
        ({}, {"austin": {"vagus_backup_port": 4500}, "tokyo": {"vagus_site": "Osaka"}}, "none"),
        (UNMANAGED, UNMANAGED, "none"),
        (UNMANAGED, {}, "reload"),
        ({}, {"tokyo": {"vagus_backup_mtu": 1320}}, "reload"),
        ({}, {"tokyo": {"vagus_agent_settings": {"steering": {"mark": 0x20000}}}}, "reload"),
        ({}, {"tokyo": {"vagus_backup_addresses": ["10.88.0.9", "fd88::1"]}}, "recreate"),
        ({}, {"tokyo": {"vagus_backup_networks": ["10.88.0.0/16", "fd88::/64"]}}, "recreate"),
        ({}, {"tokyo": {"vagus_backup_interface": "wg1"}}, "recreate"),
        ({}, UNMANAGED, "remove"),
    ],
)
def test_tunnel_interface_is_recreated_only_when_necessary(before: Changes, after: Changes, change: str) -> None:
    assert tunnel_change(*(plan_for("tokyo", changes)["node"]["toml"] for changes in (before, after))) == change
