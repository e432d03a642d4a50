"""A fleet that the line of release 0.2 made: upgraded in place, grown, and removed. The tests are one story."""

from __future__ import annotations

import json
import subprocess

import pytest

import etcd_cluster
import manual
from hosts import Place, booted
from lab.harness.routers import RouterSpec
from line_fleet import LineFleet
from site_fleet import REPOSITORY, build_release
from snapshot import left_behind
from vagus_protocol import __version__

RELEASE_0_2 = "2f273b39f651"
PLACES = {
    name: Place(f"10.99.0.{number}", f"fd99::{number}", home="tokyo" if name == "tokyo" else "")
    for number, name in enumerate(("austin", "tokyo", "berlin"), 1)
}
KEYS = "cat /etc/vagus/agent/keys.toml /etc/vagus/agent/wireguard.key /sys/class/net/wg-vagus/ifindex | sha256sum"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    old, out = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("dist")
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", RELEASE_0_2], check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x", "-C", old], input=archive.stdout, check=True)
    releases = [build_release(out / "old", old), build_release(out / "new")]
    with booted(*PLACES, places=PLACES, homes={"tokyo": RouterSpec()}) as hosts:
        fleet = LineFleet(hosts)
        for name, host in hosts.items():
            host.ssh("cat >> /etc/hosts", input=f"{hosts['austin'].address} austin.example.org\n")
            packages = "curl mosquitto openssl" if name == "austin" else "curl"
            host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends {packages}")
        for release in releases:
            fleet.send(release.parent, release.name)
        fleet.on("berlin", "sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1")
        fleet.before = {name: host.snapshot() for name, host in hosts.items()}
        yield fleet


def proven(fleet, pairs):
    def ready():
        paths = [path["proven"] for pair in fleet.ask("links") for path in pair["paths"]]
        return paths == [True] * 2 * pairs

    fleet.until(ready)


def test_release_0_2_makes_the_fleet(fleet):
    install = "./install-release --release . --parts agent,controller --activate"
    fleet.on("austin", f"cd vagus-0.2.0; {install}; vagus-controller setup home austin.example.org")
    fleet.until(lambda: fleet.ask("status"))
    fleet.join("austin")
    assert "2 of 2" in fleet.join("tokyo")


def test_it_upgrades_in_place_with_keys_tunnel_and_edits(fleet):
    fleet.on("tokyo", "printf '# mine\\n[report]\\ninterval_s = 3.0\\n' >> /etc/vagus/agent.toml")
    keys = [fleet.on(name, KEYS) for name in ("austin", "tokyo")]
    install = "./install-release --release . --parts agent,etcd,controller --activate"
    fleet.on("austin", f"cd vagus-{__version__}; {install}; vagus-controller setup; vagus-agent setup")
    assert "autosave_interval 60" in fleet.on("austin", "cat /etc/vagus/broker/mosquitto.conf")
    assert "2 of 2" in fleet.join("tokyo", "--again", "--site", "Tokyo")
    fleet.runs(austin=__version__, tokyo=__version__)
    assert [fleet.on(name, KEYS) for name in ("austin", "tokyo")] == keys
    fleet.on("tokyo", "grep -x '# mine' /etc/vagus/agent.toml; grep -x 'site = \"Tokyo\"' /etc/vagus/agent.toml")
    assert "cap_net_raw" in fleet.on("tokyo", "systemctl show vagus-agent -P AmbientCapabilities")
    assert "nothing to change" in fleet.on("tokyo", "vagus-agent setup --check")
    assert fleet.on("austin", "systemd-analyze verify /etc/systemd/system/vagus-*.{service,path,timer}") == ""


def test_the_agent_cannot_read_the_fleet_key(fleet):
    assert "cap_dac_override" in fleet.on("austin", "systemctl show vagus-agent -P AmbientCapabilities")
    inside = "nsenter -m -t $(systemctl show -P MainPID vagus-agent)"
    assert fleet.on("austin", f"{inside} find /etc/vagus/controller /var/lib/vagus-controller -type f") == ""


def test_the_line_finds_a_network_and_a_port_in_use_and_no_ipv6(fleet):
    fleet.on("berlin", "ip link add podman0 up type bridge; ip address add 10.88.200.1/16 dev podman0")
    fleet.on("berlin", "wireguard-go other >/dev/null 2>&1; wg set other listen-port 51820; ip link set other up")
    line = fleet.on("austin", "vagusctl nodes add berlin").strip()
    assert "overlaps 10.88.0.0/16, which podman0 uses" in fleet.on("berlin", line, fails=True)
    fleet.on("berlin", "test ! -e /opt/vagus; ip link del podman0")
    shown = fleet.on("berlin", line)
    assert "with the service address 10.99.0.3." in shown
    assert "the backup listens on 51822" in shown
    assert "`tailscale set --accept-routes=true`" in shown
    assert json.loads(fleet.on("berlin", "tailscale debug prefs"))["RouteAll"] is False
    fleet.on("berlin", f"ip link del other; {line} -s -- --yes")
    assert json.loads(fleet.on("berlin", "tailscale debug prefs"))["RouteAll"] is True
    proven(fleet, 3)


def test_an_etcd_that_comes_later_is_watched(fleet):
    members = [fleet.hosts[name] for name in ("austin", "tokyo")]
    # What Debian's package leaves; the members run from outside.
    files = "/etc/default/etcd /etc/systemd/system/multi-user.target.wants/etcd.service"
    with etcd_cluster.running(*members):
        for host in members:
            fleet.on(host.name, f"touch {files}; systemctl is-active vagus-discover.timer")
            fleet.on(host.name, "systemctl start vagus-discover")
        fleet.until(lambda: fleet.ask("quorum")["answering"] == 2)
        assert "answers and reads" in " ".join(fleet.on("tokyo", "vagus-agent doctor || true").split())
    for host in members:
        fleet.on(host.name, f"rm {files}; systemctl start vagus-discover; test ! -e /etc/vagus/etcd.toml")


def test_uninstall_leaves_nothing(fleet):
    assert "nothing was changed" in fleet.on("tokyo", "vagus-agent uninstall", fails=True)
    [step] = manual.steps("maintenance.md", "2. Remove vagus from the machine", ["on the node"])
    for name in ("tokyo", "berlin"):
        fleet.on(name, step.commands)
    fleet.on("austin", "vagus-controller uninstall --yes")
    for name, host in fleet.hosts.items():
        prefs = json.loads(fleet.on(name, "tailscale debug prefs"))
        # Release 0.2 did not record that it turned RouteAll on.
        assert (prefs["AdvertiseRoutes"], prefs["RouteAll"]) == (None, name != "berlin")
        left = left_behind(fleet.before[name], host.snapshot())
        assert [line for line in left if not line.startswith("files: /var/lib/tailscale/prefs.json ")] == []
