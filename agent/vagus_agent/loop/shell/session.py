"""Runs the MQTT session, and passes each message from a controller to the right component."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from time import monotonic

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.settings import fleet
from vagus_agent.config import Config
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.uplink.channel import BrokerSession
from vagus_agent.uplink.client import Uplink
from vagus_agent.uplink.report import last_will, stopped_presence
from vagus_protocol import topics
from vagus_protocol.codec import Rejected, decode, encode
from vagus_protocol.messages import BrokerAddress, ControllerPresence, EventKind, Report
from vagus_protocol.signing import open_redirect

log = logging.getLogger("vagus")


class UplinkSession(Component):
    """Handles the MQTT client's callbacks, and redirects (datagrams in which a controller names a broker to use).

    `on_session_change` is called when a session starts or ends.
    """

    def __init__(self, agent: AgentContext, core: AgentCore, on_session_change: Callable[[], None]) -> None:
        self._config = config = agent.settings.config
        self._agent, self._core, self._on_session_change = agent, core, on_session_change
        self._membership, self._events = agent.peers.membership, agent.events
        self._is_frugal = False
        # The brokers that controllers have named in redirects. The dict serves as an ordered set.
        self._redirects: dict[BrokerAddress, None] = {}
        self._brokers = config.mqtt.brokers
        self.uplink = Uplink(
            config.mqtt,
            fleet=config.fleet,
            node=config.node,
            loop=asyncio.get_running_loop(),
            will=encode(last_will(config, agent.session)),
            on_desired=self.on_desired,
            on_controllers=self.on_controllers,
            on_session=self.on_session,
            on_refused=partial(agent.events.warn_rate_limited, "broker", EventKind.UPLINK),
            on_roster=self.on_roster if config.roster is not None else None,
        )
        self.update_brokers()
        agent.news.event.connect(self.uplink.publish_event)

    async def start(self) -> None:
        self._follow_frugality()
        self.uplink.start()

    async def stop(self) -> None:
        await self.uplink.stop(encode(stopped_presence(self._config, self._agent.session)))

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, event_seq=self._events.seq, dropped_events=self.uplink.dropped_events)

    def urgent_state(self, now: float) -> object:
        return self._events.seq

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self.uplink.set_brokers(fleet.with_tailscale(self._brokers, config))

    def update_brokers(self, *redirects: BrokerAddress) -> None:
        """Update the MQTT client's list of brokers.

        The list combines the brokers from the settings file, those from the controller's list of nodes, and
        `redirects`. `redirects` are brokers that a controller has named in a UDP datagram.
        """
        self._brokers = fleet.merge_brokers(self._config.mqtt, self._membership.roster, *redirects)
        self.uplink.set_brokers(fleet.with_tailscale(self._brokers, self._config))

    def on_desired(self, payload: bytes) -> None:
        if payload:
            self._core.on_desired(payload, monotonic())

    def on_redirect(self, datagram: bytes) -> bool:
        """Try the broker that a controller names in `datagram`, unless a broker is already connected.

        Return whether `datagram` is a valid redirect.
        """
        redirect = open_redirect(datagram, self._agent.keys.node, self._config.fleet, self._config.node)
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
            self._agent.settings.update_peers_soon()
        self._follow_frugality()

    def _follow_frugality(self) -> None:
        if (frugal := self._membership.is_frugal) != self._is_frugal:
            self._is_frugal = frugal
            log.info("this node is %s", "frugal: it talks only to the controller" if frugal else "not frugal any more")
            self.uplink.set_frugal(frugal=frugal)
            self._agent.news.frugality_changed(frugal)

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
