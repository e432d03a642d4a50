"""Tests inventories that mix monitored hosts with hosts that fail over, up to the largest fleet."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml
from ansible.errors import AnsibleActionFail

from unit.ansible.ansible_harness import AnsibleHarness
from unit.ansible.inventory_samples import EXAMPLE, load_example, read_fleet, valid_fleet
from vagus_agent.base.settings.loader import load
from vagus_agent.uplink import roster
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, MAX_MONITORED_NODES
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_inventory import hosts, plan, settings, size
from vagus_inventory.fleet import InventoryFleet
from vagus_protocol.messages import Member, Roster

CLUSTER = load_example()[0]["vagus_nodes"]
KIOSK = {"vagus_monitor_only": True, "vagus_service_addresses": ["100.64.1.1"], "vagus_backup_addresses": None}
JOIN = {"join": {"address": "203.0.113.7", "service_networks": ["10.99.0.0/24", "fd99::/64"]}}


def with_hosts(added: Mapping[str, Mapping[str, Any]], **changes: Mapping[str, Any]) -> InventoryFleet:
    return valid_fleet({**added, **changes}, vagus_nodes=[*CLUSTER, *added])


def agent_settings(fleet: InventoryFleet, name: str) -> dict[str, Any]:
    return settings.agent_settings(fleet, fleet.nodes_by_name[name])


def failing_over(count: int) -> dict[str, dict[str, Any]]:
    return {
        f"pi-{n}": {"vagus_service_addresses": [f"10.99.0.{n + 10}"], "vagus_backup_addresses": [f"10.88.0.{n + 10}"]}
        for n in range(count)
    }


def test_monitored_host_has_no_backup_and_no_list_of_peers() -> None:
    fleet = with_hosts({"kiosk": KIOSK | {"vagus_backup_networks": None}})
    kiosk = agent_settings(fleet, "kiosk")
    assert settings.validate(fleet) == []
    assert ([path["name"] for path in kiosk["paths"]], kiosk["steering"]) == (["overlay"], {"enabled": False})
    assert "peers" not in kiosk
    assert [broker["host"] for broker in kiosk["mqtt"]["brokers"]] == ["203.0.113.7", "100.64.0.4"]
    assert plan.managed_tunnel_nodes(fleet) == CLUSTER


def test_monitored_host_changes_nothing_but_the_roster_on_the_cluster() -> None:
    before, after = agent_settings(valid_fleet(), "tokyo"), agent_settings(with_hosts({"kiosk": KIOSK}), "tokyo")
    assert "roster" not in before
    assert after == before | {"roster": after["roster"]}


@pytest.mark.parametrize(("node", "peer"), [("kiosk", "tokyo"), ("tokyo", "kiosk")])
@pytest.mark.parametrize("controller", [{}, JOIN])
def test_monitored_host_and_cluster_accept_each_other_from_the_roster(
    node: str, peer: str, controller: Mapping[str, Any], tmp_path: Path
) -> None:
    fleet = with_hosts({"kiosk": KIOSK}, vps={"vagus_controller_settings": controller})
    (tmp_path / "agent.toml").write_text(settings.to_toml(agent_settings(fleet, node)))
    member = Member(name=peer, addresses=tuple(map(str, fleet.nodes_by_name[peer].addresses)), paths={"overlay": ()})
    listed = Roster(v=1, fleet="home", node=node, epoch=1, generation=1, members=(member,))
    merged = roster.merge(load(tmp_path / "agent.toml"), listed)
    assert (merged.refused, merged.config.peers[-1].name) == ({}, peer)


def test_host_with_its_own_peers_gets_no_others() -> None:
    peers = [{"name": "tokyo", "addresses": ["10.99.0.1"]}]
    kiosk = agent_settings(with_hosts({"kiosk": KIOSK | {"vagus_agent_settings": {"peers": peers}}}), "kiosk")
    assert (kiosk["peers"], "roster" in kiosk) == (peers, False)


def test_monitored_host_reaches_a_broker_that_has_only_a_backup_address() -> None:
    fleet = with_hosts({"kiosk": KIOSK}, vps={"vagus_broker_addresses": None, "vagus_overlay_addresses": None})
    used = {broker["host"] for broker in agent_settings(fleet, "kiosk")["mqtt"]["brokers"]}
    assert used == {"10.99.0.4", "fd99::4"}
    assert used <= set(plan.certificate_hosts(fleet) or ())


def test_broker_may_run_on_a_monitored_host_beside_a_cluster() -> None:
    vps = KIOSK | {"vagus_backup_networks": None, "vagus_controller_settings": JOIN}
    fleet = valid_fleet({"vps": vps, "tokyo": {"vagus_backup_endpoint": "tokyo.example.org"}})
    join = settings.controller_settings(fleet, fleet.hosts["vps"])["join"]
    assert settings.validate(fleet) == []
    assert (join["backup_networks"], join.get("monitor_only")) == (["10.88.0.0/24", "fd88::/64"], None)


@pytest.mark.parametrize(("monitor_only", "conflicts"), [(False, True), (True, False), (None, False)])
def test_frugal_host_conflicts_only_with_an_explicit_wish_for_failover(monitor_only: bool | None, conflicts) -> None:
    kiosk = KIOSK | {"vagus_frugal": True, "vagus_monitor_only": monitor_only}
    _, problems = read_fleet({"kiosk": kiosk}, vagus_nodes=[*CLUSTER, "kiosk"])
    assert [problem.split(": ")[:2] for problem in problems] == [["kiosk", "vagus_frugal"]] * conflicts


def test_cluster_cannot_use_a_monitored_host_as_its_relay() -> None:
    _, problems = read_fleet({"vps": KIOSK})
    assert [problem.split(": ")[:2] for problem in problems] == [["inventory", "vagus_backup_endpoint"]]


# --- The limit of nodes that fail over -------------------------------------------------------------------------------


def installed(names: list[str], joined: int = 0) -> dict[str, dict[str, str]]:
    """Return the facts of hosts that fail over, in a fleet that has `joined` further nodes from join lines."""
    entries = tuple(RegistryEntry(name=f"j{n}", joined_at=1.0, inner=(f"10.88.1.{n}",)) for n in range(joined))
    facts = {name: {"failover": "yes"} for name in names}
    return facts | {"vps": {"failover": "yes", "joined": msgspec.json.encode(Registry(nodes=entries)).decode()}}


def refused(fleet: InventoryFleet, facts: Mapping[str, Mapping[str, str]]) -> list[str]:
    return [problem.partition(":")[0] for problem in size.check_limit(fleet, facts)]


@pytest.mark.slow
def test_only_the_new_host_is_refused_in_a_full_fleet() -> None:
    full = failing_over(MAX_FAILOVER_NODES - len(CLUSTER))
    new = {"vagus_service_addresses": ["100.64.1.1"], "vagus_backup_addresses": ["10.88.0.200"]}
    facts = installed([*CLUSTER, *full]) | {"a": {}}
    assert refused(with_hosts(full), facts) == []
    assert refused(with_hosts({"a": new, **full}), facts) == ["a"]
    assert refused(with_hosts({"a": KIOSK, **full}), facts) == []


def test_fleet_that_is_already_too_large_passes_until_it_grows() -> None:
    facts = installed(CLUSTER, joined=MAX_FAILOVER_NODES)
    assert refused(valid_fleet(), facts) == []
    assert refused(valid_fleet(), {"vps": facts["vps"], "tokyo": {"unreachable": "no answer"}}) == []
    assert refused(with_hosts(failing_over(1)), facts | {"pi-0": {}}) == ["pi-0"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings_file", "expected"), [(None, None), ('node = "a"\n', "yes"), ("[steering]\nenabled = false\n", None)]
)
def test_host_facts_show_whether_a_node_fails_over(settings_file: str | None, expected: Any, tmp_path: Path) -> None:
    if settings_file is not None:
        (tmp_path / "agent.toml").write_text(settings_file)
    command = hosts.facts_command(sys.executable).replace("/etc/vagus", str(tmp_path))
    output = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True).stdout
    assert hosts.parse_facts({"stdout": output}).get("failover") == expected


# --- Whole inventories -----------------------------------------------------------------------------------------------


def inventory_with(folder: Path, added: Mapping[str, Any], **group_vars: Any) -> AnsibleHarness:
    inventory = shutil.copytree(EXAMPLE, folder / "inventory")
    group = {"vagus_nodes": {"children": {"added": {"hosts": dict(added), "vars": group_vars}}}}
    (inventory / "more.yml").write_text(yaml.safe_dump(group, sort_keys=False))
    return AnsibleHarness(inventory)


@pytest.mark.slow
def test_check_offers_the_variable_to_an_inventory_that_is_too_large(tmp_path: Path) -> None:
    control = inventory_with(tmp_path, failing_over(MAX_FAILOVER_NODES - len(CLUSTER) + 1))
    with pytest.raises(AnsibleActionFail) as refusal:
        control.run_action("check")
    [problem] = [line for line in str(refusal.value).split("\n  - ")[1:] if "vagus_release_dir" not in line]
    assert "vagus_monitor_only: true" in problem
    assert not (tmp_path / "inventory/.vagus").exists()


@pytest.mark.slow
def test_plans_of_a_full_inventory_do_not_grow_with_its_monitored_hosts(tmp_path: Path) -> None:
    kiosks = {f"k{n}": {"vagus_service_addresses": f"100.65.{n // 200}.{n % 200}"} for n in range(MAX_MONITORED_NODES)}
    large = inventory_with(tmp_path / "large", kiosks, vagus_monitor_only=True).run_action("plans")["plans"]
    small = inventory_with(tmp_path / "small", {"k0": kiosks["k0"]}, vagus_monitor_only=True).run_action("plans")
    assert len(large) == len(CLUSTER) + MAX_MONITORED_NODES
    for name in ("k0", "tokyo"):
        one, other = (msgspec.json.decode(plans[name])["node"] for plans in (large, small["plans"]))
        assert (len(one["toml"]), one["others"]) == (len(other["toml"]), other["others"])
    assert len(tomllib.loads(msgspec.json.decode(large["vps"])["controller"]["toml"])["nodes"]) == len(large)
