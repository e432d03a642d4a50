"""Builds the retained MQTT messages for Home Assistant.

There are two kinds of message. A discovery message defines one Home Assistant entity, such as a sensor. Its topic is
PREFIX/COMPONENT/vagus_FLEET/OBJECT/config (see "MQTT discovery" in Home Assistant's documentation). A state message is
a JSON object with current values, published next to the fleet's other topics. The fleet, each node and each pair have
one state message.

Home Assistant shows the entities as available only while their controller is online and is the leader. It learns this
from the controller's status message. If the controller dies, its MQTT last will sets that status to offline.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Any, Final

import msgspec

from vagus_controller.core.detect.machine.fault import CODE_ONLY
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView, NodeView, PairView
from vagus_protocol import topics
from vagus_protocol.metrics import SENSORS

# A fleet with more pairs than this gets no Home Assistant entities for its pairs. No home installation is that large.
MAX_PAIRS: Final = 500
# The status omits fields that have their default value, and Home Assistant warns about a missing attribute. A status
# that was deleted is empty, which leaves `value_json` undefined. A bridge that disconnects replaces it with "0".
_LEADS: Final = (
    "{{ 'online' if value_json is mapping and value_json.get('online') and value_json.get('leader') else 'offline' }}"
)
_SEVERITIES: Final = [each.value for each in Severity]
_QUORUM: Final = ["none", "healthy", "at-risk", "churning", "lost", "unknown"]


def filters(fleet: str, prefix: str) -> tuple[tuple[str, int], ...]:
    """Return the MQTT subscriptions, as (topic filter, QoS), that cover this fleet's Home Assistant messages."""
    return ((f"{prefix}/+/{_device_id(fleet)}/+/config", 1), (topics.assistant(fleet, "#"), 1))


def owns_topic(fleet: str, prefix: str, topic: str) -> bool:
    if topic.startswith(topics.assistant(fleet, "")):
        return True
    parts = topic.removeprefix(f"{prefix}/").split("/")
    return topic.startswith(f"{prefix}/") and len(parts) == 4 and parts[1] == _device_id(fleet) and parts[3] == "config"


def retained(view: FleetView, prefix: str, retained_topics: Container[str] = ()) -> dict[str, bytes]:
    """Return the payload that each Home Assistant topic should have.

    `retained_topics` are the topics for which the broker already holds a message.
    """
    return {topic: msgspec.json.encode(payload) for topic, payload in _messages(view, prefix, retained_topics)}


