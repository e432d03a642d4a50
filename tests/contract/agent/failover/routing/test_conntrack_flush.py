"""Tests that stale NAT entries are flushed from conntrack after a move, using real NAT and packets.

  client ── lan0 ROUTER overlay0 ══ far ══ backup0

The router has one SNAT rule per path, which rewrites the client's source to the router's address on that path. `far`
holds the peer's service address and prefix, and reports the source address of each packet.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import pickle
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address, ip_network

import msgspec
import pytest

from contract.netns import Netns
from support import wording
from vagus_agent.base.kernel import conntrack
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, SteeringConfig
from vagus_agent.diagnostics import doctor
from vagus_agent.failover.routing.conntrack_flush import ConntrackFlush
from vagus_agent.failover.routing.steering import Steering
from vagus_lab.polling import eventually
from vagus_runtime import threads

FAR = Peer(
    name="far",
    addresses=(ip_address("10.99.0.2"), ip_address("fd99::2")),
    prefixes=(ip_network("192.168.30.0/24"), ip_network("fd30::/64")),
    via={
        "overlay": (ip_address("10.7.0.2"), ip_address("fd07::2")),
        "backup": (ip_address("10.8.0.2"), ip_address("fd08::2")),
    },
)
CONFIG = Config(
    fleet="f",
    node="router",
    addresses=(ip_address("10.99.0.1"), ip_address("fd99::1")),
    paths=(PathConfig(name="overlay", interface="overlay0"), PathConfig(name="backup", interface="backup0")),
    mqtt=MqttConfig(brokers=()),
    keys_file="/nowhere",
    peers=(FAR,),
    steering=SteeringConfig(flush_conntrack=True),
)
NAT = """
table inet t {
  chain post {
    type nat hook postrouting priority srcnat;
    ip saddr 192.168.1.0/24 oifname "overlay0" snat ip to 10.7.0.1
    ip saddr 192.168.1.0/24 oifname "backup0" snat ip to 10.8.0.1
    ip6 saddr fd01::/64 oifname "overlay0" snat ip6 to fd07::1
    ip6 saddr fd01::/64 oifname "backup0" snat ip6 to fd08::1
  }
  chain out {
    type filter hook output priority filter;
    ct state new udp sport 7777 counter
  }
}
"""
# Each case is (client address, router's overlay address, router's backup address, destination).
FLOW_CASES = [
    pytest.param("192.168.1.9", "10.7.0.1", "10.8.0.1", "10.99.0.2", id="service address"),
    pytest.param("192.168.1.9", "10.7.0.1", "10.8.0.1", "192.168.30.7", id="prefix"),
    pytest.param("fd01::9", "fd07::1", "fd08::1", "fd99::2", id="service address, IPv6"),
    pytest.param("fd01::9", "fd07::1", "fd08::1", "fd30::7", id="prefix, IPv6"),
]


@dataclass
class NatNetwork:
    client: Netns
    router: Netns
    far: Netns

    def count_new_flows(self) -> int:
        """Return how many times conntrack classified the router's own flow as new."""
        match = re.search(
            r"sport 7777 counter packets (\d+)", self.router.run("nft", "list", "chain", "inet", "t", "out")
        )
        assert match
        return int(match.group(1))


@pytest.fixture
def net() -> Iterator[NatNetwork]:
    with contextlib.ExitStack() as stack:
        client, router, far = hosts = [stack.enter_context(contextlib.closing(Netns())) for _ in range(3)]
        for host in hosts:
            host.sysctl("net.ipv6.conf.default.accept_dad", 0)
            host.sysctl("net.ipv4.conf.all.rp_filter", 0)
            host.sysctl("net.ipv4.conf.default.rp_filter", 0)
        router.sysctl("net.ipv4.ip_forward", 1)
        router.sysctl("net.ipv6.conf.all.forwarding", 1)
        router.ip(f"link add lan0 type veth peer name lan0 netns {client.path}")
        for device in ("overlay0", "backup0"):
            router.ip(f"link add {device} type veth peer name {device} netns {far.path}")
        client.ip(
            "addr add 192.168.1.9/24 dev lan0",
            "addr add fd01::9/64 dev lan0 nodad",
            "link set lan0 up",
            "route add default via 192.168.1.1",
            "-6 route add default via fd01::1",
        )
        router.ip("addr add 192.168.1.1/24 dev lan0", "addr add fd01::1/64 dev lan0 nodad", "link set lan0 up")
        for number, host in ((1, router), (2, far)):
            host.ip(f"addr add 10.99.0.{number}/32 dev lo", f"addr add fd99::{number}/128 dev lo nodad")
            for network, device in ((7, "overlay0"), (8, "backup0")):
                host.ip(
                    f"addr add 10.{network}.0.{number}/24 dev {device}",
                    f"addr add fd0{network}::{number}/64 dev {device} nodad",
                    f"link set {device} up",
                )
        far.ip(
            "addr add 192.168.30.7/32 dev lo",
            "addr add fd30::7/128 dev lo nodad",
            "route add 10.99.0.1 via 10.7.0.1",
            "-6 route add fd99::1 via fd07::1",
        )
        subprocess.run(["nsenter", f"--net={router.path}", "nft", "-f", "-"], input=NAT, text=True, check=True)
        yield NatNetwork(client, router, far)


