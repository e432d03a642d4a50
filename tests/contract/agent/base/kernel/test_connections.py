"""Tests listing this machine's connections, and parsing the traffic counters of kernel WireGuard and wireguard-go."""

from __future__ import annotations

import errno
import os
import socket
import struct
from base64 import b64encode
from contextlib import closing
from ipaddress import ip_address, ip_network

import pytest
from pyroute2.netlink.generic.wireguard import wgmsg

from contract.netns import Netns
from vagus_agent.base.kernel import connections, tcp_sockets
from vagus_agent.base.kernel.connections import list_connections
from vagus_agent.base.kernel.entries import PeerState
from vagus_agent.base.kernel.wireguard import parse_kernel, parse_uapi
from vagus_agent.failover.ports import usage
from vagus_lab.polling import until
from vagus_protocol.discovery import Endpoint

# Unusual loopback addresses, so that the test machine's own connections do not interfere.
SERVER, CLIENT, REMOTE = "127.77.0.1", "127.77.0.2", "127.77.0.3"


def packed(address: str) -> bytes:
    return ip_address(address).packed


def remote_addresses() -> dict[bytes, bool]:
    return list_connections(lambda *_: False)[0]


@pytest.fixture(params=["sock_diag", "/proc/net"])
def either_source(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    unsupported = {socket.IPPROTO_TCP, socket.IPPROTO_UDP} if request.param == "/proc/net" else set()
    monkeypatch.setattr(connections, "_unsupported_protocols", unsupported)


@pytest.mark.usefixtures("either_source")
def test_both_ends_of_a_tcp_connection_are_listed() -> None:
    assert not {packed(SERVER), packed(CLIENT)} & remote_addresses().keys()
    with (
        socket.create_server((SERVER, 0)) as server,
        socket.create_connection(server.getsockname(), source_address=(CLIENT, 0)),
        server.accept()[0],
    ):
        assert {packed(SERVER), packed(CLIENT)} <= remote_addresses().keys()


@pytest.mark.usefixtures("either_source")
def test_retransmitting_connection_is_distinguished_from_idle_one() -> None:
    with (
        closing(Netns()) as host,
        host.inside(),
        socket.create_server((SERVER, 0)) as server,
        socket.create_connection(server.getsockname(), source_address=(CLIENT, 0)) as client,
        server.accept()[0],
    ):
        assert remote_addresses() == {packed(SERVER): False, packed(CLIENT): False}
        host.run("nft", "table inet cut { chain input { type filter hook input priority 0; policy drop; }; }")
        client.send(b"lost")
        until(lambda: remote_addresses() == {packed(SERVER): True, packed(CLIENT): False}, "the client retransmits")


def test_selected_socket_is_listed_apart_with_its_totals() -> None:
    with (
        closing(Netns()) as host,
        host.inside(),
        socket.create_server((SERVER, 8883)) as server,
        socket.create_connection(server.getsockname(), source_address=(CLIENT, 0)) as client,
        server.accept()[0] as accepted,
    ):

        def is_client(_local: int, remote: int, user: int) -> bool:
            return (remote, user) == (8883, os.geteuid())

        client.send(bytes(700))
        accepted.recv(700)
        accepted.send(bytes(300))
        client.recv(300)
        remotes, (selected,) = list_connections(is_client)
        assert remotes == {packed(CLIENT): False}
        # The SYN counts as one byte.
        assert (selected.remote, selected.payload, selected.retransmitted) == (packed(SERVER), 1001, 0)
        assert 5 <= selected.segments <= 7
        host.run("nft", "table inet cut { chain input { type filter hook input priority 0; policy drop; }; }")
        client.send(b"lost")
        until(lambda: list_connections(is_client)[1][0].retransmitted > 0, "the client retransmits")


@pytest.mark.usefixtures("either_source")
def test_connections_over_udp_and_to_dual_stack_servers_are_listed() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
        datagrams.connect((REMOTE, 9))
        assert packed(REMOTE) in remote_addresses()
    if not socket.has_dualstack_ipv6():
        return
    with (
        socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as server,
        socket.create_connection((SERVER, server.getsockname()[1]), source_address=(CLIENT, 0)),
        server.accept()[0],
    ):
        assert {packed(SERVER), packed(CLIENT)} <= remote_addresses().keys()


@pytest.mark.usefixtures("either_source")
@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, SERVER), (socket.AF_INET6, "::1")])
def test_listening_sockets_and_ports_with_open_connections_are_listed(
    family: socket.AddressFamily, address: str
) -> None:
    with (
        closing(Netns()) as host,
        host.inside(),
        socket.create_server((address, 2380), family=family),
        socket.create_connection((address, 2380), source_address=(address, 0)),
    ):
        assert [(listener.address, listener.overloaded) for listener in tcp_sockets.listeners(address, 2380)] == [
            (address, False)
        ]
        assert usage.connections().established == {usage.PortTarget(address, address, 2380)}


