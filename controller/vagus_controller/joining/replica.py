"""Replicates the node list among controllers, so that each can add and remove nodes while another is offline.

Each controller publishes its whole list as a signed, retained message, and merges the other lists node by node: the
later change wins. Trusting the leader's list would be wrong, because a controller that returns to its own empty broker
may lead with an outdated list.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Broker, Config, Mqtt
from vagus_controller.joining.registry import VERSION, Registry
from vagus_controller.models.records import Refused
from vagus_protocol import topics
from vagus_protocol.codec import Rejected
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import NodeList
from vagus_protocol.signing import open_node_list, orders_key, seal_node_list


def has_standby(config: Config) -> bool:
    return config.join is not None and len(config.join.brokers) > 1


def with_standbys(config: Config) -> Mqtt:
    """Return the MQTT settings with the other controllers' brokers added, in the order that the nodes use."""
    join = config.join
    if join is None or not join.brokers:
        return config.mqtt
    brokers: list[Broker] = []
    for host in join.brokers:
        brokers += config.mqtt.brokers if host == join.address else [Broker(host=host, port=join.broker_port, tls=True)]
    return replace(config.mqtt, brokers=tuple(dict.fromkeys(brokers)))


def stamped(before: Registry, after: Registry, now: float) -> Registry:
    """Return `after` with a timestamp for each node that changed.

    A new timestamp is always later than the one it replaces, even if the controllers' clocks disagree.
    """
    old, new = ({entry.name: entry for entry in each.nodes} for each in (before, after))
    names = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    stamps = {name: max(int(now * 1000), before.changed.get(name, 0) + 1) for name in names}
    return replace(after, changed=before.changed | stamps)


def merged(ours: Registry, theirs: Registry) -> Registry:
    """Merge two registries node by node. Return `ours` itself if `theirs` has no later change."""
    later = {name: stamp for name, stamp in theirs.changed.items() if stamp > ours.changed.get(name, 0)}
    if not later:
        return ours
    nodes = [entry for entry in ours.nodes if entry.name not in later]
    nodes += [entry for entry in theirs.nodes if entry.name in later]
    removed = [name for name in ours.removed if name not in later] + [name for name in theirs.removed if name in later]
    retired = tuple(dict.fromkeys((*ours.retired, *theirs.retired)))
    return replace(
        ours,
        retired=retired,
        nodes=tuple(sorted(nodes, key=lambda each: each.name)),
        removed=tuple(removed),
        changed=ours.changed | later,
    )


class Replica:
    """Exchanges the node list with the other controllers over MQTT.

    `publish(topic, payload)` sends a retained message, and returns False if the broker is not connected.
    """

    def __init__(self, config: Config, fleet_key: bytes, publish: Callable[[str, bytes], bool]) -> None:
        self._fleet = config.fleet
        self._topic = topics.node_list(config.fleet, config.name)
        self._key = orders_key(fleet_key)
        self._publish = publish
        self._published: Registry | None = None
        # Node lists received from other controllers and not yet merged, by topic.
        self._heard: dict[str, Registry] = {}
        self.subscriptions = ((topics.node_list(config.fleet, "+"), 1),) if has_standby(config) else ()

    def new_session(self) -> None:
        self._published = None

    def hear(self, topic: str, payload: bytes) -> str:
        """Store another controller's node list for merging. Return why it was rejected, or "" if it was not."""
        if not payload:
            return ""
        found = open_node_list(payload, self._key, self._fleet)
        if isinstance(found, Rejected):
            return found.reason
        try:
            theirs = from_json(found.content, Registry)
        except msgspec.MsgspecError as error:
            return str(error)
        if theirs.v > VERSION:
            return "a newer release wrote it"
        self._heard[topic] = theirs
        return ""

    def tick(self, ours: Registry, save: Callable[[Registry], None]) -> Registry:
        """Merge the received node lists, publish the result if it changed, and return it.

        If `save` raises `Refused`, the list stays unchanged and the next tick tries again.
        """
        if not self.subscriptions:
            return ours
        found = ours
        for theirs in self._heard.values():
            found = merged(found, theirs)
        try:
            if found is not ours:
                save(found)
        except Refused:
            return ours
        self._heard.clear()
        if found != self._published:
            nodes = NodeList(v=1, fleet=self._fleet, content=msgspec.json.encode(found).decode())
            if self._publish(self._topic, seal_node_list(nodes, self._key)):
                self._published = found
        return found
