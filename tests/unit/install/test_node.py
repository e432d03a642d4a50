"""Tests what `vagus_install` writes, discovers, preserves, asks and removes on a fake machine."""

from __future__ import annotations

import ast
import json
import os
import signal
import subprocess
import sys
import time
import tomllib
from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from support.sources import REPOSITORY
from unit.ansible.inventory_samples import valid_fleet
from unit.install.system_harness import SITE_PACKAGES, FakeSystem, release_dir
from vagus_agent.base.settings.loader import load
from vagus_controller.config import JoinConfig
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.joining.settings import agent_toml
from vagus_controller.maintenance import fleet_settings as controller
from vagus_install import (
    bundle,
    cluster,
    commands,
    discovery_inputs,
    line,
    node,
    outside,
    playbook,
    private_pages,
    record,
    remove,
    repair,
    settings,
    survey,
)
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT_TOML, ETCD_TOML, TUNNEL_KEY, UNITS, InstallError, NodeSpec
from vagus_inventory import descriptions, plan, secrets

JOIN = JoinConfig(
    address="austin.example.org",
    service_networks=(ip_network("10.99.0.0/24"), ip_network("fd99::/64")),
    backup_networks=(ip_network("10.88.0.0/24"), ip_network("fd88::/64")),
)
TOKYO = RegistryEntry(name="tokyo", site="Tokio", addresses=("10.99.0.2", "fd99::2"), inner=("10.88.0.2", "fd88::2"))
AGENT_UNIT = f"{UNITS}/vagus-agent.service"
K3S = "/var/lib/rancher/k3s/server"


def offered_node(**changes):
    return NodeSpec(agent_toml("home", JOIN, replace(TOKYO, **changes), None, tailscale=True), "ca", "keys", "password")


def pem(text):
    return f"-----BEGIN X-----\n{text}\n-----END X-----\n"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    return FakeSystem(tmp_path / "machine")


def join(machine, described=None, *requested, yes=True):
    """Run the installer's steps after it has redeemed the join token, and return the manual steps left for the user."""
    line.PARAMETERS["asked"] = requested
    run = InstallRun(machine)
    line.create_key(run)
    described, notes = line.merge_edits(run, described or offered_node())
    return notes + node.set_up(run, described, lambda _: yes)


def discover(machine):
    machine.discover()
    return machine.commands


def test_all_three_ways_to_install_a_node_write_identical_files(machine, tmp_path):
    fleet = valid_fleet({"tokyo": {}})
    names = [item.name for item in fleet.nodes]
    stored_secrets, _ = secrets.generate_missing(
        {}, users=["controller", *names], tunnels=names, hosts=["a"], random=os.urandom
    )
    planned = plan.host_plan(fleet, fleet.hosts["tokyo"], stored_secrets, "")
    planned["release_dir"] = release_dir(tmp_path)
    task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
    described = NodeSpec(**task["description"])
    by_ansible, by_hand = FakeSystem(tmp_path / "ansible"), FakeSystem(tmp_path / "hand")
    for item in (machine, by_ansible, by_hand):
        item.put(TUNNEL_KEY, described.tunnel_key)
        for name in ("server-ca.crt", "client.crt", "client.key", "../../db/etcd/member/wal"):
            item.put(os.path.normpath(f"{K3S}/tls/etcd/{name}"), pem(name))

    join(machine, described._replace(tunnel_key=""))
    playbook.run_task(InstallRun(by_ansible, force=True), json.loads(json.dumps(task)))
    # In a manual setup, the user writes these files or unpacks them from the controller.
    for name in (AGENT_TOML, "/etc/vagus/ca.pem", "/etc/vagus/agent/keys.toml", "/etc/vagus/agent/mqtt-password"):
        text, mode = machine.files()[name]
        by_hand.put(name, text)
        by_hand.path(name).chmod(mode)
    node.set_up(InstallRun(by_hand), node.current_spec(by_hand), lambda _: True)
    for item in (machine, by_hand):
        repair.offer(InstallRun(item), lambda _: True)
        private_pages.offer(InstallRun(item), lambda _: True)

    assert {AGENT_UNIT, ETCD_TOML, f"{UNITS}/vagus-agent.service.d/backoff.conf"} < machine.files().keys()
    assert by_hand.files() == machine.files()
    by_ansible.path(f"{UNITS}/vagus-addresses.service").unlink()
    assert by_ansible.files() == machine.files()


