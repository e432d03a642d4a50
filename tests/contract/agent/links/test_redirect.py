"""Tests that a node without peers still receives a redirect, and starts probing once it has peers.

A redirect is a datagram in which the controller suggests a broker to a node that cannot reach any.
"""

from __future__ import annotations

import asyncio
import socket
from ipaddress import ip_address, ip_network
from time import monotonic

from msgspec.structs import replace

from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, ProbeConfig, RosterConfig
from vagus_agent.links.prober import Prober
from vagus_agent.links.udp import ProbeSockets
from vagus_lab.polling import eventually
from vagus_lab.ports import free_port


def test_node_without_peers_still_learns_which_broker_to_use() -> None:
    port = free_port()
    config = Config(
        fleet="home",
        node="tokyo",
        addresses=(ip_address("127.0.0.1"),),
        paths=(PathConfig(name="overlay", interface="lo"),),
        mqtt=MqttConfig(brokers=()),
        keys_file="/keys",
        probe=ProbeConfig(port=port),
        roster=RosterConfig(networks=(ip_network("127.0.0.0/8"),)),
    )
    redirects: list[bytes] = []

    async def run(other: socket.socket) -> bytes:
        prober = Prober(config, b"k" * 32, 1, monotonic(), 0.5)
        sockets = ProbeSockets(config, prober, lambda _: None, monotonic)
        sockets.on_redirect = lambda datagram: not redirects.append(datagram)
        sockets.open()
        try:
            sockets.poll()
            sockets.send(prober.check_routes({}, monotonic()))
            other.sendto(b'{"v":1}', ("127.0.0.1", port))
            await eventually(lambda: redirects)
            assert prober.rejected == 0
            joined = replace(config, peers=(Peer(name="berlin", addresses=(ip_address("127.0.0.2"),)),))
            prober.reconfigure(joined, monotonic(), 0.5)
            sockets.reconfigure(joined)
            return await asyncio.wait_for(asyncio.get_running_loop().sock_recv(other, 2048), 60)
        finally:
            sockets.close()

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.2", port))
        other.setblocking(False)
        assert asyncio.run(run(other)).startswith(b"vgs1")
    assert redirects == [b'{"v":1}']
