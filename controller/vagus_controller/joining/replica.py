"""Keeps the list of nodes the same on all controllers.

Any controller can add and remove nodes, even while another controller is offline. Each controller publishes its whole
list as a signed, retained MQTT message. Each controller also merges the lists of the others into its own list. For
every node, the most recent change wins.

Simply copying the leader's list would be wrong. A controller that returns from an outage may connect to its own, empty
broker. That controller then sees no other leader, and may become the leader with an outdated list.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from vagus_controller.config import BrokerConfig, Config, MqttConfig
from vagus_controller.joining.registry import VERSION, Registry
from vagus_controller.models.records import Refused
from vagus_protocol import topics
from vagus_protocol.codec import Rejected
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import NodeList
from vagus_protocol.signing import open_node_list, orders_key, seal_node_list


def has_standby(config: Config) -> bool:
    return config.join is not None and len(config.join.brokers) > 1


def with_standbys(config: Config) -> MqttConfig:
    """Return the MQTT settings with the other controllers' brokers added, in the order in which nodes try them."""
    join = config.join
    if join is None or not join.brokers:
        return config.mqtt
    brokers: list[BrokerConfig] = []
    for host in join.brokers:
        brokers += (
            config.mqtt.brokers if host == join.address else [BrokerConfig(host=host, port=join.broker_port, tls=True)]
        )
    return replace(config.mqtt, brokers=tuple(dict.fromkeys(brokers)))


def with_timestamps(before: Registry, after: Registry, now: float) -> Registry:
    """Return the registry `after`, with a new timestamp for each node that differs from `before`.

    A node's new timestamp is always later than its old timestamp, even if the controllers' clocks disagree.
    """
    old, new = ({entry.name: entry for entry in registry.nodes} for registry in (before, after))
    names = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    stamps = {name: max(int(now * 1000), before.changed.get(name, 0) + 1) for name in names}
    return replace(after, changed=before.changed | stamps)


def merge(local: Registry, remote: Registry) -> Registry:
    """Merge two registries node by node. Return `local` itself if `remote` has no later change."""
    later = {name: stamp for name, stamp in remote.changed.items() if stamp > local.changed.get(name, 0)}
    if not later:
        return local
    nodes = [entry for entry in local.nodes if entry.name not in later]
    nodes += [entry for entry in remote.nodes if entry.name in later]
    removed = [name for name in local.removed if name not in later] + [name for name in remote.removed if name in later]
    retired = tuple(dict.fromkeys((*local.retired, *remote.retired)))
    return replace(
        local,
        retired=retired,
        nodes=tuple(sorted(nodes, key=lambda node: node.name)),
        removed=tuple(removed),
        changed=local.changed | later,
    )


class RegistryReplica:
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
        self._received: dict[str, Registry] = {}
        # This controller's shared join lines, and those received from the others by topic, as JSON.
        self._lines = ""
        self._received_lines: dict[str, str] = {}
        # The same for the nodes' profiles.
        self._profiles = ""
        self._received_profiles: dict[str, str] = {}
        # The same for the checks.
        self._checks = ""
        self._received_checks: dict[str, str] = {}
        self.subscriptions = ((topics.node_list(config.fleet, "+"), 1),) if has_standby(config) else ()

    def reset_session(self) -> None:
        self._published = None

    def set_lines(self, lines: str) -> None:
        """Set the shared join lines that are published with the node list."""
        if lines != self._lines:
            self._lines, self._published = lines, None

    def pop_lines(self) -> list[str]:
        received, self._received_lines = self._received_lines, {}
        return list(received.values())

    def set_profiles(self, profiles: str) -> None:
        if profiles != self._profiles:
            self._profiles, self._published = profiles, None

    def pop_profiles(self) -> list[str]:
        received, self._received_profiles = self._received_profiles, {}
        return list(received.values())

    def set_checks(self, checks: str) -> None:
        if checks != self._checks:
            self._checks, self._published = checks, None

    def pop_checks(self) -> list[str]:
        received, self._received_checks = self._received_checks, {}
        return list(received.values())

    def receive(self, topic: str, payload: bytes) -> str:
        """Keep another controller's node list for the next merge. Return "", or the reason for rejecting the list."""
        if not payload:
            return ""
        node_list = open_node_list(payload, self._key, self._fleet)
        if isinstance(node_list, Rejected):
            return node_list.reason
        if node_list.profiles:
            self._received_profiles[topic] = node_list.profiles
        if node_list.checks:
            self._received_checks[topic] = node_list.checks
        if node_list.lines:
            self._received_lines[topic] = node_list.lines
        try:
            remote = from_json(node_list.content, Registry)
        except msgspec.MsgspecError as error:
            return str(error)
        if remote.v > VERSION:
            return "a newer release wrote it"
        self._received[topic] = remote
        return ""

    def tick(self, local: Registry, save: Callable[[Registry], None]) -> Registry:
        """Merge the received node lists into `local`, and return the merged list. Publish the list if it changed.

        If `save` raises `Refused`, return `local` unchanged. The next call then tries again.
        """
        if not self.subscriptions:
            return local
        combined = local
        for remote in self._received.values():
            combined = merge(combined, remote)
        try:
            if combined is not local:
                save(combined)
        except Refused:
            return local
        self._received.clear()
        if combined != self._published:
            content = msgspec.json.encode(combined).decode()
            nodes = NodeList(
                v=1, fleet=self._fleet, content=content, lines=self._lines, profiles=self._profiles, checks=self._checks
            )
            if self._publish(self._topic, seal_node_list(nodes, self._key)):
                self._published = combined
        return combined
