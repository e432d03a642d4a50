"""Installs a five-node fleet on booted hosts, once with the one-line join commands and once with Ansible.

The fleet uses real Tailscale and default settings. It has a VPS, two nodes in home a, one in home b, and one behind
carrier-grade NAT in home c.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import doc_commands
import etcd_cluster
from hosts import HostPlacement, booted
from playbook_fleet import PlaybookFleet, all_proven, build_release, transports
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S

HOMES = {"a": RouterSpec(delay_s=0.02), "b": RouterSpec(delay_s=0.02), "c": CARRIER_GRADE}
PLACEMENTS = {
    name: HostPlacement(f"10.99.0.{number}", f"fd99::{number}", home="" if name == "vps" else name[0])
    for number, name in enumerate(("vps", "a1", "a2", "b1", "c1"), 1)
}
BEST_TRANSPORTS = {
    "a1--a2": "lan",
    **dict.fromkeys(("a1--b1", "a2--b1", "a1--vps", "a2--vps", "b1--vps", "c1--vps"), "direct"),
    **dict.fromkeys(("a1--c1", "a2--c1", "b1--c1"), "relayed"),
}
# A default-deny firewall that allows only ssh, Tailscale, and the ports listed in docs/networks.md.
FIREWALL = """
table inet firewall {
  chain forward { type filter hook forward priority 0; policy drop; }
  chain input {
    type filter hook input priority 0; policy drop;
    iifname lo accept
    ct state established,related accept
    meta l4proto { icmp, icmpv6 } accept
    tcp dport { 22, 8119, 8883 } accept
    udp dport { 41641, 51820 } accept
    iifname { tailscale0, wg-vagus } accept
  }
}
"""


def install_by_join_line(fleet: PlaybookFleet, option: str = "") -> None:
    archive = fleet.dir / "release.tar"
    subprocess.run(["tar", "-C", fleet.release.parent, "-cf", archive, fleet.release.name], check=True)
    fleet.vps.copy(archive, "/root/release.tar")
    titles = ("Install the controller's software", "Set up the controller from a release")
    steps = [step for title in titles for step in doc_commands.steps("recipes/releases.md", title, ("austin",))]
    commands = "cd\n".join(step.commands for step in steps)
    commands = doc_commands.replace_all(
        commands, {"sudo apt-get update\n": "", "austin.example.org": fleet.vps.address}
    )
    commands = doc_commands.replace_all(commands, {" --keep-addresses": option})
    fleet.vps.ssh(f"set -e\nexport DEBIAN_FRONTEND=noninteractive\ntar -xf release.tar\n{commands}", timeout_s=600)
    for host in fleet.nodes:
        host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
        line = fleet.vps.ssh(["vagusctl", "nodes", "add", host.name]).stdout.strip()
        # Pass --yes unless the nodes keep their Tailscale addresses. Separate addresses need Tailscale's
        # --accept-routes, which the installer enables only with the user's consent.
        host.ssh(line if option else f"{line} -s -- --yes", timeout_s=600)


def install_on_tailscale_addresses(fleet: PlaybookFleet) -> None:
    for host in fleet.nodes:
        host.service, host.service6 = host.ssh("tailscale ip").stdout.split()
    install_by_join_line(fleet, " --keep-addresses")


def install_by_playbook(fleet: PlaybookFleet) -> None:
    fleet.write_inventory({"vagus_tailscale_manage": True, "vagus_agent_settings": {}, "vagus_controller_settings": {}})
    fleet.play("site.yml")


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_release(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module", params=[install_on_tailscale_addresses, install_by_join_line, install_by_playbook])
def fleet(request: pytest.FixtureRequest, release: Path) -> Iterator[PlaybookFleet]:
    with booted(*PLACEMENTS, placements=PLACEMENTS, homes=HOMES, real_tailscale=True) as hosts:
        for host in hosts.values():
            host.write("/etc/nftables.conf", FIREWALL)
            host.ssh("systemctl enable -q nftables && nft -f /etc/nftables.conf")
        installed = PlaybookFleet(hosts, release, vps_is_node=True)
        request.param(installed)
        yield installed


def all_on_backup(pairs: list[Any]) -> bool:
    return [pair["observed"] for pair in pairs] == [["backup", "backup"]] * len(BEST_TRANSPORTS)


def test_every_pair_gets_a_working_backup_that_is_as_direct_as_the_routers_allow(fleet: PlaybookFleet) -> None:
    fleet.until("/links", lambda pairs: all_proven(pairs) and transports(pairs) == BEST_TRANSPORTS, DEFAULT_TIMEOUT_S)


def test_etcd_keeps_quorum_when_tailscale_fails(fleet: PlaybookFleet) -> None:
    members = [fleet.hosts[name] for name in ("a1", "b1", "c1")]
    with etcd_cluster.running_cluster(*members):
        fleet.hosts.kill_overlay()
        etcd_cluster.wait_for_quorum(*members)
    fleet.until("/links", all_on_backup, DEFAULT_TIMEOUT_S)


@pytest.mark.parametrize("name", ["c1", "vps"])
def test_backup_works_again_after_a_reboot_while_tailscale_is_down(fleet: PlaybookFleet, name: str) -> None:
    fleet.hosts[name].ssh("systemctl disable -q tailscaled")
    fleet.hosts[name].reboot()
    a1, c1 = fleet.hosts["a1"], fleet.hosts["c1"]
    fleet.until(
        "/links",
        lambda pairs: (
            transports(pairs) == BEST_TRANSPORTS and a1.ping(c1.service, source=a1.service, timeout_s=1).answered == 3
        ),
        DEFAULT_TIMEOUT_S,
    )
