"""The HTTP client for the controller's API. It turns every failure into a short message that says what to do."""

from __future__ import annotations

import getpass
import os
import socket
import ssl
import time
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, TypeVar

import httpx
import msgspec

from vagus_protocol.json_text import from_json
from vagus_runtime import tls

# Request timeout in seconds, generous enough for a controller on a node with a load average of 25.
_TIMEOUT_S: Final = 10.0
# Time limit for a whole response. Without it, a response that trickles in would never time out.
_PATIENCE_S: Final = 60.0
# Read timeout for the event stream, on which the controller sends something every 3 s.
_SILENCE_S: Final = 10.0

# The start of the error detail when a 404 means that the URL path itself is unknown.
_NOT_SERVED: Final = "nothing is served here"

_NOT_OURS: Final = "is this a vagus controller, or is a proxy or sign-in page in the way?"
# Status codes that come from a proxy, unless the body is the controller's own JSON error (it also sends 503).
_FROM_PROXIES: Final = (502, 503, 504)

FAILED: Final = 1
UNREACHABLE: Final = 3
NOT_ALLOWED: Final = 4

T = TypeVar("T")


class CtlError(Exception):
    """An error whose message is shown to the user unchanged. `code` is the exit code."""

    def __init__(self, words: str, code: int = FAILED) -> None:
        super().__init__(words)
        self.code = code


class Message(NamedTuple):
    """One server-sent event."""

    topic: str
    data: str
    id: str


class _Problem(msgspec.Struct):
    detail: str


