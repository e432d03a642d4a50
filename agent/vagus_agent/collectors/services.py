"""Runs the service checks from agent.toml, which test whether a service answers on its port.

A working link does not prove that the service behind the link works. A check opens a TCP connection, or sends an
HTTP(S) request and compares the status code. The check connects from this node's service address, so it takes the same
path as real traffic.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.collectors import http
from vagus_agent.collectors.service_request import CheckFailed, CheckRun, tls_context
from vagus_agent.config import Address
from vagus_protocol.messages import CheckFailure, Service
from vagus_runtime import names

# Every check has started within this many seconds, so that the controller can tell when one has been removed.
_MAX_STAGGER_S: Final = 60.0
_MAX_SHOWN_LENGTH: Final = 300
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
            excused = {check.name for check in checks if _FileTarget(check).port in closed_ports}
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
                    group.create_task(
                        self._repeat(check, min(check.interval_s, _MAX_STAGGER_S) * index / len(self._checks))
                    )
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


async def run_check(check: config.CheckConfig, source: Sequence[Address]) -> Service:
    """Run one check from the address in `source` that matches the target's IP version.

    This never raises and returns within the check's timeout.
    """
    target = _FileTarget(check)
    run = CheckRun(str(target), Service(name=check.name, peer=check.peer, ok=False, target=target.shown))
    return await run.finish(_measure_latency(target, source, check, run), check.timeout_s)


class _FileTarget:
    """The destination of a check. It is formatted as "HOST:PORT" in error messages."""

    def __init__(self, check: config.CheckConfig) -> None:
        url = urlsplit(check.http or f"tcp://{check.tcp}")
        self.tls = url.scheme == "https"
        self.host = url.hostname or ""
        self.port = url.port or (443 if self.tls else 80)
        self.netloc = url.netloc.rpartition("@")[2]
        self.path = f"{url.path or '/'}{'?' if url.query else ''}{url.query}"
        # A node without checks saves the memory of this module.
        from vagus_protocol.checks import without_secrets

        self.shown = without_secrets(check.http or check.tcp)[:_MAX_SHOWN_LENGTH]

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


async def _measure_latency(
    target: _FileTarget, source: Sequence[Address], check: config.CheckConfig, run: CheckRun
) -> float:
    """Run the check and return the seconds until the connection was established or the HTTP status arrived."""
    clock = asyncio.get_running_loop().time
    # Give the DNS lookup only half the timeout, so that a slow lookup is reported as the cause.
    resolved = await names.resolve(target.host, check.timeout_s / 2)
    address, local = _choose_addresses([ip_address(text) for text in resolved], source, target)
    context = tls_context(check.ca_file) if target.tls else None
    started = clock()
    reader, writer = await run.connect(address, target.port, target.host, context, local)
    with http.aborting(writer):
        if check.http:
            status, _ = await run.get(reader, writer, target.netloc, target.path)
            if status != check.status:
                raise CheckFailed(CheckFailure.STATUS, f"{target} returned {status}, expected {check.status}")
        return clock() - started


def _choose_addresses(
    targets: Sequence[Address], source: Sequence[Address], target: _FileTarget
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
    raise CheckFailed(
        CheckFailure.OTHER, f"{target}: this node has no IPv{targets[0].version} service address to connect from"
    )
