"""Tests the units that a node's firewall and network wait for at boot, on Debian's kernel."""

from __future__ import annotations

import pytest

from kernel.machine import AGENT, booted
from support.sources import REPOSITORY

SETTINGS = """\
fleet = "home"
node = "vps"
addresses = ["10.99.0.1"]
keys_file = "/nowhere"
mqtt.brokers = [{ host = "127.0.0.1" }]
[[paths]]
name = "overlay"
interface = "tailscale0"
networks = ["100.64.0.0/10"]
[[paths]]
name = "backup"
interface = "wg-vagus"
networks = ["10.88.0.0/24"]
tunnel = { addresses = ["10.88.0.1"], key_file = "/etc/vagus/key" }
"""
INSTALL_RELAY = """\
from ipaddress import ip_address
from vagus_agent.failover.wireguard import endpoints, relay
own, *members = (ip_address(f"10.88.0.{n}") for n in (1, 2, 3))
relay.install("wg-vagus", endpoints.aliases(own), members)
"""


def install_units(machine):
    for unit in ("vagus-tunnel.service", "vagus-nftables.service"):
        machine.write(f"/etc/systemd/system/{unit}", (REPOSITORY / "agent/vagus_agent/examples" / unit).read_text())


@pytest.mark.parametrize("kind", ["wireguard", "tun"])
def test_slow_relay_starts_with_its_saved_firewall_and_its_tunnel(tmp_path, kind):
    with booted(tmp_path) as machine:
        if kind == "tun":
            machine.write("/etc/modprobe.d/no-wireguard.conf", "install wireguard /bin/false")
        install_units(machine)
        machine.write("/etc/systemd/system/vagus-nftables.service.d/slow.conf", "[Service]\nExecStartPre=sleep 30")
        machine.write("/etc/vagus/agent.toml", SETTINGS)
        machine.write("/opt/vagus/current/bin/install_relay.py", INSTALL_RELAY)
        machine.run(f"umask 077; wg genkey >/etc/vagus/key; systemctl daemon-reload; {AGENT} tunnel up")
        machine.run("python3 /opt/vagus/current/bin/install_relay.py; nft add table inet host")
        machine.run("nft list ruleset >/etc/nftables.conf; nft flush ruleset; ip link delete wg-vagus")
        assert "Error" in machine.run("nft -c -f /etc/nftables.conf", check=False)

        # As at boot, systemd starts both units in one transaction.
        machine.write("/etc/systemd/system/both.target", "[Unit]\nRequires=nftables.service vagus-tunnel.service")
        machine.run("systemctl start both.target")
        assert "table inet host" in machine.run("nft list tables")
        assert "10.88.0.1/24" in machine.run("ip address show wg-vagus up")
        assert f'"info_kind":"{kind}"' in machine.run("ip -details -json link show wg-vagus")
        assert machine.run("wg show wg-vagus public-key") == machine.run("wg pubkey </etc/vagus/key")


def test_release_that_hangs_does_not_block_programs_that_wait_for_the_network(tmp_path):
    with booted(tmp_path) as machine:
        install_units(machine)
        machine.write(AGENT, "#!/bin/sh\nexec sleep infinity")
        k3s = "[Unit]\nWants=network-online.target vagus-tunnel.service\nAfter=network-online.target"
        machine.write("/etc/systemd/system/k3s.target", k3s)
        machine.run("systemctl daemon-reload; timeout 300 systemctl start k3s.target")
        assert machine.run("systemctl show -P Result vagus-tunnel").strip() == "timeout"