class UdpFlow:
    """A UDP flow whose packets all use the same addresses and ports."""

    def __init__(self, sender: Netns, source: tuple[str, int], receiver: Netns, target: str) -> None:
        family = socket.AF_INET6 if ":" in target else socket.AF_INET
        self._receiver = receiver.socket(family, socket.SOCK_DGRAM)
        self._receiver.bind((target, 0))
        self._receiver.settimeout(5)
        self._sender = sender.socket(family, socket.SOCK_DGRAM)
        self._sender.bind(source)
        self._sender.settimeout(5)
        self._target = self._receiver.getsockname()

    def __enter__(self) -> UdpFlow:
        return self

    def __exit__(self, *_: object) -> None:
        self._sender.close()
        self._receiver.close()

    def observed_source(self) -> str:
        """Send a packet and return the source address that the receiver sees."""
        self._sender.sendto(b"x", self._target)
        self._last_sender = self._receiver.recvfrom(100)[1]
        return str(self._last_sender[0])

    def send_reply(self) -> None:
        """Send a reply, so that conntrack marks the flow as established."""
        self._receiver.sendto(b"y", self._last_sender)
        assert self._sender.recv(100) == b"y"


def run_with_steering(net: NatNetwork, work: Callable[[Steering], Awaitable[None]]) -> None:
    """Run `work` in the router's namespace, with the routes installed."""

    async def inner() -> None:
        steering = Steering(Netlink(CONFIG.steering), CONFIG, logging.getLogger("test"))
        await steering.open()
        try:
            assert not (await steering.reconcile({}, "start")).failed
            async with asyncio.timeout(30):
                await work(steering)
        finally:
            await steering.close()

    with net.router.inside():
        asyncio.run(inner())


@pytest.mark.parametrize(("client", "overlay", "backup", "target"), FLOW_CASES)
def test_nat_flow_gets_a_new_source_address_after_traffic_moves_to_another_path(
    net: NatNetwork, client: str, overlay: str, backup: str, target: str
) -> None:
    own, peer = ("fd99::1", "fd99::2") if ":" in target else ("10.99.0.1", "10.99.0.2")

    async def work(steering: Steering) -> None:
        flushed: list[str] = []
        errors: list[str] = []
        flush = ConntrackFlush(CONFIG, flushed.append, errors.append)
        task = asyncio.create_task(flush.run())
        flush.on_paths((await steering.reconcile({}, "look")).paths, ())
        with (
            UdpFlow(net.client, (client, 5555), net.far, target) as translated,
            UdpFlow(net.router, (own, 7777), net.far, peer) as plain,
        ):
            assert (translated.observed_source(), plain.observed_source()) == (overlay, own)
            plain.send_reply()
            assert net.count_new_flows() == 1
            for path, before, after in (("backup", overlay, backup), ("overlay", backup, overlay)):
                outcome = await steering.override("far", path)
                assert translated.observed_source() == before, "the kernel updated the NAT entry, so no flush is needed"
                flushed.clear()
                flush.on_paths(outcome.paths, ())
                await eventually(lambda: flushed or errors)
                assert flushed == [f"far goes via {path}: a NAT entry was flushed"]
                assert translated.observed_source() == after
                assert plain.observed_source() == own
            assert net.count_new_flows() == 1, "a connection without NAT must not be flushed"
        assert errors == []
        assert not task.done()
        task.cancel()

    run_with_steering(net, work)


