"""Tests a node that only monitors, and turning its failover on and off, on a fake machine."""

from __future__ import annotations

import os
import sys
import tomllib
from ipaddress import ip_network
from pathlib import Path

import pytest
from msgspec.structs import replace

from unit.ansible.inventory_samples import read_fleet, valid_fleet
from unit.install.system_harness import FakeSystem
from vagus_agent.base.settings.loader import load
from vagus_agent.uplink.report import online_presence
from vagus_controller.config import JoinConfig
from vagus_controller.core.fleet.facts import JoinRecord
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.joining.settings import agent_toml
from vagus_install import cluster, line, monitoring, node, remove
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import AGENT_TOML, UNITS, InstallError, NodeSpec
from vagus_inventory import settings as inventory_settings
from vagus_protocol.messages import Card, Member, Tunnel
from vagus_protocol.signing import open_roster, seal_card

JOIN = JoinConfig(
    address="100.64.0.1",
    keep_addresses=True,
    service_networks=(ip_network("100.64.0.0/10"),),
    backup_networks=(ip_network("10.88.0.0/24"),),
)
AUSTIN = RegistryEntry(name="austin", addresses=("100.64.0.1",), inner=("10.88.0.1",), here=True)
TOKYO = RegistryEntry(name="tokyo", addresses=("100.64.0.2",), inner=("10.88.0.2",))
MONITORING, FAILOVER = (
    agent_toml("home", replace(JOIN, monitor_only=only), TOKYO, AUSTIN, tailscale=True) for only in (True, False)
)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSystem:
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    machine = FakeSystem(tmp_path)
    machine.programs.add("ufw")
    spec = NodeSpec(MONITORING, "ca", "keys", "password", failover_settings=FAILOVER)
    assert node.set_up(InstallRun(machine), spec, lambda _: True) == []
    return machine


def enable_failover(machine: FakeSystem) -> None:
    run = InstallRun(machine)
    node.set_up(run, node.with_failover(run, node.current_spec(machine)), lambda _: False)


def join_again(machine: FakeSystem) -> None:
    line.PARAMETERS["asked"], run = (), InstallRun(machine)
    node.set_up(run, line.merge_edits(run, NodeSpec(FAILOVER))[0], lambda _: False)


def test_node_gets_no_tunnel_address_or_firewall_rule_and_uninstalls_completely(machine: FakeSystem) -> None:
    assert [unit for unit in machine.active if "tunnel" in unit or "address" in unit] == machine.ufw == []
    assert f"{monitoring.UNIT}.path" in machine.active
    remove.remove(InstallRun(machine), ["node"], remove_shared=False)
    assert [name for name in machine.files() if name.startswith(UNITS)] == []


@pytest.mark.slow
@pytest.mark.parametrize("turn_on", [enable_failover, join_again])
@pytest.mark.parametrize("edit", ["", "# mine\n", "table = 6000\n", "\n[cluster]\nsnat_pods = false\n"])
def test_turning_failover_on_keeps_edits_and_resumes_after_a_failure(machine: FakeSystem, edit: str, turn_on) -> None:
    machine.put(AGENT_TOML, MONITORING + edit)
    machine.failing_command = "systemctl enable --quiet --now vagus-tunnel"
    with pytest.raises(InstallError):
        turn_on(machine)
    turn_on(machine)
    text, config = machine.read(AGENT_TOML), load(machine.path(AGENT_TOML))
    assert edit in text
    assert tomllib.loads(text)["paths"] == tomllib.loads(FAILOVER)["paths"]
    assert (config.steering.enabled, config.tailscale.enforce_access, config.cluster.admit_backup) == (True,) * 3
    assert [broker.host for broker in config.mqtt.brokers] == ["10.88.0.1", "100.64.0.1"]
    assert {"vagus-tunnel", "vagus-address@100.64.0.2.service"} <= machine.active
    assert [name for name in (*machine.files(), *machine.enabled) if "failover" in name] == []


@pytest.mark.parametrize("monitor_only", [True, False])
def test_nodes_follow_only_after_the_controllers_node_has_its_backup(monitor_only: bool) -> None:
    key = b"k" * 32
    rosters = Rosters("home", (), lambda _: key, replace(JOIN, monitor_only=monitor_only))
    rosters.set_records({entry.name: JoinRecord(entry.addresses, entry.inner) for entry in (AUSTIN, TOKYO)})
    signals = []
    for entry, tunnels in ((TOKYO, {}), (AUSTIN, {}), (AUSTIN, {"backup": Tunnel(key="A" * 43 + "=")})):
        member = Member(name=entry.name, addresses=entry.addresses, paths={}, tunnels=tunnels)
        rosters.on_card(entry.name, seal_card(Card(v=1, fleet="home", member=member), key))
        assert list(rosters.process_cards()) == []
        signals.append(open_roster(dict(rosters.due(1))["tokyo"], key, "home", "tokyo").failover)
    assert signals == [False, False, not monitor_only]