@pytest.mark.parametrize(("line", "enforced"), [("", True), ("enforce_access = false\n", False)])
def test_joining_again_enforces_access_rules_unless_the_owner_has_turned_them_off(machine, line, enforced):
    join(machine)
    machine.put(AGENT_TOML, machine.read(AGENT_TOML).replace("enforce_access = true\n", line))
    join(machine, offered_node(addresses=("10.99.0.7",)))
    written = tomllib.loads(machine.read(AGENT_TOML))
    assert (written["addresses"], settings.enforces_access(written)) == (["10.99.0.7"], enforced)


@pytest.mark.parametrize(("address", "enabled"), [("100.64.0.2", True), ("10.99.0.2", False)])
def test_new_node_with_a_tailscale_address_keeps_names_until_the_user_turns_that_off(machine, address, enabled):
    run, offered = InstallRun(machine), offered_node(addresses=(address,))
    join(machine, offered)
    assert run.is_enabled("vagus-names") == enabled
    run.stop("vagus-names")
    join(machine, offered)
    assert not run.is_enabled("vagus-names")


def upgraded_node(machine, edit=""):
    """Install a node that does not enforce the access rules, and return its settings."""
    offered = offered_node()
    join(machine, offered._replace(settings=settings.with_enforce_access(offered.settings, enforce=False)))
    machine.put(AGENT_TOML, machine.read(AGENT_TOML) + edit)
    machine.commands.clear()
    return machine.read(AGENT_TOML)


@pytest.mark.parametrize("edit", ["", "# mine\n"])
def test_enforce_access_changes_one_line_reloads_the_agent_and_survives_joining_again(machine, edit):
    before = upgraded_node(machine, edit)
    assert node.enforce_access(InstallRun(machine))
    after = machine.read(AGENT_TOML)
    assert after.replace("enforce_access = true", "enforce_access = false") == before != after
    assert machine.commands == ["systemctl reload vagus-agent", "vagus-agent restore-access"]
    assert not node.enforce_access(InstallRun(machine))
    join(machine)
    assert machine.read(AGENT_TOML) == after


@pytest.mark.parametrize(
    ("old", "new", "by_ansible", "expected"),
    [
        ("", "", True, "vagus_enforce_access: true"),
        ('[tailscale]\npath = "overlay"\n', "", False, r"has no \[tailscale\] table"),
        ("[paths.tunnel]", "[paths.other]", False, "does not manage this node's backup"),
    ],
)
def test_enforce_access_changes_nothing_where_it_cannot_work(machine, old, new, by_ansible, expected):
    machine.put(AGENT_TOML, upgraded_node(machine).replace(old, new))
    with record.edit(machine) as installed:
        installed.ansible = ["vagus-agent"] * by_ansible
    before = machine.files()
    with pytest.raises(InstallError, match=expected):
        node.enforce_access(InstallRun(machine))
    assert (machine.files(), machine.commands) == (before, [])


def test_access_units_use_a_custom_socket_and_are_uninstalled(machine):
    offered = offered_node()
    custom = offered.settings.replace("[tailscale]\n", '[tailscale]\nsocket = "/run/ts 100%.sock"\n')
    join(machine, offered._replace(settings=custom))
    assert 'Environment="SOCKET=/run/ts 100%%.sock"' in machine.read(f"{UNITS}/vagus-netmap@.service.d/socket.conf")
    assert {"vagus-netmap.socket", "vagus-access"} <= machine.enabled
    # Without nftables.service, the unit is inactive, and that needs no repair.
    machine.active -= {"vagus-access", "vagus-access.service"}
    node.apply(repeated := InstallRun(machine), offered._replace(settings=custom), machine.shipped())
    assert repeated.changes == []
    remove.remove(InstallRun(machine), ["node"], remove_shared=True)
    assert (machine.glob(f"{UNITS}/vagus-*"), machine.active) == ([], set())


