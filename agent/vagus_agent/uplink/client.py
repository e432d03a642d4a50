"""The agent's MQTT client. It runs paho in a separate thread, with one session to the first broker that works.

The MQTT thread owns every socket and every paho object. To publish, the event loop adds the message to a bounded queue
under a lock, and wakes the thread. The queues hold the newest reports, the newest retained messages, and the backlog of
events. Incoming messages reach the event loop through `call_soon_threadsafe`.

A broker may have lost its data since the last session. Every new session therefore publishes `presence` (the node is
online), `observed` (the paths in use) and the backlog, and subscribes again.

When the agent replaces a session, it closes the old session without an MQTT DISCONNECT. The old broker then publishes
the agent's last will, an "offline" message. If both sessions use the same broker, the last will normally comes before
the new `presence`. In case the order is reversed, the agent subscribes to its own `presence` topic. When the agent sees
"offline" there, it publishes `presence` again.

`vagus_protocol.brokers` decides which broker to use, when to leave a broker, and when to return to a preferred broker
(one that is earlier in the list).
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import select
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import ip_address
from time import monotonic
from typing import Any, Final

from msgspec.structs import replace
from paho.mqtt.reasoncodes import ReasonCode

from vagus_agent import config
from vagus_agent.uplink.backlog import Backlog
from vagus_protocol import compression, topics
from vagus_protocol.brokers import (
    AGENT_KEEPALIVE_S,
    CONNECT_S,
    FRUGAL_KEEPALIVE_S,
    FRUGAL_WAIT_S,
    RETURN_SOON_S,
    BrokerWatchdog,
    Rotation,
)
from vagus_protocol.codec import encode
from vagus_protocol.messages import Event
from vagus_protocol.path_names import path_name
from vagus_runtime.mqtt import BrokerUnreachable, MqttConnection, mqtt
from vagus_runtime.rate_limit import LogRateLimiter

log = logging.getLogger(__name__)

# On a clean stop, the agent publishes an "offline" message and waits up to `GOODBYE_S` for the acknowledgement. `stop`
# returns within `STOP_S`.
GOODBYE_S: Final = 1.0
STOP_S: Final = 2.0
# The agent may see an outdated presence message under its own name, such as an old last will. The agent then publishes
# its current presence again, but at most once in this many seconds.
REANNOUNCE_S: Final = 1.0
# An MQTT 5 broker returns this reason code when a message has no subscribers. The agent then keeps the event, and sends
# it again every `UNHEARD_RETRY_S`, or as soon as a controller appears. MQTT 3.1.1 has no such code, so with that
# version the event is lost.
NO_SUBSCRIBERS: Final = 0x10
UNHEARD_RETRY_S: Final = 2.0
_FRUGAL_UNHEARD_RETRY_S: Final = 60.0
# The TCP segment size for broker connections, which limits packets to 1280 bytes. The limit is needed because a
# broker's address may be inside the backup network. Traffic to such an address does not use vagus's routes, so their
# MTU limit does not apply.
_MAX_SEGMENT_BYTES: Final = 1220
RETAINED: Final[tuple[topics.NodeLeaf, ...]] = ("presence", "observed")


@dataclass(frozen=True, slots=True)
class Session:
    """An established MQTT session: the broker and its index in the list of brokers."""

    index: int
    broker: config.BrokerConfig

    @property
    def name(self) -> str:
        return f"{self.broker.host}:{self.broker.port}"


class _UplinkConnection(MqttConnection):
    """A connection to one broker. It does I/O only when the agent's MQTT thread calls `poll`."""

    def __init__(self, protocol: str, client_id: str, *, frugal: bool = False) -> None:
        super().__init__(protocol, client_id, FRUGAL_KEEPALIVE_S if frugal else AGENT_KEEPALIVE_S)
        self.is_frugal = frugal
        if frugal:
            self.watchdog = BrokerWatchdog(monotonic(), frugal=True)
            self.connect_timeout = self.send_timeout_s = FRUGAL_WAIT_S
        # `compresses` is whether the broker accepts compressed reports, or None while unknown. To find out, the agent
        # publishes a test message, whose id is `test_mid`.
        self.compresses: bool | None = None if protocol == "5" else False
        self.test_mid: int | None = None

    def _create_socket_connection(self) -> socket.socket:
        try:
            address = ip_address(self._host)
        except ValueError:
            return super()._create_socket_connection()
        sock = socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6)
        try:
            # Set the segment size before connecting, because the broker learns it from the SYN.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _MAX_SEGMENT_BYTES)
            sock.settimeout(self.connect_timeout)
            sock.connect(socket.getaddrinfo(self._host, self._port, flags=socket.AI_NUMERICHOST)[0][4])
        except OSError:
            sock.close()
            raise
        return sock

    def expect_reply(self, *, calm: bool = False) -> None:
        """Follow a published message with a ping, unless the broker has been heard recently."""
        if self.watchdog.on_published(monotonic(), calm=calm):
            self._send_pingreq()

    @contextmanager
    def corked(self) -> Iterator[None]:
        """Combine the messages that are sent within this block into as few packets as possible."""
        self._set_cork(True)
        try:
            yield
        finally:
            self._set_cork(False)

    def _set_cork(self, enabled: bool) -> None:
        if isinstance(sock := self.socket(), socket.socket):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, enabled)

    def poll(self, timeout_s: float, wake: int | None = None) -> None:
        """Wait until the socket or the eventfd `wake` is ready, then do all pending I/O.

        If the connection has ended, `socket()` returns None afterwards.
        """
        sock = self.socket()
        if sock is None:
            return
        pending = sock.pending() if isinstance(sock, ssl.SSLSocket) else 0
        readers: list[Any] = [sock] if wake is None else [sock, wake]
        writers: list[Any] = [sock] if self.want_write() else []
        readable, writable, _ = select.select(readers, writers, [], 0.0 if pending else max(timeout_s, 0.0))
        if wake is not None and wake in readable:
            os.eventfd_read(wake)
        if sock in readable or pending:
            self.loop_read()
        if writable and self.socket() is not None:
            self.loop_write()
        if self.socket() is not None:
            self.loop_misc()


