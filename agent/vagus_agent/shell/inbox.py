"""Passes each message that the agent receives from a controller to the right component."""

from __future__ import annotations

import logging
from collections.abc import Callable
from time import monotonic

from vagus_agent.config import BrokerConfig, Config
from vagus_agent.core.engine import AgentCore
from vagus_agent.settings import fleet
from vagus_agent.settings.manager import ConfigManager
from vagus_agent.uplink.channel import BrokerSession
from vagus_agent.uplink.events import EventPublisher
from vagus_agent.uplink.membership import Membership
from vagus_protocol import topics
from vagus_protocol.codec import Rejected, decode
from vagus_protocol.messages import BrokerAddress, ControllerPresence, EventKind
from vagus_protocol.signing import open_redirect

log = logging.getLogger("vagus")


class UplinkInbox:
    """Handles the MQTT client's callbacks, and redirects (datagrams in which a controller names a broker to use).

    `key` is this node's key. `on_session_change` is called when a session starts or ends.
    """

    def __init__(
        self,
        config: Config,
        key: bytes,
        *,
        core: AgentCore,
        membership: Membership,
        settings: ConfigManager,
        events: EventPublisher,
        set_brokers: Callable[[tuple[BrokerConfig, ...]], None],
        on_session_change: Callable[[], None],
    ) -> None:
        self._config = config
        self._key = key
        self._core = core
        self._membership = membership
        self._settings = settings
        self._events = events
        self._set_brokers = set_brokers
        self._on_session_change = on_session_change
        # The brokers that controllers have named in redirects. The dict serves as an ordered set.
        self._redirects: dict[BrokerAddress, None] = {}
        self._brokers = config.mqtt.brokers

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self._set_brokers(fleet.with_tailscale(self._brokers, config))

    def update_brokers(self, *redirects: BrokerAddress) -> None:
        """Update the MQTT client's list of brokers.

        The list combines the brokers from the settings file, those from the controller's list of nodes, and
        `redirects`. `redirects` are brokers that a controller has named in a UDP datagram.
        """
        self._brokers = fleet.merge_brokers(self._config.mqtt, self._membership.roster, *redirects)
        self._set_brokers(fleet.with_tailscale(self._brokers, self._config))

    def on_desired(self, payload: bytes) -> None:
        if payload:
            self._core.on_desired(payload, monotonic())

    def on_redirect(self, datagram: bytes) -> bool:
        """Try the broker that a controller names in `datagram`, unless a broker is already connected.

        Return whether `datagram` is a valid redirect.
        """
        redirect = open_redirect(datagram, self._key, self._config.fleet, self._config.node)
        if isinstance(redirect, Rejected):
            return False
        if self._core.controllers.session is None and self._config.roster is not None:
            # Add the broker to those that controllers have named before, instead of replacing them. Otherwise, two
            # controllers that name different brokers would keep changing the list. After each change the client starts
            # again with the first broker in the list, which may be gone.
            self._redirects[redirect.broker] = None
            self.update_brokers(*self._redirects)
        return True

    def on_roster(self, payload: bytes) -> None:
        refused = self._membership.receive(payload)
        if refused:
            self._events.warn_rate_limited("roster", EventKind.REFUSED, f"roster refused: {refused}")
        elif refused is not None:
            self.update_brokers()
            self._settings.update_peers_soon()

    def on_controllers(self, topic: str, payload: bytes, retained: bool) -> None:
        parsed = topics.parse(topic)
        if not isinstance(parsed, topics.ControllerTopic):
            return
        presence = decode(payload, ControllerPresence) if payload else None
        if isinstance(presence, Rejected):
            self._events.warn_rate_limited("controllers", EventKind.REFUSED, f"{topic}: {presence.reason}")
            return
        self._core.on_controller(parsed.controller, presence, monotonic(), retained=retained)

    def on_session(self, session: BrokerSession | None, reason: str) -> None:
        before = self._core.controllers.session
        if session is None:
            log.info("no broker: %s", reason)
        elif before is None or session.broker != before.broker:
            self._events.publish(EventKind.UPLINK, f"connected to broker {session.name}")
        self._on_session_change()
        self._core.on_session(session, monotonic())
