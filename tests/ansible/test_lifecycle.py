"""Tests a fleet's whole life cycle with the commands from the documentation.

The previous release creates the fleet with join lines. The fleet is then upgraded and extended, etcd is added,
Python changes, the VPS is lost and restored elsewhere, the keys are rotated, and vagus is removed. The tests share the
fleet and must run in order.
"""

from __future__ import annotations

import json

import pytest

import doc_commands
import etcd_cluster
from hosts import HostPlacement, booted
from joined_fleet import JoinedFleet
from other_version import BUILT_VERSION
from playbook_fleet import REPOSITORY, extract_source
from snapshot import left_behind
from support import previous_release
from vagus_lab.harness.routers import RouterSpec
from vagus_protocol import __version__

PLACEMENTS = {
    name: HostPlacement(f"10.99.0.{number}", f"fd99::{number}", home="tokyo" if name == "tokyo" else "")
    for number, name in enumerate(("austin", "tokyo", "berlin", "dallas"), 1)
}
VPS = ("austin", "dallas")
HASH_KEYS = "cat /etc/vagus/agent/wireguard.key /sys/class/net/wg-vagus/ifindex | sha256sum"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    old, out = (
        extract_source(previous_release.COMMIT, tmp_path_factory.mktemp("source")),
        tmp_path_factory.mktemp("dist"),
    )
    with booted(*PLACEMENTS, suite="bookworm", placements=PLACEMENTS, homes={"tokyo": RouterSpec()}) as hosts:
        fleet = JoinedFleet(hosts)
        for name, host in hosts.items():
            host.ssh("cat >> /etc/hosts", input="".join(f"{hosts[n].address} {n}.example.org\n" for n in VPS))
            packages = "curl mosquitto openssl" if name in VPS else "curl"
            host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends {packages}")
        fleet.send_release(old, out / "old", "3.11")
        fleet.send_release(REPOSITORY, out / "new", "3.11", "3.13")
        fleet.send(out / "new", f"vagus-{__version__}", to="dallas")
        hosts["dallas"].copy(hosts.dir / "id", "/root/.ssh/id_ed25519")
        hosts["dallas"].write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n", "0600")
        fleet.run_on("berlin", "sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1")
        fleet.before = {name: host.snapshot() for name, host in hosts.items()}
        yield fleet


def follow_docs(fleet, name, page, title):
    [step] = doc_commands.steps(page, title, ("on the controller", "on dallas", "on the node"))
    return fleet.run_on(name, step.commands.replace("sudo apt-get update\n", ""))


def wait_until_proven(fleet, pairs):
    def ready():
        paths = [path["proven"] for pair in fleet.ctl_json("links") for path in pair["paths"]]
        return paths == [True] * 2 * pairs

    fleet.until(ready)


def test_fleet_can_be_set_up_with_the_join_commands_of_the_previous_release(fleet):
    install = "./install-release --release . --parts agent,controller --activate"
    fleet.run_on(
        "austin", f"cd vagus-{previous_release.VERSION}; {install}; vagus-controller setup home austin.example.org"
    )
    fleet.until(lambda: fleet.ctl_json("status"))
    fleet.join("austin")
    assert "2 of 2" in fleet.join("tokyo")


def test_upgrade_keeps_the_tunnel_and_the_settings_that_the_user_edited(fleet):
    fleet.run_on("tokyo", "printf '# mine\\n[report]\\ninterval_s = 3.0\\n' >> /etc/vagus/agent.toml")
    keys = [fleet.run_on(name, HASH_KEYS) for name in ("austin", "tokyo")]
    node_keys = {name: fleet.run_on(name, "cat /etc/vagus/agent/keys.toml") for name in ("austin", "tokyo")}
    follow_docs(fleet, "austin", "recipes/releases.md", "Upgrade from a release")
    fleet.run_on("austin", "vagus-controller setup")
    fleet.join("austin", "--again")
    assert "autosave_interval 900" in fleet.run_on("austin", "cat /etc/vagus/broker/mosquitto.conf")
    assert "2 of 2" in fleet.join("tokyo", "--again", "--site", "Tokyo")
    fleet.wait_for_versions(austin=BUILT_VERSION, tokyo=BUILT_VERSION)
    assert [fleet.run_on(name, HASH_KEYS) for name in ("austin", "tokyo")] == keys
    # A join gives a node new keys, except on the controller's own machine.
    assert [name for name, old in node_keys.items() if fleet.run_on(name, "cat /etc/vagus/agent/keys.toml") == old] == [
        "austin"
    ]
    fleet.run_on("tokyo", "grep -x '# mine' /etc/vagus/agent.toml; grep -x 'site = \"Tokyo\"' /etc/vagus/agent.toml")
    assert "cap_net_raw" in fleet.run_on("tokyo", "systemctl show vagus-agent -P AmbientCapabilities")
    assert "nothing to change" in fleet.run_on("tokyo", "vagus-agent setup --check")
    assert fleet.run_on("austin", "systemd-analyze verify /etc/systemd/system/vagus-*.{service,path,timer}") == ""


def test_the_agent_cannot_read_the_fleet_key(fleet):
    assert "cap_dac_override" in fleet.run_on("austin", "systemctl show vagus-agent -P AmbientCapabilities")
    inside = "nsenter -m -t $(systemctl show -P MainPID vagus-agent)"
    assert fleet.run_on("austin", f"{inside} find /etc/vagus/controller /var/lib/vagus-controller -type f") == ""