def test_check_mode_lists_the_same_changes_that_a_real_run_makes(machine):
    checked, applied, repeated = InstallRun(machine, check=True), InstallRun(machine), InstallRun(machine)
    node.apply(checked, offered_node(), machine.shipped())
    assert (machine.files(), machine.commands) == ({}, [])
    node.apply(applied, offered_node(), machine.shipped())
    assert checked.changes == applied.changes
    assert not [change for change in checked.changes if change.after in ("keys", "password")]
    node.apply(repeated, offered_node(), machine.shipped())
    assert repeated.changes == []


def test_failed_agent_restart_is_retried_on_the_next_run(machine):
    join(machine)
    new = offered_node()._replace(keys="new")
    machine.failing_command = "systemctl restart vagus-agent"
    with pytest.raises(InstallError):
        node.apply(InstallRun(machine), new, machine.shipped())
    machine.commands.clear()
    node.apply(InstallRun(machine), new, machine.shipped())
    assert machine.commands == ["systemctl restart vagus-agent"]


def test_joining_again_keeps_the_users_edits_to_the_settings(machine):
    join(machine)
    edited = machine.read(AGENT_TOML).replace("Tokio", "Mine") + '\n# my disk\n[report]\nmounts = ["/home"]\n'
    machine.put(AGENT_TOML, edited)
    machine.put(AGENT_UNIT, "mine")
    join(machine)
    assert (machine.read(AGENT_TOML), machine.read(AGENT_UNIT)) == (edited, "mine")
    for _ in range(2):
        join(machine, offered_node(site="Tokyo", endpoint="192.0.2.9:51820"), "site", "endpoint")
    config = load(machine.path(AGENT_TOML))
    assert (config.site, config.paths[1].endpoint, config.paths[1].tunnel.port) == ("Tokyo", "192.0.2.9:51820", 51820)
    assert "# my disk\n[report]" in machine.read(AGENT_TOML)


def test_joining_again_replaces_settings_that_the_user_has_not_edited(machine):
    join(machine)
    new = offered_node(site="Osaka", addresses=("10.99.0.7",))
    join(machine, new)
    assert machine.read(AGENT_TOML) == new.settings
    assert [unit for unit in machine.active if "@" in unit] == ["vagus-address@10.99.0.7.service"]
    assert machine.prefs["AdvertiseRoutes"] == ["192.0.2.0/24", "10.99.0.7/32"]


def test_setting_that_cannot_be_edited_safely_raises_an_error():
    edited = offered_node().settings.replace("site =", r'"\u0073ite" =')
    with pytest.raises(ValueError, match='site = "Tokyo"'):
        settings.amend(edited, offered_node(site="Tokyo").settings, ["site"])


def test_a_node_of_release_0_2_gets_new_units_and_keeps_keys_and_settings(machine):
    stored = json.loads((REPOSITORY / "tests/contract/stored/0.2/joined.json").read_text())
    for name, text in (stored["node"] | {f"{UNITS}/{unit}": text for unit, text in stored["units"].items()}).items():
        machine.put(name, text)
    node.set_up(InstallRun(machine), node.current_spec(machine), lambda _: False)
    assert (
        machine.read(AGENT_UNIT) == machine.shipped()["vagus-agent.service"] != stored["units"]["vagus-agent.service"]
    )
    assert {name: machine.read(name) for name in stored["node"]} == stored["node"]


def test_k3s_credentials_are_discovered_renewed_and_removed(machine):
    join(machine)
    assert discover(machine) == []
    for name in ("tls/etcd/server-ca.crt", "tls/etcd/client.crt", "tls/etcd/client.key", "db/etcd/member/wal"):
        machine.put(f"{K3S}/{name}", pem(name))
    assert discover(machine) == ["systemctl restart vagus-agent"]
    etcd = load(machine.path(AGENT_TOML)).etcd
    assert machine.files()[etcd.key_file] == (pem("tls/etcd/client.key"), 0o640)
    machine.put(f"{K3S}/tls/etcd/client.crt", pem("renewed"))
    assert discover(machine) == []
    assert machine.read(etcd.cert_file) == pem("renewed")
    machine.put("/var/lib/rancher/k3s/agent/client-kube-proxy.crt", "renewed")
    assert discover(machine) == ["systemctl restart vagus-agent"]
    machine.path(K3S).rename(machine.path("/gone"))
    discover(machine)
    assert (load(machine.path(AGENT_TOML)).etcd, machine.read(etcd.key_file)) == (None, None)


