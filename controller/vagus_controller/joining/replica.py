"""Keeps the stored tables the same on all controllers.

Any controller can change a table, even while another controller is offline. Each controller publishes its whole copy
as a retained MQTT message, and merges the copies of the others into its own. An old message therefore changes nothing.

Simply copying the leader's tables would be wrong. A controller that returns from an outage may connect to its own,
empty broker. That controller then sees no other leader, and may become the leader with outdated tables.

Four tables are fields of one signed message, `NodeList`. Every other table is encrypted, and has
a topic of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.config import BrokerConfig, Config, MqttConfig
from vagus_controller.joining import table_cipher
from vagus_controller.storage.tables import Mailbox
from vagus_protocol import topics
from vagus_protocol.codec import Rejected, decode
from vagus_protocol.messages import ControllerPresence, NodeList
from vagus_protocol.signing import open_node_list, orders_key, seal_node_list

# The broker disconnects a client that sends a packet of more than 2 MiB.
_MAX_BYTES: Final = 2_000_000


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


class Replica:
    """Carries the tables' mailboxes to the other controllers over MQTT.

    `fields` maps each table's name to its field of `NodeList`, or to "" if it is encrypted. `publish(topic, payload)`
    sends a retained message, and returns False if the broker is not connected. `warn` reports a refused message.
    """

    def __init__(
        self,
        config: Config,
        fleet_key: bytes,
        fields: Mapping[str, str],
        publish: Callable[[str, bytes], bool],
        warn: Callable[[str], object],
    ) -> None:
        self._fleet, self._name = config.fleet, config.name
        self._prefix = topics.controller(config.fleet, "")
        self._key = orders_key(fleet_key)
        self._publish = publish
        self._warn = warn
        self.mailboxes = {name: Mailbox(name, is_shared=has_standby(config)) for name in fields}
        self._listed = {field: self.mailboxes[name] for name, field in fields.items() if field}
        self._encrypted = {name: self.mailboxes[name] for name, field in fields.items() if not field}
        # What each topic has got in this session, before signing or encryption.
        self._published: dict[str, object] = {}
        # `standby remove` leaves only this controller in the list, and the removed one must get no more secrets.
        is_alone = config.join is not None and len(config.join.brokers) == 1
        filters = () if is_alone else (topics.node_list(config.fleet, "+"), topics.table(config.fleet, "+", "+"))
        self.subscriptions = tuple((each, 1) for each in filters)

    def reset_session(self) -> None:
        self._published.clear()

    def receive(self, topic: str, payload: bytes) -> bool:
        """Keep another controller's tables for the next merge. Return False if the message is about something else."""
        if not (self.subscriptions and topic.startswith(self._prefix)):
            return False
        match topic.removeprefix(self._prefix).split("/"):
            case [sender] if sender != self._name:
                self._on_presence(payload)
                return False
            case [sender, "nodes"]:
                refusal = self._on_node_list(sender, payload) if payload else None
            case [sender, "tables", name]:
                refusal = self._on_table(sender, name, payload) if payload and name in self._encrypted else None
            case _:
                return False
        # This controller replaces its own message anyway, such as one from before a change of keys.
        if refusal and sender != self._name:
            self._warn(f"another controller's copy of the stored data is refused: {refusal.reason}")
        return True

    def _on_presence(self, payload: bytes) -> None:
        """Notice a controller that shares this one's broker, and so is not in the settings."""
        if isinstance(decode(payload, ControllerPresence), ControllerPresence):
            for mailbox in self.mailboxes.values():
                mailbox.is_shared = True

    def _on_node_list(self, sender: str, payload: bytes) -> Rejected | None:
        if isinstance(message := open_node_list(payload, self._key, self._fleet), Rejected):
            return message
        for field, mailbox in self._listed.items():
            if content := getattr(message, field):
                mailbox.received[sender] = content.encode()
        return None

    def _on_table(self, sender: str, name: str, payload: bytes) -> Rejected | None:
        content = table_cipher.decrypt(payload, self._key, topics.table(self._fleet, sender, name))
        if isinstance(content, Rejected):
            return content
        self._encrypted[name].received[sender] = content
        return None

    def publish(self) -> None:
        """Publish the tables that have changed, or that this session's broker does not have yet."""
        listed = {field: box.content for field, box in self._listed.items() if box.is_shared and box.content}
        topic = topics.node_list(self._fleet, self._name)
        if listed and listed != self._published.get(topic):
            fields = {"content": "{}"} | {field: content.decode() for field, content in listed.items()}
            self._send(topic, listed, seal_node_list(NodeList(v=1, fleet=self._fleet, **fields), self._key))
        for name, box in self._encrypted.items():
            topic = topics.table(self._fleet, self._name, name)
            if box.is_shared and box.content and box.content != self._published.get(topic):
                self._send(topic, box.content, table_cipher.encrypt(box.content, self._key, topic))

    def _send(self, topic: str, content: object, payload: bytes) -> None:
        if is_too_large := len(payload) > _MAX_BYTES:
            self._warn(f"{topic} is too large for the broker, so other controllers miss its changes: remove entries")
        if is_too_large or self._publish(topic, payload):
            self._published[topic] = content
