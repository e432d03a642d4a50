"""Keeps the retained MQTT messages for Home Assistant up to date.

This module publishes the messages that are missing on the broker, and deletes the messages that are outdated.

The controller does not save what it has published. Instead, the broker delivers all retained messages at the start of
each session. These include messages from before a restart and from a previous leader. If the integration has been
disabled, they also include the old messages that must now be deleted.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from vagus_controller.config import HomeAssistantConfig
from vagus_controller.models.views import FleetView
from vagus_controller.mqtt import home_assistant_messages

log = logging.getLogger("vagus.assistant")

# Maximum number of messages that one call to `sync` publishes, so that other work is not delayed. Later calls publish
# the rest.
_MAX_MESSAGES_PER_ROUND: Final = 200


class HomeAssistant:
    def __init__(self, fleet: str, settings: HomeAssistantConfig, publish: Callable[[str, bytes], bool]) -> None:
        """`publish` sends a retained message, and returns False if it could not."""
        self.subscriptions = home_assistant_messages.filters(fleet, settings.prefix)
        self._fleet = fleet
        self._settings = settings
        self._publish = publish
        self._retained: dict[str, bytes] = {}
        # The messages that the last `sync` published, and whether the broker rejected all of them.
        self._published: dict[str, bytes] = {}
        self._refused = False

    @property
    def idle(self) -> bool:
        """Whether there is nothing to publish.

        This is true if the integration is disabled and its retained messages have been deleted. It is also true if the
        broker has rejected this controller's messages in the current MQTT session.
        """
        return self._refused or not (self._settings.enabled or self._retained)

    def reset_session(self) -> None:
        """Reset the state for a new MQTT session, in which the broker redelivers its retained messages."""
        self._retained, self._published, self._refused = {}, {}, False

    def receive(self, topic: str, payload: bytes) -> bool:
        """Record a message on one of the fleet's Home Assistant topics. Return False for any other topic.

        This method also receives the messages that this controller has published, because the broker sends them back.
        """
        if not home_assistant_messages.owns_topic(self._fleet, self._settings.prefix, topic):
            return False
        if payload:
            self._retained[topic] = payload
        else:
            self._retained.pop(topic, None)
        return True

    def sync(self, view: FleetView) -> None:
        """Publish the changes that make the broker's retained messages match `view`.

        The leading controller calls this periodically, once it has received all retained messages.
        """
        desired = (
            home_assistant_messages.retained(view, self._settings.prefix, self._retained)
            if self._settings.enabled
            else {}
        )
        updates = [(topic, b"") for topic in self._retained.keys() - desired.keys()]
        updates += [(topic, payload) for topic, payload in desired.items() if self._retained.get(topic) != payload]
        batch = dict(updates[:_MAX_MESSAGES_PER_ROUND])
        if batch and batch == self._published:
            self._refused = True
            log.warning(
                "Home Assistant: the broker rejects its messages; allow this controller to read and write %s/# in the "
                "broker's ACL",
                self._settings.prefix,
            )
            return
        self._published = batch
        for topic, payload in batch.items():
            if not self._publish(topic, payload):
                return
