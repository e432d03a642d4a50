"""Opens an MQTT connection: TCP, TLS and login. Error messages name the setting that the user should check.

The agent and the controller each subclass `MqttConnection` and run their own loop to send and receive messages. The
agent's loop runs in a separate thread, so that a slow broker cannot delay probes. The controller's loop runs in the
asyncio event loop, because passing messages between threads would delay a failover.
"""

from __future__ import annotations

import hmac
import socket
import ssl
from abc import ABC, abstractmethod
from pathlib import Path
from time import monotonic
from typing import Any, Final

from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.reasoncodes import ReasonCode

from vagus_protocol.brokers import CONNECT_S, KEEPALIVE_S, SEND_TIMEOUT_S, BrokerWatchdog
from vagus_runtime import lazy, names, tls
from vagus_runtime.config import BrokerSettings, MqttSettings
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import UnusableFile

# paho would load dnspython, which takes 5 MB, for SRV lookups that vagus never makes. Take paho's client from here.
lazy.import_without("paho.mqtt.client", "dns")

import paho.mqtt.client  # noqa: E402

mqtt = paho.mqtt.client

# paho's names for the CONNACK codes with which a broker refuses a user's credentials or permissions.
_NOT_AUTHORIZED: Final = ("Bad user name or password", "Not authorized", "Banned")


class BrokerUnreachable(Exception):
    """A connection attempt failed. The message names the broker and what to check.

    `refused` is True if only an operator can fix the cause, such as a wrong password.
    """

    def __init__(self, reason: str, *, refused: bool = False) -> None:
        super().__init__(reason)
        self.refused = refused


