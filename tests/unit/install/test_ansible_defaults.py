"""Tests that the example inventory protects a new fleet as setup and the join line do."""

from __future__ import annotations

import json
import os
from functools import cache

import msgspec
import pytest

from unit.ansible.inventory_samples import DECLARED_VARIABLES, SHIPPED, load_example
from unit.install.system_harness import FakeSystem, release_dir
from vagus_agent.base.settings.loader import load as load_agent
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.joining.settings import agent_toml
from vagus_controller.maintenance.fleet_settings import FleetOptions, new_settings
from vagus_controller.settings.loader import load as load_controller
from vagus_install import cluster, commands, helpers, playbook, remove, repair
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    AGENT_TOML,
    DISCOVERY_DECLINED,
    ETC,
    ETCD_TOML,
    K3S_DATA,
    K3S_DROP_IN,
    TUNNEL_KEY,
    UNITS,
)
from vagus_inventory import descriptions, fleet, plan, secrets

PEM = "-----BEGIN X-----\n-----END X-----\n"
K3S_SERVER = {
    **{f"{K3S_DATA}/server/tls/etcd/{name}": PEM for name in ("server-ca.crt", "client.crt", "client.key")},
    f"{K3S_DATA}/server/db/etcd/member/wal": "",
    f"{K3S_DATA}/agent/client-kube-proxy.crt": PEM,
}
# The files that a machine has before vagus, and those that vagus must add for them.
MACHINES = {
    "bare": ({}, {repair.REPAIR_FILE, f"{UNITS}/vagus-discover.timer"}),
    "k3s": (K3S_SERVER, {ETCD_TOML, K3S_DROP_IN}),
    "etcd on its port": ({}, {ETCD_TOML}),
    "docker": ({"/usr/bin/dockerd": ""}, {helpers.CONTAINERS.watch_file}),
}


@pytest.fixture(autouse=True)
def _no_etcd_on_its_port(monkeypatch):
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)


@cache
def example_secrets():
    names = load_example(SHIPPED)[0]["vagus_nodes"]
    return secrets.generate_missing({}, users=["controller", *names], tunnels=names, hosts=["a"], random=os.urandom)[0]


def example_plan(host="tokyo", **variables):
    groups, host_vars = load_example(SHIPPED)
    host_vars[host] |= variables
    example, problems = fleet.read_inventory(groups, host_vars, DECLARED_VARIABLES)
    assert not problems
    return plan.host_plan(example, example.hosts[host], example_secrets(), "")


def new_machine(root, files):
    machine = FakeSystem(root)
    machine.tunnel_addresses = [("10.87.0.1", 24), ("fd87::1", 64)]
    for name, text in files.items():
        machine.put(name, text)
    return machine


def run_site(machine, **variables):
    """Install the example's node twice, and check that the second run changes nothing."""
    planned = example_plan(**variables) | {"release_dir": release_dir(machine.root)}
    task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
    for run in (InstallRun(machine, force=True), repeated := InstallRun(machine, force=True)):
        playbook.run_task(run, json.loads(json.dumps(task)))
    assert repeated.changes == []


def loaded(load, text, tmp_path):
    (file := tmp_path / "settings.toml").write_text(text)
    return load(file)


def differences(a, b, key=""):
    """Return the names of the settings in which two configurations differ."""
    if isinstance(a, msgspec.Struct) and type(a) is type(b):
        parts = ((getattr(a, name), getattr(b, name), f"{key}.{name}".lstrip(".")) for name in a.__struct_fields__)
    elif isinstance(a, tuple) and isinstance(b, tuple) and len(a) == len(b):
        parts = ((x, y, key) for x, y in zip(a, b, strict=True))
    else:
        return set() if a == b else {key}
    return {name for part in parts for name in differences(*part)}


@pytest.fixture
def setup_controller(tmp_path):
    options = FleetOptions("home", "203.0.113.7", keep_addresses=True)
    return loaded(load_controller, new_settings(options, [], set(), "vps"), tmp_path)


def test_controller_differs_only_in_how_nodes_and_the_operator_are_added(setup_controller, tmp_path):
    by_ansible = loaded(load_controller, example_plan("vps")["controller"]["toml"], tmp_path)
    assert differences(by_ansible, setup_controller) == {"join", "nodes", "http.password_file"}


