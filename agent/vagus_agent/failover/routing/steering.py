"""Keeps the kernel's routes and rules in line with the configuration and the path requested for each peer."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from time import monotonic
from typing import Final

from msgspec import structs

from vagus_agent.base.kernel.entries import Route, Rule, StrayRoute
from vagus_agent.base.kernel.routes import Kernel, SteeringError
from vagus_agent.config import Config, Network, Peer
from vagus_agent.failover.routing import layout
from vagus_agent.failover.routing.layout import OVERRIDE_METRIC, WantedRoutes
from vagus_agent.failover.routing.new_address import rules_for_new_address
from vagus_agent.links.routes.lookup import SteeringOutcome, destinations, format_destination, path_of
from vagus_agent.links.routes.rules import rules_ahead, shadowing_rules, wanted_rules
from vagus_agent.links.routes.watch import Devices, RouteWatch, common_path
from vagus_protocol.path_names import path_label

# The maximum number of repair attempts before a failure is reported. One attempt may not be enough, because another
# program can change the routes right after we read them.
_MAX_ATTEMPTS: Final = 3
# A VPN may keep moving its rules ahead of vagus's rules. vagus then moves its own rules ahead again, but at most
# `_MAX_OVERTAKES` times in `_OVERTAKE_WINDOW_S` seconds.
_MAX_OVERTAKES, _OVERTAKE_WINDOW_S = 8, 3600.0


class Steering(RouteWatch):
    """Installs and repairs this node's routes and rules. The base class's lock serializes all writes."""

    def __init__(
        self, kernel: Kernel, config: Config, log: logging.Logger, has_fixed_period: Callable[[], bool] = lambda: True
    ) -> None:
        super().__init__(kernel, config, log, has_fixed_period)
        self._has_read_kernel = False
        # The last known contents of our routing table. `_installed` holds our own routes, and `_foreign` holds the
        # routes of other programs.
        self._installed: frozenset[Route] = frozenset()
        self._foreign: frozenset[Route] = frozenset()
        # A stray is a route that has our protocol number but is in another table. An earlier configuration or another
        # program left it there. The search for strays must read every table, so the search runs only when
        # `_stray_scan_due` is set.
        self._strays: frozenset[StrayRoute] = frozenset()
        # `_rules_ahead` holds the extra rules that let vagus route before a full-tunnel VPN does. `_overtakes` holds
        # the times at which the VPN got ahead of these rules, so that we had to move them.
        self._rules_ahead: frozenset[Rule] = frozenset()
        self._overtakes: list[float] = []
        self._new_address_rules: frozenset[Rule] = frozenset()

    async def installed_overrides(self) -> dict[str, str] | None:
        """Read from the kernel which peers are routed over a backup path, and return them as {peer: path}.

        The agent's previous run left these routes behind. The result also has the primary path of each peer that
        `fallback.py` has returned to it. Return None if our table has none of our routes. Raises SteeringError.
        """
        own, config = (await self._kernel.routes()).own, self._config
        # The fallback leaves only the primary route, whereas the agent always installs an `unreachable` one too.
        others = {route.destination for route in own if route.metric != layout.PRIMARY_METRIC}
        only_primary = {route.destination for route in own} - others
        returned = {
            peer.name: config.paths_to(peer)[0].name
            for peer in config.peers
            if only_primary.intersection(map(str, destinations(peer)))
        }
        return returned | installed_overrides(config, own) if own else None

    async def override(self, peer: str, path: str, reason: str = "") -> SteeringOutcome:
        """Move one peer to `path` immediately, then verify the route. To move the peer back, pass its primary path.

        For speed, this method uses the cached routes and does not read the table from the kernel. If the verification
        fails, the method checks and repairs all routes before it returns.
        """
        async with self._lock:
            overrides = {**self._overrides, peer: path}
            target = next((candidate for candidate in self._config.peers if candidate.name == peer), None)
            if target is None or not self._has_read_kernel or not self._config.steering.enabled:
                self._requested.set()
                return await self._reconcile(overrides, reason)
            wanted = self._wanted_routes({peer: path}, structs.replace(self._config, peers=(target,)))
            prefixes = {str(destination) for destination in destinations(target)}
            installed = [route for route in self._installed if route.destination in prefixes]
            add, remove = layout.diff(wanted.routes, installed)
            changed = bool(add or remove)
            if remove:
                # The cached routes may be stale, because the kernel deletes routes without an event when an interface
                # goes down. Reinstall the fallback routes before removing the route that carries the traffic.
                fallback_routes = {route for route in wanted.routes if route.kind == "unicast"}
                add = sorted(fallback_routes | set(add), key=lambda route: route.metric)
            failures = await self._install_routes(add)
            failures |= await self._remove_routes(remove, failures)
            try:
                paths, problems = await self._verify([target], overrides, wanted)
            except SteeringError as error:
                paths, problems = {}, [str(error)]
            if failures or problems or self._last.failed:
                return await self._reconcile(overrides, reason, changed)
            self._overrides = overrides
            if changed:
                self._log.info("%s → %s%s", peer, path_label(paths[peer]), f" ({reason})" if reason else "")
            self._last = SteeringOutcome(changed, {**self._last.paths, **paths}, (), self._last.missing)
            return self._last

    async def clear(self, overrides_only: bool) -> list[str]:
        """Remove all our routes and rules, and return descriptions of what was removed.

        With `overrides_only`, remove only the routes that move peers off their primary path. Stop `watch` first, or
        `watch` will restore what was removed.
        """
        async with self._lock:
            self._overrides = {}
            return await clear(self._kernel, self._config, overrides_only)

    async def _reconcile(
        self, overrides: dict[str, str], reason: str, changed: bool = False, earlier_drift: list[str] | None = None
    ) -> SteeringOutcome:
        """Update the routes and rules to match `overrides`. The caller must hold the lock.

        This method may call itself once to retry. `earlier_drift` then lists the changes by other programs that the
        first attempt found.
        """
        self._overrides, previous_devices = overrides, self._devices
        drift = earlier_drift or []
        missing: tuple[str, ...] = ()
        failures: list[str] = []
        paths: dict[str, str] = {}
        try:
            for attempt in range(_MAX_ATTEMPTS + 1):
                rules = await self._read_kernel(drift if attempt == 0 else None, previous_devices)
                wanted = self._wanted_routes(overrides)
                missing = wanted.missing
                add, remove = layout.diff(wanted.routes, self._installed)
                add_rules, remove_rules = self._rule_diff(rules)
                if not (add or remove or add_rules or remove_rules):
                    break
                if attempt == _MAX_ATTEMPTS:
                    failures.append("another program changes our routes as fast as we repair them")
                    break
                mtus_before = {route: route.mtu for route in self._installed}
                failed = await self._install_routes(add)
                failures += failed.values()
                refused = await _apply_to_rules(self._kernel.add_rule, add_rules)
                if not refused:
                    # Remove rules before routes, so that no packet is routed by a half-emptied table.
                    refused += await _apply_to_rules(self._kernel.remove_rule, remove_rules)
                failures += refused
                failures += (await self._remove_routes(remove, failed)).values()
                changed |= mtus_before != {route: route.mtu for route in self._installed}
                changed |= len(refused) < len(add_rules) + len(remove_rules)
                if failures:
                    break
            self._has_read_kernel = True
            if self._strays and not failures:
                changed = True
                failures += await self._remove_strays()
            failures += self._find_conflicts(overrides)
            paths, problems = await self._verify(self._config.peers, overrides, wanted)
            if problems and earlier_drift is None and await self._vpn_moved():
                return await self._reconcile(overrides, reason, changed, drift)
            failures += problems
        except SteeringError as error:
            failures.append(str(error))
        outcome = SteeringOutcome(changed, paths, tuple(drift), missing, "; ".join(dict.fromkeys(failures)))
        return self._record(outcome, reason)

    async def _read_kernel(self, drift: list[str] | None, previous_devices: Devices) -> frozenset[Rule]:
        """Read interfaces, routes and rules from the kernel, and return the rules.

        Changes made by other programs since the last read are appended to `drift`.
        """
        await self._read_devices()
        table = await self._kernel.routes()
        rules = await self._kernel.rules()
        self._foreign = table.foreign
        if drift is not None and (self._stray_scan_due or not self._has_read_kernel):
            self._stray_scan_due, previous_strays = False, self._strays
            self._strays = await self._kernel.strays()
            if self._has_read_kernel:
                drift += [
                    f"unexpected route with our protocol number: {stray}"
                    for stray in sorted(self._strays - previous_strays, key=str)
                ]
        if drift is not None and self._has_read_kernel:
            drift += self._describe_drift(table.own, rules, previous_devices)
        if drift is not None:
            drift += await self._follow_vpn(rules)
            self._new_address_rules = await rules_for_new_address(self._kernel, self._config)
        if drift is not None and not self._has_read_kernel:
            leftovers: list[object] = sorted(table.own - self._wanted_routes(self._overrides).routes, key=str)
            leftovers += self._rule_diff(rules)[1]
            leftovers += sorted(self._strays, key=str)
            drift += [f"left by an earlier run: {leftover}" for leftover in leftovers]
        self._installed = table.own
        return rules

    async def _vpn_moved(self) -> bool:
        """Return whether a full-tunnel VPN has changed its routing, so that our rules need new priorities.

        This can happen in the middle of a repair, because a VPN changes its routing several times while it starts.
        """
        return await rules_ahead(self._kernel, self._config, await self._kernel.rules()) != self._rules_ahead

    async def _follow_vpn(self, rules: frozenset[Rule]) -> list[str]:
        """Decide which of our rules must come before a VPN's rules. Return messages about the newly needed rules."""
        wanted = await rules_ahead(self._kernel, self._config, rules)
        if not wanted:
            self._overtakes = []
        elif any(
            new.family == old.family and new.priority < old.priority for new in wanted for old in self._rules_ahead
        ):
            now = monotonic()
            self._overtakes = [moved_at for moved_at in self._overtakes if now - moved_at < _OVERTAKE_WINDOW_S]
            if len(self._overtakes) >= _MAX_OVERTAKES:
                return []
            self._overtakes.append(now)
        added, self._rules_ahead = sorted(wanted - self._rules_ahead - rules, key=str), wanted
        return [f"a full-tunnel VPN put its rules before ours: added {rule}" for rule in added if not rule.destination]

    def _describe_drift(self, own: frozenset[Route], rules: Iterable[Rule], previous_devices: Devices) -> list[str]:
        """Describe the changes that other programs made to our routes and rules.

        The kernel itself deletes a route when the interface goes down, is recreated or loses its address (`tailscale
        down`). Such routes are not reported.
        """
        steady = {
            path.interface
            for path in self._config.paths
            if (before := previous_devices.get(path.name)) is not None
            and before.up
            and before == self._devices[path.name]
        }
        gone: dict[str, list[int]] = {}
        for route in self._installed - own:
            if route.device is None or route.device in steady:
                gone.setdefault(route.destination, []).append(route.metric)
        messages = [
            f"routes to {destination} were missing or changed: metric {', '.join(map(str, sorted(metrics)))}"
            for destination, metrics in sorted(gone.items())
        ]
        messages += [
            f"unexpected route with our protocol number: {route}" for route in sorted(own - self._installed, key=str)
        ]
        lost, unexpected = self._rule_diff(rules)
        messages += [f"{rule} was missing" for rule in lost]
        messages += [f"unexpected rule with our protocol number: {rule}" for rule in unexpected]
        return messages

    def _wanted_routes(self, overrides: Mapping[str, str], config: Config | None = None) -> WantedRoutes:
        """Return the routes to install.

        A route is left out if the kernel lacks its IP version, or if the route conflicts with another program's route.
        """
        if not self._config.steering.enabled:
            return WantedRoutes(frozenset())
        wanted = layout.wanted_routes(config or self._config, self.interfaces, overrides)
        occupied = {route.key for route in self._foreign}
        families = self._kernel.families
        routes = (route for route in wanted.routes if route.family in families and route.key not in occupied)
        return WantedRoutes(frozenset(routes), wanted.missing)

    def _find_conflicts(self, overrides: Mapping[str, str]) -> list[str]:
        if not self._config.steering.enabled:
            return []
        wanted_keys = {route.key for route in layout.wanted_routes(self._config, self.interfaces, overrides).routes}
        return [
            f"another protocol's route conflicts with ours in table {self._config.steering.table}: {route}; remove "
            "it, or choose another table"
            for route in sorted(self._foreign, key=str)
            if route.key in wanted_keys
        ]

    def _rule_diff(self, rules: Iterable[Rule]) -> tuple[list[Rule], list[Rule]]:
        own = {rule for rule in rules if rule.protocol == self._config.steering.protocol}
        wanted: frozenset[Rule] = frozenset()
        if self._config.steering.enabled:
            wanted = wanted_rules(self._config, self._kernel.families) | self._rules_ahead
            wanted |= self._new_address_rules
        return sorted(wanted - own, key=str), sorted(own - wanted, key=str)

    async def _install_routes(self, routes: Iterable[Route]) -> dict[str, str]:
        """Install the routes, and return an error message for each destination that failed."""
        failures: dict[str, str] = {}
        for route in routes:
            try:
                await self._kernel.replace(route)
                self._installed = frozenset(r for r in self._installed if r.key != route.key) | {route}
            except SteeringError as error:
                failures[route.destination] = str(error)
        return failures

    async def _remove_routes(self, routes: Iterable[Route], failed: Mapping[str, str]) -> dict[str, str]:
        """Remove the routes, and return an error message for each destination that failed.

        Destinations in `failed` keep their routes, because the replacement may not be installed.
        """
        failures: dict[str, str] = {}
        for route in routes:
            if route.destination in failed:
                continue
            try:
                await self._kernel.remove(route)
                self._installed -= {route}
            except SteeringError as error:
                failures[route.destination] = str(error)
        return failures

    async def _remove_strays(self) -> list[str]:
        """Remove our routes from other tables and return any errors. Call this after all routes are installed."""
        failures = []
        for stray in sorted(self._strays, key=str):
            try:
                await self._kernel.remove_stray(stray)
                self._strays -= {stray}
            except SteeringError as error:
                failures.append(str(error))
        return failures

    async def _verify(
        self, peers: Iterable[Peer], overrides: Mapping[str, str], wanted: WantedRoutes
    ) -> tuple[dict[str, str], list[str]]:
        """Ask the kernel how it routes each peer's addresses and prefixes.

        Return each peer's path and a list of problems.

        The returned path depends only on the routes to the peer's service addresses. A problem with a prefix therefore
        cannot block a move.
        """
        paths: dict[str, str] = {}
        problems: list[str] = []
        for peer in peers:
            actual_paths: list[str] = []
            for destination in filter(self._can_reach, destinations(peer)):
                path, errors = await self._verify_destination(peer, destination, overrides.get(peer.name, ""), wanted)
                if destination not in peer.prefixes:
                    actual_paths.append(path)
                problems += errors
            paths[peer.name] = common_path(actual_paths)
        return paths, problems

    async def _verify_destination(
        self, peer: Peer, destination: Network, assigned: str, wanted: WantedRoutes
    ) -> tuple[str, list[str]]:
        settings, family = self._config.steering, destination.version
        lookup, path = await self._look_up(peer, destination)
        if not settings.enabled:
            return path, []
        if lookup.table != settings.table:
            path = ""
        path_by_metric = {
            route.metric: path_of(self._config, peer, family, route.device, route.gateway)
            for route in wanted.routes
            if route.kind == "unicast" and route.destination == str(destination)
        }
        expected = path_by_metric[min(path_by_metric)] if path_by_metric else ""
        if path != expected:
            actual = lookup.error or f"dev {lookup.device}, table {lookup.table}"
            label = format_destination(destination)
            problems = [
                f"{peer.name} ({label}) should go via {path_label(expected or 'no path')}, "
                f"but the kernel reports: {actual}"
            ]
            if lookup.table not in (0, settings.table):
                rules = shadowing_rules(self._config, await self._kernel.rules(), family)
                problems += [f"perhaps because of {rule} ({rule.owner})" for rule in rules]
            if lookup.table == settings.table:
                foreign = (route for route in sorted(self._foreign, key=str) if layout.covers(route, destination))
                problems += [f"perhaps because of another protocol's route in our table: {route}" for route in foreign]
            return path, problems
        paths = self._config.paths_to(peer)
        if assigned and assigned != paths[0].name and OVERRIDE_METRIC not in path_by_metric:
            return path, [
                f"{peer.name} is assigned to {path_label(assigned)}, whose route cannot be installed; it goes via "
                f"{path_label(path or 'no path')}"
            ]
        return path, []


