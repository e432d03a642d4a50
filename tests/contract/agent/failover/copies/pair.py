"""Sets up two nodes without agents, with the rules that copy packets in the real kernel.

The nodes are connected by two veth pairs, `primary` and `standby`. The routes always use `primary`.
"""

from __future__ import annotations

import select
import socket
import subprocess
import time
from contextlib import closing
from ipaddress import ip_network

import pytest

from contract.netns import Netns
from vagus_agent.failover.copies import table
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

PROBE_PORT, PORT, ALWAYS_PORT = 5180, 7000, 2380
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
# The chain `cut` breaks a path before the node sees the packet. The chain `input` is the host's firewall.
FIREWALL = """table inet host {
  chain cut { type filter hook prerouting priority -400; meta l4proto icmpv6 icmpv6 type 133-136 accept; }
  chain input { type filter hook input priority 0; }
}"""
both_versions = pytest.mark.parametrize("version", [4, 6])


def configure(netns, *commands):
    with netns.inside():
        subprocess.run(
            ["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True, timeout=DEFAULT_TIMEOUT_S
        )
    netns.wait_for_addresses()


class CopyNode:
    def __init__(self, name, number, stack):
        self.name, self.number, self.stack = name, number, stack
        self.netns = stack.enter_context(closing(Netns()))
        self.addresses = {4: f"10.118.0.{number}", 6: f"fd76::{number}"}
        self.lan = f"192.168.{number}.0/24"
        self.netns.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=2", "net.ipv4.ip_forward=1")
        self.netns.run("nft", FIREWALL)

    def connect(self, peer):
        self.peer = peer
        commands = [f"addr add {address} dev lo" + " nodad" * (":" in address) for address in self.addresses.values()]
        for metric, interface in enumerate(("primary", "standby"), 1):
            commands += [
                f"link set {interface} up",
                f"addr add 10.{metric}.0.{self.number}/24 dev {interface}",
                f"addr add fd0{metric}::{self.number}/64 dev {interface} nodad",
                f"route add {peer.lan} via 10.{metric}.0.{peer.number} metric {metric}",
            ]
            for version, gateway in ((4, f"10.{metric}.0.{peer.number}"), (6, f"fd0{metric}::{peer.number}")):
                commands += [
                    f"neigh add {gateway} lladdr 02:00:00:00:0{metric}:0{peer.number} dev {interface}",
                    f"route add {peer.addresses[version]} via {gateway} src {self.addresses[version]} metric {metric}",
                ]
        configure(self.netns, *commands)
        networks = tuple(map(ip_network, (*peer.addresses.values(), peer.lan)))
        self.layout = TableLayout((4, 6), ("primary", "standby"), {peer.name: networks}, PROBE_PORT)
        with self.netns.inside():
            table.install(self.layout)
        self.copy()

    def copy(self, *, enabled=True, mtu=1500, **measurements):
        with self.netns.inside():
            index = socket.if_nametoindex("standby")
            route = CopyRoute("first", "primary", "second", index, mtu, mtu < 1500, **measurements)
            table.set_copying(self.layout, {self.peer.name: [route] if enabled else []}, [ALWAYS_PORT])

    def counts(self):
        with self.netns.inside():
            return table.read_counts(self.layout)[self.peer.name]

    def lose_incoming(self):
        self.netns.run("nft", "add rule inet host cut iifname primary drop")

    def refuse(self, match):
        self.netns.run("nft", f"add rule inet host input iifname primary {match} drop")

    def udp(self, port, version=4):
        own = self.stack.enter_context(self.netns.socket(FAMILIES[version], socket.SOCK_DGRAM))
        own.bind((self.addresses[version], port))
        own.connect((self.peer.addresses[version], port))
        own.settimeout(DEFAULT_TIMEOUT_S)
        return own


def open_flow(a, b, port=PORT, version=4):
    """Return both ends of a UDP flow that has carried one datagram in each direction."""
    ends = a.udp(port, version), b.udp(port, version)
    for sender, receiver in (ends, ends[::-1]):
        sender.send(b"hello")
        assert receiver.recv(100) == b"hello"
    return ends


def received(receiver):
    """Return the datagrams that are waiting."""
    datagrams = []
    while select.select([receiver], [], [], 0)[0]:
        datagrams.append(receiver.recv(2000))
    return datagrams


def gets_through(sender, receiver):
    sender.send(str(time.monotonic_ns()).encode())
    return bool(received(receiver))


def send_until_copied(node, sender, copies):
    """Make `node` copy as it would after a lost probe, and send datagrams until it has sent `copies` more copies."""
    node.copy(probe_lost=True)
    target = node.counts().sent + copies
    until(lambda: sender.send(str(time.monotonic_ns()).encode()) and node.counts().sent >= target, every_s=0.005)


def tcp_pair(a, b, port=PORT, version=4, device=""):
    """Return the client's and the server's end of a connection. `device` binds the server to an interface."""
    with b.netns.socket(FAMILIES[version]) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
        listener.bind((b.addresses[version], port))
        listener.listen()
        client = a.stack.enter_context(a.netns.socket(FAMILIES[version]))
        client.settimeout(DEFAULT_TIMEOUT_S)
        client.connect((b.addresses[version], port))
        server = b.stack.enter_context(listener.accept()[0])
    server.settimeout(DEFAULT_TIMEOUT_S)
    return client, server