@pytest.mark.parametrize(("file", "text"), [(ETCD_TOML, ""), (AGENT_TOML, offered_node().settings + "[etcd]\n")])
def test_etcd_settings_written_by_the_user_override_discovered_ones(machine, file, text):
    join(machine)
    for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
        machine.put(f"/etc/kubernetes/pki/etcd/{name}", pem(name))
    discover(machine)
    assert machine.read("/etc/vagus/agent/found-etcd-key.pem") == pem("healthcheck-client.key")
    machine.put(file, text)
    discover(machine)
    assert machine.read(file) == text
    assert not machine.glob("/etc/vagus/agent/found-etcd-*")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ('# ETCD_LISTEN_CLIENT_URLS="http://x:1"', ("localhost:2379", "", "")),
        ('ETCD_LISTEN_CLIENT_URLS="http://10.0.0.1:12379,http://127.0.0.1:12379"', ("127.0.0.1:12379", "", "")),
        ("ETCD_LISTEN_CLIENT_URLS=http://[::]:2379", ("[::1]:2379", "", "")),
        (
            "ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379\nETCD_ADVERTISE_CLIENT_URLS='https://pi:2379'\n"
            "ETCD_TRUSTED_CA_FILE=/ca\nETCD_CERT_FILE=/cert\nETCD_KEY_FILE=/key",
            ("pi:2379", pem("ca"), pem("key")),
        ),
        ("ETCD_LISTEN_CLIENT_URLS=https://pi:2379\nETCD_CERT_FILE=/etc/default/etcd", None),
        ("ETCD_LISTEN_CLIENT_URLS=http://pi:port", None),
    ],
)
def test_debian_etcd_is_discovered_from_its_options_file(machine, options, expected):
    machine.put("/etc/default/etcd", options)
    assert cluster.find_etcd(machine) is None
    for name in (f"{UNITS}/multi-user.target.wants/etcd.service", "/ca", "/cert", "/key"):
        machine.put(name, pem(name[1:]))
    etcd = cluster.find_etcd(machine)
    assert (etcd and (etcd.endpoint, etcd.ca, etcd.key)) == expected


def install_etcd(machine):
    machine.put("/etc/default/etcd", "")
    machine.put(f"{UNITS}/multi-user.target.wants/etcd.service", "")


def set_parts(machine, *parts):
    machine.put("/opt/vagus/current/vagus-release.json", json.dumps({"parts": parts, "wheels": {"etcd3": ""}}))


def run_discovery(machine):
    """Run discovery as its timer does, and return the commands that it ran."""
    machine.path(discovery_inputs.FILE).parent.mkdir(parents=True, exist_ok=True)
    machine.commands.clear()
    if not discovery_inputs.are_unchanged(machine, time.monotonic()):
        commands.discover_and_record(machine, lambda _: None)
    return machine.commands


def test_join_line_installs_the_etcd_client_only_beside_etcd(machine):
    assert line.needed_parts(machine) == ["agent"]
    install_etcd(machine)
    assert line.needed_parts(machine) == ["agent", "etcd"]


def test_setup_gives_the_reason_if_the_etcd_client_cannot_be_added(machine):
    machine.path(f"{SITE_PACKAGES}/etcd3").rename(machine.path("/gone"))
    install_etcd(machine)
    machine.failing_command = "vagus-agent upgrade --add-etcd --controller="
    assert join(machine)[-1] == "vagus does not watch etcd yet: broken"
    assert machine.read(ETCD_TOML) is None