def test_agent_differs_only_in_how_it_finds_its_peers_and_the_broker(setup_controller, tmp_path):
    entry = RegistryEntry(
        name="tokyo", site="Tokyo", addresses=("100.64.0.1", "fd7a:115c:a1e0::1"), inner=("10.87.0.1", "fd87::1")
    )
    by_line = loaded(load_agent, agent_toml("home", setup_controller.join, entry, None, tailscale=True), tmp_path)
    planned = example_plan()
    by_ansible = loaded(load_agent, planned["node"]["toml"], tmp_path)
    assert differences(by_ansible, by_line) == {"peers", "roster", "mqtt.brokers"}
    # Ansible's controller may offer no release, from which a node could download the etcd client later.
    assert planned["parts"] == ["agent", "etcd"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", MACHINES)
def test_new_node_gets_the_files_and_units_that_setup_gives_it(kind, tmp_path, monkeypatch):
    files, expected = MACHINES[kind]
    by_ansible, by_setup = new_machine(tmp_path / "ansible", files), new_machine(tmp_path / "setup", files)
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: kind == "etcd on its port")
    monkeypatch.setattr(commands, "LocalSystem", lambda: by_setup)
    run_site(by_ansible)
    given = {AGENT_TOML, TUNNEL_KEY, f"{ETC}/ca.pem", f"{ETC}/agent/keys.toml", f"{ETC}/agent/mqtt-password"}
    for name in given:
        by_setup.put(name, by_ansible.read(name))
        by_setup.path(name).chmod(by_ansible.files()[name][1])
    commands.set_up_node(lambda _: None, check=False, yes=True)

    by_ansible.path(f"{UNITS}/vagus-addresses.service").unlink()
    assert expected <= by_ansible.files().keys()
    assert by_ansible.files() == by_setup.files()
    assert by_ansible.enabled - {"vagus-addresses", "vagus-addresses.service"} == by_setup.enabled


def test_installed_node_starts_to_discover_but_gets_no_root_helpers_unasked(tmp_path):
    machine = new_machine(tmp_path, {**K3S_SERVER, "/usr/bin/dockerd": "", f"{UNITS}/vagus-agent.service": "old"})
    run_site(machine)
    assert {ETCD_TOML, K3S_DROP_IN} <= machine.files().keys()
    assert not {repair.REPAIR_FILE, helpers.CONTAINERS.watch_file} & machine.files().keys()


def test_discovery_can_be_turned_off_and_on_again(tmp_path):
    machine, never = new_machine(tmp_path / "a", K3S_SERVER), new_machine(tmp_path / "b", K3S_SERVER)
    run_site(never, vagus_discover=False)
    assert never.files().keys() & {DISCOVERY_DECLINED, ETCD_TOML, K3S_DROP_IN} == {DISCOVERY_DECLINED}
    run_site(machine)
    discovering = machine.files()
    machine.commands.clear()
    run_site(machine, vagus_discover=False)
    assert (machine.files(), machine.enabled) == (never.files(), never.enabled)
    assert "systemctl restart vagus-agent" in machine.commands
    run_site(machine)
    assert machine.files() == discovering
    remove.remove(InstallRun(never, force=True), ["node"], remove_shared=False, withdraw=False)
    assert DISCOVERY_DECLINED not in never.files()


@pytest.mark.slow
@pytest.mark.parametrize("discover", [None, False])
@pytest.mark.parametrize("etcd", ["", '[etcd]\nendpoint = "10.0.0.1:2379"\n'])
def test_files_that_the_owner_wrote_for_etcd_and_k3s_stay(tmp_path, discover, etcd):
    own = {ETCD_TOML: etcd, K3S_DROP_IN: "[Service]\nLoadCredential=kubeconfig:/mnt/kubeconfig\n"}
    machine = new_machine(tmp_path, K3S_SERVER | own)
    run_site(machine)
    run_site(machine, vagus_discover=discover)
    assert {name: machine.read(name) for name in own} == own


def test_etcd_settings_in_the_inventory_take_precedence(tmp_path):
    machine = new_machine(tmp_path, K3S_SERVER)
    run_site(machine, vagus_agent_settings={"etcd": {"endpoint": "10.0.0.1:2379"}})
    assert load_agent(machine.path(AGENT_TOML)).etcd.endpoint == "10.0.0.1:2379"
    assert not [name for name in machine.files() if "etcd" in name]
