"""Tests that copies of packets never get past a tailnet's ACL, which only real Tailscale enforces."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator

import pytest

from lab.copies import assert_arrives, assert_blocked, frozen, last_sent
from vagus_lab.fleet import CONTROLLER, VPS, both_ends_use, healthy_fleet, until
from vagus_lab.harness import HostSpec, TcpStream, UdpStream
from vagus_lab.harness.hosts import HERE
from vagus_lab.tailscale.fleet import TailscaleLab

SENDER, RECEIVER = PAIR = ("vps", "pi1")
# Packets to the first port are copied while the path is in doubt, and packets to the second port are always copied.
ON_DOUBT, ALWAYS = PORTS = (14000, 14001)
PORT_CASES = pytest.mark.parametrize("port", PORTS, ids=["on doubt", "always"])


@pytest.fixture(scope="module")
def shared() -> Iterator[TailscaleLab]:
    # An ACL does not apply to a pair that has moved to the backup. With reflexes off, only the controller moves pairs.
    agent = {"reflex": "off", "copies": {"always_ports": [ALWAYS]}}
    with TailscaleLab((VPS, HostSpec("pi1", "tokyo")), agent=agent, controller=CONTROLLER) as lab:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        yield lab


@pytest.fixture
def lab(shared: TailscaleLab) -> Iterator[TailscaleLab]:
    with healthy_fleet(shared):
        yield shared
        shared.restore()
        shared.refuse_ports(shared[RECEIVER])


@contextlib.contextmanager
def counting_copies(lab: TailscaleLab, port: int) -> Iterator[None]:
    """Count the datagrams to `port` that reach the receiver over the backup, before any rule can drop them."""
    match = f"iifname {lab.interfaces['backup']} udp dport {port}"
    rules = f"meta nfproto ipv4 {match} counter; meta nfproto ipv6 {match} counter;"
    chain = f"chain in {{ type filter hook prerouting priority -500; {rules} }}"
    lab[RECEIVER].run(["nft", f"table inet seen {{ {chain}; }}"])
    try:
        yield
    finally:
        lab[RECEIVER].run(["nft", "delete table inet seen"])


def until_copies_reach_receiver(lab: TailscaleLab) -> None:
    """Wait for 20 more copies in each IP version. Without them, a silent application would prove nothing."""

    def counts() -> list[int]:
        entries = json.loads(lab[RECEIVER].run(["nft", "-j", "list", "table", "inet", "seen"]).stdout)["nftables"]
        return [entry["rule"]["expr"][-1]["counter"]["packets"] for entry in entries if "rule" in entry]

    before = counts()
    until(lambda: all(new >= old + 20 for old, new in zip(before, counts(), strict=True)), counts)


@contextlib.contextmanager
def never_delivered(lab: TailscaleLab, port: int) -> Iterator[None]:
    """Send UDP and try to connect by TCP to `port`, in both IP versions. Assert that the servers receive nothing."""
    sender, receiver, script = lab[SENDER], lab[RECEIVER], HERE / "stream.py"
    with contextlib.ExitStack() as stack:

        def start(host, *arguments):
            process = host.python(script, *arguments, name=f"{arguments[0]}-{arguments[1]}-{port}")
            stack.callback(process.kill)
            return process

        outputs, ends = [], ((sender.service, receiver.service), (sender.service6, receiver.service6))
        for _, target in ends:
            arrivals = receiver.directory / f"refused-{target}-{port}"
            start(receiver, "udp-recv", target, port, arrivals)
            outputs += [arrivals, start(receiver, "tcp-serve", target, port).log]
        until(lambda: receiver.run(["ss", "-ltun"]).stdout.count(f":{port} ") == 4, "all four servers listen")
        for source, target in ends:
            start(sender, "udp-send", source, target, port, 0.05)
            start(sender, "tcp-send", source, target, port, 0.1, sender.directory / "refused.receipts")
        yield
        assert {file.name: file.read_bytes() for file in outputs if file.stat().st_size} == {}


@PORT_CASES
def test_copies_carry_allowed_traffic_but_not_traffic_that_the_acl_refuses(lab: TailscaleLab, port: int) -> None:
    lab.refuse_ports(lab[RECEIVER], port)
    with frozen(lab), counting_copies(lab, port), never_delivered(lab, port):
        if port == ALWAYS:
            until_copies_reach_receiver(lab)
        with (
            TcpStream(lab, *PAIR) as tcp,
            TcpStream(lab, *PAIR, ipv6=True),
            UdpStream(lab, *PAIR, interval_s=0.05) as udp,
            UdpStream(lab, *PAIR, interval_s=0.05, ipv6=True) as udp6,
        ):
            lab.cut("overlay")
            assert_arrives(tcp, udp, udp6, for_s=2.0)
            until_copies_reach_receiver(lab)
            lab.restore("overlay")


def test_running_udp_flow_stops_when_the_acl_is_tightened(lab: TailscaleLab) -> None:
    port = ALWAYS
    # The agents keep running, so that their probes are the only other packets on the overlay.
    with (
        frozen(lab, agents=False),
        counting_copies(lab, port),
        UdpStream(lab, *PAIR, interval_s=0.05, port=port) as udp,
        UdpStream(lab, *PAIR, interval_s=0.05, port=port, ipv6=True) as udp6,
    ):
        lab.refuse_ports(lab[RECEIVER], port)

        def have_stopped() -> bool:
            # Silence alone could also mean that the sender gets no CPU time.
            before = last_sent(udp), last_sent(udp6)
            until_copies_reach_receiver(lab)
            return (last_sent(udp), last_sent(udp6)) == before and max(before) < time.monotonic() - 3.0

        until(have_stopped, "both flows stop")
        last_delivered = last_sent(udp), last_sent(udp6)
        until_copies_reach_receiver(lab)
        # A later failure of the overlay must not revive the flows.
        lab.cut("overlay")
        until_copies_reach_receiver(lab)
        assert_blocked(udp, udp6)
        assert (last_sent(udp), last_sent(udp6)) == last_delivered
        assert both_ends_use(lab, "overlay", [PAIR])
        lab.restore("overlay")