class MqttConnection(mqtt.Client, ABC):
    """A paho client for a single connection. It is never reused, so no paho state leaks into the next session."""

    def __init__(self, protocol: str, client_id: str, keepalive_s: int = KEEPALIVE_S) -> None:
        is_v5 = protocol == "5"
        super().__init__(
            CallbackAPIVersion.VERSION2,
            client_id=client_id,
            protocol=mqtt.MQTTv5 if is_v5 else mqtt.MQTTv311,
            clean_session=None if is_v5 else True,
            reconnect_on_failure=False,
        )
        self.suppress_exceptions = True
        self.connect_timeout = CONNECT_S
        self.send_timeout_s = SEND_TIMEOUT_S
        self.watchdog = BrokerWatchdog(monotonic())
        self._connack: ReasonCode | None = None
        self._certified_host = ""
        self._keepalive_s = keepalive_s
        self.on_connect = self._record_connack
        self.on_socket_open = self._set_socket_options

    @abstractmethod
    def poll(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for data from the broker, and process it. `log_in` calls this until CONNACK."""

    def log_in(self, settings: MqttSettings, broker: BrokerSettings) -> None:
        """Connect to `broker` and log in. This call blocks.

        `connect_timeout` applies separately to each step: the name lookup, the TCP connection to each of the broker's
        addresses, and the TLS handshake. Raises `BrokerUnreachable`. If DNS, TCP or TLS failed, the exception's cause
        is an `OSError`.
        """
        label = f"broker {broker.host}:{broker.port}"
        password = _read_password(settings.password_file) if settings.username else ""
        if settings.username:
            self.username_pw_set(settings.username, password or None)
        if broker.tls:
            self._certified_host = broker.certified_host
            self.tls_set_context(_tls_context(settings))
        try:
            secret = password.encode() or (
                Path(settings.key_file).read_bytes() if broker.tls and settings.key_file else b""
            )
            self._client_id = _bind_to_login(self._client_id, settings.username, secret)
            self.connect(broker.host, broker.port, keepalive=self._keepalive_s)
            deadline = monotonic() + self.connect_timeout
            while self._connack is None and self.socket() is not None and monotonic() < deadline:
                self.poll(max(deadline - monotonic(), 0.0))
        except ssl.SSLError as error:
            reason = tls.clock_hint(error) or f"{tls.reason(error)}; check mqtt.ca_file and the host name"
            raise BrokerUnreachable(f"{label}: TLS failed: {reason}") from error
        except OSError as error:
            raise BrokerUnreachable(f"{label}: {error.strerror or error or type(error).__name__}") from error
        if self._connack is None:
            closed_by_broker = self.socket() is None
            self.close()
            raise _no_connack_error(label, settings, closed_by_broker=closed_by_broker)
        if self._connack.is_failure:
            self.close()
            raise _rejection_error(label, settings, self._connack.getName())

    def close(self) -> None:
        """Close the socket without sending DISCONNECT, so that the broker publishes the last will."""
        self._sock_close()

    def _record_connack(self, _client: mqtt.Client, _data: Any, _flags: Any, reason: ReasonCode, _props: Any) -> None:
        self._connack = reason

    def _set_socket_options(self, _client: mqtt.Client, _data: Any, sock: Any) -> None:
        # Without TCP_NODELAY, a message waits 40 ms or more for the acknowledgement of the previous one.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(1000 * self.send_timeout_s))

    # --- overrides of paho's private methods -------------------------------------------------------------------------

    def _create_socket_connection(self) -> socket.socket:
        return names.connect(self._host, self._port, self.connect_timeout)

    def _ssl_wrap_socket(self, tcp_sock: Any) -> ssl.SSLSocket:
        # paho's implementation leaks the socket when the TLS handshake fails.
        assert self._ssl_context is not None
        # Pass an ASCII host name as bytes. A str would make Python load the IDNA codec, which takes 0.3 MB of memory.
        host = self._certified_host
        return tls.wrap(self._ssl_context, tcp_sock, host.encode() if host.isascii() else host)

    def _sock_recv(self, bufsize: int) -> bytes:
        data = super()._sock_recv(bufsize)
        self.watchdog.on_received(monotonic())
        return data


def _bind_to_login(client_id: bytes, username: str, secret: bytes) -> bytes:
    """Return a client ID that only the holder of this login can compute.

    A broker ends a session when any user connects with the same ID. Mosquitto's `use_username_as_clientid` would
    prevent that too, but the doctor shares the agent's login, and a standby controller shares the leader's.
    """
    if not secret:
        return client_id
    return client_id + b"-" + hmac.digest(secret, username.encode() + b"/" + client_id, "sha256")[:6].hex().encode()


def _no_connack_error(label: str, settings: MqttSettings, *, closed_by_broker: bool) -> BrokerUnreachable:
    if closed_by_broker:
        other = "3.1.1" if settings.protocol == "5" else "5"
        return BrokerUnreachable(
            f'{label} closed the connection on CONNECT; does it need mqtt.protocol = "{other}", or TLS?'
        )
    return BrokerUnreachable(
        f"{label} does not respond to CONNECT: it is frozen, or does not support MQTT {settings.protocol}"
    )


def _rejection_error(label: str, settings: MqttSettings, reason: str) -> BrokerUnreachable:
    if reason not in _NOT_AUTHORIZED:
        return BrokerUnreachable(f"{label} refused the connection: {reason}")
    file_hint = f" ({settings.password_file})" if settings.password_file else ""
    return BrokerUnreachable(
        f"{label} rejected user {settings.username!r} ({reason}); check mqtt.username and "
        f"mqtt.password_file{file_hint}",
        refused=True,
    )


def _read_password(file: str) -> str:
    """Return the password in `file`. It is read on every attempt, because the file may be replaced at run time."""
    if not file:
        return ""
    try:
        return read_line(Path(file))
    except ConfigError as error:
        raise BrokerUnreachable(f"cannot read mqtt.password_file {error}", refused=True) from None


def _tls_context(settings: MqttSettings) -> ssl.SSLContext:
    try:
        return tls.context(settings.ca_file, settings.cert_file, settings.key_file)
    except UnusableFile as error:
        raise BrokerUnreachable(f"mqtt: TLS: {error}", refused=True) from None
