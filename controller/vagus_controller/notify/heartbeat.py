"""Sends heartbeats to an external monitor, so that the monitor notices when the controller stops.

A heartbeat is an HTTP request to a configured URL. Heartbeats are sent regularly, but only while the controller is
healthy. The controller's periodic tick starts each request, so the heartbeats also stop if the event loop is stuck. A
standby controller sends heartbeats too, because a standby can also fail.
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from time import monotonic
from typing import Final
from urllib.parse import urlsplit

from vagus_controller.config import HeartbeatConfig
from vagus_controller.models.views import HeartbeatView
from vagus_controller.notify.delivery_record import DeliveryRecord
from vagus_controller.notify.failures import network_failure
from vagus_controller.notify.hosts import proxy_hosts
from vagus_controller.notify.resolver import RESOLVER
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.tls import allow_plain_cas

# Request timeout in seconds. vagusctl waits only a limited time for a heartbeat test, and this timeout must be shorter.
TIMEOUT_S: Final = 8.0
# The controller must be healthy for this many seconds before it sends heartbeats. Otherwise a controller that crashes
# or loses its broker every few seconds would look alive.
STEADY_S: Final = 5.0
_RETRY_S: Final = 15.0
# The monitors Healthchecks and Uptime Kuma can reject a heartbeat and still answer with status 200. This pattern finds
# the rejection in the response body.
_REFUSAL: Final = re.compile(rb'OK \(not found\)|\{\s*"ok"\s*:\s*false')


class HeartbeatSender:
    """Sends heartbeats from the event loop. `clock` returns Unix time and is used only for display."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._settings: HeartbeatConfig | None = None
        self.record = DeliveryRecord()
        self._working_since: float | None = None
        self._started_at = -math.inf
        self._request: asyncio.Task[None] | None = None

    def reconfigure(self, settings: HeartbeatConfig | None) -> None:
        if settings == self._settings:
            return
        self.cancel()
        self._settings, self._started_at = settings, -math.inf
        self.record = DeliveryRecord() if settings is None else self.record.for_url(settings.url or settings.url_file)
        if settings is not None:
            threading.Thread(target=_look_up_early, args=(settings,), name="heartbeat", daemon=True).start()

    def restore(self, record: DeliveryRecord) -> None:
        """Continue from the results of an earlier run."""
        settings = self._settings
        self.record = record if settings is None else record.for_url(settings.url or settings.url_file)

    def cancel(self) -> None:
        if self._request is not None:
            self._request.cancel()
            self._request = None

    @property
    def view(self) -> HeartbeatView:
        if self._settings is None:
            return HeartbeatView()
        record, is_withheld = self.record, self._working_since is None
        return HeartbeatView(
            state="withheld" if is_withheld else "fails" if record.failure else "works" if record.sent else "idle",
            interval_s=self._settings.interval_s,
            last_sent_at=record.sent_at,
            last_failed_at=record.failed_at,
            failure=record.failure,
        )

    @property
    def notes(self) -> list[str]:
        failure = self.view.failure
        return [f"heartbeat is failing: {failure}"] if failure else []

    def tick(self, now: float, *, working: bool) -> None:
        if not working:
            self._working_since = None
        elif self._working_since is None:
            self._working_since = now
        elif self._settings is not None and now - self._working_since >= STEADY_S:
            wait_s = min(self._settings.interval_s, _RETRY_S if self.record.failure else math.inf)
            if now - self._started_at >= wait_s:
                self._start(self._settings, now)

    async def test(self) -> None:
        """Send a heartbeat now, if heartbeats are enabled and the controller is healthy. `view` shows the result."""
        if self._settings is not None and self._working_since is not None:
            await asyncio.wait([self._start(self._settings, monotonic())])

    def _start(self, settings: HeartbeatConfig, now: float) -> asyncio.Task[None]:
        if self._request is None or self._request.done():
            self._started_at = now
            self._request = asyncio.create_task(self._send(settings))
        return self._request

    async def _send(self, settings: HeartbeatConfig) -> None:
        hosts: set[str] = set()
        try:
            # Read the URL file and the CA certificates outside the timeout. If the disk hangs, this attempt keeps
            # waiting and no new attempt starts. With a timeout, each new attempt would leave one more thread blocked on
            # the disk.
            url, tls = await threads.run("heartbeat", lambda: (heartbeat_url(settings), _load_http_client()))
            hosts = _hosts(url)
            RESOLVER.watch(hosts)
            async with asyncio.timeout(TIMEOUT_S):
                failure = await _ping(url, tls)
        except ConfigError as error:
            failure = f"heartbeat.url_file: {error}"
        except Exception as error:
            failure = network_failure(error, TIMEOUT_S, hosts) or f"the request failed ({type(error).__name__})"
        self.record = self.record.after(failure, self._clock())


def heartbeat_url(settings: HeartbeatConfig) -> str:
    """Return the validated heartbeat URL. Raises `ConfigError`, whose message never includes the URL."""
    url = settings.url.strip() or read_line(Path(settings.url_file), secret=True)
    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        valid = False
    if not valid or not url.isprintable() or " " in url:
        raise ConfigError(["must be a single http or https URL, such as https://hc-ping.com/UUID"])
    return url


def _hosts(url: str) -> set[str]:
    return {urlsplit(url).hostname or "", *proxy_hosts()}


def _look_up_early(settings: HeartbeatConfig) -> None:
    """Look up the monitor's address, in case DNS fails before the first heartbeat. That heartbeat reports any error."""
    with suppress(ConfigError):
        RESOLVER.watch(_hosts(heartbeat_url(settings)))


@cache
def _load_http_client() -> ssl.SSLContext:
    """Import the HTTP client and load the system's CA certificates. Both are slow, so call this in a thread."""
    import httpx2

    # httpx2 and httpcore2 log request URLs, and the heartbeat URL is a secret.
    for name in ("httpx2", "httpcore2"):
        logging.getLogger(name).setLevel(logging.WARNING)
    tls = allow_plain_cas(ssl.create_default_context())
    httpx2.AsyncHTTPTransport(verify=tls)
    return tls


async def _ping(url: str, tls: ssl.SSLContext) -> str:
    """Send one heartbeat. Return why it was rejected, or "" if it was accepted."""
    import httpx2

    headers = {"User-Agent": "vagus", "Accept-Encoding": "identity"}
    async with (
        httpx2.AsyncClient(verify=tls, timeout=None, headers=headers) as client,
        client.stream("GET", url) as response,
    ):
        if response.is_redirect:
            # Do not follow redirects: a redirect to a sign-in page would end in a misleading 200.
            return f"HTTP {response.status_code}, a redirect: use the final URL"
        if not response.is_success:
            return f"HTTP {response.status_code}: check the URL, and that the monitor is active"
        refused = _REFUSAL.match(await anext(response.aiter_raw(), b""))
        return "the service does not know this monitor: check the URL" if refused else ""
