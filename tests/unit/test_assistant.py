"""Tests the MQTT discovery messages and states that the controller publishes for Home Assistant."""

from __future__ import annotations

import json
import logging
import re
from typing import Any

import pytest
from msgspec.structs import replace

from browser import samples
from vagus_controller.config import HomeAssistant
from vagus_controller.mqtt.home_assistant import Assistant
from vagus_controller.mqtt.home_assistant_messages import MAX_PAIRS, _id, owns, retained

PREFIX = "homeassistant"
# The discovery keys that Home Assistant's documentation lists for the components that vagus uses.
_ENTITY = {"unique_id", "state_topic", "name", "device", "origin", "value_template", "availability_topic"}
_OPTIONAL = {
    *("availability_template", "device_class", "options", "state_class", "suggested_display_precision"),
    *("json_attributes_topic", "json_attributes_template"),
}


def configs(messages: dict[str, bytes]) -> dict[str, dict[str, Any]]:
    return {topic: json.loads(payload) for topic, payload in messages.items() if topic.endswith("/config")}


def test_every_entity_has_a_valid_home_assistant_discovery_config() -> None:
    view = samples.bad_hour()
    messages = retained(view, PREFIX)
    found = configs(messages)
    for topic, config in found.items():
        assert re.fullmatch(r"homeassistant/(sensor|binary_sensor)/[\w-]+/[\w-]+/config", topic, re.ASCII)
        assert set(config) >= _ENTITY
        assert set(config) <= _ENTITY | _OPTIONAL
        assert config["state_topic"] in messages, "every state has a value"
        assert config["availability_topic"] == f"vagus/1/{view.fleet}/controllers/{view.controller}"
        assert config["device"]["identifiers"]
    unique = [config["unique_id"] for config in found.values()]
    assert len(set(unique)) == len(unique) == 3 + 2 * len(view.nodes) + len(view.pairs)
    assert all(owns(view.fleet, PREFIX, topic) for topic in messages)


def test_home_assistant_states_match_the_fleet_view() -> None:
    view = samples.bad_hour()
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
    away = replace(view, nodes=tuple(replace(each, online=False) for each in view.nodes))
    assert json.loads(retained(away, PREFIX)[f"{root}/nodes/{node.name}"]) == {"online": False, "load": None}


def test_node_names_are_escaped_into_distinct_topic_ids() -> None:
    for name, thing in (("a.b", "a_db"), ("a_b", "a__b"), ("a_.b", "a___db"), ("a._b", "a_d__b")):
        assert _id(name) == thing
    assert len({_id(name) for name in ("a.b", "a_b", "a_db", "a__b", "a-b", "a_.b", "a._b")}) == 7


def test_large_fleet_publishes_no_pair_entities() -> None:
    large = samples.large()
    assert len(large.pairs) > MAX_PAIRS
    assert not [topic for topic in retained(large, PREFIX) if "pair" in topic]


@pytest.mark.parametrize(
    ("topic", "ours"),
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
def test_controller_claims_only_its_own_fleets_home_assistant_topics(topic: str, ours: bool) -> None:
    assert owns("home", PREFIX, topic) is ours


class Broker:
    """A fake broker that retains messages and echoes them. While `closed` is true, it drops everything."""

    def __init__(self) -> None:
        self.retained: dict[str, bytes] = {}
        self.published = 0
        self.closed = False
        self.assistant: Assistant | None = None

    def publish(self, topic: str, payload: bytes) -> bool:
        self.published += 1
        if not self.closed:
            self.retained[topic] = payload
            assert self.assistant
            assert self.assistant.take(topic, payload)
            if not payload:
                del self.retained[topic]
        return True

    def connect(self, assistant: Assistant) -> Assistant:
        self.assistant = assistant
        assistant.new_session()
        for topic, payload in self.retained.items():
            assistant.take(topic, payload)
        return assistant


def connected(broker: Broker, *, enabled: bool = True) -> Assistant:
    fleet = samples.bad_hour().fleet
    return broker.connect(Assistant(fleet, HomeAssistant(enabled=enabled), broker.publish))


def test_only_changed_or_externally_deleted_topics_are_republished() -> None:
    broker, view = Broker(), samples.bad_hour()
    assistant = connected(broker)
    assistant.keep(view)
    assert broker.retained == retained(view, PREFIX)
    before = broker.published
    assistant.keep(view)
    assert broker.published == before
    gone = next(iter(broker.retained))
    del broker.retained[gone]
    assistant.take(gone, b"")
    assistant.keep(replace(view, summary="Another sentence"))
    assert gone in broker.retained
    assert broker.published == before + 1 + (gone != f"vagus/1/{view.fleet}/assistant/fleet")


def test_entities_of_node_removed_during_controller_downtime_are_deleted() -> None:
    broker, view = Broker(), samples.bad_hour()
    connected(broker).keep(view)
    fewer = replace(view, nodes=view.nodes[1:], pairs=())
    connected(broker).keep(fewer)
    assert broker.retained == retained(fewer, PREFIX)


def test_disabling_home_assistant_deletes_all_its_topics() -> None:
    broker, view = Broker(), samples.bad_hour()
    connected(broker).keep(view)
    off = connected(broker, enabled=False)
    assert not off.idle
    off.keep(view)
    assert broker.retained == {}
    assert off.idle


def test_large_fleet_is_published_in_batches_of_at_most_200() -> None:
    broker, large = Broker(), samples.large()
    assistant = connected(broker)
    rounds = 0
    while broker.retained != retained(large, PREFIX):
        before = broker.published
        assistant.keep(large)
        assert broker.published - before <= 200
        rounds += 1
        assert rounds < 20
    assert rounds > 1


def test_rejected_publishes_log_acl_hint_and_stop_until_reconnect(caplog: pytest.LogCaptureFixture) -> None:
    broker, view = Broker(), samples.bad_hour()
    broker.closed = True
    assistant = connected(broker)
    with caplog.at_level(logging.WARNING, "vagus.assistant"):
        assistant.keep(view)
        assert not assistant.idle
        assistant.keep(view)
    assert "read and write homeassistant/# in the broker's ACL" in caplog.text
    assert assistant.idle
    broker.closed = False
    broker.connect(assistant)
    assert not assistant.idle, "another session, another try"
