"""Tests reading a certificate's expiry and names from a real, untrusted TLS server."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from contract.controller_process import ControllerProcess
from contract.tls_server import issue_certificate, tls_server
from contract.webhook_receiver import WebhookReceiver
from vagus_agent.collectors.certificates import missing_address, to_report
from vagus_agent.config import MqttConfig
from vagus_lab.mosquitto import BrokerCertificates, Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_protocol.messages import Certificate
from vagus_runtime import certificates

DAY_S = 86_400.0


def read_certificate(port: int, addresses: list[str], timeout_s: float = DEFAULT_TIMEOUT_S) -> Certificate | None:
    chain = certificates.server_expiries("127.0.0.1", port, MqttConfig(brokers=()), timeout_s)
    return to_report(chain[0], "127.0.0.1", addresses) if chain else None


@pytest.mark.parametrize("days", [13, 400, 20_000, -1])
def test_certificate_expiry_is_reported_even_if_already_expired(tmp_path: Path, days: int) -> None:
    with tls_server(tmp_path, days, "IP:127.0.0.1") as port:
        certificate = read_certificate(port, ["127.0.0.1"])
    assert certificate is not None
    assert certificate.where == f"127.0.0.1:{port}"
    assert certificate.expires_s is not None
    assert (days - 0.1) * DAY_S < certificate.expires_s <= days * DAY_S
    assert certificate.missing == ""


def test_service_address_missing_from_certificate_is_reported(tmp_path: Path) -> None:
    with tls_server(tmp_path, 90, "IP:127.0.0.1,DNS:pi-1") as port:
        certificate = read_certificate(port, ["10.118.0.1", "fd76::1"])
    assert certificate is not None
    assert certificate.missing == "10.118.0.1"


def test_certificate_is_read_from_server_that_requires_client_certificate(tmp_path: Path) -> None:
    with tls_server(tmp_path, 90, "IP:127.0.0.1", client=True) as port:
        assert read_certificate(port, ["127.0.0.1"]) is not None


def test_closed_or_silent_port_yields_no_certificate() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert read_certificate(silent.getsockname()[1], [], 0.2) is None
        port = silent.getsockname()[1]
    assert read_certificate(port, [], 0.2) is None


@pytest.mark.parametrize(
    ("names", "host", "addresses", "expected"),
    [
        ([("IP Address", "10.0.0.1")], "10.0.0.1", ["10.0.0.1"], ""),
        ([("IP Address", "FD76:0:0:0:0:0:0:1")], "fd76::1", ["fd76::1"], ""),
        ([("DNS", "PI-1.example")], "pi-1.example", ["10.0.0.1"], ""),
        ([("DNS", "other")], "10.0.0.1", ["10.0.0.1"], "10.0.0.1"),
        ([("IP Address", "nonsense")], "10.0.0.1", ["10.0.0.1"], "10.0.0.1"),
        ([], "127.0.0.1", [], ""),
    ],
)
def test_certificate_must_list_the_hostname_or_one_of_the_nodes_addresses(
    names: list[tuple[str, str]], host: str, addresses: list[str], expected: str
) -> None:
    assert missing_address(names, host, addresses) == expected


def broker_files(root: Path) -> BrokerCertificates:
    return BrokerCertificates(root / "ca.crt", root / "broker.crt", root / "broker.key")


def test_expiry_is_reported_only_for_cas_that_the_servers_certificate_depends_on(tmp_path: Path) -> None:
    def pem(name: str, days: int, issuer: str = "") -> str:
        return Path(issue_certificate(tmp_path, name, days, issuer, ca=name != "broker")).read_text()

    unrelated, old, renewed = pem("other", -1), pem("ca", 3), pem("ca", 900)
    intermediate = pem("intermediate", 40, "ca")
    (tmp_path / "broker.crt").write_text(pem("broker", 90, "intermediate") + intermediate)
    bundle = tmp_path / "bundle"
    with Mosquitto(tls=broker_files(tmp_path)) as broker:
        for trusted, where, days in (
            (unrelated + old, str(bundle), 3),
            (old.replace(" CERTIFICATE-", " TRUSTED CERTIFICATE-"), str(bundle), 3),
            (unrelated + old + renewed, f"127.0.0.1:{broker.port}", 40),
        ):
            bundle.write_text(trusted)
            leaf, ca = certificates.server_expiries(
                "127.0.0.1", broker.port, MqttConfig(brokers=(), ca_file=str(bundle)), DEFAULT_TIMEOUT_S
            )
            assert round(leaf.left_s / DAY_S) == 90
            assert (ca.role, ca.where, round(ca.left_s / DAY_S)) == ("ca", where, days)


@pytest.mark.slow
def test_operator_is_notified_when_the_broker_certificate_nears_expiry_expires_and_is_renewed(tmp_path: Path) -> None:
    ca, webhook = issue_certificate(tmp_path, "ca", 900, ca=True), WebhookReceiver()
    issue_certificate(tmp_path, "broker", 3, "ca")

    def wait_for_notification(*expected: str) -> None:
        def arrived() -> bool:
            return any(
                all(phrase in payload["title"] + payload["message"] for phrase in expected)
                for payload in webhook.received
            )

        until(arrived, f"a notification with {expected}", 60 + DEFAULT_TIMEOUT_S)

    def restart_with(days: int) -> None:
        issue_certificate(tmp_path, "broker", days, "ca")
        broker.kill()
        broker.start()

    with Mosquitto(tls=broker_files(tmp_path)) as broker:
        controller = ControllerProcess(broker, tmp_path, tls=True)
        controller.write_settings(f'mqtt.ca_file = "{ca}"\n[[notify.channel]]\nname = "ops"\nurl = "{webhook.url}"\n')
        controller.start()
        name, remedy = f"certificate of the MQTT broker at 127.0.0.1:{broker.port}", "To do: Renew the broker's"
        try:
            wait_for_notification("warning", f"{name} expires within 3 days", remedy)
            restart_with(-1)
            wait_for_notification("critical", "lost its MQTT broker", f"{name} has expired", remedy)
            restart_with(90)
            wait_for_notification("resolved after", "certificate")
        finally:
            controller.stop()
            webhook.stop()
