"""Builds and parses all MQTT topics.

Every topic starts with `vagus/1/<fleet>/`. The rest of the topic is one of these:

  nodes/<node>/<leaf>        one kind of message from or to a node; `NODE_LEAVES` lists the kinds
  nodes/<node>/roster        the list of fleet members, sent to the node
  nodes/<node>/compressed    the node's compressed reports
  controllers/<id>           whether the controller is online, and whether it is the leader
  controllers/<id>/orders    the state that a standby controller needs to take over
  controllers/<id>/nodes     a copy of the controller's `nodes.json`
  controllers/<id>/tables/<name>
                             an encrypted copy of another stored table, such as the accounts
  assistant/<leaf>           data for Home Assistant, which vagus publishes but never reads
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Literal, NamedTuple

from vagus_protocol.messages import NAME_PATTERN

ROOT = "vagus/1"
NodeLeaf = Literal["presence", "report", "event", "desired", "observed"]
NODE_LEAVES: tuple[NodeLeaf, ...] = ("presence", "report", "event", "desired", "observed")
_NAME = re.compile(NAME_PATTERN)
NAME_RULE = "1 to 63 characters from a-z 0-9 . _ -, starting and ending with a letter or digit, without --"


class NodeTopic(NamedTuple):
    fleet: str
    node: str
    leaf: NodeLeaf


class ControllerTopic(NamedTuple):
    fleet: str
    controller: str


class OrdersTopic(NamedTuple):
    fleet: str
    controller: str


def is_name(text: str) -> bool:
    """Return whether `text` is a valid name for a node, fleet, path or controller."""
    return _NAME.fullmatch(text) is not None


def node(fleet: str, name: str, leaf: NodeLeaf) -> str:
    return f"{ROOT}/{fleet}/nodes/{name}/{leaf}"


def roster(fleet: str, name: str) -> str:
    """Return the topic on which one node receives its roster (the list of fleet members)."""
    return f"{ROOT}/{fleet}/nodes/{name}/roster"


def compressed(fleet: str, name: str) -> str:
    return f"{ROOT}/{fleet}/nodes/{name}/compressed"


def parse_compressed(topic: str) -> NodeTopic | None:
    """Parse the topic of a node's compressed reports as if it were the node's `report` topic.

    Return None for every other topic.
    """
    parsed = parse(topic.removesuffix("compressed") + "report") if topic.endswith("/compressed") else None
    return parsed if isinstance(parsed, NodeTopic) else None


def controller(fleet: str, name: str) -> str:
    return f"{ROOT}/{fleet}/controllers/{name}"


def orders(fleet: str, controller: str) -> str:
    return f"{ROOT}/{fleet}/controllers/{controller}/orders"


def node_list(fleet: str, controller: str) -> str:
    return f"{ROOT}/{fleet}/controllers/{controller}/nodes"


def table(fleet: str, controller: str, name: str) -> str:
    return f"{ROOT}/{fleet}/controllers/{controller}/tables/{name}"


def assistant(fleet: str, leaf: str) -> str:
    return f"{ROOT}/{fleet}/assistant/{leaf}"


def controller_subscriptions(fleet: str) -> tuple[tuple[str, int], ...]:
    """Return a controller's subscriptions as (filter, QoS) pairs."""
    qos = {"report": 0}
    nodes = tuple((f"{ROOT}/{fleet}/nodes/+/{leaf}", qos.get(leaf, 1)) for leaf in NODE_LEAVES)
    return (*nodes, (f"{ROOT}/{fleet}/controllers/+", 1), (f"{ROOT}/{fleet}/controllers/+/orders", 1))


def agent_subscriptions(fleet: str, name: str) -> tuple[tuple[str, int], ...]:
    """Return an agent's subscriptions: its own path assignments (`desired`) and every controller's online status."""
    return ((node(fleet, name, "desired"), 1), (f"{ROOT}/{fleet}/controllers/+", 1))


@lru_cache(maxsize=32768)
def parse(topic: str) -> NodeTopic | ControllerTopic | OrdersTopic | None:
    """Split a topic into its parts. Return None if it is not a recognized vagus topic."""
    parts = topic.split("/")
    if len(parts) < 5 or parts[0] != "vagus" or parts[1] != "1" or not (is_name(parts[2]) and is_name(parts[4])):
        return None
    if parts[3] == "nodes" and len(parts) == 6:
        for leaf in NODE_LEAVES:
            if leaf == parts[5]:
                return NodeTopic(parts[2], parts[4], leaf)
    if parts[3] == "controllers" and len(parts) == 5:
        return ControllerTopic(parts[2], parts[4])
    if parts[3] == "controllers" and parts[5:] == ["orders"]:
        return OrdersTopic(parts[2], parts[4])
    return None
