"""Tests the UDP probe sockets, including on kernels without receive timestamps, as under an emulator."""

from __future__ import annotations

import asyncio
import socket
import struct
import time
from contextlib import closing
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from support import wording
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, ProbeConfig, TailscaleConfig
from vagus_agent.links import udp
from vagus_agent.links.prober import Prober


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_socket_still_receives_on_a_kernel_without_receive_timestamps(
    address: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    # Use an option number that no kernel supports.
    monkeypatch.setattr(udp, "_SO_TIMESTAMPNS", 9999)
    own = ip_address(address)
    with udp._open_socket(own, 0) as sock:
        assert wording.NO_TIMESTAMPS in caplog.text
        with socket.socket(sock.family, socket.SOCK_DGRAM) as other:
            other.sendto(b"probe", sock.getsockname()[:2])
        sock.setblocking(True)
        sock.settimeout(5)
        data, ancillary, _, _ = sock.recvmsg(100, udp._ANCILLARY)
    assert data == b"probe"
    assert udp._parse_ancillary(own.version, ancillary) == (socket.if_nametoindex("lo"), 0.0)


def test_receive_timestamp_shows_how_long_a_datagram_waited_in_the_socket() -> None:
    with udp._open_socket(ip_address("127.0.0.1"), 0) as sock:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            other.sendto(b"probe", sock.getsockname())
        sock.setblocking(True)
        sock.settimeout(5)
        _, ancillary, _, _ = sock.recvmsg(100, udp._ANCILLARY)
    index, hold = udp._parse_ancillary(4, ancillary)
    assert index == socket.if_nametoindex("lo")
    assert 0 < hold < 5


def test_receive_timestamp_of_a_32_bit_system_is_parsed() -> None:
    """32-bit systems such as armv7l use two 4-byte fields for the timestamp."""
    data = struct.pack("@ii", int(time.time()) - 1, 0)
    index, hold = udp._parse_ancillary(4, [(socket.SOL_SOCKET, udp._SO_TIMESTAMPNS, data)])
    assert index == 0
    assert 1 <= hold < 3


def loopback_config() -> Config:
    return Config(
        fleet="f",
        node="a",
        addresses=(ip_address("127.0.0.1"),),
        paths=(PathConfig(name="overlay", interface="lo"),),
        peers=(Peer(name="b", addresses=(ip_address("127.0.0.2"),)),),
        mqtt=MqttConfig(brokers=()),
        keys_file="/k",
    )


def test_doubt_before_the_sockets_are_open_does_not_mark_links_as_down() -> None:
    config = loopback_config()
    prober = Prober(config, b"k" * 32, 1, 0.0, 0.0)
    changes = []
    sockets = udp.ProbeSockets(config, prober, on_results=changes.append, now=lambda: 5.0)
    sockets.on_doubt("b", "overlay", needs_answer=True)
    assert (changes, prober.links[0].sent) == ([], 0)


def test_wakeup_callback_is_called_before_any_probe_is_sent() -> None:
    config = loopback_config()
    prober = Prober(config, b"k" * 32, 1, 0.0, 0.0)
    wakeups: list[tuple[float, int]] = []
    sockets = udp.ProbeSockets(
        config,
        prober,
        on_results=lambda _: None,
        now=lambda: 5.0,
        on_wake=lambda now: wakeups.append((now, prober.links[0].sent)),
    )
    sockets._on_timer()
    assert wakeups == [(5.0, 0)]
    assert prober.links[0].sent > 0


def test_slow_agent_that_never_empties_its_socket_still_runs_other_tasks_and_sends_probes() -> None:
    config = replace(loopback_config(), probe=ProbeConfig(port=0))
    prober = Prober(config, b"k" * 32, 1, 0.0, 0.5)
    # On this clock, handling one datagram takes 0.1 s.
    sockets = udp.ProbeSockets(config, prober, lambda _: None, now=lambda: prober.rejected / 10)

    async def read_backlog() -> None:
        with closing(sockets), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            sockets.open()
            for _ in range(100):
                other.sendto(b"datagram", sockets._sockets[4].getsockname())
            while prober.rejected < 50:
                before = prober.rejected
                await asyncio.sleep(0)
                assert prober.rejected - before <= 2

    asyncio.run(asyncio.wait_for(read_backlog(), 60))
    assert prober.links[0].sent > 0


@pytest.mark.parametrize(("own", "peer", "headers"), [("10.99.0.1", "10.99.0.2", 28), ("fd99::1", "fd99::2", 48)])
@pytest.mark.parametrize(
    ("tailscale", "mtu", "size"), [(TailscaleConfig(), 1420, 1280), (None, 1420, 1420), (None, 1500, 1500)]
)
def test_full_size_probe_is_as_large_as_the_mtu_allows(
    own: str, peer: str, headers: int, tailscale: TailscaleConfig | None, mtu: int, size: int
) -> None:
    config = Config(
        fleet="f",
        node="a",
        addresses=(ip_address(own),),
        paths=(PathConfig(name="overlay", interface="overlay0"), PathConfig(name="backup", interface="lo")),
        peers=(Peer(name="b", addresses=(ip_address(peer),)),),
        mqtt=MqttConfig(brokers=()),
        keys_file="/k",
        tailscale=tailscale,
    )
    prober = Prober(config, b"k" * 32, 1, 0.0, 0.0)
    prober._peers["b"].answers_wide = True

    async def probe() -> bytes:
        sockets = udp.ProbeSockets(config, prober, lambda _: None, time.monotonic)
        sockets.open()
        sockets.close()
        return prober._wide_probe(prober.links[1], 0.0)[0].data

    with closing(Netns()) as netns, netns.inside():
        netns.ip(f"link set lo mtu {mtu}", f"address add {own} dev lo" + " nodad" * (":" in own))
        assert len(asyncio.run(probe())) + headers == size


def test_ipv6_probes_leave_from_the_probe_port_which_still_gets_the_replies() -> None:
    with closing(Netns()) as netns, netns.inside():
        netns.ip("link set lo up", "address add fd99::1 dev lo nodad", "address add fd99::2 dev lo nodad")
        with (
            udp._open_socket(ip_address("fd99::1"), 5180) as main,
            udp._open_socket(ip_address("fd99::2"), 5180) as peer,
            udp._open_bound_socket(main, "lo", ("fd99::2", 5180)) as bound,
        ):
            for receiver in (main, peer):
                receiver.settimeout(30)
            bound.sendto(b"probe", ("fd99::2", 5180))
            assert peer.recvfrom(16)[1][:2] == ("fd99::1", 5180)
            peer.sendto(b"echo", ("fd99::1", 5180))
            assert main.recv(16) == b"echo"
            with pytest.raises(OSError, match="another vagus-agent"):
                udp._open_socket(ip_address("fd99::1"), 5180)
            with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as other:
                other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                with pytest.raises(OSError, match="in use"):
                    other.bind(("fd99::1", 5180))


def test_ipv6_probes_use_a_route_that_appears_after_their_socket_was_opened() -> None:
    with closing(Netns()) as here, closing(Netns()) as there, here.inside():
        here.ip(f"link add lan0 up type veth peer lan0 netns {there.path}")
        for number, netns in enumerate((here, there), 1):
            netns.ip("link set lan0 up", f"address add fd01::{number}/64 dev lan0 nodad")
            netns.ip(f"address add fd99::{number} dev lo nodad")
        here.ip("-6 rule add table 5180", "route add default via fd01::dead")
        with (
            udp._open_socket(ip_address("fd99::1"), 5180) as main,
            udp._open_bound_socket(main, "lan0", ("fd99::2", 5180)) as bound,
            there.socket(socket.AF_INET6, socket.SOCK_DGRAM) as peer,
        ):
            peer.bind(("fd99::2", 5180))
            peer.settimeout(30)
            bound.sendto(b"lost", ("fd99::2", 5180))
            here.ip("route add fd99::2 via fd01::2 table 5180")
            bound.sendto(b"probe", ("fd99::2", 5180))
            assert peer.recv(16) == b"probe"
