"""Connects the controller to the MQTT broker.

The paho MQTT client runs inside the event loop. The controller can therefore act on a report at once, without passing
it between threads.

Only connecting runs on a separate, short-lived thread, because DNS, TCP, TLS and the MQTT login all block. After that,
the event loop calls the client whenever the socket is readable or writable.

Messages are not queued while the client is disconnected. When `on_session` reports a new connection, the caller must
publish its retained messages again.

`vagus_protocol.brokers` decides which broker to try, when to give up on it, and when to return to a preferred broker.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import select
import ssl
from collections.abc import Callable
from time import monotonic
from typing import Any, Final

from paho.mqtt.enums import MQTTErrorCode
from paho.mqtt.reasoncodes import ReasonCode

from vagus_controller import config
from vagus_protocol.brokers import PING_AFTER_S, RETURN_SOON_S, Rotation
from vagus_runtime import threads
from vagus_runtime.mqtt import BrokerUnreachable, MqttConnection, mqtt
from vagus_runtime.rate_limit import LogRateLimiter

log = logging.getLogger(__name__)

DISCONNECT_TIMEOUT_S: Final = 1.0
RECEIVE_BYTES: Final = 256 * 1024
# Number of messages handled before yielding to the event loop; about 5 ms of work.
BATCH_SIZE: Final = 100
# Seconds between checks while the session is on a fallback broker, or while its keepalive ping is overdue.
_POLL_S: Final = 0.5


class _BufferedMqttClient(MqttConnection):
    """An MQTT connection with a receive buffer. Without the buffer, paho makes four system calls per message.

    This class does not use paho's `on_message` callback, because paho holds a lock during that callback. If the
    callback published a message and the publish failed, paho would deadlock on the same lock.
    """

    def __init__(self, protocol: str, client_id: str, on_message: Callable[[str, bytes, bool], None]) -> None:
        super().__init__(protocol, client_id)
        self.subscribed = False
        self.refused_filters: list[int] = []
        # True while `BrokerSession` has already scheduled a call to handle the next batch of messages.
        self.resuming = False
        self.on_subscribe = self._record_suback
        self._deliver = on_message
        self._buffer = b""
        self._offset = 0

    def _record_suback(
        self, _client: mqtt.Client, _data: Any, _mid: int, reasons: list[ReasonCode], _props: Any
    ) -> None:
        self.subscribed = True
        self.refused_filters = [number for number, reason in enumerate(reasons) if reason.is_failure]

    def _sock_recv(self, bufsize: int) -> bytes:
        offset = self._offset
        if offset == len(self._buffer):
            self._buffer, self._offset = b"", 0
            self._buffer = super()._sock_recv(RECEIVE_BYTES)
            offset = 0
        self._offset = offset + bufsize
        data = self._buffer[offset : offset + bufsize]
        if len(data) < bufsize:
            self._offset = len(self._buffer)
        return data

    def _handle_publish(self) -> MQTTErrorCode:
        """Handle a PUBLISH packet. If the packet has no MQTT 5 properties, parse it here instead of in paho.

        For each message, paho builds a table of all 27 property types. That takes longer than all other processing.
        """
        packet, flags = self._in_packet["packet"], self._in_packet["command"]
        qos = flags >> 1 & 3
        topic_end = 2 + int.from_bytes(packet[:2])
        properties_at = topic_end + (2 if qos else 0)
        has_no_properties = self._protocol == mqtt.MQTTv5 and packet[properties_at : properties_at + 1] == b"\0"
        if qos > 1 or not has_no_properties:
            return super()._handle_publish()
        topic = packet[2:topic_end].decode(errors="replace")
        self._deliver(topic, bytes(packet[properties_at + 1 :]), flags & 1 == 1)
        if qos == 0:
            return MQTTErrorCode.MQTT_ERR_SUCCESS
        return self._send_puback(int.from_bytes(packet[topic_end:properties_at]))

    def _handle_on_message(self, message: mqtt.MQTTMessage) -> None:
        self._deliver(bytes(message._topic).decode(errors="replace"), bytes(message.payload), message.retain)

    def poll(self, timeout_s: float) -> None:
        sock: Any = self.socket()
        poller = select.poll()
        poller.register(sock, select.POLLIN)
        if self.buffered or poller.poll(timeout_s * 1000):
            self.loop_read()

    def read_one(self) -> bool:
        """Read at most one packet, and return False if the connection has ended.

        paho's `loop_read` cannot be limited to one packet. It reads one packet for each unacknowledged outgoing
        message.
        """
        if self._sock is None:
            return False
        result = self._packet_read()
        return result in (mqtt.MQTT_ERR_SUCCESS, mqtt.MQTT_ERR_AGAIN) or self._loop_rc_handle(result) == 0

    @property
    def buffered(self) -> bool:
        """Return whether data is waiting in the receive buffer or the TLS layer.

        The kernel has already handed over this data, so the event loop does not report the socket as readable.
        """
        if self._offset < len(self._buffer):
            return True
        sock = self.socket()
        return isinstance(sock, ssl.SSLSocket) and sock.pending() > 0

    @property
    def unconfirmed(self) -> bool:
        return bool(self._out_messages)

    def ping_due_in(self, now: float) -> float:
        """Return the seconds until the watchdog or MQTT's keepalive needs attention, if the connection stays idle."""
        # The keepalive stays overdue while the socket accepts no data, which must not cause a busy loop.
        return min(self.watchdog.deadline() - now, max(self._last_msg_out + self._keepalive_s - now, _POLL_S))


