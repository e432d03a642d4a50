"""Tests the MQTT discovery messages and states that the controller publishes for Home Assistant."""

from __future__ import annotations

import json
import logging
import re
from typing import Any

import jinja2
import pytest
from msgspec.structs import replace

from browser import samples
from vagus_controller.config import HomeAssistantConfig
from vagus_controller.mqtt.home_assistant import HomeAssistant
from vagus_controller.mqtt.home_assistant_messages import MAX_PAIRS, _escape_id, owns_topic, retained
from vagus_protocol.codec import encode
from vagus_protocol.messages import ControllerPresence

PREFIX = "homeassistant"
# The discovery keys that Home Assistant's documentation lists for the components that vagus uses.
_ENTITY = {"unique_id", "state_topic", "name", "device", "origin", "value_template", "availability_topic"}
_OPTIONAL = {
    *("availability_template", "device_class", "options", "state_class", "suggested_display_precision"),
    *("json_attributes_topic", "json_attributes_template"),
}


def discovery_configs(messages: dict[str, bytes]) -> dict[str, dict[str, Any]]:
    return {topic: json.loads(payload) for topic, payload in messages.items() if topic.endswith("/config")}


def test_every_entity_has_a_valid_home_assistant_discovery_config() -> None:
    view = samples.troubled()
    messages = retained(view, PREFIX)
    by_topic = discovery_configs(messages)
    for topic, config in by_topic.items():
        assert re.fullmatch(r"homeassistant/(sensor|binary_sensor)/[\w-]+/[\w-]+/config", topic, re.ASCII)
        assert set(config) >= _ENTITY
        assert set(config) <= _ENTITY | _OPTIONAL
        assert config["state_topic"] in messages, "every state has a value"
        assert config["availability_topic"] == f"vagus/1/{view.fleet}/controllers/{view.controller}"
        assert config["device"]["identifiers"]
    unique = [config["unique_id"] for config in by_topic.values()]
    assert len(set(unique)) == len(unique) == 3 + 3 * len(view.nodes) + len(view.pairs)
    assert all(owns_topic(view.fleet, PREFIX, topic) for topic in messages)


def render(template: str, payload: bytes) -> str:
    """Render a template as Home Assistant does, but raise where it would log a warning."""
    variables = {"value_json": json.loads(payload)} if payload else {}
    return jinja2.Template(template, undefined=jinja2.StrictUndefined).render(variables)


def test_templates_use_only_fields_that_the_messages_have() -> None:
    messages = retained(samples.troubled(), PREFIX)
    leader = ControllerPresence(v=1, controller="c", session="s", online=True, leader=True)
    statuses = (*map(encode, (leader, replace(leader, leader=False), replace(leader, online=False))), b"", b"0")
    for config in discovery_configs(messages).values():
        assert [render(config["availability_template"], status) for status in statuses] == ["online", *["offline"] * 4]
        for key in config.keys() & {"value_template", "json_attributes_template"}:
            assert render(config[key], messages[config["state_topic"]])


def test_home_assistant_states_match_the_fleet_view() -> None:
    view = samples.troubled()
    states = {topic: json.loads(payload) for topic, payload in retained(view, PREFIX).items()}
    root = f"vagus/1/{view.fleet}/assistant"
    assert states[f"{root}/fleet"]["severity"] == view.severity
    assert states[f"{root}/fleet"]["summary"] == view.summary
    assert states[f"{root}/fleet"]["quorum"] == view.quorum.verdict.state
    moved = next(pair for pair in view.pairs if pair.observed == ("backup", "backup"))
    assert states[f"{root}/pairs/{moved.name}"]["path"] == "backup"
    node = next(node for node in view.nodes if node.report and node.report.system)
    assert node.report
    assert node.report.system
    load = states[f"{root}/nodes/{node.name}"]["load"]
    assert load == round(node.report.system.load1 / node.report.system.cores, 1)
    offline = replace(view, nodes=tuple(replace(other, online=False) for other in view.nodes))
    assert json.loads(retained(offline, PREFIX)[f"{root}/nodes/{node.name}"]) == {"online": False, "load": None}


def test_node_names_are_escaped_into_distinct_topic_ids() -> None:
    for name, expected in (("a.b", "a_db"), ("a_b", "a__b"), ("a_.b", "a___db"), ("a._b", "a_d__b")):
        assert _escape_id(name) == expected
    assert len({_escape_id(name) for name in ("a.b", "a_b", "a_db", "a__b", "a-b", "a_.b", "a._b")}) == 7


