"""The HTTP client for the controller's API. It turns every failure into a short message that says what to do."""

from __future__ import annotations

# From Python 3.15 on, this import waits until a command needs it, so that `--help` is quicker.
__lazy_modules__ = ["httpx2"]

import getpass
import os
import socket
import ssl
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any, Final, TypeVar

import httpx2
import msgspec

from vagus_protocol.json_text import from_json
from vagus_protocol.path_names import OVERLAY_HEADER, TAILSCALE, name_overlay
from vagus_protocol.tolerance import from_later_json
from vagus_runtime import tls

# Request timeout in seconds. It is generous, because the controller's machine may be heavily overloaded.
_TIMEOUT_S: Final = 10.0
# Time limit in seconds for a whole response. Without this limit, a response that arrives very slowly would never time
# out.
_TOTAL_TIMEOUT_S: Final = 60.0
# Read timeout for the event stream, on which the controller sends something every 3 s.
_STREAM_READ_TIMEOUT_S: Final = 10.0

# The controller answers 404 both for an unknown URL path and for an unknown node or pair. For an unknown URL path, the
# error message starts with this text.
_UNKNOWN_ROUTE_PREFIX: Final = "nothing is served here"

_WRONG_SERVER_HINT: Final = "is this a vagus controller, or is a proxy or sign-in page in the way?"
# These status codes usually come from a proxy in front of the controller. The controller can also send 503, but then
# the body is the controller's own JSON error.
_PROXY_STATUSES: Final = (502, 503, 504)

EXIT_FAILED: Final = 1
EXIT_UNREACHABLE: Final = 3
EXIT_FORBIDDEN: Final = 4

T = TypeVar("T")


class CtlError(Exception):
    """An error whose message is shown to the user unchanged. `code` is the exit code."""

    def __init__(self, message: str, code: int = EXIT_FAILED) -> None:
        super().__init__(message)
        self.code = code


class _ProblemDetail(msgspec.Struct):
    detail: str