def test_kernel_that_cannot_list_udp_sockets_is_asked_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Raspberry Pi kernel lacks the udp_diag module, so queries for UDP sockets fail.

    The test causes the same failure by sending those queries with an unassigned protocol number.
    """
    protocols = []

    class Request(struct.Struct):
        def pack(self, family: int, protocol: int, *rest: int) -> bytes:
            protocols.append(protocol)
            return super().pack(family, 253 if protocol == socket.IPPROTO_UDP else protocol, *rest)

    monkeypatch.setattr(connections, "_REQUEST", Request(connections._REQUEST.format))
    monkeypatch.setattr(connections, "_unsupported_protocols", set())
    with closing(Netns()) as host, host.inside(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
        datagrams.connect((REMOTE, 9))
        assert [remote_addresses() for _ in range(3)] == [{packed(REMOTE): False}] * 3
    assert (protocols.count(socket.IPPROTO_UDP), protocols.count(socket.IPPROTO_TCP)) == (1, 6)


def test_sockets_are_queried_again_after_a_temporary_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def out_of_memory(*_: int) -> None:
        raise OSError(errno.ENOBUFS, "No buffer space available")

    monkeypatch.setattr(connections, "_query", out_of_memory)
    monkeypatch.setattr(connections, "_unsupported_protocols", set())
    with pytest.raises(OSError, match="No buffer space"):
        remote_addresses()
    assert not connections._unsupported_protocols


def test_wireguard_go_traffic_counters_are_parsed() -> None:
    reply = (
        "listen_port=51820\n"
        "public_key=aa\nendpoint=198.18.0.2:51820\nlast_handshake_time_sec=0\ntx_bytes=1000\nrx_bytes=20\n"
        "allowed_ip=10.118.0.2/32\nallowed_ip=fd76::2/128\nprotocol_version=1\n"
        "public_key=bb\ntx_bytes=0\nrx_bytes=0\nerrno=0\n\n"
    )
    networks = frozenset(map(ip_network, ("10.118.0.2", "fd76::2")))
    assert [*parse_uapi(reply).peers.values()] == [
        PeerState(networks, 0, Endpoint(ip_address("198.18.0.2"), 51820), 1000, 20),
        PeerState(),
    ]


def test_wireguard_peer_that_the_kernel_splits_across_messages_is_merged() -> None:
    """pyroute2 encodes the messages, because the test machine's kernel may lack WireGuard."""

    def message(*allowed: str, **counts: int) -> bytes:
        networks = []
        for cidr in allowed:
            address, length = cidr.split("/")
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            networks.append(
                {
                    "attrs": [
                        ("WGALLOWEDIP_A_FAMILY", family),
                        ("WGALLOWEDIP_A_IPADDR", packed(address)),
                        ("WGALLOWEDIP_A_CIDR_MASK", int(length)),
                    ]
                }
            )
        peer = [("WGPEER_A_PUBLIC_KEY", {"value": b64encode(b"k" * 32)})]
        peer += [(f"WGPEER_A_{name}", count) for name, count in counts.items()]
        encoded = wgmsg()
        encoded["cmd"], encoded["version"] = 0, 1
        encoded["attrs"] = [
            ("WGDEVICE_A_IFNAME", "wg0"),
            ("WGDEVICE_A_PEERS", [{"attrs": [*peer, ("WGPEER_A_ALLOWEDIPS", networks)]}]),
        ]
        encoded.encode()
        return bytes(encoded.data[20:])

    messages = iter([message("10.118.0.2/32", TX_BYTES=1000, RX_BYTES=20), message("fd76::/64")])
    networks = frozenset(map(ip_network, ("10.118.0.2", "fd76::/64")))
    assert [*parse_kernel(messages).peers.values()] == [PeerState(networks, sent=1000, received=20)]