def test_nat_entries_valid_on_every_path_are_not_flushed(net: NatNetwork) -> None:
    """Two kinds of NAT entry do not depend on the path. Flushing such an entry would break its connection.

    The first kind rewrites the source to the router's service address. The second kind belongs to a connection from the
    peer into the router's LAN.
    """
    net.router.run(
        "nft", "insert", "rule", "inet", "t", "post", "udp", "sport", "5555", "snat", "ip", "to", "10.99.0.1"
    )
    net.router.run("nft", "add", "rule", "inet", "t", "post", "oifname", "lan0", "snat", "ip", "to", "192.168.1.1")
    net.far.ip("route add 192.168.1.9/32 via 10.7.0.1 src 10.99.0.2")

    async def work(steering: Steering) -> None:
        with (
            UdpFlow(net.client, ("192.168.1.9", 5555), net.far, "10.99.0.2") as outward,
            UdpFlow(net.far, ("10.99.0.2", 6666), net.client, "192.168.1.9") as inward,
        ):
            assert outward.observed_source() == "10.99.0.1"
            assert inward.observed_source() == "192.168.1.1"
            entries = nat_entries(net)
            assert len(entries) == 2
            outcome = await steering.override("far", "backup")
            flush = ConntrackFlush(CONFIG, print, print)
            assert await threads.run("conntrack", partial(flush._flush, outcome.paths)) == {}
            assert nat_entries(net) == entries

    run_with_steering(net, work)


def nat_entries(net: NatNetwork) -> set[tuple[str, ...]]:
    """Return (source, translated source, target) for each SNAT entry, without flushing any."""
    entries: set[tuple[str, ...]] = set()

    def collect(connection: conntrack.NatEntry) -> str:
        entries.add(tuple(map(str, connection)))
        return ""

    with net.router.inside():
        thread = threading.Thread(target=conntrack.flush, args=(collect,))
        thread.start()
        thread.join(10)
    return entries


def test_doctor_reports_whether_nat_entries_can_be_flushed(net: NatNetwork) -> None:
    def findings(config: Config) -> list[tuple[str, str]]:
        with net.router.inside():
            results = asyncio.run(doctor.run_checks(config))
        return [(finding.state, finding.code) for finding in results if finding.subject == "conntrack"]

    assert findings(CONFIG) == [("ok", "")]
    assert findings(msgspec.structs.replace(CONFIG, steering=SteeringConfig())) == [], "flush_conntrack is off"


_UNPRIVILEGED = """
import asyncio, pickle, sys
from vagus_agent.diagnostics import doctor
from vagus_agent.failover.routing.conntrack_flush import ConntrackFlush

config = pickle.loads(bytes.fromhex(sys.argv[1]))
print(doctor._check_conntrack())

async def main():
    reported = asyncio.Event()
    def report(text):
        print(text)
        reported.set()
    flush = ConntrackFlush(config, report, report)
    task = asyncio.create_task(flush.run())
    for path in ("overlay", "backup"):
        flush.on_paths({"far": path}, ())
    await reported.wait()
    print("still runs" if not task.done() else "ended")

asyncio.run(main())
"""


def test_agent_warns_and_keeps_running_if_it_lacks_permission_to_flush_nat_entries(net: NatNetwork) -> None:
    drop = ["setpriv", "--bounding-set", "-net_admin", "--inh-caps", "-net_admin"]
    output = net.router.run(*drop, sys.executable, "-c", _UNPRIVILEGED, pickle.dumps(CONFIG).hex())
    reason = "not permitted: needs CAP_NET_ADMIN"
    assert f"flush_conntrack is on, but NAT entries {wording.CONNTRACK_FAILED} here: {reason}" in output
    assert f"stale NAT entries {wording.CONNTRACK_FAILED}: {reason}\nstill runs\n" in output


def test_error_names_the_missing_conntrack_kernel_module(monkeypatch: pytest.MonkeyPatch) -> None:
    """The test machine's kernel has the module, so the socket error is simulated."""
    real_socket = socket.socket

    def without_conntrack(family: int = -1, kind: int = -1, proto: int = -1, *rest: object) -> socket.socket:
        if (family, proto) == (socket.AF_NETLINK, 12):
            raise OSError(93, "Protocol not supported")
        return real_socket(family, kind, proto, *rest)  # type: ignore[arg-type]

    monkeypatch.setattr(socket, "socket", without_conntrack)
    with pytest.raises(conntrack.ConntrackError, match="this kernel has no nf_conntrack_netlink"):
        conntrack.check()
