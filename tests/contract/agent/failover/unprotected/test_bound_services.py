"""Tests that servers which answer only on the primary path's interface are found before an outage."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack, closing

import pytest

from contract.netns import Netns
from vagus_agent.config import Config, MqttConfig, PathConfig
from vagus_agent.failover.unprotected import bound_services
from vagus_agent.failover.unprotected.service import UnprotectedTraffic
from vagus_protocol.messages import Unprotected

PATHS = (PathConfig(name="overlay", interface="overlay0"), PathConfig(name="backup", interface="backup0"))
CONFIG = Config(fleet="home", node="a", addresses=(), paths=PATHS, mqtt=MqttConfig(brokers=()), keys_file="")


def test_only_servers_that_are_bound_to_the_primary_are_named():
    with closing(Netns()) as netns, ExitStack() as stack:
        netns.ip("link add overlay0 up type veth peer name backup0", "address add fe80::1/64 dev overlay0 nodad")

        def listen(port, device, family=socket.AF_INET, address=""):
            server = stack.enter_context(netns.socket(family))
            server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device)
            server.bind((address, port))
            server.listen()

        listen(22, b"overlay0")
        listen(443, b"overlay0", socket.AF_INET6)
        listen(80, b"")
        listen(81, b"lo")
        listen(123, b"overlay0", socket.AF_INET6, "fe80::1")
        with netns.inside():
            assert list(bound_services.findings(CONFIG)) == [Unprotected(code="bound-service", ports=(22, 443))]


def test_doctor_sees_a_server_that_started_after_the_last_check():
    async def before_and_after(server):
        service = UnprotectedTraffic(
            CONFIG, pod_networks=tuple, open_connections=tuple, reachable=tuple, send=print, on_error=pytest.fail
        )
        running = asyncio.create_task(service.run())
        await service.check_now()
        before = service.report()
        server.listen()
        await service.check_now()
        running.cancel()
        return before, service.report()

    with closing(Netns()) as netns, netns.socket(socket.AF_INET) as server:
        netns.ip("link add overlay0 up type veth peer name backup0")
        server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"overlay0")
        server.bind(("", 22))
        with netns.inside():
            assert asyncio.run(before_and_after(server)) == ((), (Unprotected(code="bound-service", ports=(22,)),))


@pytest.mark.parametrize(
    ("program", "arguments", "files", "expected"),
    [
        ("dnsmasq", ["--interface=eth0", "--interface=tailscale0"], {}, True),
        ("dnsmasq", ["-i", "tailscale0"], {}, True),
        ("dnsmasq", [], {"dnsmasq.d/vpn.conf": "interface=eth0,tailscale*  # the VPN\r\n"}, True),
        ("pihole-FTL", [], {"pihole/dnsmasq.conf": "interface=tailscale0\n"}, True),
        ("dnsmasq", ["--interface=tailscale0"], {"dnsmasq.conf": "interface=wg-vagus\n"}, False),
        ("dnsmasq", [], {"dnsmasq.conf": "#interface=tailscale0\nexcept-interface=tailscale0\n"}, False),
        ("dnsmasq", ["--interface=virbr0"], {}, False),
        ("vim", ["--interface=tailscale0"], {"dnsmasq.conf": "interface=tailscale0\n"}, False),
    ],
)
def test_dnsmasq_is_named_if_its_options_leave_out_the_backup(tmp_path, program, arguments, files, expected):
    process = {"proc/7/comm": f"{program}\n", "proc/7/cmdline": "\0".join([program, *arguments])}
    for name, text in (process | {f"etc/{name}": text for name, text in files.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert bound_services.dnsmasq_ignores(["wg-vagus"], "tailscale0", tmp_path) is expected
