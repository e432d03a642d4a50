"""Tests how nodes find each other's WireGuard endpoints, and how a third node relays between them if need be.

The tests use the real kernel and wireguard-go. Three nodes are configured as each other's peers, without a broker or
controller. `a` and `b` cannot reach each other directly until a test allows it. All host firewalls drop by default.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
import sys
import threading
from base64 import b64encode
from contextlib import ExitStack, closing
from ipaddress import ip_address
from pathlib import Path

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from vagus_agent.base.kernel import wireguard
from vagus_agent.base.settings.loader import load
from vagus_agent.config import Peer, PeerTunnel
from vagus_agent.failover.wireguard import endpoints
from vagus_agent.failover.wireguard.service import WireGuardService
from vagus_agent.links.budget import ProbeBudget
from vagus_lab.polling import until
from vagus_runtime import names

ALIASES = endpoints.aliases(ip_address("10.88.0.1"))
SETTINGS = """\
fleet = "home"
node = "{0.name}"
addresses = ["10.99.0.{0.number}"]
keys_file = "/nowhere"
state_dir = "{0.directory}"
mqtt.brokers = [{{ host = "127.0.0.1" }}]
[[paths]]
name = "overlay"
interface = "tailscale0"
networks = ["100.64.0.0/10"]
[[paths]]
name = "backup"
interface = "{0.interface}"
networks = ["10.88.0.0/24"]
endpoint = "{0.endpoint}"
tunnel = {{ addresses = ["{0.inner}"], key_file = "{0.directory}/key" }}
"""
FIREWALL = """table inet host {{
  chain forward {{ type filter hook forward priority 0; policy drop; }}
  chain input {{
    type filter hook input priority 0; policy drop;
    ct state established accept; meta l4proto icmpv6 accept; udp dport {{ {} }} accept
  }}
}}"""


class MeshNode:
    def __init__(self, name, number, internet, directory, stack):
        self.name, self.number, self.inner = name, number, f"10.88.0.{number}"
        self.interface, self.directory = f"vt-{secrets.token_hex(4)}", directory / name
        self.endpoint = "198.18.1.2:51820" if name == "vps" else ""
        self.netns = stack.enter_context(closing(Netns()))
        internet.ip(f"link add to-{name} up type veth peer wan0 netns {self.netns.path}")
        internet.ip(f"addr add 198.18.{number}.1/24 dev to-{name}")
        self.netns.ip(f"addr add 198.18.{number}.2/24 dev wan0", "link set wan0 up")
        self.netns.ip(f"route add default via 198.18.{number}.1")
        self.netns.run("nft", FIREWALL.format("9, 51820" if self.endpoint else "9"))
        self.directory.mkdir()
        (self.directory / "key").touch(0o600)
        (self.directory / "key").write_bytes(b64encode(secrets.token_bytes(32)))
        (self.directory / "agent.toml").write_text(SETTINGS.format(self))
        stack.callback(self.tunnel, "down")
        self.tunnel("up")
        self.key = wireguard.read(self.interface).key
        self._thread, self._stop = None, threading.Event()
        stack.callback(self.stop)

    def tunnel(self, action):
        agent = str(Path(sys.executable).with_name("vagus-agent"))
        self.netns.run(agent, "tunnel", action, "--config", str(self.directory / "agent.toml"))

    def peer(self, **changes):
        tunnel = replace(PeerTunnel(key=self.key, endpoint=self.endpoint, relay=bool(self.endpoint)), **changes)
        addresses, via = (ip_address(f"10.99.0.{self.number}"),), {"backup": (ip_address(self.inner),)}
        return Peer(name=self.name, addresses=addresses, via=via, tunnels={"backup": tunnel})

    def start(self, *peers):
        async def serve():
            task = asyncio.create_task(self.wireguard.run())
            await asyncio.to_thread(self._stop.wait)
            assert task.cancel(), task.exception()

        self.stop()
        self.wireguard = WireGuardService(
            replace(load(self.directory / "agent.toml"), peers=peers), bytes(32), ProbeBudget()
        )
        self._thread, self._stop = threading.Thread(target=asyncio.run, args=(serve(),)), threading.Event()
        with self.netns.inside():
            self._thread.start()

    def stop(self):
        self._stop.set()
        if self._thread is not None:
            self._thread.join()

    def reaches(self, other, size=100, destination=None):
        """Send a datagram to `other` and return the source address that it arrives with, or None if it is lost."""
        udp, data = (socket.AF_INET, socket.SOCK_DGRAM), secrets.token_bytes(size)
        with self.netns.socket(*udp) as sender, other.netns.socket(*udp) as receiver:
            receiver.bind((other.inner, 9))
            receiver.settimeout(2.0)
            try:
                sender.sendto(data, (destination or other.inner, 9))
                while (arrived := receiver.recvfrom(65536))[0] != data:
                    pass
            except OSError:
                return None
            return arrived[1][0]


@pytest.fixture
def internet():
    with closing(Netns()) as netns:
        netns.sysctl("net.ipv4.ip_forward", 1)
        netns.sysctl("net.ipv6.conf.all.forwarding", 1)
        rule = "iifname != to-vps oifname != to-vps drop"
        netns.run("nft", f"table ip apart {{ chain forward {{ type filter hook forward priority 0; {rule}; }}; }}")
        yield netns


@pytest.fixture
def nodes(internet, tmp_path):
    with ExitStack() as stack:
        members = [
            MeshNode(name, number, internet, tmp_path, stack) for number, name in enumerate(("vps", "a", "b"), 1)
        ]
        for node in members:
            node.start(*(other.peer() for other in members if other is not node))
        until(lambda: members[1].reaches(members[2]), "a reaches b")
        yield members


def test_relay_forwards_packets_of_any_size_and_keeps_working_after_the_agents_stop(nodes):
    vps, a, b = nodes
    assert a.wireguard.transport("b", "backup") == ("relayed", "vps")
    for size in (1332, 1392, 20_000):
        until(lambda size=size: a.reaches(b, size) and b.reaches(a, size), f"{size} bytes pass")
    until(lambda: [counter.peer for counter in vps.wireguard.relayed if counter.bytes > 20_000] == ["a", "b"])
    vps.netns.run("nft", "flush ruleset")
    a.netns.ip(f"route del {ALIASES.network}")
    until(lambda: a.reaches(b), "table and route are back")
    for action in ("down", "up"):
        assert ("vagus-relay" in vps.netns.run("nft", "list ruleset")) == (action == "down")
        vps.tunnel(action)
    until(lambda: vps.reaches(a) and vps.reaches(b) and a.reaches(b), "the new interface relays")
    for node in nodes:
        node.stop()
    until(lambda: a.reaches(b), "it works without agents")


def test_wireguard_peer_is_recreated_if_it_is_reachable_but_no_handshake_succeeds(nodes):
    vps, a, b = nodes
    for node in (a, b):
        node.stop()
    b.netns.run("wg", "set", b.interface, "peer", a.key, "remove")
    for arguments in (["remove"], ["preshared-key", str(a.directory / "key")]):
        a.netns.run("wg", "set", a.interface, "peer", b.key, *arguments)
    a.start(vps.peer(), b.peer())
    b.start(vps.peer(), a.peer())
    until(lambda: a.reaches(b))


def test_relay_forwards_only_for_fleet_members(nodes):
    vps, a, b = nodes
    alias = {node: str(ALIASES.alias_for(ip_address(node.inner))) for node in nodes}
    assert until(lambda: a.reaches(b, destination=alias[b])) == alias[a]
    # Remove `a` from the relay's fleet, but leave it a peer of the relay's WireGuard interface, as if an administrator
    # had added it by hand.
    vps.stop()
    (vps.directory / "tunnel-peers.json").write_text(f'{{"{vps.interface}": ["{b.key}"]}}')
    other = a.peer(key=wireguard.public_key(bytes(range(32))))
    vps.start(b.peer(), replace(other, name="c", via={"backup": (ip_address("10.88.0.9"),)}))
    until(lambda: "10.88.0.9" in vps.netns.run("nft", "list ruleset") and a.reaches(vps))
    assert not a.reaches(b, destination=alias[b])
    assert not b.reaches(a, destination=alias[a])


def test_pair_switches_from_relay_to_direct_and_then_to_ipv6(internet, nodes):
    vps, a, b = nodes

    def endpoints_are(*expected):
        actual = (wireguard.read(near.interface).peers[far.key].endpoint for near, far in ((b, a), (a, b)))
        return tuple(str(endpoint.address) for endpoint in actual) == expected and a.reaches(b)

    internet.run("nft", "flush ruleset")
    until(lambda: endpoints_are("198.18.2.2", "198.18.3.2"))
    vps.tunnel("down")
    for node in (a, b):
        prefix = f"2001:db8:{node.number}::"
        internet.ip(f"addr add {prefix}1/64 dev to-{node.name} nodad")
        node.netns.ip(f"addr add {prefix}2/64 dev wan0 nodad", f"route add default via {prefix}1")
    until(lambda: endpoints_are("2001:db8:2::2", "2001:db8:3::2"))


def test_invalid_endpoint_is_logged_and_its_peer_is_relayed(nodes, caplog, monkeypatch):
    vps, a, b = nodes
    monkeypatch.setattr(names, "_getaddrinfo", {"vps.test": ["198.18.1.2"], "magic.test": ["100.64.0.3"]}.get)
    a.netns.ip("link add cni0 up type veth peer pod", "link set pod up", "addr add 10.42.0.1/16 dev cni0")
    malformed = ("192.0.2.10:", ":1", "192.0.2.10:70000", "192.0.2.10:²", "[::1", "a\0b:1", "x" * 900 + ":1")
    inside = ("100.64.0.3", "magic.test", "10.99.0.3", "10.88.0.1", "10.42.1.1", "127.0.0.1", "[::ffff:10.88.0.1]")
    for endpoint in (*malformed, *(f"{host}:51820" for host in inside)):
        a.stop()
        caplog.clear()
        a.start(vps.peer(endpoint="vps.test:51820"), b.peer(endpoint=endpoint))
        until(lambda: "backup to b: endpoint" in caplog.text and a.reaches(b), endpoint)
    a.tunnel("down")
    a.tunnel("up")
    until(lambda: a.reaches(b), "the relay is found by its name")