class Client:
    def __init__(self, url: str, token: str, timeout_s: float = _TIMEOUT_S) -> None:
        self._url = url
        if not token or not token.isascii() or not token.isprintable() or " " in token:
            raise CtlError("the token contains spaces or non-ASCII characters: is it the right file?", NOT_ALLOWED)
        try:
            self._http = httpx.Client(
                base_url=url,
                headers={"Authorization": f"Bearer {token}", "X-Vagus-Who": _who()},
                timeout=timeout_s,
                # Ignore proxy settings in the environment, because the controller is on the local network.
                trust_env=False,
                # Skip loading CA certificates for plain HTTP, which takes a tenth of a command's run time. This is safe
                # because redirects are not followed.
                verify=not url.startswith("http://"),
            )
        except httpx.InvalidURL as error:
            raise CtlError(f"{url}: {error}; --url should look like http://127.0.0.1:8118", 2) from None

    def ask(self, method: str, path: str, body: dict[str, Any] | None = None, **params: Any) -> bytes:
        """Send a request and return the response body, which is JSON or empty. Raise `CtlError` on failure."""
        query = {key: value for key, value in params.items() if value is not None}
        until = time.monotonic() + _PATIENCE_S
        content = bytearray()
        try:
            with self._http.stream(method, f"/api/v1{path}", json=body, params=query) as answer:
                for part in answer.iter_bytes():
                    content += part
                    if time.monotonic() > until:
                        raise httpx.ReadTimeout("")
        except httpx.HTTPError as error:
            raise self._unreachable(error) from None
        except (httpx.InvalidURL, ValueError) as error:
            raise CtlError(f"{self._url}: {error}; --url should look like http://127.0.0.1:8118", 2) from None
        self._check(answer, bytes(content))
        if content and not _is_json(content):
            raise CtlError(f"{self._url} returned {_kind(answer)} instead of JSON: {_NOT_OURS}")
        return bytes(content)

    def stream(self, last_id: str) -> Iterator[Message]:
        """Yield server-sent events until the connection ends. Raise `CtlError` on failure."""
        headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": last_id} if last_id else {})
        timeout = httpx.Timeout(_TIMEOUT_S, read=_SILENCE_S)
        try:
            with self._http.stream("GET", "/api/v1/stream", headers=headers, timeout=timeout) as answer:
                self._check(answer, b"" if answer.is_success else answer.read())
                if _kind(answer) != "text/event-stream":
                    raise CtlError(f"{self._url} returned {_kind(answer)} instead of an event stream: {_NOT_OURS}")
                yield from _messages(answer.iter_lines())
        except httpx.HTTPError as error:
            raise self._unreachable(error) from None

    def _unreachable(self, error: httpx.HTTPError) -> CtlError:
        if isinstance(error, httpx.UnsupportedProtocol):
            return CtlError(f"{self._url} is not a valid URL; --url should look like http://127.0.0.1:8118", 2)
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, ssl.SSLError):
            cause = cause.__cause__ or cause.__context__
        if cause is not None and (trouble := tls.clock_trouble(cause)):
            return CtlError(f"the controller at {self._url} cannot be reached: {trouble}", UNREACHABLE)
        if isinstance(error, httpx.TimeoutException):
            words = "did not respond in time"
        elif isinstance(error, httpx.RemoteProtocolError | httpx.ReadError | httpx.DecodingError):
            words = f"closed the connection during the response ({str(error) or type(error).__name__})"
        else:
            words = f"cannot be reached ({str(error) or type(error).__name__})"
        return CtlError(
            f"the controller at {self._url} {words}. Is it running (systemctl status vagus-controller)? To use "
            "another address, set --url or VAGUS_URL",
            UNREACHABLE,
        )

    def _check(self, answer: httpx.Response, content: bytes) -> None:
        if answer.status_code == 401:
            raise CtlError(
                "the token is invalid or has expired. Use an API token (create one on the page under Account) or the "
                "token in the controller's http.token_file, and pass it with --token-file or VAGUS_TOKEN",
                NOT_ALLOWED,
            )
        if answer.is_success:
            return
        if answer.is_redirect:
            place = answer.headers.get("location", "nowhere")
            raise CtlError(f"{self._url} redirects to {place}: pass the controller's own address with --url")
        try:
            words = from_json(content, _Problem).detail
        except msgspec.MsgspecError:
            status = f"{answer.status_code} {answer.reason_phrase}".strip()
            if answer.status_code in _FROM_PROXIES:
                words = f"a proxy at {self._url} returned {status}: the controller behind it is down or not responding"
                raise CtlError(words, UNREACHABLE) from None
            words = f"{self._url} returned {status}: {_NOT_OURS}"
        if answer.status_code == 404 and words.startswith(_NOT_SERVED):
            words = (
                f"the controller at {self._url} has no route {answer.url.path}: is it older than this vagusctl "
                "(vagusctl status shows its version)? Otherwise check the name"
            )
        raise CtlError(words, NOT_ALLOWED if answer.status_code == 403 else FAILED)


def _is_json(content: bytes | bytearray) -> bool:
    try:
        from_json(content, msgspec.Raw)
    except msgspec.MsgspecError:
        return False
    return True


def _kind(answer: httpx.Response) -> str:
    kind: str = answer.headers.get("content-type", "unknown content")
    return kind.partition(";")[0]


def decode(data: bytes | str, kind: type[T]) -> T:
    """Decode a JSON response as `kind`. Raise `CtlError` if it does not match."""
    try:
        return from_json(data, kind)
    except msgspec.MsgspecError as error:
        raise CtlError(f"unexpected response ({error}): is this a vagus controller of the same version?") from None


def _messages(lines: Iterator[str]) -> Iterator[Message]:
    topic, last_id = "message", ""
    data: list[str] = []
    for line in lines:
        field, _, value = line.partition(":")
        value = value.removeprefix(" ")
        if line == "":
            if data:
                yield Message(topic, "\n".join(data), last_id)
            topic, data = "message", []
        elif field == "event":
            topic = value
        elif field == "data":
            data.append(value)
        elif field == "id":
            last_id = value


def _who() -> str:
    """Return "user@host", which the controller records in the ledger as the author of a command."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = str(os.getuid())
    return f"{user}@{socket.gethostname()}".encode("ascii", "replace").decode()
