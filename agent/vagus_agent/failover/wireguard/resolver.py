"""Turns the peers' configured endpoints into addresses."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from math import inf
from time import monotonic

from vagus_agent.base.kernel import wireguard
from vagus_protocol.discovery import Endpoint
from vagus_runtime import checks, names

log = logging.getLogger("vagus")

# The interval and timeout, in seconds, for resolving the host name of a peer that does not answer directly.
_RESOLVE_INTERVAL_S, _RESOLVE_TIMEOUT_S = 30.0, 20.0


class EndpointResolver:
    """Validates and resolves the peers' configured endpoints, which are untrusted input from other nodes."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._resolved: dict[str, tuple[Endpoint, ...]] = {}
        self._resolved_at: dict[str, float] = {}

    def get(self, endpoint: str, tasks: asyncio.TaskGroup, *, refresh: bool) -> tuple[Endpoint, ...]:
        """Return the currently known addresses of `endpoint`. A host name is resolved in the background.

        Raises ValueError with a readable message if the endpoint is malformed.
        """
        checks.check_host_port(endpoint, "", _raise_invalid)
        with suppress(ValueError):
            return (wireguard.parse_endpoint(endpoint),)
        if endpoint not in self._resolved_at or (
            refresh and monotonic() - self._resolved_at[endpoint] >= _RESOLVE_INTERVAL_S
        ):
            self._resolved_at[endpoint] = monotonic()
            tasks.create_task(self._resolve(endpoint))
        return self._resolved.get(endpoint, ())

    async def _resolve(self, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        try:
            addresses = map(ip_address, await names.resolve(host, _RESOLVE_TIMEOUT_S))
        except OSError as error:
            if self._resolved.get(endpoint) != ():
                log.warning("cannot resolve the WireGuard endpoint %s: %s", endpoint, error.strerror)
            # The lookup failed. Allow another lookup at once, because at boot DNS may start working within seconds.
            self._resolved[endpoint], self._resolved_at[endpoint] = (), -inf
            return
        # Keep the resolver's first address of each IP version. IPv4 comes first, because firewalls are more often open
        # for it.
        best = {address.version: Endpoint(address, int(port)) for address in reversed([*addresses])}
        self._resolved[endpoint] = tuple(best[version] for version in sorted(best))
        self._on_change()


def _raise_invalid(_key: str, reason: str) -> None:
    raise ValueError(reason)
