"""Runs service checks, which test whether a service answers on its port.

A working link does not prove that the service behind the link works. A check opens a TCP connection, or sends an
HTTP(S) request and compares the status code. The check connects from this node's service address, so it takes the same
path as real traffic.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import socket
import ssl
from collections.abc import Callable, Collection, Sequence
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.collectors import http
from vagus_agent.config import Address
from vagus_protocol.messages import Service
from vagus_runtime import names, tls
from vagus_runtime.text import UnusableFile

_REASON_LENGTH: Final = 300
# After traffic moves to another path, the checks run at once to verify the move. This is their timeout in seconds. The
# controller waits 5 s for the result, so the timeout must be shorter.
_VERIFY_TIMEOUT_S: Final = 3.0


class ServiceChecks:
    """Runs each check at its own interval. `on_change(name, service)` is called when a check fails or recovers."""

    def __init__(
        self,
        checks: Sequence[config.CheckConfig],
        addresses: Sequence[Address],
        on_change: Callable[[str, Service], None] = lambda _name, _service: None,
    ) -> None:
        self._checks = checks
        self._addresses = addresses
        self._on_change = on_change
        self._latest: dict[str, Service] = {}
        self._reconfigured = asyncio.Event()
        # The running verification task for each peer.
        self._verifying: dict[str, asyncio.Task[None]] = {}

    def latest(self) -> tuple[Service, ...]:
        """Return the latest result of each check that has run, in configuration order."""
        return tuple(self._latest[check.name] for check in self._checks if check.name in self._latest)

    def verify(self, peer: str, on_done: Callable[[tuple[str, ...]], None], closed_ports: Collection[int] = ()) -> None:
        """Run all checks of `peer` immediately.

        `on_done` receives the names of the checks that passed last time and fail now. `on_done` is not called if the
        peer has no checks, or if `verify` is called again for the same peer before the checks finish.

        A check of one of the `closed_ports` never counts as failed, because the tailnet's rules close them on purpose.
        """
        if (running := self._verifying.pop(peer, None)) is not None:
            running.cancel()
        checks = [check for check in self._checks if check.peer == peer]
        if checks:
            excused = {check.name for check in checks if _CheckTarget(check).port in closed_ports}
            self._verifying[peer] = asyncio.get_running_loop().create_task(self._verify(checks, excused, on_done))

    async def _verify(
        self, checks: Sequence[config.CheckConfig], excused: set[str], on_done: Callable[[tuple[str, ...]], None]
    ) -> None:
        passed_before = {service.name for service in self.latest() if service.ok} - excused
        capped = [replace(check, timeout_s=min(check.timeout_s, _VERIFY_TIMEOUT_S)) for check in checks]
        services = await asyncio.gather(*(run_check(check, self._addresses) for check in capped))
        for service in services:
            self._record(service)
        on_done(tuple(service.name for service in services if not service.ok and service.name in passed_before))

    def reconfigure(self, checks: Sequence[config.CheckConfig]) -> None:
        """Replace the list of checks. Unchanged checks keep their latest result."""
        if checks == self._checks:
            return
        unchanged = {check.name for check in checks if check in self._checks}
        self._latest = {name: service for name, service in self._latest.items() if name in unchanged}
        self._checks = checks
        self._reconfigured.set()

    async def run(self) -> None:
        """Run the checks until cancelled, even if none are configured."""
        while True:
            self._reconfigured.clear()
            async with asyncio.TaskGroup() as group:
                # Stagger the checks over the interval, so that they do not all start at once.
                tasks = [
                    group.create_task(self._repeat(check, check.interval_s * index / len(self._checks)))
                    for index, check in enumerate(self._checks)
                ]
                await self._reconfigured.wait()
                for task in tasks:
                    task.cancel()

    async def _repeat(self, check: config.CheckConfig, delay_s: float) -> None:
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(delay_s)
        while True:
            started = clock()
            self._record(await run_check(check, self._addresses))
            await asyncio.sleep(max(0.0, check.interval_s - (clock() - started)))

    def _record(self, service: Service) -> None:
        before = self._latest.get(service.name)
        self._latest[service.name] = service
        if service.ok != (before is None or before.ok):
            self._on_change(service.name, service)


class _CheckFailed(Exception):
    """A service check failed. The message gives the reason."""


async def run_check(check: config.CheckConfig, source: Sequence[Address]) -> Service:
    """Run one check from the address in `source` that matches the target's IP version.

    This never raises and returns within the check's timeout.
    """
    target = _CheckTarget(check)
    try:
        async with asyncio.timeout(check.timeout_s):
            latency_s = await _measure_latency(target, source, check)
    except (_CheckFailed, http.HttpError) as error:
        reason = str(error) if isinstance(error, _CheckFailed) else f"{target} {error}"
    except TimeoutError:
        reason = f"no answer from {target} in {check.timeout_s:g} s"
    except (OSError, ValueError) as error:
        reason = _describe_error(error, target)
    else:
        return Service(name=check.name, peer=check.peer, ok=True, latency_s=latency_s)
    return Service(name=check.name, peer=check.peer, ok=False, reason=reason[:_REASON_LENGTH])


class _CheckTarget:
    """The destination of a check. It is formatted as "HOST:PORT" in error messages."""

    def __init__(self, check: config.CheckConfig) -> None:
        url = urlsplit(check.http or f"tcp://{check.tcp}")
        self.tls = url.scheme == "https"
        self.host = url.hostname or ""
        self.port = url.port or (443 if self.tls else 80)
        self.netloc = url.netloc.rpartition("@")[2]
        self.path = f"{url.path or '/'}{'?' if url.query else ''}{url.query}"

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


async def _measure_latency(target: _CheckTarget, source: Sequence[Address], check: config.CheckConfig) -> float:
    """Run the check and return the seconds until the connection was established or the HTTP status arrived."""
    clock = asyncio.get_running_loop().time
    # Give the DNS lookup only half the timeout, so that a slow lookup is reported as the cause.
    resolved = await names.resolve(target.host, check.timeout_s / 2)
    address, local = _choose_addresses([ip_address(text) for text in resolved], source, target)
    context = _tls_context(check.ca_file) if target.tls else None
    started = clock()
    reader, writer = await asyncio.open_connection(
        str(address),
        target.port,
        local_addr=(str(local), 0) if local is not None else None,
        ssl=context,
        server_hostname=target.host if context is not None else None,
    )
    latency_s = clock() - started
    with http.aborting(writer):
        if check.http:
            status, _ = await http.get(reader, writer, target.netloc, target.path)
            latency_s = clock() - started
            if status != check.status:
                raise _CheckFailed(f"{target} returned {status}, expected {check.status}")
    return latency_s


def _choose_addresses(
    targets: Sequence[Address], source: Sequence[Address], target: _CheckTarget
) -> tuple[Address, Address | None]:
    """Return the first usable target address and the local address to connect from (None lets the kernel choose).

    A loopback target is on this node, so it needs no particular source address.
    """
    for address in targets:
        own = next((own for own in source if own.version == address.version), None)
        if own is not None and own.is_loopback == address.is_loopback:
            return address, own
        if address.is_loopback or not source:
            return address, None
    raise _CheckFailed(f"{target}: this node has no IPv{targets[0].version} service address to connect from")


@functools.cache
def _tls_context(ca_file: str) -> ssl.SSLContext:
    """Return a TLS context. It is cached, because loading the system's CA certificates takes about 10 ms."""
    try:
        return tls.context(ca_file)
    except UnusableFile as error:
        raise _CheckFailed(f"ca_file: {error}") from None


def _describe_error(error: OSError | ValueError, target: _CheckTarget) -> str:
    if isinstance(error, ConnectionRefusedError):
        return f"{target} refused the connection"
    if isinstance(error, ConnectionError):
        return f"{target} reset the connection"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{target}: its certificate is not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"{target} does not speak TLS as expected: {error.reason}"
    if isinstance(error, socket.gaierror):
        return f"{target}: no address found for this name: {error.strerror}"
    if isinstance(error, OSError) and error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH):
        return f"no route to {target}"
    if isinstance(error, OSError) and error.errno == errno.EADDRNOTAVAIL:
        return f"{target}: this node's service address is not on any interface ({error.strerror})"
    return f"{target}: {error}"
