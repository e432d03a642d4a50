"""An in-memory model of the kernel's routes and rules.

It rejects the same requests as Linux, and raises `NotImplementedError` for anything that it does not model.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network

from vagus_agent.base.kernel.entries import Route, Rule, StrayRoute
from vagus_agent.base.kernel.routes import InterfaceState, Lookup, RouteTable, SteeringError
from vagus_agent.config import SteeringConfig

_LOCAL, _MAIN = 255, 254


@dataclass(frozen=True)
class KernelRoute:
    table: int
    protocol: int
    route: Route


class FakeKernel:
    """Implements the `Kernel` interface, plus methods that let a test change the simulated host."""

    def __init__(self, settings: SteeringConfig) -> None:
        self._settings = settings
        self.families: tuple[int, ...] = (4, 6)
        self._links: dict[str, InterfaceState] = {"lo": InterfaceState(1, True)}
        self._addresses: set[str] = set()
        self._entries: list[KernelRoute] = []
        self._strict_devices: set[str] = set()
        self._rules = {
            Rule(family, priority, table, protocol=2)
            for family in (4, 6)
            for priority, table in ((0, _LOCAL), (32766, _MAIN))
        }
        self._event_queue: asyncio.Queue[str] = asyncio.Queue()

    # --- The Kernel interface ----------------------------------------------------------------------------------------

    async def open(self) -> None: ...

    async def close(self) -> None: ...

    async def interface(self, name: str) -> InterfaceState | None:
        return self._links.get(name)

    async def routes(self) -> RouteTable:
        own_routes: set[Route] = set()
        foreign: set[Route] = set()
        for entry in self._entries:
            if entry.table == self._settings.table:
                (own_routes if entry.protocol == self._settings.protocol else foreign).add(entry.route)
        return RouteTable(frozenset(own_routes), frozenset(foreign))

    async def strays(self) -> frozenset[StrayRoute]:
        return frozenset(
            StrayRoute(entry.table, entry.route)
            for entry in self._entries
            if entry.protocol == self._settings.protocol and entry.table != self._settings.table
        )

    async def rules(self) -> frozenset[Rule]:
        return frozenset(self._rules)

    async def replace(self, route: Route) -> None:
        self._check_route(route)
        self._put(KernelRoute(self._settings.table, self._settings.protocol, route))

    async def remove(self, route: Route) -> None:
        await self.remove_stray(StrayRoute(self._settings.table, route))

    async def remove_stray(self, stray: StrayRoute) -> None:
        entry = KernelRoute(stray.table, self._settings.protocol, stray.route)
        if entry in self._entries:
            self._entries.remove(entry)

    async def add_rule(self, rule: Rule) -> None:
        self._rules.add(rule)

    async def remove_rule(self, rule: Rule) -> None:
        self._rules.discard(rule)

    async def lookup(self, address: str, source: str = "", mark: int = 0) -> Lookup:
        if source and source not in self._addresses:
            return Lookup(error=f"{source} is not an address of this host")
        family = ip_address(address).version
        for rule in sorted(self._rules, key=lambda rule: rule.priority):
            if rule.family != family or not self._matches(rule, mark):
                continue
            if rule.table == _LOCAL and address in self._addresses:
                return Lookup("lo", None, _LOCAL)
            route = self._best_route(rule.table, address)
            if route is None:
                continue
            if route.kind == "unreachable":
                return Lookup(error=f"no route to {address}")
            return Lookup(route.device, route.gateway, rule.table)
        return Lookup(error=f"{address}: network is unreachable")

    async def drop_reason(self, peer: str, own: str, device: str) -> str:
        if device not in self._links:
            return f"interface {device} is missing"
        if ip_address(own).version == 6 or device not in self._strict_devices:
            return ""
        reverse_route = await self.lookup(peer)
        return (
            ""
            if reverse_route.device == device
            else f"strict rp_filter drops {peer} → {own} when it comes in on {device}"
        )

    async def events(self) -> AsyncIterator[str]:
        while True:
            yield await self._event_queue.get()

    # --- Methods for tests to change the host ------------------------------------------------------------------------

    def add_link(self, name: str, addresses: tuple[str, ...] = ()) -> None:
        self._links[name] = InterfaceState(
            max(link.index for link in self._links.values()) + 1, True, any("." in address for address in addresses)
        )
        self._addresses.update(addresses)
        self._event_queue.put_nowait("an interface changed")

    def remove_link(self, name: str) -> None:
        del self._links[name]
        self._flush_device(name)

    def set_link(self, name: str, up: bool) -> None:
        self._links[name] = replace(self._links[name], up=up)
        if not up:
            self._flush_device(name)
        self._event_queue.put_nowait("an interface changed")

    def flush_addresses(self, name: str) -> None:
        """Remove an interface's IPv4 addresses. As on Linux, this also removes all of its IPv4 routes."""
        self._links[name] = replace(self._links[name], addressed=False)
        self._entries = [entry for entry in self._entries if entry.route.device != name or entry.route.family == 6]
        self._event_queue.put_nowait("an address was removed")

    def add_address(self, address: str) -> None:
        self._addresses.add(address)
        self._event_queue.put_nowait("an address was added")

    def remove_address(self, address: str) -> None:
        """Remove a local address but keep the routes that use it as their source.

        Linux deletes such routes only if they are IPv4 routes in the main table. It keeps IPv6 routes, but clears their
        source address.
        """
        self._addresses.remove(address)
        self._entries = [
            replace(entry, route=replace(entry.route, source=None))
            if entry.route.family == 6 and entry.route.source == address
            else entry
            for entry in self._entries
        ]
        self._event_queue.put_nowait("an address was removed")

    def set_strict(self, device: str) -> None:
        self._strict_devices.add(device)

    def put_route(self, route: Route, protocol: int, table: int = 5180) -> None:
        """Simulate another program running `ip route replace`."""
        self._put(KernelRoute(table, protocol, route))
        if protocol == self._settings.protocol or table == self._settings.table:
            self._event_queue.put_nowait("a route was changed")

    def has_route(self, route: Route, table: int) -> bool:
        return any((entry.table, entry.route) == (table, route) for entry in self._entries)

    def flush_table(self) -> None:
        self._entries = [entry for entry in self._entries if entry.table != self._settings.table]
        self._event_queue.put_nowait("a route was changed")

    def put_rule(self, rule: Rule) -> None:
        self._rules.add(rule)
        self._event_queue.put_nowait("a rule was added")

    def delete_rules_at(self, priority: int) -> None:
        self._rules = {rule for rule in self._rules if rule.priority != priority}
        self._event_queue.put_nowait("a rule was removed")

    # --- Model of Linux behaviour ------------------------------------------------------------------------------------

    def _check_route(self, route: Route) -> None:
        if route.family not in self.families:
            raise SteeringError(f"cannot set route {route}: this host has no such address family")
        if route.kind == "unreachable":
            return
        if route.kind != "unicast":
            raise NotImplementedError(route.kind)
        if route.device not in self._links:
            raise SteeringError(f"cannot set route {route}: there is no interface {route.device}")
        if not self._links[route.device].up:
            raise SteeringError(f"cannot set route {route}: Device for nexthop is not up")
        if route.source is not None and route.source not in self._addresses:
            raise SteeringError(f"cannot set route {route}: Invalid prefsrc address: is the service address on lo?")

    def _put(self, entry: KernelRoute) -> None:
        """Add a route, replacing any that has the same table, destination and metric.

        As on Linux, the old route is replaced even if its protocol number is different.
        """
        duplicates = [
            existing
            for existing in self._entries
            if (existing.table, existing.route.key) == (entry.table, entry.route.key)
        ]
        for old in duplicates[:1]:
            self._entries.remove(old)
        self._entries.append(entry)

    def _flush_device(self, name: str) -> None:
        """Remove a device's routes. Like Linux, send no route events for them."""
        self._entries = [entry for entry in self._entries if entry.route.device != name]
        self._event_queue.put_nowait("an interface changed")

    def _matches(self, rule: Rule, mark: int) -> bool:
        """Return whether a packet with `mark` matches the rule."""
        if rule.selector or rule.action != "lookup":
            raise NotImplementedError(str(rule))
        return (mark & rule.mask == rule.mark) != rule.inverted

    def _best_route(self, table: int, address: str) -> Route | None:
        """Return the table's best route to `address`: longest prefix first, then lowest metric."""
        target = ip_address(address)
        candidates = [
            (-network.prefixlen, entry.route.metric, entry.route)
            for entry in self._entries
            if entry.table == table and (network := ip_network(entry.route.destination)).version == target.version
            if target in network
        ]
        return min(candidates, key=lambda candidate: candidate[:2])[2] if candidates else None
