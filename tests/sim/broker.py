"""Simulates an MQTT broker and its clients, with ordered delivery, retained messages and last wills.

The two ends of a session detect a cut at different times: the client by its ping timeout, the broker by its keepalive.
During a cut, messages are held and then delivered if the connection returns in time. Clients use no persistent
sessions, so only retained messages outlive a session.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Protocol

from sim.scheduler import Scheduler, SimProcess
from vagus_protocol.brokers import (
    BACKOFF_CAP_S,
    BACKOFF_FIRST_S,
    KEEPALIVE_S,
    PING_AFTER_S,
    PING_WAIT_S,
    SEND_TIMEOUT_S,
)

_CONNECT_S = 1.2


class ClientCallbacks(Protocol):
    """The callbacks through which an MQTT client notifies its program."""

    def session_started(self) -> None:
        """Handle a new connection. The program should publish its state and call `SimClient.subscribe`."""

    def session_lost(self, reason: str) -> None: ...

    def subscribed(self) -> None:
        """Handle the broker's acknowledgement of the subscriptions, which follows all retained messages."""

    def received(self, topic: str, payload: bytes, retained: bool) -> None: ...

    def acknowledged(self, number: int, has_subscriber: bool) -> None:
        """Handle the acknowledgement of QoS 1 message `number`. `has_subscriber` is false if nobody got it."""


class _SimSession:
    def __init__(self, client: SimClient) -> None:
        self.client = client
        self.at_client = self.at_broker = True
        self.subscribed = False
        # The arrival time of the latest message at the broker (`up_at`) and at the client (`down_at`). A later message
        # never arrives earlier, so the messages stay in order.
        self.up_at = self.down_at = 0.0
        self.up_held: list[tuple[str, bytes, bool, int]] = []
        # Whether the client's kernel has stopped retransmitting. Nothing more reaches the broker after that.
        self.timed_out = False
        self.down_held: list[tuple[Callable[..., None], tuple[object, ...]]] = []


class SimClient:
    """A program's connection to the broker. It reconnects with backoff."""

    def __init__(
        self,
        broker: SimBroker,
        process: SimProcess,
        callbacks: ClientCallbacks,
        client_id: str,
        wants: Callable[[str], bool],
        will: tuple[str, bytes],
        rng: random.Random,
        keepalive_s: float = KEEPALIVE_S,
    ) -> None:
        # The broker ends a session after this many seconds of silence.
        self.timeout_s = 1.5 * keepalive_s
        self.broker, self.process, self.callbacks, self.id = broker, process, callbacks, client_id
        self.wants, self.will = wants, will
        self._rng = rng
        self.session: _SimSession | None = None
        self._failures = 0

    @property
    def connected(self) -> bool:
        return self.session is not None

    def start(self) -> None:
        self.process.after(self._rng.uniform(0.0, 0.05), self._attempt)

    def _attempt(self) -> None:
        if self.broker.up and self.broker.reachable(self.process.name):
            self.process.after(self._rng.uniform(0.005, 0.05), self._connect)
        else:
            self._retry()

    def _connect(self) -> None:
        if not (self.broker.up and self.broker.reachable(self.process.name)):
            self._retry()
            return
        self._failures = 0
        self.session = self.broker.accept(self)
        self.callbacks.session_started()

    def _retry(self) -> None:
        wait = min(BACKOFF_FIRST_S * 2**self._failures, BACKOFF_CAP_S)
        self._failures = min(self._failures + 1, 8)
        self.process.after(_CONNECT_S * self._rng.random() + wait * self._rng.uniform(0.5, 1.0), self._attempt)

    def subscribe(self) -> None:
        if self.session is not None:
            self.broker.send_up(self.session, "", b"", False, -1)

    def publish(self, topic: str, payload: bytes, retain: bool = False, number: int = 0) -> bool:
        """Publish a message, or return False if there is no session.

        A `number` above 0 selects QoS 1 and identifies the message in the acknowledgement.
        """
        if self.session is None:
            return False
        self.broker.send_up(self.session, topic, payload, retain, number)
        return True

    def lose_session(self, reason: str) -> None:
        """End the client's side of the session, notify the program and schedule a reconnect."""
        session, self.session = self.session, None
        if session is None:
            return
        session.at_client = False
        session.down_held.clear()
        self.callbacks.session_lost(reason)
        self._retry()

    def leave(self) -> None:
        """Drop the session because the program has exited.

        The broker publishes the last will unless the program disconnected cleanly.
        """
        session, self.session = self.session, None
        if session is not None:
            session.at_client = False


