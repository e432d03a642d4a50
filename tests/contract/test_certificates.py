"""Tests reading a certificate's expiry and names from a real, untrusted TLS server."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from contract.controller import Controller
from contract.hook import Hook
from contract.tls_server import issue, server
from vagus_agent.collectors.certificates import missing, reported
from vagus_agent.config import Mqtt
from vagus_lab.mosquitto import Certificates, Mosquitto
from vagus_lab.polling import PATIENCE_S, until
from vagus_protocol.messages import Certificate
from vagus_runtime import certificates

DAY = 86_400.0


def read(port: int, wanted: list[str], timeout_s: float = PATIENCE_S) -> Certificate | None:
    found = certificates.of_server("127.0.0.1", port, Mqtt(brokers=()), timeout_s)
    return reported(found[0], "127.0.0.1", wanted) if found else None


@pytest.mark.parametrize("days", [13, 400, 20_000, -1])
def test_certificate_expiry_is_reported_even_if_already_expired(tmp_path: Path, days: int) -> None:
    with server(tmp_path, days, "IP:127.0.0.1") as port:
        found = read(port, ["127.0.0.1"])
    assert found is not None
    assert found.where == f"127.0.0.1:{port}"
    assert found.expires_s is not None
    assert (days - 0.1) * DAY < found.expires_s <= days * DAY
    assert found.missing == ""


def test_service_address_missing_from_certificate_is_reported(tmp_path: Path) -> None:
    with server(tmp_path, 90, "IP:127.0.0.1,DNS:pi-1") as port:
        found = read(port, ["10.118.0.1", "fd76::1"])
    assert found is not None
    assert found.missing == "10.118.0.1"


def test_certificate_is_read_from_server_that_requires_client_certificate(tmp_path: Path) -> None:
    with server(tmp_path, 90, "IP:127.0.0.1", client=True) as port:
        assert read(port, ["127.0.0.1"]) is not None


def test_closed_or_silent_port_yields_no_certificate() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert read(silent.getsockname()[1], [], 0.2) is None
        port = silent.getsockname()[1]
    assert read(port, [], 0.2) is None


@pytest.mark.parametrize(
    ("names", "host", "wanted", "found"),
    [
        ([("IP Address", "10.0.0.1")], "10.0.0.1", ["10.0.0.1"], ""),
        ([("IP Address", "FD76:0:0:0:0:0:0:1")], "fd76::1", ["fd76::1"], ""),
        ([("DNS", "PI-1.example")], "pi-1.example", ["10.0.0.1"], ""),
        ([("DNS", "other")], "10.0.0.1", ["10.0.0.1"], "10.0.0.1"),
        ([("IP Address", "nonsense")], "10.0.0.1", ["10.0.0.1"], "10.0.0.1"),
        ([], "127.0.0.1", [], ""),
    ],
)
def test_certificate_names_are_matched_by_address_or_hostname(
    names: list[tuple[str, str]], host: str, wanted: list[str], found: str
) -> None:
    assert missing(names, host, wanted) == found


def broker_files(root: Path) -> Certificates:
    return Certificates(root / "ca.crt", root / "broker.crt", root / "broker.key")


def test_ca_expiry_considers_only_the_servers_own_chain(tmp_path: Path) -> None:
    def pem(name: str, days: int, by: str = "") -> str:
        return Path(issue(tmp_path, name, days, by, ca=name != "broker")).read_text()

    unrelated, old, renewed = pem("other", -1), pem("ca", 3), pem("ca", 900)
    intermediate = pem("intermediate", 40, "ca")
    (tmp_path / "broker.crt").write_text(pem("broker", 90, "intermediate") + intermediate)
    bundle, damaged = tmp_path / "bundle", "-----BEGIN CERTIFICATE-----\nMAE=\n-----END CERTIFICATE-----\n"
    with Mosquitto(tls=broker_files(tmp_path)) as broker:
        for trusted, where, days in (
            (unrelated + damaged + old, str(bundle), 3),
            (unrelated + old + renewed, f"127.0.0.1:{broker.port}", 40),
        ):
            bundle.write_text(trusted)
            own, ca = certificates.of_server(
                "127.0.0.1", broker.port, Mqtt(brokers=(), ca_file=str(bundle)), PATIENCE_S
            )
            assert round(own.left_s / DAY) == 90
            assert (ca.role, ca.where, round(ca.left_s / DAY)) == ("ca", where, days)


def test_broker_certificate_expiry_notifies_before_during_and_after_outage(tmp_path: Path) -> None:
    ca, hook = issue(tmp_path, "ca", 900, ca=True), Hook()
    issue(tmp_path, "broker", 3, "ca")

    def notified(*words: str) -> None:
        def arrived() -> bool:
            return any(all(word in each["title"] + each["message"] for word in words) for each in hook.taken)

        until(arrived, f"a notification with {words}", 60 + PATIENCE_S)

    def restart_with(days: int) -> None:
        issue(tmp_path, "broker", days, "ca")
        broker.kill()
        broker.start()

    with Mosquitto(tls=broker_files(tmp_path)) as broker:
        controller = Controller(broker, tmp_path, tls=True)
        controller.write(f'mqtt.ca_file = "{ca}"\n[[notify.channel]]\nname = "ops"\nurl = "{hook.url}"\n')
        controller.start()
        name, remedy = f"certificate of the MQTT broker at 127.0.0.1:{broker.port}", "To do: renew the broker's"
        try:
            notified("warning", f"{name} expires within 3 days", remedy)
            restart_with(-1)
            notified("critical", "lost its MQTT broker", f"{name} has expired", remedy)
            restart_with(90)
            notified("over after", "certificate")
        finally:
            controller.stop()
            hook.stop()