async def _apply_to_rules(call: Callable[[Rule], Awaitable[None]], rules: Iterable[Rule]) -> list[str]:
    """Apply `call` to each rule and return the error messages."""
    failures = []
    for rule in rules:
        try:
            await call(rule)
        except SteeringError as error:
            failures.append(str(error))
    return failures


def installed_overrides(config: Config, own: Iterable[Route]) -> dict[str, str]:
    """Map each peer that is routed over a backup path to that path. `own` holds vagus's installed routes."""
    overrides: dict[str, str] = {}
    for peer in config.peers:
        prefixes = {str(destination) for destination in destinations(peer)}
        for route in own:
            if route.metric == OVERRIDE_METRIC and route.destination in prefixes:
                overrides[peer.name] = path_of(config, peer, route.family, route.device, route.gateway)
    return {peer: path for peer, path in overrides.items() if path}


async def clear(kernel: Kernel, config: Config, overrides_only: bool) -> list[str]:
    """Remove all our rules and routes, and return descriptions of what was removed.

    With `overrides_only`, remove only the routes that move peers off their primary path. This function needs no saved
    state and no running agent.
    """
    removed: list[str] = []
    if not overrides_only:
        for rule in sorted(await kernel.rules(), key=str):
            if rule.protocol == config.steering.protocol:
                await kernel.remove_rule(rule)
                removed.append(str(rule))
    for route in layout.diff((), (await kernel.routes()).own)[1]:
        if not overrides_only or route.metric == OVERRIDE_METRIC:
            await kernel.remove(route)
            removed.append(str(route))
    if not overrides_only:
        for stray in sorted(await kernel.strays(), key=str):
            await kernel.remove_stray(stray)
            removed.append(str(stray))
    return removed
