"""Fetches releases and upgrade orders from the controller. Only answers signed with the node's key are trusted."""

from __future__ import annotations

import hashlib
import http.client
import secrets
import ssl
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlsplit

from vagus_agent.settings.loader import load, load_keys
from vagus_agent.upgrade import UpgradeError
from vagus_agent.uplink.membership import with_roster
from vagus_protocol import upgrades
from vagus_protocol.codec import Rejected
from vagus_protocol.upgrades import DEFAULT_PORT, State, Status, UpgradeAnswer
from vagus_runtime import tls
from vagus_runtime.text import UnusableFile

_TIMEOUT_S: Final = 20.0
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
    broker. Raises ConfigError and UpgradeError.
    """

    def __init__(self, settings: Path, controller: str = "") -> None:
        config = load(settings)
        self._node, self._key = config.node, load_keys(config).node
        brokers = [(broker.host, DEFAULT_PORT) for broker in with_roster(config).mqtt.brokers]
        self._addresses = [parse_address(controller)] if controller else list(dict.fromkeys(brokers))
        try:
            self._tls = tls.context(config.mqtt.ca_file)
        except UnusableFile as error:
            raise UpgradeError(f"mqtt.ca_file: {error}") from None
        # The controller's certificate contains only the controller's public name. A node may connect to the
        # controller's address on the backup network instead, so the name cannot be checked. The signature on each
        # answer authenticates the controller.
        self._tls.check_hostname = False

    def query(self, state: State | None = None) -> UpgradeAnswer:
        failures = []
        for address in self._addresses:
            try:
                answer = self._query_address(address, Status(nonce=secrets.token_hex(16), state=state))
            except UpgradeError as error:
                failures.append(str(error))
            else:
                self._addresses = [address, *(other for other in self._addresses if other != address)]
                return answer
        raise UpgradeError(f"no answer from a controller: {'; '.join(failures)}")

    def _query_address(self, address: tuple[str, int], status: Status) -> UpgradeAnswer:
        payload = self._request(address, "", upgrades.seal(status, self._key), _MAX_ANSWER_BYTES)
        answer = upgrades.open_sealed(payload, UpgradeAnswer, self._key)
        if isinstance(answer, Rejected):
            raise UpgradeError(f"{address[0]}: {answer.reason}")
        if answer.nonce != status.nonce:
            raise UpgradeError(f"{address[0]}: the answer belongs to another request")
        return answer

    def fetch(self, name: str, sha256: str) -> bytes:
        """Download a release file from the controller that answered last, and verify its checksum."""
        path = f"/{upgrades.download_token(self._key)}/{quote(name)}"
        content = self._request(self._addresses[0], path, None, _MAX_FILE_BYTES)
        if hashlib.sha256(content).hexdigest() != sha256:
            raise UpgradeError(f"{name} of the controller's release is damaged, or has just changed: try again")
        return content

    def _request(self, address: tuple[str, int], path: str, body: bytes | None, max_bytes: int) -> bytes:
        label = f"{address[0]} port {address[1]}"
        connection = http.client.HTTPSConnection(*address, timeout=_TIMEOUT_S, context=self._tls)
        try:
            connection.request("GET" if body is None else "POST", f"/{upgrades.PATH}/{self._node}{path}", body)
            response = connection.getresponse()
            content = response.read(max_bytes)
        except ssl.SSLError as error:
            raise UpgradeError(f"{label}: {tls.clock_hint(error) or tls.reason(error)}") from None
        except (OSError, http.client.HTTPException, UnicodeError) as error:
            raise UpgradeError(f"{label}: {getattr(error, 'strerror', None) or error}") from None
        finally:
            connection.close()
        if response.status == 404:
            raise UpgradeError(f"{label}: this controller is older than 0.3; upgrade it first")
        if response.status != 200:
            text = "".join(char for char in content[:300].decode(errors="replace") if char.isprintable())
            raise UpgradeError(f"{label}: {text}")
        return content