def test_discovery_asks_for_the_etcd_client_until_it_is_installed(machine):
    set_parts(machine, "agent")
    join(machine)
    with record.edit(machine) as installed:
        installed.join_address = "vps.example.org:9000"
    assert run_discovery(machine) == []
    install_etcd(machine)
    for _ in range(2):
        [command] = run_discovery(machine)
        assert command.startswith("systemd-run ")
        assert command.endswith("vagus-agent upgrade --add-etcd --controller=vps.example.org:9000")
        # Without this file, the agent reports that etcd is unwatched.
        assert machine.read(ETCD_TOML) is None
    set_parts(machine, "agent", "etcd")
    assert run_discovery(machine) == ["systemctl restart vagus-agent"]
    assert load(machine.path(AGENT_TOML)).etcd is not None


def test_etcd_that_is_configured_by_hand_gets_the_client_and_a_declined_one_does_not(machine):
    set_parts(machine, "agent")
    join(machine)
    install_etcd(machine)
    machine.put(ETCD_TOML, "")
    assert run_discovery(machine) == []
    machine.put(AGENT_TOML, f"{machine.read(AGENT_TOML)}[etcd]\n")
    assert "--add-etcd" in run_discovery(machine)[0]


def test_armv6_node_never_asks_for_the_etcd_client(machine, monkeypatch):
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "pi", "6.1", "1", "armv6l")))
    set_parts(machine, "agent")
    install_etcd(machine)
    assert line.needed_parts(machine) == ["agent"]
    assert "needs ARMv7 or newer" in join(machine)[-1]
    assert run_discovery(machine) == []


def test_firewall_and_tailscale_are_changed_only_with_the_users_consent(machine):
    machine.programs.add("ufw")
    machine.ufw = ["ufw allow 51820/udp"]
    reachable = offered_node(endpoint="192.0.2.9:51820")
    notes = " ".join(join(machine, reachable, yes=False))
    assert "`sudo ufw allow in on wg-vagus`" in notes
    assert "`sudo tailscale set --accept-routes=true`" in notes
    assert (machine.prefs["RouteAll"], len(machine.ufw)) == (False, 1)
    assert join(machine, reachable) == []
    assert (machine.prefs["RouteAll"], len(machine.ufw)) == (True, 2)
    assert remove.remove(InstallRun(machine), ["node"], remove_shared=True) == []
    assert machine.prefs == {"RouteAll": False, "AdvertiseRoutes": ["192.0.2.0/24"]}
    assert machine.ufw == ["ufw allow 51820/udp"]
    assert (machine.files(), machine.active, machine.enabled, machine.users) == ({}, set(), set(), {"root"})
    assert not machine.path("/opt/vagus").exists()


def test_installer_does_not_accept_tailscale_routes_if_a_peer_advertises_the_local_lan(machine):
    machine.routes = [{"dst": "default", "dev": "eth0"}, {"dst": "192.168.1.0/24", "dev": "eth0"}]
    machine.peers = {"nas": {"PrimaryRoutes": ["192.168.1.0/24"]}}
    assert "Another machine advertises 192.168.1.0/24" in join(machine)[0]
    assert machine.prefs["RouteAll"] is False


def test_firewalld_change_is_both_permanent_and_immediate():
    step = outside.open_interface("firewalld", "wg-vagus")
    assert step.command_line == (
        "firewall-cmd --permanent --zone=trusted --add-interface=wg-vagus && "
        "firewall-cmd --zone=trusted --add-interface=wg-vagus"
    )
    assert [command[-1] for command in step.undo] == ["--remove-interface=wg-vagus"] * 2


def test_uninstalling_the_agent_keeps_a_controller_on_the_same_machine(machine):
    join(machine)
    machine.put("/etc/vagus/controller.toml", "")
    remove.remove(InstallRun(machine), ["node"], remove_shared=False, keep_addresses=True)
    assert remove.installed_roles(machine) == ["controller"]
    assert machine.active == {"vagus-address@10.99.0.2.service", "vagus-address@fd99::2.service"}
    assert machine.path("/opt/vagus").exists()