def test_large_fleet_publishes_no_pair_entities() -> None:
    large = samples.large()
    assert len(large.pairs) > MAX_PAIRS
    assert not [topic for topic in retained(large, PREFIX) if "pair" in topic]


@pytest.mark.parametrize(
    ("topic", "owned"),
    [
        ("homeassistant/sensor/vagus_home/health/config", True),
        ("homeassistant/sensor/vagus_home2/health/config", False),
        ("homeassistant/sensor/vagus_home/health", False),
        ("homeassistant/status", False),
        ("zigbee/sensor/vagus_home/health/config", False),
        ("vagus/1/home/assistant/fleet", True),
        ("vagus/1/home/nodes/assistant/report", False),
    ],
)
def test_controller_manages_only_the_home_assistant_topics_of_its_own_fleet(topic: str, owned: bool) -> None:
    assert owns_topic("home", PREFIX, topic) is owned


class RetainingBroker:
    """A fake broker that retains messages and echoes them. While `closed` is true, it drops everything."""

    def __init__(self) -> None:
        self.retained: dict[str, bytes] = {}
        self.published = 0
        self.closed = False
        self.integration: HomeAssistant | None = None

    def publish(self, topic: str, payload: bytes) -> bool:
        self.published += 1
        if not self.closed:
            self.retained[topic] = payload
            assert self.integration
            assert self.integration.receive(topic, payload)
            if not payload:
                del self.retained[topic]
        return True

    def connect(self, integration: HomeAssistant) -> HomeAssistant:
        self.integration = integration
        integration.reset_session()
        for topic, payload in self.retained.items():
            integration.receive(topic, payload)
        return integration


def connect_integration(broker: RetainingBroker, *, enabled: bool = True) -> HomeAssistant:
    fleet = samples.troubled().fleet
    return broker.connect(HomeAssistant(fleet, HomeAssistantConfig(enabled=enabled), broker.publish))


def test_only_changed_or_externally_deleted_topics_are_republished() -> None:
    broker, view = RetainingBroker(), samples.troubled()
    integration = connect_integration(broker)
    integration.sync(view)
    assert broker.retained == retained(view, PREFIX)
    before = broker.published
    integration.sync(view)
    assert broker.published == before
    deleted = next(iter(broker.retained))
    del broker.retained[deleted]
    integration.receive(deleted, b"")
    integration.sync(replace(view, summary="Another sentence"))
    assert deleted in broker.retained
    assert broker.published == before + 1 + (deleted != f"vagus/1/{view.fleet}/assistant/fleet")


def test_entities_are_deleted_for_a_node_that_was_removed_while_the_controller_was_down() -> None:
    broker, view = RetainingBroker(), samples.troubled()
    connect_integration(broker).sync(view)
    fewer = replace(view, nodes=view.nodes[1:], pairs=())
    connect_integration(broker).sync(fewer)
    assert broker.retained == retained(fewer, PREFIX)


def test_disabling_home_assistant_deletes_all_its_topics() -> None:
    broker, view = RetainingBroker(), samples.troubled()
    connect_integration(broker).sync(view)
    off = connect_integration(broker, enabled=False)
    assert not off.idle
    off.sync(view)
    assert broker.retained == {}
    assert off.idle


def test_large_fleet_is_published_in_batches_of_at_most_200_messages() -> None:
    broker, large = RetainingBroker(), samples.large()
    integration = connect_integration(broker)
    rounds = 0
    while broker.retained != retained(large, PREFIX):
        before = broker.published
        integration.sync(large)
        assert broker.published - before <= 200
        rounds += 1
        assert rounds < 20
    assert rounds > 1


def test_publishing_stops_until_the_next_connection_if_the_broker_rejects_messages(
    caplog: pytest.LogCaptureFixture,
) -> None:
    broker, view = RetainingBroker(), samples.troubled()
    broker.closed = True
    integration = connect_integration(broker)
    with caplog.at_level(logging.WARNING, "vagus.assistant"):
        integration.sync(view)
        assert not integration.idle
        integration.sync(view)
    assert "read and write homeassistant/# in the broker's ACL" in caplog.text
    assert integration.idle
    broker.closed = False
    broker.connect(integration)
    assert not integration.idle, "a new session must publish again"
