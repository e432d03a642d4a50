"""Fetches releases and upgrade orders from the controller. Only answers signed with the node's key are trusted."""

from __future__ import annotations

import hashlib
import http.client
import secrets
import select
import socket
import ssl
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlsplit

from vagus_agent.base.settings.loader import load, load_keys
from vagus_agent.upgrade import UpgradeError
from vagus_agent.uplink.membership import with_roster
from vagus_protocol import upgrades
from vagus_protocol.codec import Rejected
from vagus_protocol.upgrades import DEFAULT_PORT, State, Status, UpgradeAnswer
from vagus_runtime import tls
from vagus_runtime.keepalive import keep_alive
from vagus_runtime.text import UnusableFile

_TIMEOUT_S: Final = 20.0
# A waiting node notices a rebooted controller after the first number of seconds, and a dead line after the second.
_KEEPALIVE_S, _SILENCE_S = 30, 60
_MAX_ANSWER_BYTES: Final = 1 << 16
_MAX_FILE_BYTES: Final = 1 << 28


def parse_address(text: str) -> tuple[str, int]:
    """Parse HOST or HOST:PORT. Raises UpgradeError."""
    try:
        url = urlsplit(f"//{text}")
        if url.hostname and url.netloc == text and all(char.isalnum() or char in ".-_:[]" for char in text):
            return url.hostname, url.port or DEFAULT_PORT
    except ValueError:
        pass
    raise UpgradeError(f"--controller {text!r}: expected HOST or HOST:PORT, with an IPv6 address in brackets")


class ReleaseSource:
    """A client for the controller's upgrade API.

    `controller` is HOST[:PORT]. If `controller` is empty, the client looks for the controller on the host of each MQTT
    broker. With `also_brokers`, it looks there if `controller` does not answer. Raises ConfigError and UpgradeError.
    """

    def __init__(self, settings: Path, controller: str = "", *, also_brokers: bool = False) -> None:
        config = load(settings)
        self._node, self._key = config.node, load_keys(config).node
        brokers = [(broker.host, DEFAULT_PORT) for broker in with_roster(config).mqtt.brokers]
        named = [parse_address(controller)] if controller else []
        self._addresses = list(dict.fromkeys(named + brokers)) if also_brokers or not named else named
        try:
            self._tls = tls.context(config.mqtt.ca_file)
        except UnusableFile as error:
            raise UpgradeError(f"mqtt.ca_file: {error}") from None
        # The controller's certificate contains only the controller's public name. A node may connect to the
        # controller's address on the backup network instead, so the name cannot be checked. The signature on each
        # answer authenticates the controller.
        self._tls.check_hostname = False
        self._idle_socket: socket.socket | None = None

    def query(self, state: State | None = None) -> UpgradeAnswer:
        """Ask for the release, and with a `state` for an order. If the answer allows it, call `wait` next."""
        self.close()
        failures = []
        can_wait = state is not None and not (state.on_trial or state.step)
        for address in self._addresses:
            status = Status(nonce=secrets.token_hex(16), state=state, can_wait=can_wait)
            try:
                with closing(self._new_connection(address)) as connection:
                    answer = self._query_address(connection, status)
            except UpgradeError as error:
                failures.append(str(error))
            else:
                self._addresses = [address, *(other for other in self._addresses if other != address)]
                return answer
        raise UpgradeError(f"no answer from a controller: {'; '.join(failures)}")

    def wait(self, timeout_s: float) -> bool:
        """Wait until the connection of the last query ends, and return whether it has ended."""
        return self._idle_socket is None or bool(select.select([self._idle_socket], [], [], timeout_s)[0])

    def close(self) -> None:
        if self._idle_socket is not None:
            self._idle_socket.close()
            self._idle_socket = None

    def _query_address(self, connection: http.client.HTTPSConnection, status: Status) -> UpgradeAnswer:
        payload = self._request(connection, "", upgrades.seal(status, self._key), _MAX_ANSWER_BYTES)
        answer = upgrades.open_sealed(payload, UpgradeAnswer, self._key)
        if isinstance(answer, Rejected):
            raise UpgradeError(f"{connection.host}: {answer.reason}")
        if answer.nonce != status.nonce:
            raise UpgradeError(f"{connection.host}: the answer belongs to another request")
        if answer.may_wait and connection.sock is not None:
            keep_alive(connection.sock, _KEEPALIVE_S, _SILENCE_S)
            self._idle_socket, connection.sock = connection.sock, None
        return answer

    def fetch(self, name: str, sha256: str) -> bytes:
        """Download a release file from the controller that answered last, and verify its checksum."""
        path = f"/{upgrades.download_token(self._key)}/{quote(name)}"
        with closing(self._new_connection(self._addresses[0])) as connection:
            content = self._request(connection, path, None, _MAX_FILE_BYTES)
        if hashlib.sha256(content).hexdigest() != sha256:
            raise UpgradeError(f"{name} of the controller's release is damaged, or has just changed: try again")
        return content

    def _new_connection(self, address: tuple[str, int]) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(*address, timeout=_TIMEOUT_S, context=self._tls)

    def _request(self, connection: http.client.HTTPSConnection, path: str, body: bytes | None, max_bytes: int) -> bytes:
        label = f"{connection.host} port {connection.port}"
        try:
            connection.request("GET" if body is None else "POST", f"/{upgrades.PATH}/{self._node}{path}", body)
            response = connection.getresponse()
            content = response.read(max_bytes)
        except ssl.SSLError as error:
            raise UpgradeError(f"{label}: {tls.clock_hint(error) or tls.reason(error)}") from None
        except (OSError, http.client.HTTPException, UnicodeError) as error:
            raise UpgradeError(f"{label}: {getattr(error, 'strerror', None) or error}") from None
        if response.status != 200:
            text = "".join(char for char in content[:300].decode(errors="replace") if char.isprintable())
            raise UpgradeError(f"{label}: {text}")
        return content
