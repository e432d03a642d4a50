"""Requests a URL at intervals while the controller works, so that a service elsewhere reports when it stops.

The controller's tick starts each request, so a stuck loop sends none. A standby sends too: it can die as well.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import re
import socket
import ssl
from collections.abc import Callable
from functools import cache
from pathlib import Path
from time import monotonic
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from vagus_controller.config import Heartbeat
from vagus_controller.views import HeartbeatView
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError, read_line

# Less than vagusctl waits for the result of a test.
TIMEOUT_S: Final = 8.0
# A controller that crashes or loses its broker every few seconds must not look alive.
STEADY_S: Final = 5.0
_RETRY_S: Final = 15.0
# Healthchecks and Uptime Kuma can refuse a heartbeat with status 200.
_REFUSAL: Final = re.compile(rb'OK \(not found\)|\{\s*"ok"\s*:\s*false')


class HeartbeatSender:
    """Runs in the event loop. `clock`: epoch seconds, for display."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._settings: Heartbeat | None = None
        self._result = HeartbeatView()
        self._working_since: float | None = None
        self._started_at = -math.inf
        self._request: asyncio.Task[None] | None = None

    def reconfigure(self, settings: Heartbeat | None) -> None:
        if settings == self._settings:
            return
        self.cancel()
        self._settings, self._started_at = settings, -math.inf
        self._result = HeartbeatView(state="idle", interval_s=settings.interval_s) if settings else HeartbeatView()

    def cancel(self) -> None:
        if self._request is not None:
            self._request.cancel()
            self._request = None

    @property
    def view(self) -> HeartbeatView:
        withheld = self._settings is not None and self._working_since is None
        return replace(self._result, state="withheld") if withheld else self._result

    @property
    def notes(self) -> list[str]:
        return [f"heartbeat is failing: {self._result.failure}"] if self._result.failure else []

    def tick(self, now: float, *, working: bool) -> None:
        if not working:
            self._working_since = None
        elif self._working_since is None:
            self._working_since = now
        elif self._settings is not None and now - self._working_since >= STEADY_S:
            wait_s = min(self._settings.interval_s, _RETRY_S if self._result.failure else math.inf)
            if now - self._started_at >= wait_s:
                self._start(self._settings, now)

    async def test(self) -> None:
        """Sends one now, unless heartbeats are off or withheld; `view` has the result."""
        if self._settings is not None and self._working_since is not None:
            await asyncio.wait([self._start(self._settings, monotonic())])

    def _start(self, settings: Heartbeat, now: float) -> asyncio.Task[None]:
        if self._request is None or self._request.done():
            self._started_at = now
            self._request = asyncio.create_task(self._send(settings))
        return self._request

    async def _send(self, settings: Heartbeat) -> None:
        try:
            # Outside the timeout: a disk that hangs holds one thread, not one for each attempt.
            url, tls = await threads.run("heartbeat", lambda: (heartbeat_url(settings), _prepare()))
            async with asyncio.timeout(TIMEOUT_S):
                failure = await _get(url, tls)
        except Exception as error:
            failure = _describe(error)
        if failure:
            self._result = replace(self._result, state="fails", failure=failure, last_failed_at=self._clock())
        else:
            self._result = replace(self._result, state="works", failure="", last_sent_at=self._clock())


def heartbeat_url(settings: Heartbeat) -> str:
    """Raises ConfigError, which never quotes the URL."""
    url = settings.url.strip() or read_line(Path(settings.url_file), secret=True)
    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        valid = False
    if not valid or not url.isprintable() or " " in url:
        raise ConfigError(["must be a single http or https URL, such as https://hc-ping.com/UUID"])
    return url


@cache
def _prepare() -> ssl.SSLContext:
    """Loads what would stall the event loop: the HTTP client and the system's certificate authorities."""
    import httpx

    # They log URLs.
    for name in ("httpx", "httpcore"):
        logging.getLogger(name).setLevel(logging.WARNING)
    tls = ssl.create_default_context()
    httpx.AsyncHTTPTransport(verify=tls)
    return tls


async def _get(url: str, tls: ssl.SSLContext) -> str:
    """Why the heartbeat was not accepted; "" when it was."""
    import httpx

    headers = {"User-Agent": "vagus", "Accept-Encoding": "identity"}
    async with (
        httpx.AsyncClient(verify=tls, timeout=None, headers=headers) as client,
        client.stream("GET", url) as reply,
    ):
        if reply.is_redirect:
            # Not followed: a sign-in page would answer 200.
            return f"HTTP {reply.status_code}, a redirect: use the final URL"
        if not reply.is_success:
            return f"HTTP {reply.status_code}: check the URL, and that the monitor is active"
        refused = _REFUSAL.match(await anext(reply.aiter_raw(), b""))
        return "the service does not know this monitor: check the URL" if refused else ""


def _describe(error: BaseException) -> str:
    """Without the libraries' own texts, which can quote the URL."""
    cause: BaseException | None = error
    while cause is not None:
        match cause:
            case ConfigError():
                return f"heartbeat.url_file: {cause}"
            case TimeoutError():
                return f"no response within {TIMEOUT_S:g} s"
            case ssl.SSLCertVerificationError():
                return "the service's certificate is expired, issued for another name, or not trusted by this machine"
            case ssl.SSLError():
                return "TLS failed: check the URL's scheme and port"
            case socket.gaierror():
                return "the host name does not resolve"
            case OSError(errno=int(number)):
                return os.strerror(number).lower()
        cause = cause.exceptions[0] if isinstance(cause, ExceptionGroup) else cause.__cause__ or cause.__context__
    return f"the request failed ({type(error).__name__})"
