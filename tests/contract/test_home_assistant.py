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

from contract.controller import Controller
from vagus_controller.__main__ import main
from vagus_controller.joining import provision
from vagus_lab import polling
from vagus_lab.mosquitto import Certificates, Mosquitto, Seen, Watcher
from vagus_lab.offline.messages import presence
from vagus_lab.polling import PATIENCE_S
from vagus_protocol import topics
from vagus_protocol.codec import encode

PREFIX = "homeassistant"
PRESENCE = topics.controller("lab", "brain")


@pytest.fixture
def controller(broker: Mosquitto, tmp_path: Path) -> Iterator[Controller]:
    controller = Controller(broker, tmp_path)
    yield controller
    controller.stop(crash=True)


def start(controller: Controller, *nodes: str, enabled: bool = True) -> None:
    switched = f'home_assistant = {{ enabled = {str(enabled).lower()}, prefix = "{PREFIX}" }}\n'
    controller.write(f"nodes = {json.dumps(nodes)}\n{switched}")
    controller.start()


def kept(broker: Mosquitto) -> dict[str, bytes]:
    """Return the retained discovery and state messages that a new subscriber receives."""
    with Watcher(broker.port) as late:
        return {
            seen.topic: seen.payload
            for seen in late.drain()
            if seen.retained and (seen.topic.startswith(PREFIX) or "/assistant/" in seen.topic)
        }


def until(broker: Mosquitto, *things: str) -> dict[str, bytes]:
    """Wait until discovery lists exactly the entities `things`, and return the retained messages."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        found = kept(broker)
        if {topic.split("/")[3] for topic in found if topic.startswith(PREFIX)} == set(things):
            return found
        assert time.monotonic() < deadline, sorted(found)


FLEET = ("health", "problem", "quorum")
A, B = ("node_a_online", "node_a_load"), ("node_b_online", "node_b_load")


def leads(seen: Seen) -> bool:
    return seen.topic == PRESENCE and bool(json.loads(seen.payload).get("leader"))


def test_discovery_entities_are_published_updated_and_removed(broker: Mosquitto, controller: Controller) -> None:
    with Watcher(broker.port) as fleet:
        for node, peer in (("a", "b"), ("b", "a")):
            fleet.publish(topics.node("lab", node, "presence"), encode(presence(node, peer)), retain=True)
        fleet.publish(f"{PREFIX}/sensor/other/temperature/config", b"{}", retain=True)
        fleet.publish(f"{PREFIX}/sensor/vagus_lab2/health/config", b"{}", retain=True)
        foreign = {f"{PREFIX}/sensor/other/temperature/config", f"{PREFIX}/sensor/vagus_lab2/health/config"}
        start(controller, "a", "b")
        fleet.wait_for(leads, "controller that leads", PATIENCE_S)
        found = until(broker, *FLEET, *A, *B, "pair_a--b", "temperature")
        config = json.loads(found[f"{PREFIX}/sensor/vagus_lab/pair_a--b/config"])
        assert json.loads(found[config["state_topic"]])["path"] == "overlay"
        assert config["availability_topic"] == PRESENCE
        # When the controller crashes, its last will marks the entities as unavailable.
        controller.stop(crash=True)
        will = fleet.wait_for(lambda seen: seen.topic == PRESENCE and b'"online":false' in seen.payload, "the will")
        assert not json.loads(will.payload).get("leader")
        # Remove node b from the fleet while the controller is down.
        fleet.publish(topics.node("lab", "b", "presence"), b"", retain=True)
        start(controller, "a")
        found = until(broker, *FLEET, *A, "temperature")
        assert not [topic for topic in found if topic.endswith(("/nodes/b", "/pairs/a--b"))]
        # Disabling the integration removes all vagus entities and leaves the others.
        controller.stop()
        start(controller, "a", enabled=False)
        deadline = time.monotonic() + PATIENCE_S
        while (found := kept(broker)).keys() != foreign:
            assert time.monotonic() < deadline, sorted(found)


def bridge(**replaced: str) -> tuple[str, ...]:
    """Return the Mosquitto bridge settings from the documentation, with their placeholders replaced."""
    page = (Path(__file__).parents[2] / "docs/interfaces.md").read_text()
    [text] = re.findall(r"^```text\n(connection vagus\n.*?)^```", page, re.MULTILINE | re.DOTALL)
    for old, new in replaced.items():
        text, count = re.subn(rf"(?<![a-z]){re.escape(old)}(?![a-z])", new, text)
        assert count, old
    return tuple(text.splitlines())


def available(home: Mosquitto) -> bool:
    """Return whether a freshly started Home Assistant would show the health sensor as available."""
    with Watcher(home.port) as late:
        retained = {seen.topic: seen.payload for seen in late.drain() if seen.retained}
    config = json.loads(retained[f"{PREFIX}/sensor/vagus_lab/health/config"])
    value = json.loads(retained[config["availability_topic"]])
    return jinja2.Template(config["availability_template"]).render(value_json=value) == "online"


def test_documented_bridge_forwards_entities_to_home_assistant_broker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The vagus broker uses the certificate, users and ACL that `provision` creates."""
    monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))
    made, ca = tmp_path / "broker", tmp_path / "ca.pem"
    broker = Mosquitto(
        tls=Certificates(ca, made / "certificate.pem", made / "key.pem"),
        options=(f"password_file {made}/passwords", f"acl_file {made}/acl"),
    )
    controller = Controller(broker, tmp_path, tls=True)
    settings = (
        f'mqtt.username = "controller"\nmqtt.password_file = "{tmp_path}/password"\nmqtt.ca_file = "{ca}"\n'
        "home_assistant.enabled = true\n"
    )
    controller.write(f'nodes = ["a", "b"]\n{settings}')
    assert main(["provision", "127.0.0.1", "--config", str(tmp_path / "controller.toml"), "--out", str(tmp_path)]) == 0
    mine = {
        "home": "lab",
        "CONTROLLER": "brain",
        "austin.example.org:8883": f"127.0.0.1:{broker.port}",
        "/etc/mosquitto/vagus-ca.pem": str(ca),
        "PASSWORD": (made / "homeassistant-password").read_text().strip(),
    }
    with broker, Mosquitto(options=bridge(**mine)) as home:
        controller.start()
        try:
            found = until(home, *FLEET, *A, *B)
            config = json.loads(found[f"{PREFIX}/binary_sensor/vagus_lab/node_a_online/config"])
            polling.until(lambda: config["state_topic"] in kept(home) and available(home), lambda: controller.log)
            # A removed node also disappears from Home Assistant's broker.
            controller.stop()
            polling.until(lambda: not available(home), lambda: controller.log)
            controller.write(f'nodes = ["a"]\n{settings}')
            controller.start()
            until(home, *FLEET, *A)
            # When Home Assistant's broker restarts empty, the bridge fetches all entities again.
            home.kill()
            home.start()
            until(home, *FLEET, *A)
            polling.until(lambda: available(home), lambda: controller.log)
            # The broker's host dies, so nobody is left to publish the controller's last will.
            broker.kill()
            polling.until(lambda: not available(home), lambda: controller.log)
        finally:
            controller.stop(crash=True)
