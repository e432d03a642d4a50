"""Tests the access rules on Debian's own kernel, which can be years older than the one that runs the other tests."""

from __future__ import annotations

import inspect

from kernel.machine import booted
from support import access_samples

# Both nodes' addresses are on `lo`, which takes the place of the tunnel.
CHECKS = """
import select, socket, subprocess
from vagus_agent.failover.access import table
from vagus_agent.failover.access.plan import plan_access

def enforce(port):
    table.install(plan_access(settings(), policy(filter_rule(VPS.values(), first=port)))._replace(tunnels=("lo",)))

def bound(address, port=0):
    udp = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
    udp.bind((address, port))
    return udp

def delivers(sender, receiver):
    sender.sendto(bytes(5000), receiver.getsockname())
    return bool(select.select([receiver], [], [], 1)[0] and receiver.recv(9000))

for version in (4, 6):
    for address in (PI[version], VPS[version]):
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
    peer, first, second = bound(VPS[version]), bound(PI[version], 7000), bound(PI[version], 7001)
    enforce(7000)
    handle = table.fingerprint()[0]
    assert (delivers(peer, first), delivers(peer, second)) == (True, False)
    delivers(first, peer)
    enforce(7001)
    assert table.fingerprint()[0] == handle, "the table was replaced, and not updated"
    assert (delivers(bound(VPS[version]), first), delivers(peer, second)) == (False, True)
    assert delivers(peer, first), "a reply was dropped"
"""


def test_rules_filter_fragmented_datagrams_and_keep_their_flows_when_they_change(tmp_path):
    with booted(tmp_path) as machine:
        machine.run("mountpoint -q /opt/vagus/current || mount /opt/vagus/current; ip link set lo mtu 1420 up")
        machine.write("/run/checks.py", inspect.getsource(access_samples) + CHECKS)
        machine.run("PYTHONPATH=/opt/vagus/current/bin python3 /run/checks.py")
        machine.run("nft list ruleset >/run/saved; nft flush ruleset; nft -f /run/saved")
        assert "vagus-access" in machine.run("nft list tables")
