"""Tests that the harness's routers behave like the NAT types that they model."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from vagus_lab.harness.hosts import INTERNET, HostSpec, LabHost, tunnel_keys
from vagus_lab.harness.internet import Internet
from vagus_lab.harness.namespaces import Namespace
from vagus_lab.harness.routers import CARRIER_GRADE, Router, RouterSpec
from vagus_lab.polling import until

# This UDP server replies to each datagram with the sender's address and port.
SERVER = """
import select, socket
sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(3)]
for port, one in enumerate(sockets, 7000): one.bind(("", port))
sockets[0].sendto(b"unsolicited", ("198.18.1.1", 5001))
print("ready", flush=True)
while True:
    for one in select.select(sockets, [], [])[0]:
        source = one.recvfrom(64)[1]
        one.sendto(("%s:%d" % source).encode(), source)
"""
CLIENT = """
import socket, sys
one = socket.socket(type=socket.SOCK_DGRAM)
one.bind(("", int(sys.argv[1])))
one.sendto(b"", (sys.argv[2], int(sys.argv[3])))
print(one.recv(64).decode(), end="")
"""


def serve(namespace: Namespace) -> None:
    server = namespace.spawn([sys.executable, "-IS", "-c", SERVER], name="server")
    until(lambda: "ready" in server.tail(), server.tail)


def seen_as(namespace: Namespace, source: int, address: str = INTERNET, port: int = 7000) -> str:
    return namespace.run([sys.executable, "-IS", "-c", CLIENT, str(source), address, str(port)]).stdout


@contextlib.contextmanager
def home(spec: RouterSpec, directory: Path) -> Iterator[tuple[Internet, Router, LabHost]]:
    internet = Internet(directory / "internet")
    router = Router("home", 1, spec, internet)
    host = LabHost(HostSpec("pi"), 1, directory / "pi", None, tunnel_keys(2))
    with contextlib.closing(internet), contextlib.closing(router), contextlib.closing(host):
        for namespace in (internet, host):
            namespace.start()
            namespace.ready()
        internet.set_up()
        router.power_on()
        router.plug_in(host)
        serve(internet)
        yield internet, router, host


@pytest.mark.parametrize(
    "spec",
    [RouterSpec(tracks_unsolicited=True), RouterSpec(double=True, ipv6=True, delay_s=0.02), CARRIER_GRADE],
    ids=["tracking", "double-ipv6-far", "carrier-grade"],
)
def test_harness_router_translates_addresses_according_to_its_nat_type(spec: RouterSpec, tmp_path: Path) -> None:
    with home(spec, tmp_path) as (internet, router, host):
        mappings = {seen_as(host, 5000, port=port) for port in (7000, 7001, 7002)}
        if spec.hard:
            assert len(mappings) > 1
        else:
            assert mappings == {"198.18.1.1:5000"}
            assert (seen_as(host, 5001) != "198.18.1.1:5001") == spec.tracks_unsolicited
        assert all(rtt and rtt >= 2 * spec.delay_s for rtt in host.ping(INTERNET).rtts)
        if spec.ipv6:
            assert host.ping("2001:db8::ffff").answered

        serve(host)
        router.forward(6000, host, 7000)
        router.reboot(new_address=True)
        assert seen_as(host, 5000).startswith("198.18.1.2:")
        assert seen_as(internet, 5000, router.public, 6000) == f"{INTERNET}:5000"