class ApiClient:
    def __init__(self, url: str, token: str, timeout_s: float = _TIMEOUT_S) -> None:
        self._url = url
        if not token or not token.isascii() or not token.isprintable() or " " in token:
            raise CtlError("the token contains spaces or non-ASCII characters: is it the right file?", EXIT_FORBIDDEN)
        try:
            self._http = httpx2.Client(
                base_url=url,
                headers={"Authorization": f"Bearer {token}", "X-Vagus-Who": _local_actor()},
                timeout=timeout_s,
                event_hooks={"response": [_adopt_overlay_name]},
                # Ignore proxy settings in the environment, because the controller is on the local network.
                trust_env=False,
                # Do not load the CA certificates for plain HTTP. Loading them takes a tenth of a command's run time.
                # This is safe because the client does not follow redirects.
                verify=not url.startswith("http://"),
            )
        except httpx2.InvalidURL as error:
            raise CtlError(f"{url}: {error}; --url should look like http://127.0.0.1:8118", 2) from None

    def set_timeout(self, timeout_s: float) -> None:
        self._http.timeout = httpx2.Timeout(timeout_s)

    def request(self, method: str, path: str, body: dict[str, Any] | None = None, **params: Any) -> bytes:
        """Send a request and return the response body, which is JSON or empty. Raise `CtlError` on failure."""
        query = {key: value for key, value in params.items() if value is not None}
        deadline = time.monotonic() + max(_TOTAL_TIMEOUT_S, self._http.timeout.read or 0.0)
        content = bytearray()
        try:
            with self._http.stream(method, f"/api/v1{path}", json=body, params=query) as response:
                for chunk in response.iter_bytes():
                    content += chunk
                    if time.monotonic() > deadline:
                        raise httpx2.ReadTimeout("")
        except httpx2.HTTPError as error:
            raise self._connection_error(error) from None
        except UnicodeEncodeError:
            # An argument is not valid text, which `main` reports.
            raise
        except (httpx2.InvalidURL, ValueError) as error:
            raise CtlError(f"{self._url}: {error}; --url should look like http://127.0.0.1:8118", 2) from None
        self._raise_for_status(response, bytes(content))
        if content and not _is_json(content):
            raise CtlError(f"{self._url} returned {_content_type(response)} instead of JSON: {_WRONG_SERVER_HINT}")
        return bytes(content)

    def stream(self, last_id: str) -> Iterator[httpx2.ServerSentEvent]:
        """Yield server-sent events until the connection ends. Raise `CtlError` on failure."""
        headers = {"Last-Event-ID": last_id} if last_id else {}
        timeout = httpx2.Timeout(_TIMEOUT_S, read=_STREAM_READ_TIMEOUT_S)
        try:
            with self._http.sse("/api/v1/stream", headers=headers, timeout=timeout, max_event_size=None) as events:
                response = events.response
                self._raise_for_status(response, b"" if response.is_success else response.read())
                if _content_type(response) != "text/event-stream":
                    raise CtlError(
                        f"{self._url} returned {_content_type(response)} instead of an event stream: "
                        f"{_WRONG_SERVER_HINT}"
                    )
                yield from (event for event in events if event.data)
        except httpx2.HTTPError as error:
            raise self._connection_error(error) from None

    def _connection_error(self, error: httpx2.HTTPError) -> CtlError:
        if isinstance(error, httpx2.UnsupportedProtocol):
            return CtlError(f"{self._url} is not a valid URL; --url should look like http://127.0.0.1:8118", 2)
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, ssl.SSLError):
            cause = cause.__cause__ or cause.__context__
        if cause is not None and (clock_problem := tls.clock_hint(cause)):
            return CtlError(f"the controller at {self._url} cannot be reached: {clock_problem}", EXIT_UNREACHABLE)
        if isinstance(error, httpx2.TimeoutException):
            message = "did not respond in time"
        elif isinstance(error, httpx2.RemoteProtocolError | httpx2.ReadError | httpx2.DecodingError):
            message = f"closed the connection during the response ({str(error) or type(error).__name__})"
        else:
            message = f"cannot be reached ({str(error) or type(error).__name__})"
        return CtlError(
            f"the controller at {self._url} {message}. Is it running (systemctl status vagus-controller)? To use "
            "another address, set --url or VAGUS_URL",
            EXIT_UNREACHABLE,
        )

    def _raise_for_status(self, response: httpx2.Response, content: bytes) -> None:
        if response.status_code == 401:
            raise CtlError(
                "the token is invalid or has expired. Use an API token (create one on the page under Account) or the "
                "token in the controller's http.token_file, and pass it with --token-file or VAGUS_TOKEN",
                EXIT_FORBIDDEN,
            )
        if response.is_success:
            return
        if response.is_redirect:
            location = response.headers.get("location", "nowhere")
            raise CtlError(f"{self._url} redirects to {location}: pass the controller's own address with --url")
        try:
            message = from_json(content, _ProblemDetail).detail
        except msgspec.MsgspecError:
            status = f"{response.status_code} {response.reason_phrase}".strip()
            if response.status_code in _PROXY_STATUSES:
                message = (
                    f"a proxy at {self._url} returned {status}: the controller behind it is down or not responding"
                )
                raise CtlError(message, EXIT_UNREACHABLE) from None
            message = f"{self._url} returned {status}: {_WRONG_SERVER_HINT}"
        if response.status_code == 404 and message.startswith(_UNKNOWN_ROUTE_PREFIX):
            raise CtlError(
                f"the controller at {self._url} has no route {response.url.path}: is it older than this vagusctl "
                "(`sudo vagusctl status` shows its version)? Otherwise check the name"
            )
        raise CtlError(message, EXIT_FORBIDDEN if response.status_code == 403 else EXIT_FAILED)


def _is_json(content: bytes | bytearray) -> bool:
    try:
        from_json(content, msgspec.Raw)
    except msgspec.MsgspecError:
        return False
    return True


def _content_type(response: httpx2.Response) -> str:
    header: str = response.headers.get("content-type", "unknown content")
    return header.partition(";")[0]


def decode(data: bytes | str, kind: type[T]) -> T:
    """Decode a JSON response as `kind`. Raise `CtlError` if it does not match."""
    with suppress(msgspec.MsgspecError):
        return from_json(data, kind)
    try:
        # A fault of an unknown kind is shown like any incident.
        known = from_later_json(data, kind, stand_ins=("unknown", "incident"))
    except msgspec.MsgspecError as error:
        raise CtlError(f"unexpected response ({error}): is this a vagus controller of the same version?") from None
    _warn_of_newer_controller()
    return known


@cache
def _warn_of_newer_controller() -> None:
    sys.stderr.write("vagusctl: the controller is newer than this vagusctl, so some details may be missing\n")


def _adopt_overlay_name(response: httpx2.Response) -> None:
    name_overlay(tailscale=response.headers.get(OVERLAY_HEADER) == TAILSCALE)


def _local_actor() -> str:
    """Return "user@host", which the controller records as the author of a command."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = str(os.getuid())
    return f"{user}@{socket.gethostname()}".encode("ascii", "replace").decode()
