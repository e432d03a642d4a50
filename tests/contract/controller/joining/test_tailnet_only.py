"""Tests which fleets keep the controller's ports closed to all but the tailnet."""

from __future__ import annotations

import asyncio
import socket
import ssl
import subprocess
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
from vagus_install import mosquitto
from vagus_lab.mosquitto import create_certificates
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening


def settings(address: str, *, monitor_only: bool = True, more: str = "") -> Config:
    text = new_settings(FleetOptions("home", address, True, monitor_only=monitor_only), [], set(), "pi")
    return machine.parse_settings((text + more).encode(), "controller.toml")


@pytest.mark.parametrize(
    ("address", "monitor_only", "more", "is_bound"),
    [
        ("100.64.0.1", True, "", True),
        ("pi.tail1234.ts.net", True, "", True),
        ("100.64.0.2", True, "", True),
        ("100.64.0.1", True, "[home_assistant]\nenabled = true\n", False),
        ("192.168.1.10", True, "", False),
        ("192.168.1.10", False, "", False),
    ],
)
def test_broker_is_bound_to_the_tailnet_only_if_every_client_is_there(
    address: str, monitor_only: bool, more: str, is_bound: bool
) -> None:
    config = settings(address, monitor_only=monitor_only, more=more)
    hosts = tailnet_only.broker_hosts(config, ["fd7a:115c:a1e0::1", "100.64.0.1"])
    assert hosts == (("127.0.0.1", "100.64.0.1") if is_bound else ())
    assert tailnet_only.broker_hosts(config, []) == (("127.0.0.1",) if is_bound else ())


def test_broker_serves_tls_on_each_of_its_addresses_and_on_no_other(tmp_path: Path) -> None:
    certificates, port = create_certificates(tmp_path), free_port()
    text = mosquitto.settings(port=port, hosts=("127.0.0.1", "127.0.0.2"))
    text = text.replace("/etc/vagus/broker/certificate.pem", str(certificates.cert))
    text = text.replace("/etc/vagus/broker/key.pem", str(certificates.key))
    lines = [line for line in text.splitlines() if not line.startswith(("password_file", "acl_file", "persistence"))]
    (tmp_path / "mosquitto.conf").write_text("\n".join(("user root", *lines, "")))
    with subprocess.Popen(["mosquitto", "-c", tmp_path / "mosquitto.conf"]) as broker:
        try:
            until(lambda: is_listening(port))
            assert all(ssl.get_server_certificate((host, port)) for host in ("127.0.0.1", "127.0.0.2"))
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.3", port))
        finally:
            broker.terminate()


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
