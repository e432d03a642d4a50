"""Keeps the list of nodes the same on all controllers, so that each can add and remove nodes while another is away.

Each retains its whole list, signed, and merges the others' name by name: the later change wins. The leader's word would
not do, because a controller that returns to its own empty broker may lead with an old list.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Broker, Config, Mqtt
from vagus_controller.joining.registry import VERSION, Registry
from vagus_controller.records import Refused
from vagus_protocol import topics
from vagus_protocol.codec import Rejected
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import NodeList
from vagus_protocol.signing import open_node_list, orders_key, seal_node_list


def has_standby(config: Config) -> bool:
    return config.join is not None and len(config.join.brokers) > 1


def with_standbys(config: Config) -> Mqtt:
    """`mqtt`, with the other controllers' brokers, in the order that the nodes use."""
    join = config.join
    if join is None or not join.brokers:
        return config.mqtt
    brokers: list[Broker] = []
    for host in join.brokers:
        brokers += config.mqtt.brokers if host == join.address else [Broker(host=host, port=join.broker_port, tls=True)]
    return replace(config.mqtt, brokers=tuple(dict.fromkeys(brokers)))


def stamped(before: Registry, after: Registry, now: float) -> Registry:
    """`after`, with the time of each change. A change is later than the one that it replaces, whatever the clocks."""
    old, new = ({entry.name: entry for entry in each.nodes} for each in (before, after))
    names = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    stamps = {name: max(int(now * 1000), before.changed.get(name, 0) + 1) for name in names}
    return replace(after, changed=before.changed | stamps)


def merged(ours: Registry, theirs: Registry) -> Registry:
    """`ours` itself when `theirs` has nothing later."""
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
    """`publish(topic, payload)`: retains it; False without a session."""

    def __init__(self, config: Config, fleet_key: bytes, publish: Callable[[str, bytes], bool]) -> None:
        self._fleet = config.fleet
        self._topic = topics.node_list(config.fleet, config.name)
        self._key = orders_key(fleet_key)
        self._publish = publish
        self._published: Registry | None = None
        # By topic, until they are merged.
        self._heard: dict[str, Registry] = {}
        self.subscriptions = ((topics.node_list(config.fleet, "+"), 1),) if has_standby(config) else ()

    def new_session(self) -> None:
        self._published = None

    def hear(self, topic: str, payload: bytes) -> str:
        """Why it is refused, or ""."""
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
        """What the list is now. `save` raises Refused, and then the next tick tries again."""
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