class BrokerSession:
    """The controller's MQTT connection to the fleet. All methods and callbacks run in the event loop.

    `subscriptions` are (filter, QoS) pairs. `will` is the (topic, payload) of the MQTT last will, which is retained at
    QoS 1. `subscriptions` must include the will's topic at QoS 1, because `barrier` waits for a message on that topic.

    The callbacks are:

      - `on_message(topic, payload, retained)` receives each message. Exceptions are logged and do not end the session.
      - `on_session(connected, reason)` is called after each connect and disconnect.
      - `on_failed(text)` is called for every failed connection attempt.
      - `on_refused(text)` is called after `on_failed` if only an operator can fix the cause.

    With `return_soon`, the session tries to return to a preferred broker every few seconds. Set this option if the
    brokers are separate servers, because clients on different servers do not see each other's messages.
    """

    def __init__(
        self,
        settings: config.MqttConfig,
        *,
        client_id: str,
        subscriptions: tuple[tuple[str, int], ...],
        will: tuple[str, bytes],
        on_message: Callable[[str, bytes, bool], None],
        on_session: Callable[[bool, str], None],
        on_refused: Callable[[str], object],
        on_failed: Callable[[str], None] = lambda _text: None,
        return_soon: bool = False,
    ) -> None:
        self._settings = settings
        self._client_id = client_id
        self._subscriptions = subscriptions
        self._will = will
        self._own_presence = will[1]
        self._on_message = on_message
        self._on_session = on_session
        self._on_refused = on_refused
        self._on_failed = on_failed
        self._return_soon = return_soon
        self._rotation = Rotation(len(settings.brokers))
        self._log_limiter = LogRateLimiter()
        self._client: _BufferedMqttClient | None = None
        self._settled = asyncio.Event()
        self._ended = asyncio.Event()
        self._end_reason = ""
        self._barrier_sent = False
        self._task: asyncio.Task[None] | None = None
        self._preferred_attempt: asyncio.Task[_BufferedMqttClient | None] | None = None

    @property
    def connected(self) -> bool:
        return self._client is not None

    @property
    def settled(self) -> bool:
        """Return whether the session is connected and all retained messages have arrived (see `barrier`)."""
        return self._settled.is_set()

    @property
    def broker(self) -> str:
        """Return the current broker as host:port, or "" while disconnected."""
        if self._client is None or self._rotation.current is None:
            return ""
        broker = self._settings.brokers[self._rotation.current]
        return f"{broker.host}:{broker.port}"

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run(), name="broker session")

    async def stop(self) -> None:
        """Disconnect cleanly, waiting at most `DISCONNECT_TIMEOUT_S` for pending messages.

        After a clean disconnect, the broker does not publish the last will. The caller should therefore publish an
        offline status first.
        """
        for task in (self._task, self._preferred_attempt):
            if task is not None:
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task
        client, self._client = self._client, None
        if client is None:
            return
        deadline = monotonic() + DISCONNECT_TIMEOUT_S
        while client.unconfirmed and client.socket() is not None and monotonic() < deadline:  # noqa: ASYNC110 paho has no event
            await asyncio.sleep(0.005)
        client.disconnect()
        client.close()

    def publish(self, topic: str, payload: bytes, *, qos: int = 1, retain: bool = False) -> bool:
        """Publish a message, and return False if there is no session.

        The message is written to the socket before this method returns, unless the socket buffer is full.
        """
        if topic == self._will[0] and retain:
            self._own_presence = payload
        client = self._client
        if client is None or client.socket() is None:
            return False
        client.publish(topic, payload, qos=qos, retain=retain)
        return self._check_connection(client)

    async def barrier(self) -> None:
        """Wait until there is a session and its broker has delivered all retained messages.

        MQTT does not mark the last retained message. So after subscribing, the session publishes the controller's
        status message again, and waits for the broker to send that message back. The broker queued the retained
        messages earlier and at the same QoS, so they all arrive first.
        """
        await self._settled.wait()

    # --- Session handling --------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        while True:
            index, wait_s = self._rotation.next(monotonic())
            if wait_s > 0:
                await asyncio.sleep(wait_s)
            client = await self._attempt(index)
            while client is not None:
                self._rotation.on_connected(monotonic(), index, random.random())
                index, client = await self._serve(index, client)

    async def _attempt(self, index: int) -> _BufferedMqttClient | None:
        try:
            return await self._open(index)
        except Exception as error:
            if not isinstance(error, BrokerUnreachable):
                error = BrokerUnreachable(
                    f"broker {self._settings.brokers[index].host}: {type(error).__name__}: {error}"
                )
            self._rotation.on_failed(monotonic(), index, random.random(), refused=error.refused)
            self._on_failed(str(error))
            if error.refused:
                self._on_refused(f"mqtt: {error}")
                return None
            _, wait_s = self._rotation.next(monotonic())
            self._log_outage(f"broker {index}", f"mqtt: {error}", f"; next attempt in {max(wait_s, 0):.1f} s")
            return None

    async def _try_preferred(self, index: int) -> _BufferedMqttClient | None:
        """Try to connect to a more preferred broker. Return the client, or None if the attempt fails."""
        try:
            return await self._open(index)
        except Exception as error:
            log.debug("mqtt: still disconnected: %s", error)
            return None

    async def _open(self, index: int) -> _BufferedMqttClient:
        """Connect and log in to a broker in a thread, because a DNS lookup can hang. Raises `BrokerUnreachable`."""

        def log_in() -> _BufferedMqttClient:
            client = _BufferedMqttClient(self._settings.protocol, self._client_id, self._handle_message)
            client.will_set(*self._will, qos=1, retain=True)
            client.log_in(self._settings, self._settings.brokers[index])
            return client

        return await threads.run("mqtt-connect", log_in, discard=MqttConnection.close)

    async def _serve(self, index: int, client: _BufferedMqttClient) -> tuple[int, _BufferedMqttClient | None]:
        """Run one MQTT session until it ends.

        If a connection to a more preferred broker replaces it, return that broker's index and the new client. Otherwise
        the returned client is None.
        """
        broker = self._settings.brokers[index]
        label = f"broker {broker.host}:{broker.port}"
        attempt, target = None, 0
        self._attach(client)
        log.info("mqtt: session with %s", label)
        self._notify_session(self._on_session, True, f"session with {label}")
        while True:
            ended = await self._tick(client, _POLL_S if index else PING_AFTER_S)
            if self._return_soon:
                self._rotation.expedite_return(monotonic(), RETURN_SOON_S)
            if attempt is None and not ended and (preferred := self._rotation.preferred_due(monotonic())) is not None:
                target, attempt = preferred, asyncio.create_task(self._try_preferred(preferred))
                self._preferred_attempt = attempt
            if attempt is not None and (ended or attempt.done()):
                # If the session ends during an attempt to reach a preferred broker, wait for the attempt's result. Both
                # addresses may belong to the same broker, which closes the old session when the new session logs in.
                successor, attempt = await attempt, None
                if successor is not None:
                    self._detach(client)
                    return target, successor
                self._rotation.on_return_failed(monotonic(), random.random())
            if ended:
                break
        self._detach(client)
        self._rotation.on_lost(monotonic(), random.random())
        self._log_limited("session", logging.WARNING, f"mqtt: {label}: {self._end_reason}; reconnecting")
        self._notify_session(self._on_session, False, f"{label}: {self._end_reason}")
        return index, None

    async def _tick(self, client: _BufferedMqttClient, longest_s: float) -> bool:
        """Wait until the session ends or a keepalive ping is due, and send it. Return True if the session has ended."""
        wait_s = min(max(client.ping_due_in(monotonic()), 0.001), longest_s)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._ended.wait()
        if self._ended.is_set():
            return True
        client.loop_misc()
        match client.watchdog.check(monotonic()):
            case "ping":
                client._send_pingreq()
            case "silent":
                self._end("silent")
        return not self._check_connection(client) or self._ended.is_set()

    def _attach(self, client: _BufferedMqttClient) -> None:
        sock = client.socket()
        self._ended.clear()
        self._settled.clear()
        self._end_reason, self._barrier_sent = "", False
        if sock is None:
            self._end("connection lost")
            return
        loop, fd = asyncio.get_running_loop(), sock.fileno()

        def on_close(*_: Any) -> None:
            # Unregister the descriptor before it is closed, because the next socket may reuse its number.
            loop.remove_reader(fd)
            loop.remove_writer(fd)

        client.on_socket_close = on_close
        self._client = client
        loop.add_reader(fd, self._on_readable, client)
        client.subscribe(list(self._subscriptions))
        if client.buffered:
            self._drain(client)

    def _detach(self, client: _BufferedMqttClient) -> None:
        client.close()
        self._client = None
        self._settled.clear()

    def _on_readable(self, client: _BufferedMqttClient) -> None:
        if not client.resuming:
            self._drain(client)

    def _resume(self, client: _BufferedMqttClient) -> None:
        client.resuming = False
        self._drain(client)

    def _drain(self, client: _BufferedMqttClient) -> None:
        """Handle one batch of messages, and schedule any remaining buffered data for the next loop iteration."""
        for _ in range(BATCH_SIZE):
            if not client.read_one() or not client.buffered:
                break
        if client.subscribed and not self._barrier_sent:
            self._send_barrier(client)
        if self._check_connection(client) and client.buffered:
            client.resuming = True
            asyncio.get_running_loop().call_soon(self._resume, client)

    def _on_writable(self, client: _BufferedMqttClient) -> None:
        client.loop_write()
        if self._check_connection(client) and not client.want_write() and (sock := client.socket()) is not None:
            asyncio.get_running_loop().remove_writer(sock.fileno())

    def _check_connection(self, client: _BufferedMqttClient) -> bool:
        """Return whether the connection is still open. If outgoing data is left over, schedule another write.

        Call this after any operation that may have written to the socket.
        """
        sock = client.socket()
        if sock is None:
            if client is self._client:
                self._end("connection lost")
            return False
        if client.want_write():
            asyncio.get_running_loop().add_writer(sock.fileno(), self._on_writable, client)
        return True

    def _end(self, reason: str) -> None:
        self._end_reason = self._end_reason or reason
        self._ended.set()

    def _send_barrier(self, client: _BufferedMqttClient) -> None:
        self._barrier_sent = True
        for number in client.refused_filters:
            name = self._subscriptions[number][0]
            self._log_limited(name, logging.WARNING, f"mqtt: subscription to {name} refused; check the broker's ACL")
        self.publish(self._will[0], self._own_presence, retain=self._own_presence is not self._will[1])

    def _handle_message(self, topic: str, payload: bytes, retained: bool) -> None:
        try:
            self._on_message(topic, payload, retained)
            if topic == self._will[0] and not retained:
                self._settled.set()
        except Exception as error:
            self._log_limited(
                "message", logging.ERROR, f"mqtt: failed to process a message: {type(error).__name__}: {error}"
            )

    def _notify_session(self, callback: Callable[[bool, str], None], connected: bool, reason: str) -> None:
        try:
            callback(connected, reason)
        except Exception as error:
            self._log_limited(
                "session callback", logging.ERROR, f"mqtt: on_session failed: {type(error).__name__}: {error}"
            )

    def _log_outage(self, key: str, text: str, detail: str = "") -> None:
        """Log a connection problem. It becomes a warning once it has lasted longer than a broker's restart."""
        level = logging.WARNING if self._rotation.is_outage_long(monotonic()) else logging.INFO
        self._log_limited(f"{key} {level}", level, text, detail)

    def _log_limited(self, key: str, level: int, text: str, detail: str = "") -> None:
        """Log `text` and `detail`. The same `text` is logged at most once a minute, even if `detail` changes."""
        if self._log_limiter.due(monotonic(), key, text):
            log.log(level, "%s%s", text, detail)