def test_agent_without_steering_offers_no_standby(tmp_path: Path) -> None:
    peer = '[[peers]]\nname = "austin"\naddresses = ["100.64.0.1"]\n'
    (file := tmp_path / "agent.toml").write_text(f"{FAILOVER}{peer}[steering]\nenabled = false\n")
    presence = online_presence(load(file), "session", "boot", "0.5.0")
    assert (presence.monitor_only, presence.peers[0].paths) == (True, ("overlay",))


@pytest.mark.parametrize("backup", [{}, {"vagus_backup_addresses": None, "vagus_backup_networks": None}])
def test_ansible_needs_one_variable_and_no_backup(backup: dict[str, None]) -> None:
    fleet = valid_fleet(
        {
            name: {"vagus_monitor_only": True, "vagus_service_addresses": [f"100.64.0.{number}"], **backup}
            for number, name in enumerate(valid_fleet().hosts, 1)
        }
    )
    assert inventory_settings.validate(fleet) == []
    settings = inventory_settings.agent_settings(fleet, fleet.nodes[1])
    assert monitoring.is_monitor_only(settings)
    assert [path["name"] for path in settings["paths"]] == ["overlay"]
    assert settings["mqtt"]["brokers"][0]["path"] == "overlay"
    assert settings["mqtt"]["brokers"][0]["host"] in inventory_settings.broker_hosts(fleet, fleet.brokers[0])


def test_ansible_refuses_addresses_that_need_routes() -> None:
    _, problems = read_fleet({"tokyo": {"vagus_monitor_only": True, "vagus_service_addresses": ["10.99.0.2"]}})
    assert any("10.99.0.2 would need routes" in problem for problem in problems)


@pytest.mark.parametrize("edit", ["", "# mine\n", "\n[steering]\ntable = 6000\n"])
def test_turning_failover_off_keeps_edits_and_can_be_undone(machine: FakeSystem, edit: str) -> None:
    join_again(machine)
    machine.put(AGENT_TOML, FAILOVER + edit)
    run = InstallRun(machine)
    node.set_up(run, line.merge_edits(run, NodeSpec(MONITORING))[0], lambda _: False)
    text, config = machine.read(AGENT_TOML), load(machine.path(AGENT_TOML))
    assert set(edit.splitlines()) <= set(text.splitlines())
    assert (config.steering.enabled, [path.name for path in config.paths]) == (False, ["overlay"])
    assert [broker.host for broker in config.mqtt.brokers] == ["100.64.0.1"]
    assert [unit for unit in machine.active if "tunnel" in unit or "address" in unit or "names" in unit] == []
    assert InstallChange("run", "vagus-agent routes clear") in run.changes
    assert "vagus-agent" in machine.active
    join_again(machine)
    assert tomllib.loads(machine.read(AGENT_TOML))["paths"] == tomllib.loads(FAILOVER)["paths"]
    assert load(machine.path(AGENT_TOML)).steering.enabled


@pytest.mark.parametrize(
    ("is_armv6", "monitor_only", "is_suggested"), [(True, False, True), (True, True, False), (False, False, False)]
)
def test_join_line_suggests_monitoring_only_on_a_zero_that_fails_over(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    is_armv6: bool,
    monitor_only: bool,
    is_suggested: bool,
) -> None:
    spec = NodeSpec(MONITORING if monitor_only else FAILOVER, "ca", "keys", "password")
    replacements = {
        "IS_ARMV6": is_armv6,
        "PARAMETERS": {},
        "LocalSystem": lambda: FakeSystem(tmp_path),
        "preflight": lambda *_: None,
        "is_installed": lambda _: True,
        "claim": lambda *_: spec,
        "wait_until_proven": lambda: {"others": 0, "peers": 0, "problems": []},
    }
    for name, value in replacements.items():
        monkeypatch.setattr(line, name, value)
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    monkeypatch.setattr(sys, "argv", ["join", "--yes"])
    monkeypatch.setattr(os, "umask", lambda _: 0)
    parameters = {"node": "tokyo", "fleet": "home", "version": "1", "keep": True, "monitor_only": monitor_only}
    assert line.main({**parameters, "url": "https://austin:8119/secret"}) == 0
    last = capsys.readouterr().out.splitlines()[-1]
    assert ("--monitor" in last) == ("`sudo vagusctl nodes failover off tokyo`" in last) == is_suggested