class Uplink:
    """The agent's MQTT connection to the controllers.

    Call all methods from the event loop's thread. None of them blocks. The callbacks receive unverified payloads:

      on_desired(payload)                       a message on this node's `desired` topic
      on_roster(payload)                        this node's roster; pass None to skip that subscription
      on_controllers(topic, payload, retained)  a controller's presence, which may be a retained message
      on_session(session, reason)               a new session, or None and the reason why it ended
      on_refused(text)                          each refused login, which only an operator can fix
    """

    def __init__(
        self,
        settings: config.MqttConfig,
        *,
        fleet: str,
        node: str,
        loop: asyncio.AbstractEventLoop,
        will: bytes,
        on_desired: Callable[[bytes], None],
        on_controllers: Callable[[str, bytes, bool], None],
        on_session: Callable[[Session | None, str], None],
        on_refused: Callable[[str], object],
        on_roster: Callable[[bytes], None] | None = None,
    ) -> None:
        self._settings = settings
        self._client_id = f"vagus-{fleet}-{node}"
        self._topics = {leaf: topics.node(fleet, node, leaf) for leaf in topics.NODE_LEAVES}
        self._compressed = topics.compressed(fleet, node)
        self._subscriptions = [*topics.agent_subscriptions(fleet, node), (self._topics["presence"], 1)]
        self._roster, self._on_roster = topics.roster(fleet, node), on_roster
        if on_roster is not None:
            self._subscriptions.append((self._roster, 1))
        self._loop = loop
        self._will = will
        self._on_desired = on_desired
        self._on_controllers = on_controllers
        self._on_session = on_session
        self._on_refused = on_refused

        # The following state is shared with the event loop's thread and guarded by this lock. The lock is reentrant
        # because paho may call `_on_publish` from inside a publish.
        self._lock = threading.RLock()
        self._backlog = Backlog(settings.backlog)
        self._retained: dict[topics.NodeLeaf, bytes] = {}
        self._unsent: set[topics.NodeLeaf] = set()
        self._reports: deque[tuple[bytes, bool, bool]] = deque(maxlen=4)
        self._down_paths: list[tuple[str, str]] = []
        self._brokers = settings.brokers
        self._return_soon = False
        self._is_frugal = False
        self._goodbye: bytes | None = None
        self._stopping = False

        # The following state belongs to the MQTT thread.
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._rotation = Rotation(len(settings.brokers))
        self._log_limiter = LogRateLimiter()
        # The brokers that get only uncompressed reports. These brokers disconnected the agent when it tested the topic
        # for compressed reports. Some brokers do so when their ACL forbids a topic.
        self._plain_only: set[config.BrokerConfig] = set()
        self._announce_at: float | None = None
        self._announced_at = 0.0
        # If the broker reports that nobody subscribes to events, the agent holds its events back until this time.
        self._unheard_until: float | None = None
        self._return_thread: threading.Thread | None = None
        self._return_result: tuple[int, _UplinkConnection | None] | None = None
        self._stopped = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="uplink", daemon=True)

    # --- methods for the event loop ----------------------------------------------------------------------------------

    @property
    def dropped_events(self) -> int:
        """Return the number of events that were dropped because the backlog overflowed."""
        return self._backlog.dropped

    def start(self) -> None:
        self._thread.start()

    async def stop(self, goodbye: bytes) -> None:
        """Publish `goodbye` (an offline `Presence`) and disconnect, so that the broker does not send the last will.

        This method returns within 2 s.
        """
        with self._lock:
            self._goodbye = goodbye
            self._stopping = True
        self._wake_thread()
        try:
            async with asyncio.timeout(STOP_S):
                await self._stopped.wait()
        except TimeoutError:
            log.warning("mqtt: no clean disconnect within %g s; the broker will publish the last will", STOP_S)

    def publish_report(self, payload: bytes, *, compress: bool = False, calm: bool = False) -> None:
        """Publish a report with QoS 0. Without a session, the report is dropped, because the next report replaces it.

        `compress` takes effect only if the broker allows compressed reports. After a `calm` report, the broker is
        pinged rarely until another message is published.
        """
        with self._lock:
            if self._rotation.current is not None:
                self._reports.append((payload, compress, calm))
        self._wake_thread()

    def publish_event(self, event: Event) -> None:
        """Queue an event. Events are sent in order with QoS 1, and each event states how long it has waited."""
        with self._lock:
            self._backlog.add(monotonic(), event)
        self._wake_thread()

    def publish_retained(self, leaf: topics.NodeLeaf, payload: bytes) -> None:
        """Publish a retained message: the node's online status, or the paths in use.

        Every new session publishes the newest message of each topic again.
        """
        with self._lock:
            self._retained[leaf] = payload
            self._unsent.add(leaf)
        self._wake_thread()

    def path_down(self, peer: str, path: str) -> None:
        """Report a dead link. If the MQTT session uses that link and another broker exists, switch brokers at once."""
        with self._lock:
            self._down_paths.append((peer, path))
        self._wake_thread()

    def set_brokers(self, brokers: tuple[config.BrokerConfig, ...]) -> None:
        """Replace the list of brokers. The current session continues if its broker is still in the list."""
        self._brokers = brokers
        self._wake_thread()

    def set_frugal(self, *, frugal: bool) -> None:
        """Ping the broker rarely, or at the usual rate. A change takes a new session, with another MQTT keepalive."""
        self._is_frugal = frugal
        self._wake_thread()

    def return_soon(self) -> None:
        """Try a broker earlier in the list soon. Call this if no leading controller uses the current broker."""
        self._return_soon = True
        self._wake_thread()

    def _wake_thread(self) -> None:
        os.eventfd_write(self._wake, 1)

    # --- MQTT thread -------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while not self._stopping:
                try:
                    self._next_session()
                except Exception as error:
                    # Keep this thread running after any error. If the thread ended, the agent would look alive but
                    # report nothing.
                    self._log_limited("unexpected", logging.ERROR, f"mqtt: unexpected {type(error).__name__}: {error}")
                    self._drop_session(f"unexpected {type(error).__name__}")
                    self._pause(1.0)
        finally:
            self._call_in_loop(self._stopped.set)

    def _next_session(self) -> None:
        self._apply_brokers(None)
        index, wait_s = self._rotation.next(monotonic())
        if wait_s > 0:
            self._pause(wait_s)
            return
        client = self._attempt(index)
        while client is not None:
            broker = self._settings.brokers[index]
            if broker in self._plain_only:
                client.compresses = False
            try:
                index, successor = self._serve(index, client)
            finally:
                client.close()
            if client.test_mid is not None:
                self._plain_only.add(broker)
            client = successor

    def _apply_brokers(self, current: config.BrokerConfig | None) -> bool:
        """Switch to the new list of brokers, if it has changed.

        Return False if `current`, the connected broker, is not in the new list. The caller must then end the session.
        """
        brokers = self._brokers
        if brokers == self._settings.brokers:
            return True
        if self._return_thread is not None:
            if current is not None or self._return_thread.is_alive():
                return True
            # A background thread tried to connect to a broker earlier in the list, but the session ended in the
            # meantime. Discard the thread's result, because it refers to a position in the old list.
            if self._return_result is not None and self._return_result[1] is not None:
                self._return_result[1].close()
            self._return_result = self._return_thread = None
        if current is not None and current not in brokers:
            return False
        with self._lock:
            self._settings, self._rotation = replace(self._settings, brokers=brokers), Rotation(len(brokers))
            if current is not None:
                self._rotation.on_connected(monotonic(), brokers.index(current), random.random())
        return True

    def _pause(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the thread is woken.

        An early return is harmless, because `_next_session` checks again whether a connection attempt is due.
        """
        readable, _, _ = select.select([self._wake], [], [], seconds)
        if readable:
            os.eventfd_read(self._wake)

    def _attempt(self, index: int) -> _UplinkConnection | None:
        try:
            return self._open(index)
        except Exception as error:
            if not isinstance(error, BrokerUnreachable):
                error = BrokerUnreachable(
                    f"broker {self._settings.brokers[index].host}: {type(error).__name__}: {error}"
                )
            self._rotation.on_failed(monotonic(), index, random.random(), refused=error.refused)
            if error.refused:
                self._call_in_loop(self._on_refused, f"mqtt: {error}")
                return None
            _, wait_s = self._rotation.next(monotonic())
            self._log_outage(f"broker {index}", f"mqtt: {error}", f"; next attempt in {max(wait_s, 0):.1f} s")
            return None

    def _open(self, index: int) -> _UplinkConnection:
        """Connect and log in to a broker. This call blocks. Raises `BrokerUnreachable`."""
        broker, settings = self._settings.brokers[index], self._settings
        client = _UplinkConnection(settings.protocol, self._client_id, frugal=self._is_frugal)
        client.will_set(self._topics["presence"], self._will, qos=1, retain=True)
        client.on_message = self._on_message
        client.on_publish = self._on_publish
        client.on_subscribe = self._on_subscribe
        client.log_in(settings, broker)
        return client

    def _serve(self, index: int, client: _UplinkConnection) -> tuple[int, _UplinkConnection | None]:
        """Send and receive messages over one MQTT session until the session ends.

        If the agent switches to a broker earlier in the list, return that broker's index and its connected client.
        Otherwise return `index` and None.
        """
        session = Session(index, self._settings.brokers[index])
        with self._lock:
            self._rotation.on_connected(monotonic(), index, random.random())
            self._unsent = set(self._retained)
            self._reports.clear()
            self._down_paths.clear()
        self._announce_at = self._unheard_until = None
        # Publish the retained messages before subscribing. The agent subscribes to its own presence topic, and would
        # otherwise receive an outdated presence message.
        self._flush(client)
        client.subscribe(self._subscriptions)
        log.info("mqtt: session with broker %s", session.name)
        self._call_in_loop(self._on_session, session, f"session with broker {session.name}")

        reason, hinted = "", False
        while not reason:
            self._flush(client)
            if client.socket() is None:
                reason = "connection lost"
                break
            if self._stopping:
                self._disconnect(client)
                return index, None
            client.poll(self._timeout(client), self._wake)
            if self._on_dead_path(session.broker):
                reason, hinted = f"{path_name(session.broker.path)} to {session.broker.peer} is down", True
                break
            if not self._apply_brokers(session.broker):
                reason = "no longer a broker of this fleet"
                break
            if client.is_frugal != self._is_frugal:
                client.disconnect()
                reason, hinted = "the keepalive has changed", True
                break
            if self._return_soon:
                self._return_soon = False
                self._rotation.expedite_return(monotonic(), RETURN_SOON_S * random.random())
            match client.watchdog.check(monotonic()):
                case "ping":
                    client._send_pingreq()
                case "silent":
                    reason = "silent"
            if handover := self._poll_preferred_broker():
                self._requeue_events()
                return handover
        if self._return_thread is not None:
            # The session has ended while a background thread is connecting to a broker earlier in the list. That may be
            # the same broker under another address, and then the thread's login is what ended the session. Wait for the
            # thread, and continue with its connection if it has one.
            self._return_thread.join(2 * CONNECT_S)
            if handover := self._poll_preferred_broker():
                self._requeue_events()
                return handover
        self._drop_session(f"broker {session.name}: {reason}", hinted=hinted)
        return index, None

    def _timeout(self, client: _UplinkConnection) -> float:
        due = (client.watchdog.deadline(), self._announce_at, self._unheard_until)
        return min(deadline for deadline in due if deadline is not None) - monotonic()

    def _requeue_events(self) -> None:
        with self._lock:
            self._backlog.requeue()

    def _drop_session(self, reason: str, *, hinted: bool = False) -> None:
        if self._rotation.current is None:
            return
        self._requeue_events()
        with self._lock:
            self._rotation.on_lost(monotonic(), random.random(), hinted=hinted)
        self._log_outage("session", f"mqtt: {reason}; reconnecting")
        self._call_in_loop(self._on_session, None, reason)

    def _flush(self, client: _UplinkConnection) -> None:
        """Publish all queued retained messages, reports and events."""
        now = monotonic()
        with self._lock:
            if self._announce_at is not None and now >= self._announce_at:
                self._announce_at, self._announced_at = None, now
                self._unsent.add("presence")
            for leaf in RETAINED:
                if leaf in self._unsent and leaf in self._retained:
                    client.publish(self._topics[leaf], self._retained[leaf], qos=1, retain=True)
                    client.expect_reply()
            self._unsent.clear()
            while self._reports:
                payload, compress, calm = self._reports.popleft()
                with client.corked():
                    self._send_report(client, payload, compress)
                    client.expect_reply(calm=calm)
            if self._unheard_until is not None and now >= self._unheard_until:
                self._unheard_until = None
            while (
                self._unheard_until is None
                and client.socket() is not None
                and (event := self._backlog.peek(now)) is not None
            ):
                self._backlog.mark_sent(client.publish(self._topics["event"], encode(event), qos=1).mid)
                client.expect_reply()

    def _send_report(self, client: _UplinkConnection, payload: bytes, compress: bool) -> None:
        """Publish a report, compressed if `compress` is True and the broker allows compressed reports.

        Compressed reports use a separate topic. The ACL of an owner's own broker may forbid that topic, and the broker
        would silently drop the reports. The agent therefore first sends a test message to the topic.
        """
        if compress and client.compresses:
            client.publish(self._compressed, compression.compress(payload), qos=0)
            return
        client.publish(self._topics["report"], payload, qos=0)
        if compress and client.compresses is None and client.test_mid is None:
            client.test_mid = client.publish(self._compressed, b"", qos=1).mid

    def _on_dead_path(self, broker: config.BrokerConfig) -> bool:
        with self._lock:
            down, self._down_paths = self._down_paths, []
        return len(self._settings.brokers) > 1 and bool(broker.peer) and (broker.peer, broker.path) in down

    def _disconnect(self, client: _UplinkConnection) -> None:
        """Publish that this node is offline, and disconnect. Wait at most `GOODBYE_S` for the acknowledgement."""
        if self._goodbye is None:
            return
        deadline = monotonic() + GOODBYE_S
        goodbye = client.publish(self._topics["presence"], self._goodbye, qos=1, retain=True)
        while not goodbye.is_published() and client.socket() is not None and monotonic() < deadline:
            client.poll(deadline - monotonic(), self._wake)
        client.disconnect()
        if self._return_thread is not None:
            self._return_thread.join(CONNECT_S / 2)
            if self._return_result is not None and self._return_result[1] is not None:
                self._return_result[1].disconnect()

    # --- returning to a preferred broker -----------------------------------------------------------------------------

    def _poll_preferred_broker(self) -> tuple[int, _UplinkConnection] | None:
        """Try to switch back to a broker that is earlier in the list, without interrupting the current session.

        A background thread makes the connection, and is started here when an attempt is due. Once the thread has
        connected, return the broker's index and the connection. Otherwise return None.
        """
        if self._return_result is not None:
            (index, client), self._return_result, self._return_thread = self._return_result, None, None
            if client is not None and client.socket() is not None:
                return index, client
            self._rotation.on_return_failed(monotonic(), random.random())
        elif self._return_thread is None and (target := self._rotation.preferred_due(monotonic())) is not None:
            self._return_thread = threading.Thread(
                target=self._try_preferred_broker, args=(target,), name="uplink-look", daemon=True
            )
            self._return_thread.start()
        return None

    def _try_preferred_broker(self, index: int) -> None:
        client: _UplinkConnection | None = None
        try:
            client = self._open(index)
        except Exception as error:
            log.debug("mqtt: still disconnected: %s", error)
        self._return_result = (index, client)
        self._wake_thread()

    # --- paho callbacks, called in the MQTT thread -------------------------------------------------------------------

    def _on_message(self, _client: mqtt.Client, _data: Any, message: mqtt.MQTTMessage) -> None:
        topic, payload = message.topic, bytes(message.payload)
        if topic == self._topics["desired"]:
            self._call_in_loop(self._on_desired, payload)
        elif topic == self._roster and self._on_roster is not None:
            self._call_in_loop(self._on_roster, payload)
        elif topic == self._topics["presence"]:
            if payload != self._retained.get("presence"):
                self._announce_at = max(monotonic(), self._announced_at + REANNOUNCE_S)
        else:
            self._unheard_until = None
            self._call_in_loop(self._on_controllers, topic, payload, message.retain)

    def _on_publish(self, client: mqtt.Client, _data: Any, mid: int, reason: ReasonCode, _props: Any) -> None:
        if isinstance(client, _UplinkConnection) and mid == client.test_mid:
            client.test_mid, client.compresses = None, not reason.is_failure
            if reason.is_failure:
                text = f"mqtt: reports are not compressed: the broker's ACL does not allow {self._compressed}"
                self._log_limited("compressed", logging.INFO, text)
            return
        if reason.is_failure:
            self._log_limited(
                "publish",
                logging.WARNING,
                f"mqtt: the broker does not allow user {self._settings.username!r} to publish ({reason}); check its "
                "ACL",
            )
        with self._lock:
            if reason.value == NO_SUBSCRIBERS and self._backlog.is_in_flight(mid):
                self._backlog.requeue()
                self._unheard_until = monotonic() + (_FRUGAL_UNHEARD_RETRY_S if self._is_frugal else UNHEARD_RETRY_S)
            else:
                self._backlog.mark_acked(mid)

    def _on_subscribe(
        self, _client: mqtt.Client, _data: Any, _mid: int, reasons: list[ReasonCode], _props: Any
    ) -> None:
        for (topic, _), reason in zip(self._subscriptions, reasons, strict=False):
            if reason.is_failure:
                self._log_limited(
                    topic, logging.WARNING, f"mqtt: subscription to {topic} refused ({reason}); check the ACL"
                )

    # --- callbacks into the event loop, and logging ------------------------------------------------------------------

    def _call_in_loop(self, callback: Callable[..., object], *args: object) -> None:
        try:
            self._loop.call_soon_threadsafe(self._call, callback, args)
        except RuntimeError:
            # The event loop has closed, so stop the MQTT thread too.
            self._stopping = True

    def _call(self, callback: Callable[..., object], args: tuple[object, ...]) -> None:
        try:
            callback(*args)
        except Exception as error:
            name = getattr(callback, "__qualname__", repr(callback))
            self._log_limited(name, logging.ERROR, f"mqtt: {name} failed: {type(error).__name__}: {error}")

    def _log_outage(self, key: str, text: str, detail: str = "") -> None:
        """Log a connection problem. It becomes a warning once it has lasted longer than a broker's restart."""
        level = logging.WARNING if self._rotation.is_outage_long(monotonic()) else logging.INFO
        self._log_limited(f"{key} {level}", level, text, detail)

    def _log_limited(self, key: str, level: int, text: str, detail: str = "") -> None:
        """Log `text` and `detail`. The same `text` is logged at most once a minute, even if `detail` differs."""
        if self._log_limiter.due(monotonic(), key, text):
            log.log(level, "%s%s", text, detail)


def try_login(settings: config.MqttConfig, broker: config.BrokerConfig, client_id: str, timeout_s: float) -> None:
    """Test the credentials by logging in to the broker and out again. No message or last will is sent.

    This call blocks. Raises `BrokerUnreachable`.
    """
    client = _UplinkConnection(settings.protocol, client_id)
    client.connect_timeout = timeout_s
    try:
        client.log_in(settings, broker)
        client.disconnect()
    finally:
        client.close()