def _messages(view: FleetView, prefix: str, retained_topics: Container[str]) -> Iterator[tuple[str, dict[str, Any]]]:
    device_id, state = _device_id(view.fleet), topics.assistant(view.fleet, "fleet")

    def config(component: str, object_id: str, device: dict[str, Any], state: str, **extra: Any) -> tuple[str, Any]:
        topic = f"{prefix}/{component}/{device_id}/{object_id}/config"
        return topic, {
            "unique_id": f"{device_id}_{object_id}",
            "state_topic": state,
            "availability_topic": topics.controller(view.fleet, view.controller),
            "availability_template": _LEADS,
            "device": device,
            "origin": {"name": "vagus", "sw_version": view.version},
            **extra,
        }

    device = {
        "identifiers": [device_id],
        "name": f"vagus {view.fleet}",
        "manufacturer": "vagus",
        "sw_version": view.version,
    }
    yield state, _fleet_state(view)
    yield config(
        *("sensor", "health", device, state),
        name="Health",
        device_class="enum",
        options=_SEVERITIES,
        value_template="{{ value_json.severity }}",
        json_attributes_topic=state,
        json_attributes_template="{{ {'summary': value_json.summary} | tojson }}",
    )
    yield config(
        *("binary_sensor", "problem", device, state),
        name="Problem",
        device_class="problem",
        value_template="{{ 'ON' if value_json.severity in ('warning', 'critical') else 'OFF' }}",
    )
    yield config(
        *("sensor", "quorum", device, state),
        name="etcd quorum",
        device_class="enum",
        options=_QUORUM,
        value_template="{{ value_json.quorum }}",
        json_attributes_topic=state,
        json_attributes_template="{{ {'reason': value_json.quorum_reason, 'margin': value_json.margin} | tojson }}",
    )
    for node in view.nodes:
        object_id, state = f"node_{_escape_id(node.name)}", topics.assistant(view.fleet, f"nodes/{node.name}")
        node_device = {
            "identifiers": [f"{device_id}_{object_id}"],
            "name": node.display_name or node.name,
            "manufacturer": "vagus",
            "via_device": device_id,
        }
        values = _node_state(node)
        yield state, values
        yield config(
            *("binary_sensor", f"{object_id}_online", node_device, state),
            name="Online",
            device_class="connectivity",
            value_template="{{ 'ON' if value_json.online else 'OFF' }}",
        )
        yield config(
            *("sensor", f"{object_id}_load", node_device, state),
            name="Load per core",
            state_class="measurement",
            suggested_display_precision=1,
            value_template="{{ value_json.load }}",
        )
        yield config(
            *("binary_sensor", f"{object_id}_machine", node_device, state),
            name="Machine problem",
            device_class="problem",
            value_template="{{ None if 'faults' not in value_json else 'ON' if value_json.faults else 'OFF' }}",
            json_attributes_topic=state,
            json_attributes_template="{{ {'faults': value_json.get('faults')} | tojson }}",
        )
        for sensor in SENSORS:
            topic, payload = config(
                *("sensor", f"{object_id}_{sensor.name}", node_device, state),
                name=sensor.title,
                state_class="measurement",
                unit_of_measurement=sensor.unit.symbol,
                value_template=f"{{{{ value_json.get('{sensor.name}') }}}}",
            )
            if sensor.unit.device_class:
                payload["device_class"] = sensor.unit.device_class
            # Keep a sensor that Home Assistant already knows, even while its node is silent or the reading is missing.
            if sensor.name in values or topic in retained_topics:
                yield topic, payload
    for pair in view.pairs if len(view.pairs) <= MAX_PAIRS else ():
        state = topics.assistant(view.fleet, f"pairs/{pair.name}")
        yield state, _pair_state(pair)
        yield config(
            *("sensor", f"pair_{_escape_id(pair.name)}", device, state),
            name=f"{pair.nodes[0]} – {pair.nodes[1]}",
            value_template="{{ value_json.path }}",
            json_attributes_topic=state,
            json_attributes_template="{{ {'status': value_json.status, 'reason': value_json.reason} | tojson }}",
        )


def _fleet_state(view: FleetView) -> dict[str, Any]:
    return {
        "severity": view.severity,
        "summary": view.summary,
        "quorum": view.quorum.verdict.state,
        "quorum_reason": view.quorum.verdict.reason,
        "margin": view.quorum.margin,
    }


def _node_state(node: NodeView) -> dict[str, Any]:
    """Return a node's state for Home Assistant. The load is None if it is unknown.

    The load is rounded to one decimal, so that tiny changes cause no update.
    """
    system = node.report.system if node.report is not None and node.online else None
    if system is None:
        return {"online": node.online, "load": None}
    readings = {
        sensor.name: sensor.rounded(system.sensors[sensor.name]) for sensor in SENSORS if sensor.name in system.sensors
    }
    faults = {} if node.stale else {"faults": _machine_faults(node)}
    return {"online": node.online, "load": round(system.load1 / system.cores, 1), **readings, **faults}


def _machine_faults(node: NodeView) -> list[str]:
    """Return codes and subjects. A description has figures that would cause an update with every report."""
    return [fault.code if fault.code in CODE_ONLY else f"{fault.code} {fault.subject}" for fault in node.health]


def _pair_state(pair: PairView) -> dict[str, Any]:
    """Return a pair's state for Home Assistant.

    `path` is the path over which both nodes actually route the traffic. If the nodes use different paths, `path` is the
    path that the controller assigned.
    """
    path = pair.observed[0] if pair.observed[0] == pair.observed[1] and pair.observed[0] else pair.assigned
    return {"path": path, "status": pair.status, "reason": pair.reason}


def _device_id(fleet: str) -> str:
    return f"vagus_{_escape_id(fleet)}"


def _escape_id(name: str) -> str:
    """Escape a name for a Home Assistant topic, which allows only letters, digits, "_" and "-".

    Different names always give different results.
    """
    return name.replace("_", "__").replace(".", "_d")
