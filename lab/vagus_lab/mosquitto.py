"""A real Mosquitto broker on free loopback ports, and a client that records its messages."""

from __future__ import annotations

import contextlib
import queue
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion

from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_lab.ports import free_port
from vagus_lab.server import ServerProcess


class BrokerCertificates(NamedTuple):
    ca: Path
    cert: Path
    key: Path


def create_certificates(folder: Path) -> BrokerCertificates:
    """Create a CA and a server certificate for 127.0.0.1 and localhost with `openssl`.

    Like many users' CAs, this one has no key usage extension.
    """

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True, timeout=20)

    new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    openssl("req", "-x509", *new_key, "-keyout", "ca.key", "-out", "ca.pem", "-days", "2", "-subj", "/CN=test CA")
    openssl("req", *new_key, "-keyout", "server.key", "-out", "server.csr", "-subj", "/CN=broker")
    (folder / "san").write_text("subjectAltName=IP:127.0.0.1,DNS:localhost\n")
    openssl(
        *("x509", "-req", "-in", "server.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial"),
        *("-out", "server.pem", "-days", "2", "-extfile", "san"),
    )
    return BrokerCertificates(folder / "ca.pem", folder / "server.pem", folder / "server.key")


class Mosquitto(ServerProcess):
    """A Mosquitto process without persistence. Use it as a context manager.

    `ports` lists its listening ports. `users` maps names to passwords; if it is given, only those users can connect.
    `acl` is the text of an ACL file, and `options` are extra lines for mosquitto.conf.
    """

    def __init__(
        self,
        *,
        listeners: int = 1,
        users: dict[str, str] | None = None,
        acl: str = "",
        tls: BrokerCertificates | None = None,
        options: tuple[str, ...] = (),
    ) -> None:
        self.ports = tuple(free_port() for _ in range(listeners))
        self.port = self.ports[0]
        self._folder = tempfile.TemporaryDirectory(prefix="vagus-mosquitto-")
        folder = Path(self._folder.name)
        super().__init__(folder / "log")
        # With "user root", Mosquitto keeps its privileges. Otherwise it could not read the files in this private
        # folder.
        lines = ["user root", "persistence false", "set_tcp_nodelay true", "max_queued_messages 100000", *options]
        lines.append(f"allow_anonymous {'false' if users else 'true'}")
        if users:
            lines.append(f"password_file {folder}/passwords")
            (folder / "passwords").touch(mode=0o600)
            for name, password in users.items():
                command = ["mosquitto_passwd", "-b", str(folder / "passwords"), name, password]
                subprocess.run(command, check=True, capture_output=True, timeout=10)
        if acl:
            (folder / "acl").write_text(acl)
            lines.append(f"acl_file {folder}/acl")
        for port in self.ports:
            lines.append(f"listener {port} 127.0.0.1")
            if tls:
                lines += [f"cafile {tls.ca}", f"certfile {tls.cert}", f"keyfile {tls.key}"]
        (folder / "conf").write_text("\n".join(lines) + "\n")
        self._conf = folder / "conf"

    def __enter__(self) -> Mosquitto:
        try:
            self.start()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.kill()
        self._folder.cleanup()

    def start(self) -> None:
        self._launch(["mosquitto", "-c", str(self._conf)], self._is_ready, 10)

    def _is_ready(self) -> bool:
        try:
            # Mosquitto opens its listeners one by one, so an open first port does not mean that the others are open.
            for port in self.ports:
                socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except OSError:
            return False
        return True

    def kill(self) -> None:
        """Kill the broker with SIGKILL, so that it neither disconnects its clients nor saves anything."""
        self._terminate(signal.SIGKILL)


class TcpRelay:
    """A TCP relay on `port` that gives a running broker a second address."""

    def __init__(self, port: int, target: int) -> None:
        self._server = socket.create_server(("127.0.0.1", port))
        self._target = target
        self._sockets: list[socket.socket] = []
        self._threads = [threading.Thread(target=self._accept, daemon=True)]

    def __enter__(self) -> TcpRelay:
        self._threads[0].start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        for sock in (self._server, *self._sockets):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(5)
        for sock in (self._server, *self._sockets):
            sock.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._server.accept()
                upstream = socket.create_connection(("127.0.0.1", self._target))
                self._sockets += [client, upstream]
                for source, sink in ((client, upstream), (upstream, client)):
                    thread = threading.Thread(target=self._copy, args=(source, sink), daemon=True)
                    self._threads.append(thread)
                    thread.start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class RecordedMessage(NamedTuple):
    topic: str
    payload: bytes
    retained: bool
    qos: int


def stop_loop(client: mqtt.Client) -> None:
    """Stop a paho client's loop and close its socket pair.

    paho leaves the sockets to the garbage collector, whose warning would fail an unrelated test.
    """
    client.loop_stop()
    client._reset_sockets()


class MqttRecorder:
    """An MQTT client that records a broker's messages in order.

    It uses plain paho, so it shares no code with the clients under test.
    """

    def __init__(self, port: int, topic: str = "#", *, user: str = "", password: str = "", ca: str = "") -> None:
        self._queue: queue.Queue[RecordedMessage] = queue.Queue()
        self._ready: queue.Queue[bool] = queue.Queue()
        self._client = mqtt.Client(CallbackAPIVersion.VERSION2)
        if user:
            self._client.username_pw_set(user, password)
        if ca:
            self._client.tls_set(ca)
        self._client.on_message = self._on_message
        self._client.on_connect = lambda client, *_: client.subscribe(topic, qos=1)
        self._client.on_subscribe = lambda *_: self._ready.put(True)
        self._client.connect("127.0.0.1", port)
        self._client.loop_start()

    def __enter__(self) -> MqttRecorder:
        self._ready.get(timeout=DEFAULT_TIMEOUT_S)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self._client.disconnect()
        stop_loop(self._client)

    def _on_message(self, _client: mqtt.Client, _data: Any, message: mqtt.MQTTMessage) -> None:
        self._queue.put(RecordedMessage(message.topic, bytes(message.payload), message.retain, message.qos))

    def publish(self, topic: str, payload: bytes, *, retain: bool = False) -> None:
        self._client.publish(topic, payload, qos=1, retain=retain).wait_for_publish(DEFAULT_TIMEOUT_S)

    def send(self, topic: str, payload: bytes) -> None:
        """Publish with QoS 0 and return without waiting."""
        self._client.publish(topic, payload, qos=0)

    def wait_for(
        self, predicate: Callable[[RecordedMessage], bool], description: str, timeout: float = DEFAULT_TIMEOUT_S
    ) -> RecordedMessage:
        """Return the next message for which `predicate` is true, discarding earlier messages."""
        deadline = time.monotonic() + timeout
        skipped: list[RecordedMessage] = []
        while True:
            try:
                message = self._queue.get(timeout=max(deadline - time.monotonic(), 0.001))
            except queue.Empty:
                raise AssertionError(f"no {description} within {timeout:g} s; saw {skipped[-20:]}") from None
            if predicate(message):
                return message
            skipped.append(message)

    def drain(self, quiet_s: float = 0.3) -> list[RecordedMessage]:
        """Return all messages received until none has arrived for `quiet_s` seconds."""
        messages: list[RecordedMessage] = []
        while True:
            try:
                messages.append(self._queue.get(timeout=quiet_s))
            except queue.Empty:
                return messages
