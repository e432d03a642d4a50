"""Tests that the agent's periodic checks do not make the kernel run modprobe over and over for a missing module."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest

from kernel.machine import VirtualMachine, booted

POLLS = 10
SOCKETS = """
import socket
from vagus_agent.base.kernel import connections, tcp_sockets

server = socket.create_server(("127.0.0.2", 2380))
client = socket.create_connection(("127.0.0.2", 2380))
datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
datagrams.connect(("127.0.0.3", 9))

def poll():
    assert {bytes([127, 0, 0, 2]), bytes([127, 0, 0, 3])} <= connections.list_connections(lambda *_: False)[0].keys()
    assert tcp_sockets.listeners("127.0.0.2", 2380)
"""
INTERFACES = """
import asyncio
from vagus_agent.config import SteeringConfig
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.base.kernel import wireguard

async def check():
    kernel = Netlink(SteeringConfig())
    await kernel.open()
    assert await kernel.interface("tailscale0") is None
    assert (await kernel.interface("lo")).index == 1
    await kernel.close()

def poll():
    asyncio.run(check())
    assert wireguard.read("lo") is None
"""
COPIES = """
import asyncio
from ipaddress import ip_address
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer
from vagus_agent.failover.copies.service import CopyService
from vagus_agent.links.prober import Prober
from vagus_agent.links.table import LinkTable

config = Config(
    fleet="lab",
    node="a",
    addresses=(ip_address("10.118.0.1"), ip_address("fd76::1")),
    paths=(PathConfig(name="overlay", interface="tailscale0"), PathConfig(name="backup", interface="wg0")),
    peers=(Peer(name="b", addresses=(ip_address("10.118.0.2"), ip_address("fd76::2"))),),
    mqtt=MqttConfig(brokers=()),
    keys_file="",
)
prober, warnings, loop = Prober(config, bytes(32), 1, 0.0, 0.0), [], asyncio.new_event_loop()
links = LinkTable(config, prober.links, dict)
callbacks = {"may_copy": set, "etcd": lambda: None, "warn": warnings.append}
callbacks |= dict.fromkeys(("on_doubt", "on_first_packet", "on_unanswered", "ping_ipv6"), print)
service = CopyService(config, prober=prober, links=links, protected=set(), **callbacks)

def poll():
    service.on_network_event()
    loop.run_until_complete(service.start())
    assert (service.report().support, len(warnings)) == ("unavailable", 1), (service.report(), warnings)
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VirtualMachine]:
    with booted(tmp_path_factory.mktemp("machine")) as machine:
        machine.run("mountpoint -q /opt/vagus/current || mount /opt/vagus/current; ip link set lo up")
        # This modprobe wrapper logs each request and fails those listed in /run/missing, as for an unknown module.
        script = 'echo "$3" >>/run/requests\ngrep -qxF -- "$3" /run/missing || exec /sbin/modprobe "$@"\nexit 1'
        machine.write("/count-modprobe", f"#!/bin/sh\n{script}")
        machine.run("chmod +x /count-modprobe; touch /run/missing; echo /count-modprobe >/proc/sys/kernel/modprobe")
        yield machine


def module_requests(machine: VirtualMachine, program: str, *missing: str, polls: int = POLLS) -> Counter[str]:
    """Run the Python source `program`, call its `poll()` repeatedly, and count the kernel's requests for each module.

    The modules named in `missing` fail to load.
    """
    machine.write("/run/missing", "\n".join(missing))
    machine.write("/run/poll.py", f"{program}\nfor _ in range({polls}): poll()")
    machine.run(": >/run/requests; PYTHONPATH=/opt/vagus/current/bin python3 /run/poll.py")
    return Counter(machine.run("cat /run/requests").split())


@pytest.mark.parametrize(
    ("missing", "times"),
    [("net-pf-16-proto-4-type-2-17", 1), ("net-pf-16-proto-4-type-2-6", 1), ("net-pf-16-proto-4-type-2", 2)],
    ids=["udp_diag, as on a Raspberry Pi", "tcp_diag", "inet_diag"],
)
def test_listing_sockets_does_not_keep_requesting_a_missing_kernel_module(
    machine: VirtualMachine, missing: str, times: int
) -> None:
    machine.run("modprobe --remove --all udp_diag tcp_diag inet_diag")
    assert module_requests(machine, SOCKETS, missing)[missing] == times


@pytest.mark.parametrize("missing", ["nft-expr-2-dup", "nft-expr-10-dup"], ids=["nft_dup_ipv4", "nft_dup_ipv6"])
def test_copies_are_unavailable_without_nft_dup_and_only_the_first_attempt_requests_the_module(
    machine: VirtualMachine, missing: str
) -> None:
    machine.run("modprobe --remove --all nft_dup_ipv4 nft_dup_ipv6")
    # The kernel repeats a transaction after each other module that it loads, and asks for the missing one each time.
    # The first run loads those modules, so that the counts of the next two runs can be compared.
    module_requests(machine, COPIES, missing, "nft-expr-dup", polls=1)
    one_attempt = module_requests(machine, COPIES, missing, "nft-expr-dup", polls=1)[missing]
    assert module_requests(machine, COPIES, missing, "nft-expr-dup")[missing] == one_attempt > 0
    assert machine.run("nft list tables") == ""


def test_looking_up_a_missing_interface_does_not_request_a_kernel_module(machine: VirtualMachine) -> None:
    assert not module_requests(machine, INTERFACES, "net-pf-16-proto-16-family-wireguard")
