"""Tests Home Assistant's MQTT discovery with the real controller and Mosquitto."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterator
from pathlib import Path

import jinja2
import pytest

from contract.controller_process import ControllerProcess
from support.sources import REPOSITORY
from vagus_controller.__main__ import main
from vagus_controller.joining import provision
from vagus_lab import polling
from vagus_lab.mosquitto import BrokerCertificates, Mosquitto, MqttRecorder, RecordedMessage
from vagus_lab.offline.messages import presence
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol import topics
from vagus_protocol.codec import encode

PREFIX = "homeassistant"
PRESENCE = topics.controller("lab", "brain")


@pytest.fixture
def controller(broker: Mosquitto, tmp_path: Path) -> Iterator[ControllerProcess]:
    controller = ControllerProcess(broker, tmp_path)
    yield controller
    controller.stop(crash=True)


def start_controller(controller: ControllerProcess, *nodes: str, enabled: bool = True) -> None:
    setting = f'home_assistant = {{ enabled = {str(enabled).lower()}, prefix = "{PREFIX}" }}\n'
    controller.write_settings(f"nodes = {json.dumps(nodes)}\n{setting}")
    controller.start()


def retained_messages(broker: Mosquitto) -> dict[str, bytes]:
    """Return the retained discovery and state messages that a new subscriber receives."""
    with MqttRecorder(broker.port) as subscriber:
        return {
            message.topic: message.payload
            for message in subscriber.drain()
            if message.retained and (message.topic.startswith(PREFIX) or "/assistant/" in message.topic)
        }


def wait_for_entities(broker: Mosquitto, *entities: str) -> dict[str, bytes]:
    """Wait until discovery lists exactly the entities `entities`, and return the retained messages."""
    deadline = time.monotonic() + DEFAULT_TIMEOUT_S
    while True:
        retained = retained_messages(broker)
        if {topic.split("/")[3] for topic in retained if topic.startswith(PREFIX)} == set(entities):
            return retained
        assert time.monotonic() < deadline, sorted(retained)


FLEET = ("health", "problem", "quorum")
A, B = ("node_a_online", "node_a_load", "node_a_machine"), ("node_b_online", "node_b_load", "node_b_machine")


def is_leader_presence(message: RecordedMessage) -> bool:
    return message.topic == PRESENCE and bool(json.loads(message.payload).get("leader"))


def test_home_assistant_entities_are_published_updated_and_removed(
    broker: Mosquitto, controller: ControllerProcess
) -> None:
    with MqttRecorder(broker.port) as recorder:
        for node, peer in (("a", "b"), ("b", "a")):
            recorder.publish(topics.node("lab", node, "presence"), encode(presence(node, peer)), retain=True)
        recorder.publish(f"{PREFIX}/sensor/other/temperature/config", b"{}", retain=True)
        recorder.publish(f"{PREFIX}/sensor/vagus_lab2/health/config", b"{}", retain=True)
        foreign = {f"{PREFIX}/sensor/other/temperature/config", f"{PREFIX}/sensor/vagus_lab2/health/config"}
        start_controller(controller, "a", "b")
        recorder.wait_for(is_leader_presence, "controller that leads", DEFAULT_TIMEOUT_S)
        retained = wait_for_entities(broker, *FLEET, *A, *B, "pair_a--b", "temperature")
        config = json.loads(retained[f"{PREFIX}/sensor/vagus_lab/pair_a--b/config"])
        assert json.loads(retained[config["state_topic"]])["path"] == "overlay"
        assert config["availability_topic"] == PRESENCE
        # When the controller crashes, its last will marks the entities as unavailable.
        controller.stop(crash=True)
        will = recorder.wait_for(
            lambda message: message.topic == PRESENCE and b'"online":false' in message.payload, "the will"
        )
        assert not json.loads(will.payload).get("leader")
        # Remove node b from the fleet while the controller is down.
        recorder.publish(topics.node("lab", "b", "presence"), b"", retain=True)
        start_controller(controller, "a")
        retained = wait_for_entities(broker, *FLEET, *A, "temperature")
        assert not [topic for topic in retained if topic.endswith(("/nodes/b", "/pairs/a--b"))]
        # Disabling the integration removes all vagus entities and leaves the others.
        controller.stop()
        start_controller(controller, "a", enabled=False)
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while (retained := retained_messages(broker)).keys() != foreign:
            assert time.monotonic() < deadline, sorted(retained)


def bridge_settings(**replaced: str) -> tuple[str, ...]:
    """Return the Mosquitto bridge settings from the documentation, with their placeholders replaced."""
    page = (REPOSITORY / "docs/recipes/home-assistant.md").read_text()
    [text] = re.findall(r"^```text\n(connection vagus\n.*?)^```", page, re.MULTILINE | re.DOTALL)
    for old, new in replaced.items():
        text, count = re.subn(rf"(?<![a-z]){re.escape(old)}(?![a-z])", new, text)
        assert count, old
    return tuple(text.splitlines())


def is_available(assistant_broker: Mosquitto) -> bool:
    """Return whether a freshly started Home Assistant would show the health sensor as available."""
    with MqttRecorder(assistant_broker.port) as subscriber:
        retained = {message.topic: message.payload for message in subscriber.drain() if message.retained}
    config = json.loads(retained[f"{PREFIX}/sensor/vagus_lab/health/config"])
    value = json.loads(retained[config["availability_topic"]])
    return jinja2.Template(config["availability_template"]).render(value_json=value) == "online"


def test_bridge_from_the_documentation_forwards_entities_to_home_assistants_broker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The vagus broker uses the certificate, users and ACL that `provision` creates."""
    monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))
    broker_dir, ca = tmp_path / "broker", tmp_path / "ca.pem"
    broker = Mosquitto(
        tls=BrokerCertificates(ca, broker_dir / "certificate.pem", broker_dir / "key.pem"),
        options=(f"password_file {broker_dir}/passwords", f"acl_file {broker_dir}/acl"),
    )
    controller = ControllerProcess(broker, tmp_path, tls=True)
    settings = (
        f'mqtt.username = "controller"\nmqtt.password_file = "{tmp_path}/password"\nmqtt.ca_file = "{ca}"\n'
        "home_assistant.enabled = true\n"
    )
    controller.write_settings(f'nodes = ["a", "b"]\n{settings}')
    assert main(["provision", "127.0.0.1", "--config", str(tmp_path / "controller.toml"), "--out", str(tmp_path)]) == 0
    replacements = {
        "home": "lab",
        "CONTROLLER": "brain",
        "austin.example.org:8883": f"127.0.0.1:{broker.port}",
        "/etc/mosquitto/vagus-ca.pem": str(ca),
        "PASSWORD": (broker_dir / "homeassistant-password").read_text().strip(),
    }
    # The leader is the second of two controllers, as after a standby has taken over.
    first = bridge_settings(**replacements | {"CONTROLLER": "first", "connection vagus": "connection first"})
    bridges = first + bridge_settings(**replacements)
    with broker, Mosquitto(options=bridges) as assistant_broker:
        controller.start()
        try:
            retained = wait_for_entities(assistant_broker, *FLEET, *A, *B)
            config = json.loads(retained[f"{PREFIX}/binary_sensor/vagus_lab/node_a_online/config"])
            polling.until(
                lambda: config["state_topic"] in retained_messages(assistant_broker) and is_available(assistant_broker),
                lambda: controller.log,
            )
            # A removed node also disappears from Home Assistant's broker.
            controller.stop()
            polling.until(lambda: not is_available(assistant_broker), lambda: controller.log)
            controller.write_settings(f'nodes = ["a"]\n{settings}')
            controller.start()
            wait_for_entities(assistant_broker, *FLEET, *A)
            # When Home Assistant's broker restarts empty, the bridge fetches all entities again.
            assistant_broker.kill()
            assistant_broker.start()
            wait_for_entities(assistant_broker, *FLEET, *A)
            polling.until(lambda: is_available(assistant_broker), lambda: controller.log)
            # The broker's host dies, so nobody is left to publish the controller's last will.
            broker.kill()
            polling.until(lambda: not is_available(assistant_broker), lambda: controller.log)
        finally:
            controller.stop(crash=True)
