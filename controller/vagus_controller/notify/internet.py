"""Checks whether the controller's own machine reaches the servers of the owner's channels and heartbeat.

The check opens a TCP connection to each, and sends nothing. If none answers, it also looks up one of their names. It
contacts no other server, so there is no result without a channel on the internet. `core/fleet/line.py` decides what a
result says about the line.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from time import monotonic
from typing import Final

from vagus_controller.core.fleet.line import LineTest, is_local
from vagus_runtime import threads

# HTTPS, and the two ports on which mail servers accept messages.
_PORTS: Final = (443, 587, 465)
_TIMEOUT_S: Final = 3.0
_REPEAT_S: Final = 5.0
# Seconds between attempts to find a server that answers, until there is one.
_SEARCH_S: Final = 600.0
_MAX_HOSTS: Final = 4

Hosts = Mapping[str, Sequence[str]]


def on_the_internet(hosts: Hosts) -> Hosts:
    """Leave out the hosts that have an address on this machine, a LAN or the tailnet."""
    return {host: addresses for host, addresses in hosts.items() if addresses and not any(map(is_local, addresses))}


class InternetCheck:
    """`hosts()` maps each server to its addresses. `resolves(name, timeout_s)` looks up a name, and may block."""

    def __init__(
        self,
        hosts: Callable[[], Hosts],
        resolves: Callable[[str, float], bool],
        report: Callable[[LineTest], None],
        ports: Sequence[int] = _PORTS,
    ) -> None:
        self._hosts = hosts
        self._resolves = resolves
        self._report = report
        self._ports = ports
        # The port on which each server has answered. A server that has never answered proves nothing by its silence.
        self._answered: dict[str, int] = {}
        self._checked_at = self._next_search_at = -math.inf
        self._task: asyncio.Future[None] | None = None

    def tick(self, now: float, *, is_wanted: bool) -> None:
        if now - self._checked_at < _REPEAT_S or (self._task is not None and not self._task.done()):
            return
        if is_wanted or self._lacks_server(now):
            self._checked_at, self._task = now, asyncio.ensure_future(self.check())

    def _lacks_server(self, now: float) -> bool:
        if now < self._next_search_at:
            return False
        hosts = self._hosts()
        lacks_server = bool(hosts) and self._answered.keys().isdisjoint(hosts)
        self._next_search_at = now + (_SEARCH_S if lacks_server else _REPEAT_S)
        return lacks_server

    async def check(self) -> None:
        hosts, started = self._hosts(), monotonic()
        known = [(host, port) for host, port in self._answered.items() if host in hosts]
        targets = known or [(host, port) for host in sorted(hosts)[:_MAX_HOSTS] for port in self._ports]
        results = await asyncio.gather(*(_accepts(hosts[host], port) for host, port in targets))
        answered = {host: port for (host, port), accepts in zip(targets, results, strict=True) if accepts}
        self._answered |= answered
        if answered:
            self._report(LineTest(True, started, _count_machines(hosts[host] for host in answered)))
        elif known:
            # An address needs no lookup, so only the nodes can then show that DNS fails.
            name = next((host for host, _ in known if host not in hosts[host]), "")
            resolves = not name or await threads.run("vagus-line", lambda: self._resolves(name, _TIMEOUT_S))
            self._report(LineTest(False, started, _count_machines(hosts[host] for host, _ in known), resolves))


def _count_machines(servers: Iterable[Sequence[str]]) -> int:
    """Count the servers that share no address with an earlier one. ntfy and a heartbeat may run on one VPS."""
    seen: set[str] = set()
    count = 0
    for addresses in servers:
        count += seen.isdisjoint(addresses)
        seen.update(addresses)
    return count


async def _accepts(addresses: Sequence[str], port: int) -> bool:
    """Try one IPv4 and one IPv6 address."""
    by_family = {":" in address: address for address in reversed(addresses)}
    return any(await asyncio.gather(*(_connects(address, port) for address in by_family.values())))


async def _connects(address: str, port: int) -> bool:
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            _, writer = await asyncio.open_connection(address, port)
    except OSError:
        return False
    # A server on this machine answers without any network.
    is_remote = bool(writer.get_extra_info("sockname")[0] != address)
    writer.close()
    return is_remote