@pytest.mark.parametrize("check", [False, True])
def test_uninstalling_cleans_the_saved_firewall_and_warns_of_what_remains(machine, monkeypatch, check):
    join(machine)
    machine.put("/etc/nftables.conf", "table netdev vagus-relay-wg-vagus {")
    answer, answers = machine._answer, {"vagus_agent.diagnostics.saved_firewall": "two tables", "--delete": "one table"}
    monkeypatch.setattr(machine, "_answer", lambda argv: answers.get(argv[-1]) or answer(argv))
    run = InstallRun(machine, check=check)
    assert ("one table" in remove.remove(run, ["node"], remove_shared=True)) == (not check)
    assert any("/etc/nftables.conf" in change.subject for change in run.changes)


def test_installer_asks_before_using_a_network_that_overlaps_an_existing_one(machine):
    machine.programs.add("podman")
    line.PARAMETERS.update(keep=False, networks=["10.88.0.0/24", "fd88::/64"])
    with pytest.raises(InstallError, match=r"10\.88\.0\.0/24 overlaps 10\.88\.0\.0/16, which Podman uses"):
        line.preflight(machine, lambda _: False)
    line.preflight(machine, lambda _: True)


def test_new_fleet_picks_unused_networks_and_ports(machine):
    machine.programs.add("podman")
    machine.put("/proc/net/tcp6", "head\n 0: 00:22B3 00:0000 0A\n 1: 00:1FB7 00:0001 01\n")
    fleet = controller.FleetOptions("home", "austin.example.org")
    parsed = tomllib.loads(controller.new_settings(fleet, survey.networks(machine), survey.ports(machine, "tcp"), "a"))
    assert parsed["join"] == {
        "address": "austin.example.org",
        "service_networks": ["10.99.0.0/24", "fd99::/64"],
        "backup_networks": ["10.87.0.0/24", "fd87::/64"],
        "broker_port": 8884,
    }
    assert parsed["mqtt"]["brokers"][0]["port"] == 8884
    for invalid in (
        fleet._replace(name='a"b'),
        fleet._replace(address="https://austin"),
        fleet._replace(address="1.2"),
    ):
        with pytest.raises(InstallError):
            controller.new_settings(invalid, [], set(), "a")


@pytest.mark.parametrize(("used", "chosen"), [([], "10.87.0.0/24"), (["10.87.0.0/16"], "10.86.0.0/24")])
def test_new_fleet_leaves_room_for_podman_even_before_it_is_installed(used, chosen):
    networks = [survey.UsedNetwork(ip_network(network), "eth0") for network in used]
    text = controller.new_settings(controller.FleetOptions("home", "austin.example.org"), networks, set(), "a")
    assert tomllib.loads(text)["join"]["backup_networks"][0] == chosen


@pytest.mark.parametrize("was_running", [True, False])
def test_unit_that_was_stopped_for_a_failing_step_gets_its_state_back(machine, was_running):
    machine.active |= {"vagus-controller"} if was_running else set()
    machine.failing_command = "systemctl restart vagus-broker"

    def restart_broker():
        with InstallRun(machine).stopped("vagus-controller"):
            assert "vagus-controller" not in machine.active
            machine.run("systemctl", "restart", "vagus-broker")

    with pytest.raises(InstallError):
        restart_broker()
    assert ("vagus-controller" in machine.active) is was_running


@pytest.mark.parametrize("interruption", [signal.SIGINT, signal.SIGHUP, signal.SIGTERM])
def test_interruption_waits_until_the_stopped_unit_runs_again(machine, interruption):
    machine.active.add("vagus-controller")
    was_running = []
    previous = signal.signal(interruption, lambda *_: was_running.append("vagus-controller" in machine.active))
    try:
        with InstallRun(machine).stopped("vagus-controller"):
            signal.raise_signal(interruption)
    finally:
        signal.signal(interruption, previous)
    assert was_running == [True]


def test_installer_bundle_needs_only_the_standard_library():
    program = bundle.build_script("playbook", {"name": "Zürich '\"\n"})
    sources = dict(ast.literal_eval(program.partition("\n")[0].removeprefix("SOURCES = ")))
    assert tuple(sources) == bundle.MODULES
    result = subprocess.run(
        [sys.executable, "-I", "-S", "-"], input=program, capture_output=True, text=True, check=False
    )
    assert result.stderr.endswith("KeyError: 'check'\n")
