"""Tests that the doctor's broker check gives a specific cause and remedy for each kind of failure."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing
from pathlib import Path

import pytest

from contract.netns import Netns
from contract.tls_server import server
from vagus_agent import config
from vagus_agent.config import Broker, Config, Mqtt
from vagus_agent.diagnostics import doctor
from vagus_lab.mosquitto import Mosquitto, Watcher, certificates
from vagus_lab.ports import free_port


def findings(*brokers: Broker, **mqtt: str) -> list[doctor.Finding]:
    paths = (config.Path(name="overlay", interface="lo"),)
    settings = Config(fleet="f", node="a", addresses=(), paths=paths, keys_file="", mqtt=Mqtt(brokers=brokers, **mqtt))
    return asyncio.run(doctor.brokers(settings))


def problem(broker: Broker, **mqtt: str) -> doctor.Finding:
    [found] = findings(broker, **mqtt)
    assert found.state == "problem"
    assert found.remedy
    return found


def at(port: int, *, tls: bool = False, path: str = "") -> Broker:
    return Broker(host="127.0.0.1", port=port, tls=tls, path=path)


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_doctor_checks_broker_credentials_over_tls(tmp_path: Path, protocol: str) -> None:
    files, password = certificates(tmp_path), tmp_path / "password"
    mqtt = {"username": "a", "password_file": str(password), "ca_file": str(files.ca), "protocol": protocol}
    with Mosquitto(users={"a": "right"}, tls=files) as broker:
        secure = at(broker.port, tls=True)
        assert problem(secure, **mqtt).code == "broker-credentials"
        password.write_text("wrong")
        assert problem(secure, **mqtt).code == "broker-credentials"
        password.write_text("right")
        assert [one.state for one in findings(secure, **mqtt)] == ["ok"]
        assert problem(at(broker.port), **mqtt).code == "broker-mqtt"
        assert "mqtt.ca_file" in problem(secure).remedy


@pytest.mark.parametrize(
    ("days", "name", "remedy"), [(-1, "IP:127.0.0.1", "renew"), (2, "DNS:x", "certificate for 127.0.0.1")]
)
def test_doctor_reports_expired_or_mismatched_broker_certificate(
    tmp_path: Path, days: int, name: str, remedy: str
) -> None:
    with server(tmp_path, days, name) as port:
        found = problem(at(port, tls=True), ca_file=str(tmp_path / "c.pem"))
    assert found.code == "broker-certificate"
    assert remedy in found.remedy


def test_doctor_reports_unresolvable_broker_name() -> None:
    with closing(Netns()) as host, host.inside():
        assert problem(Broker(host="broker.invalid")).code == "broker-dns"


def test_doctor_reports_a_broker_that_never_responds() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        port = frozen.getsockname()[1]
        assert [one.code for one in findings(at(port), at(port, tls=True))] == ["broker-mqtt", "broker-unreachable"]


def test_dead_broker_address_is_a_problem_unless_another_avoids_the_overlay() -> None:
    dead = at(free_port())
    with Mosquitto() as broker, Watcher(broker.port) as watcher:
        assert problem(dead).code == "broker-unreachable"
        assert problem(at(broker.port, tls=True)).code == "broker-tls"
        assert [one.state for one in findings(dead, at(broker.port))] == ["note", "ok"]
        assert [one.state for one in findings(dead, at(broker.port, path="overlay"))] == ["problem", "ok"]
        assert not watcher.drain()
