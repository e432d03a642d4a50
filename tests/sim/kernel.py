"""A simulated node's kernel. It extends `FakeKernel`, the tests' model of Linux, with crashes and refused writes.

The agent's real routing code runs on it unchanged. Nothing here blocks, so each call completes immediately.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import cache
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, TypeVar

from contract.kernel_fake import FakeKernel
from vagus_agent.base.kernel.entries import Route, Rule
from vagus_agent.base.kernel.routes import SteeringError
from vagus_agent.config import Config
from vagus_agent.links.routes.lookup import path_of

T = TypeVar("T")


class SimKernel(FakeKernel):
    """A fake kernel with fault injection.

    `before_write` runs before each write and may crash the writing program. While `refuses` is true, every write fails.
    """

    def __init__(self, config: Config, before_write: Callable[[], None]) -> None:
        super().__init__(config.steering)
        self._config = config
        self.families = (4,)
        self._before_write = before_write
        self.refuses = False
        # Routes that the agent has written since the last invariant check.
        self.written: list[Route] = []
        for path in config.paths:
            self.add_link(path.interface)
        for address in config.addresses:
            self.add_address(str(address))

    def _write(self, item: object) -> None:
        if self.refuses:
            raise SteeringError(f"cannot set {item}: Operation not permitted")
        self._before_write()

    async def replace(self, route: Route) -> None:
        self._write(route)
        self.written.append(route)
        await super().replace(route)

    async def remove(self, route: Route) -> None:
        self._write(route)
        await super().remove(route)

    async def add_rule(self, rule: Rule) -> None:
        self._write(rule)
        await super().add_rule(rule)

    async def remove_rule(self, rule: Rule) -> None:
        self._write(rule)
        await super().remove_rule(rule)

    # --- faults ----------------------------------------------------------------------------------------------------

    def reboot(self) -> None:
        """Remove all routes and vagus's rules, as a reboot does."""
        self._entries.clear()
        self._rules = {rule for rule in self._rules if rule.protocol != self._config.steering.protocol}

    def set_interface(self, path: str, present: bool) -> None:
        name = next(candidate.interface for candidate in self._config.paths if candidate.name == path)
        if present and name not in self._links:
            self.add_link(name)
        elif not present and name in self._links:
            self.remove_link(name)

    # --- inspecting routes -------------------------------------------------------------------------------------------

    def path_to(self, peer: str) -> str:
        """Return the path of ordinary traffic to the peer's service address, or "" if no vagus route applies."""
        peer_config = next(candidate for candidate in self._config.peers if candidate.name == peer)
        route = run(self.lookup(str(peer_config.addresses[0]), str(self._config.addresses[0])))
        if route.table != self._config.steering.table:
            return ""
        return path_of(self._config, peer_config, 4, route.device, route.gateway)

    def rejects(self, peer: str) -> bool:
        """Return whether vagus's `unreachable` route keeps traffic to the peer from using other tables."""
        address = next(candidate.addresses[0] for candidate in self._config.peers if candidate.name == peer)
        route = self._best_route(self._config.steering.table, str(address))
        return route is not None and route.kind != "unicast" and bool(self.ours()[1])

    def ours(self) -> tuple[list[Route], list[Rule]]:
        """Return the routes and rules that vagus created, which are recognised by their routing protocol number."""
        protocol = self._config.steering.protocol
        routes = [entry.route for entry in self._entries if entry.protocol == protocol]
        return routes, [rule for rule in self._rules if rule.protocol == protocol]

    def foreign(self) -> tuple[frozenset[Route], frozenset[Rule]]:
        protocol = self._config.steering.protocol
        routes = frozenset(entry.route for entry in self._entries if entry.protocol != protocol)
        return routes, frozenset(rule for rule in self._rules if rule.protocol != protocol)

    def _best_route(self, table: int, address: str) -> Route | None:
        """Return the best route like `FakeKernel._best_route`, but cache the parsed prefixes for speed."""
        best: tuple[int, int, Route] | None = None
        for entry in self._entries:
            if entry.table == table and _covers(entry.route.destination, address):
                candidate = (-_network(entry.route.destination).prefixlen, entry.route.metric, entry.route)
                if best is None or candidate[:2] < best[:2]:
                    best = candidate
        return best[2] if best is not None else None


def run(call: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        call.send(None)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]
    raise AssertionError("the coroutine suspended, but the simulation has no event loop")


@cache
def _network(prefix: str) -> IPv4Network | IPv6Network:
    return ip_network(prefix)


@cache
def _covers(prefix: str, address: str) -> bool:
    return _network(prefix).supernet_of(ip_network(address))  # type: ignore[arg-type]