class SimBroker:
    def __init__(self, scheduler: Scheduler, rng: random.Random, trace: Callable[[str, str], None]) -> None:
        self._scheduler, self._rng, self._trace = scheduler, rng, trace
        self.up = True
        self.retained: dict[str, bytes] = {}
        # An earlier copy of the retained messages. A fault can restart the broker with it, as if from a backup.
        self.image: dict[str, bytes] = {}
        # Every message published so far that assigns paths, reports the paths in use, or announces a controller. A
        # fault can replay any of them.
        self.history: list[tuple[str, bytes]] = []
        self.cut: set[str] = set()
        self.delay: dict[str, float] = {}
        self.duplicate = 0.0
        # Called with (client name, topic, payload) for every message that the broker accepts.
        self.on_publish: Callable[[str, str, bytes], None] = lambda sender, topic, payload: None
        self._sessions: dict[str, _SimSession] = {}

    # --- faults ----------------------------------------------------------------------------------------------------

    def reachable(self, name: str) -> bool:
        return name not in self.cut

    def set_cut(self, name: str, cut: bool) -> None:
        if cut == (name in self.cut):
            return
        if cut:
            self.cut.add(name)
            for session in list(self._sessions.values()):
                if session.client.process.name == name:
                    self._start_timeouts(session)
        else:
            self.cut.discard(name)
            for session in list(self._sessions.values()):
                if session.client.process.name == name:
                    self._release(session)

    def stop(self) -> None:
        """Crash the broker. Clients see their connections break, and no last wills are published."""
        self.up = False
        sessions, self._sessions = list(self._sessions.values()), {}
        for session in sessions:
            session.at_broker = False
            if session.client.session is session:
                wait = self._rng.uniform(0.01, 0.1) if self.reachable(session.client.process.name) else 3.0
                session.client.process.after(wait, self._broken, session, "the broker closed the connection")

    def start(self, retained: str) -> None:
        """Start the broker with its retained messages "kept", "lost", or restored from an "older" snapshot."""
        if retained == "lost":
            self.retained = {}
        elif retained == "older":
            self.retained = dict(self.image)
        self.up = True

    def save_image(self) -> None:
        self.image = dict(self.retained)

    def inject(self, topic: str, payload: bytes) -> None:
        """Publish a retained message as a third party with write access to the broker."""
        if self.up:
            self._publish("somebody", topic, payload, True)

    def crashed(self, client: SimClient, silent: bool) -> None:
        """Handle a client crash. `silent` means that its machine died too, so the connection is not closed."""
        session = self._sessions.get(client.id)
        client.leave()
        if session is not None and session.client is client:
            self._scheduler.after(client.timeout_s if silent else 0.02, self._expire, session)

    def frozen(self, client: SimClient) -> None:
        session = self._sessions.get(client.id)
        if session is not None and session.client is client:
            self._scheduler.after(client.timeout_s, self._expire_if_frozen, session)

    def disconnect(self, client: SimClient, topic: str, payload: bytes) -> None:
        """Disconnect a client cleanly. The broker publishes `payload` on `topic`, and not the client's last will."""
        session = self._sessions.get(client.id)
        client.leave()
        if session is not None and session.client is client and self.reachable(client.process.name) and self.up:
            del self._sessions[client.id]
            session.at_broker = False
            self._publish(client.process.name, topic, payload, True)
        elif session is not None:
            self._scheduler.after(client.timeout_s, self._expire, session)

    # --- sessions --------------------------------------------------------------------------------------------------

    def accept(self, client: SimClient) -> _SimSession:
        old = self._sessions.get(client.id)
        if old is not None:
            self._expire(old)
        session = self._sessions[client.id] = _SimSession(client)
        return session

    def _start_timeouts(self, session: _SimSession) -> None:
        """Start the client's and the broker's timeouts after the connection between them was cut."""
        client = session.client
        wait = PING_AFTER_S * self._rng.random() + PING_WAIT_S
        client.process.after(wait, self._client_gives_up, session)
        self._scheduler.after(client.timeout_s, self._broker_gives_up, session)

    def _client_gives_up(self, session: _SimSession) -> None:
        if session.client.session is session and not self.reachable(session.client.process.name):
            session.client.lose_session("the broker is silent")

    def _kernel_gives_up(self, session: _SimSession, held: list[tuple[str, bytes, bool, int]]) -> None:
        """Discard the client's messages in `held`, unless the connection has returned and delivered them."""
        if session.up_held is held:
            session.up_held, session.timed_out = [], True
            session.client.process.at_once(self._broken, session, "connection lost")

    def _broker_gives_up(self, session: _SimSession) -> None:
        if not self.reachable(session.client.process.name):
            self._expire(session)

    def _expire_if_frozen(self, session: _SimSession) -> None:
        if session.client.process.frozen:
            self._expire(session)

    def _expire(self, session: _SimSession) -> None:
        """End a session on the broker's side and publish the client's last will."""
        if not session.at_broker or not self.up:
            return
        session.at_broker = False
        if self._sessions.get(session.client.id) is session:
            del self._sessions[session.client.id]
        self._trace("broker", f"{session.client.process.name}'s session has ended: publishing its last will")
        self._publish(session.client.process.name, *session.client.will, True)
        if session.at_client and session.client.session is session:
            session.client.process.after(self._delay(session), self._broken, session, "the broker closed it")

    def _broken(self, session: _SimSession, reason: str) -> None:
        if session.client.session is session:
            session.client.lose_session(reason)

    def _release(self, session: _SimSession) -> None:
        """Deliver the messages that were held while the connection was cut."""
        held, session.up_held = session.up_held, []
        for message in held:
            self._up(session, *message)
        down, session.down_held = session.down_held, []
        for call, args in down:
            self._down(session, call, args)

    # --- messages --------------------------------------------------------------------------------------------------

    def _delay(self, session: _SimSession) -> float:
        name = session.client.process.name
        return self._rng.uniform(0.001, 0.01) + self.delay.get(name, 0.0) * self._rng.uniform(0.5, 1.0)

    def send_up(self, session: _SimSession, topic: str, payload: bytes, retain: bool, number: int) -> None:
        session.up_at = max(session.up_at, self._scheduler.now + self._delay(session))
        self._scheduler.at(session.up_at, self._up, session, topic, payload, retain, number)

    def _up(self, session: _SimSession, topic: str, payload: bytes, retain: bool, number: int) -> None:
        if not session.at_broker or session.timed_out:
            return
        if session.up_held or not self.reachable(session.client.process.name):
            if not session.up_held:
                self._scheduler.after(SEND_TIMEOUT_S, self._kernel_gives_up, session, session.up_held)
            session.up_held.append((topic, payload, retain, number))
            return
        if number == -1:
            self._subscribe(session)
            return
        has_subscriber = self._publish(session.client.process.name, topic, payload, retain)
        if number > 0:
            self._send_down(session, session.client.callbacks.acknowledged, number, has_subscriber)

    def _subscribe(self, session: _SimSession) -> None:
        session.subscribed = True
        wanted = [topic for topic in self.retained if session.client.wants(topic)]
        self._rng.shuffle(wanted)
        for topic in wanted:
            self._send_down(session, session.client.callbacks.received, topic, self.retained[topic], True)
        self._send_down(session, session.client.callbacks.subscribed)

    def _publish(self, sender: str, topic: str, payload: bytes, retain: bool) -> bool:
        self.on_publish(sender, topic, payload)
        if retain:
            self.retained[topic] = payload
        has_subscriber = False
        for session in list(self._sessions.values()):
            if session.subscribed and session.client.wants(topic):
                has_subscriber = True
                self._send_down(session, session.client.callbacks.received, topic, payload, False)
                if self.duplicate and self._rng.random() < self.duplicate:
                    self._send_down(session, session.client.callbacks.received, topic, payload, False)
        return has_subscriber

    def _send_down(self, session: _SimSession, call: Callable[..., None], *args: object) -> None:
        session.down_at = max(session.down_at, self._scheduler.now + self._delay(session))
        self._scheduler.at(session.down_at, self._down, session, call, args)

    def _down(self, session: _SimSession, call: Callable[..., None], args: tuple[object, ...]) -> None:
        if not session.at_client:
            return
        if session.down_held or not self.reachable(session.client.process.name):
            session.down_held.append((call, args))
            return
        session.client.process.at_once(self._deliver, session, call, args)

    def _deliver(self, session: _SimSession, call: Callable[..., None], args: tuple[object, ...]) -> None:
        if session.client.session is session:
            call(*args)
