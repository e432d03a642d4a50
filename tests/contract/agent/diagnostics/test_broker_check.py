"""Tests that the doctor's broker check gives a specific cause and remedy for each kind of failure."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing
from pathlib import Path

import pytest

from contract.netns import Netns
from contract.tls_server import tls_server
from vagus_agent import config
from vagus_agent.config import BrokerConfig, Config, MqttConfig
from vagus_agent.diagnostics import doctor
from vagus_lab.mosquitto import Mosquitto, MqttRecorder, create_certificates
from vagus_lab.ports import free_port


def check_brokers(*brokers: BrokerConfig, **mqtt: str) -> list[doctor.Finding]:
    paths = (config.PathConfig(name="overlay", interface="lo"),)
    settings = Config(
        fleet="f", node="a", addresses=(), paths=paths, keys_file="", mqtt=MqttConfig(brokers=brokers, **mqtt)
    )
    return asyncio.run(doctor.check_brokers(settings))


def expect_problem(broker: BrokerConfig, **mqtt: str) -> doctor.Finding:
    [finding] = check_brokers(broker, **mqtt)
    assert finding.state == "problem"
    assert finding.remedy
    return finding


def local_broker(port: int, *, tls: bool = False, path: str = "") -> BrokerConfig:
    return BrokerConfig(host="127.0.0.1", port=port, tls=tls, path=path)


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_doctor_checks_broker_credentials_over_tls(tmp_path: Path, protocol: str) -> None:
    files, password = create_certificates(tmp_path), tmp_path / "password"
    mqtt = {"username": "a", "password_file": str(password), "ca_file": str(files.ca), "protocol": protocol}
    with Mosquitto(users={"a": "right"}, tls=files) as broker:
        secure = local_broker(broker.port, tls=True)
        assert expect_problem(secure, **mqtt).code == "broker-credentials"
        password.write_text("wrong")
        assert expect_problem(secure, **mqtt).code == "broker-credentials"
        password.write_text("right")
        assert [finding.state for finding in check_brokers(secure, **mqtt)] == ["ok"]
        assert expect_problem(local_broker(broker.port), **mqtt).code == "broker-mqtt"
        assert "mqtt.ca_file" in expect_problem(secure).remedy


@pytest.mark.parametrize(
    ("days", "name", "remedy"), [(-1, "IP:127.0.0.1", "renew"), (2, "DNS:x", "certificate for 127.0.0.1")]
)
def test_doctor_reports_expired_or_mismatched_broker_certificate(
    tmp_path: Path, days: int, name: str, remedy: str
) -> None:
    with tls_server(tmp_path, days, name) as port:
        finding = expect_problem(local_broker(port, tls=True), ca_file=str(tmp_path / "c.pem"))
    assert finding.code == "broker-certificate"
    assert remedy in finding.remedy


def test_doctor_reports_unresolvable_broker_name() -> None:
    with closing(Netns()) as host, host.inside():
        assert expect_problem(BrokerConfig(host="broker.invalid")).code == "broker-dns"


def test_doctor_reports_a_broker_that_never_responds() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        port = frozen.getsockname()[1]
        assert [finding.code for finding in check_brokers(local_broker(port), local_broker(port, tls=True))] == [
            "broker-mqtt",
            "broker-unreachable",
        ]


def test_doctor_tolerates_a_dead_broker_only_if_another_is_reachable_without_the_overlay() -> None:
    dead = local_broker(free_port())
    with Mosquitto() as broker, MqttRecorder(broker.port) as watcher:
        assert expect_problem(dead).code == "broker-unreachable"
        assert expect_problem(local_broker(broker.port, tls=True)).code == "broker-tls"
        assert [finding.state for finding in check_brokers(dead, local_broker(broker.port))] == ["note", "ok"]
        assert [finding.state for finding in check_brokers(dead, local_broker(broker.port, path="overlay"))] == [
            "problem",
            "ok",
        ]
        assert not watcher.drain()
