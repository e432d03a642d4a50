"""Tests on a real kernel which TCP connections make the agent read its peers' traffic."""

from __future__ import annotations

import socket
from contextlib import closing
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.config import Peer
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_lab.polling import until

PEER, PEER_V6, STRANGER = "127.77.0.1", "fd77::1", "127.77.0.9"
CUT = "table inet cut { chain input { type filter hook input priority 0; policy drop; }; }"


def with_peers(*addresses):
    peers = (Peer(name=f"n{index}", addresses=(ip_address(text),)) for index, text in enumerate(addresses))
    return replace(AGENT_CONFIG, peers=tuple(peers), paths=(replace(AGENT_CONFIG.paths[0], interface="lo"),))


@pytest.fixture
def host():
    with closing(Netns()) as host, host.inside():
        host.run("ip", "address", "add", PEER_V6, "dev", "lo", "nodad")
        yield host


@pytest.fixture
def server(host):
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as server:
        yield server


@pytest.fixture
def watch(server):
    watch = TrafficWatch(with_peers("192.0.2.1", PEER, PEER_V6, "2001:db8::1"), {})
    assert has_news(watch)
    connect(server, STRANGER).close()
    has_news(watch)
    return watch


def connect(server, address, source=None):
    return socket.create_connection((address, server.getsockname()[1]), source_address=source and (source, 0))


def has_news(watch):
    return watch.glance({}, 0.0)


@pytest.mark.parametrize("address", [STRANGER, "::1"])
def test_connection_to_another_address_is_no_news(server, watch, address):
    with connect(server, address):
        assert not has_news(watch)
    assert not has_news(watch)


@pytest.mark.parametrize(
    ("address", "source"), [(PEER, None), (PEER_V6, None), (STRANGER, PEER)], ids=["IPv4", "IPv6", "incoming"]
)
def test_connection_with_a_peer_is_news_when_it_opens_and_when_it_closes(server, watch, address, source):
    with connect(server, address, source):
        assert has_news(watch)
        with connect(server, STRANGER):
            assert not has_news(watch)
    assert has_news(watch)


def test_connection_to_a_peer_that_has_already_closed_is_news(server, watch):
    server.accept()[0].close()
    connect(server, PEER).close()
    server.accept()[0].close()
    assert has_news(watch)


def test_first_syn_into_a_cut_is_news(host, server, watch):
    host.run("nft", CUT)
    with socket.socket() as client:
        client.setblocking(False)
        client.connect_ex((PEER, server.getsockname()[1]))
        assert has_news(watch)


def test_retransmission_on_an_old_connection_is_news(host, server, watch):
    with connect(server, PEER) as client:
        assert has_news(watch)
        host.run("nft", CUT)
        assert not has_news(watch)
        client.send(b"lost")
        until(lambda: has_news(watch), "the retransmission is news")


@pytest.mark.parametrize("others", [0, 1999, 2000])
def test_connection_to_a_new_peer_is_news_in_a_fleet_of_any_size(server, watch, others):
    watch.reconfigure(with_peers(STRANGER, *(f"2001:db8::{number:x}" for number in range(others))))
    with connect(server, STRANGER):
        assert has_news(watch)