def test_joining_node_detects_conflicts_with_networks_and_ports_already_in_use(fleet):
    fleet.run_on("berlin", "ip link add podman0 up type bridge; ip address add 10.87.200.1/16 dev podman0")
    fleet.run_on("berlin", "wireguard-go other >/dev/null 2>&1; wg set other listen-port 51820; ip link set other up")
    line = fleet.run_on("austin", "vagusctl nodes add berlin").strip()
    assert "podman0" in fleet.run_on("berlin", line, fails=True)
    fleet.run_on("berlin", "test ! -e /opt/vagus; ip link del podman0")
    output = fleet.run_on("berlin", line)
    assert "10.99.0.3" in output
    assert fleet.run_on("berlin", "wg show wg-vagus listen-port").strip() == "51822"
    assert "`sudo tailscale set --accept-routes=true`" in output
    assert json.loads(fleet.run_on("berlin", "tailscale debug prefs"))["RouteAll"] is False
    fleet.run_on("berlin", f"ip link del other; {line} -s -- --yes")
    assert json.loads(fleet.run_on("berlin", "tailscale debug prefs"))["RouteAll"] is True
    wait_until_proven(fleet, 3)


def test_etcd_is_monitored_even_if_it_is_installed_after_the_agent(fleet):
    members = [fleet.hosts[name] for name in ("austin", "tokyo")]
    # Create the files of Debian's etcd package, so that the agent finds etcd. The test runs the etcd processes itself,
    # without installing that package.
    files = "/etc/default/etcd /etc/systemd/system/multi-user.target.wants/etcd.service"
    with etcd_cluster.running_cluster(*members):
        for host in members:
            fleet.run_on(host.name, f"touch {files}; systemctl is-active vagus-discover.timer")
            fleet.run_on(host.name, "systemctl start vagus-discover")
        fleet.until(lambda: fleet.ctl_json("quorum")["answering"] == 2)
        findings = json.loads(fleet.hosts["tokyo"].ssh("vagus-agent doctor --json", check=False).stdout)["findings"]
        assert {finding["state"] for finding in findings if finding["subject"] == "etcd"} == {"ok"}
    for host in members:
        fleet.run_on(host.name, f"rm {files}; systemctl start vagus-discover; test ! -e /etc/vagus/etcd.toml")


def test_controller_host_keeps_working_after_python_upgrade(fleet):
    fleet.upgrade_debian("austin")
    wait_until_proven(fleet, 3)
    fleet.run_on("austin", "/opt/vagus/current/bin/python -W ignore -c 'import vagus_agent.collectors.etcd, etcd3'")
    # The next `vagus-agent upgrade` byte-compiles for the new Python, and restarts nothing.
    output = fleet.run_on("austin", "vagus-agent upgrade")
    assert "for Python 3.13" in output
    assert "Restarting" not in output
    fleet.run_on("austin", "ls /opt/vagus/current/lib/*/site-packages/vagus_agent/__pycache__/daemon.cpython-313.pyc")
    assert "Installing" not in fleet.run_on("austin", "vagus-agent upgrade")


def test_lost_controller_is_restored_on_another_host_with_its_history(fleet):
    austin, dallas, file = fleet.hosts["austin"], fleet.hosts["dallas"], "/root/vagus-backup.tar.gz"
    events = fleet.ctl_json("events -n 1000")
    follow_docs(fleet, "austin", "maintenance.md", "Back up")
    dallas.ssh(f"base64 -d > {file}", input=austin.ssh(f"base64 {file}").stdout)
    austin.power_cut()
    # Route the VPS's service addresses to its replacement, dallas, as an operator would in Tailscale's admin console.
    routes = f"{dallas.overlay},{dallas.overlay6},{austin.service},{austin.service6}"
    for name in ("tokyo", "berlin"):
        fleet.run_on(name, f"wg set tailscale0 peer {dallas.key['overlay'].public} allowed-ips {routes}")
    fleet.controller = "dallas"
    [install] = doc_commands.steps("recipes/releases.md", "Install the controller's software", ("on austin",))
    fleet.run_on("dallas", install.commands.replace("sudo apt-get update\n", ""))
    follow_docs(fleet, "dallas", "recipes/move-controller.md", "Restore on a new machine")
    wait_until_proven(fleet, 3)
    restored = fleet.ctl_json("events -n 1000")
    assert events
    assert [event for event in events if event not in restored] == []


def test_key_rotation_replaces_keys_on_every_node(fleet):
    def keys():
        files = "agent/keys.toml agent/mqtt-password ca.pem"
        return {line for name in ("dallas", "tokyo", "berlin") for line in digests(name, files).splitlines()}

    def digests(name, files):
        return fleet.run_on(name, f"cd /etc/vagus; sha256sum {files}")

    before = keys()
    fleet.until(lambda: all(pair["assigned"] == "overlay" for pair in fleet.ctl_json("links")))
    assert "3/3" in follow_docs(fleet, "dallas", "recipes/change-keys.md", "Change keys without Ansible")
    assert not keys() & before
    wait_until_proven(fleet, 3)


def test_uninstall_leaves_nothing_behind_on_any_host(fleet):
    fleet.run_on("tokyo", "vagus-agent uninstall", fails=True)
    fleet.run_on("tokyo", "systemctl is-active vagus-agent")
    for name in ("tokyo", "berlin"):
        follow_docs(fleet, name, "maintenance.md", "Uninstall")
    fleet.run_on("dallas", "vagus-controller uninstall --yes; rm vagus-backup.tar.gz .ssh/known_hosts*")
    for name in ("tokyo", "berlin", "dallas"):
        prefs = json.loads(fleet.run_on(name, "tailscale debug prefs"))
        assert (prefs["AdvertiseRoutes"], prefs["RouteAll"]) == (None, False)
        left = left_behind(fleet.before[name], fleet.hosts[name].snapshot())
        assert [line for line in left if not line.startswith("files: /var/lib/tailscale/prefs.json ")] == []
