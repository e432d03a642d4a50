"""Tests which fleets keep the controller's ports closed to all but the tailnet."""

from __future__ import annotations

import asyncio
import socket
import ssl
from ipaddress import ip_network
from pathlib import Path
from typing import Any, cast

import pytest
from msgspec.structs import replace

from vagus_controller.api.join_site import serve_joining
from vagus_controller.config import Config
from vagus_controller.joining import tailnet_only
from vagus_controller.maintenance import machine
from vagus_controller.maintenance.fleet_settings import FleetOptions, new_settings
from vagus_install import plans
from vagus_install.machine import BrokerSpec
from vagus_lab.mosquitto import create_certificates
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening


def settings(address: str, *, monitor_only: bool = True, more: str = "") -> Config:
    text = new_settings(FleetOptions("home", address, True, monitor_only=monitor_only), [], set(), "pi")
    return machine.parse_settings((text + more).encode(), "controller.toml")


@pytest.mark.parametrize(
    ("address", "monitor_only", "more", "is_filtered"),
    [
        ("100.64.0.1", True, "", True),
        ("pi.tail1234.ts.net", True, "", True),
        ("100.64.0.1", True, "[home_assistant]\nenabled = true\n", False),
        ("192.168.1.10", True, "", False),
        ("192.168.1.10", False, "", False),
    ],
)
def test_setup_adds_or_removes_the_brokers_filter(
    address: str, monitor_only: bool, more: str, is_filtered: bool
) -> None:
    config = settings(address, monitor_only=monitor_only, more=more)
    plan = tailnet_only.with_broker_filter(plans.broker_plan(BrokerSpec()), config)
    assert any("IPAddressDeny=any" in (file.content or "") for file in plan.files) == is_filtered
    assert bool(plan.obsolete) != is_filtered


def handshakes(source: str, port: int, context: ssl.SSLContext) -> bool:
    until(lambda: is_listening(port))
    with socket.create_connection(("127.0.0.1", port), DEFAULT_TIMEOUT_S, (source, 0)) as connection:
        try:
            context.wrap_socket(connection, server_hostname="127.0.0.1").close()
        except OSError:
            return False
    return True


@pytest.mark.parametrize(("address", "admits_others"), [("100.64.0.1", False), ("192.168.1.10", True)])
def test_port_for_new_nodes_admits_other_networks_only_if_nodes_use_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str, admits_others: bool
) -> None:
    # Every client of this test is on loopback, so 127.0.0.2 stands for another network.
    monkeypatch.setattr(tailnet_only, "CLIENTS", (ip_network("127.0.0.1/32"),))
    certificates, pem = create_certificates(tmp_path), tmp_path / "join.pem"
    pem.write_text(Path(certificates.cert).read_text() + Path(certificates.key).read_text())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(certificates.ca)
    join = replace(settings(address).join, host="127.0.0.1", port=free_port(), certificate_file=str(pem))

    async def main() -> list[bool]:
        server = asyncio.create_task(serve_joining(cast("Any", None), join))
        try:
            return [
                await asyncio.to_thread(handshakes, each, join.port, context) for each in ("127.0.0.1", "127.0.0.2")
            ]
        finally:
            server.cancel()
            await asyncio.wait([server])

    assert asyncio.run(main()) == [True, admits_others]
