"""Keeps the kernel's routes and rules in line with the configuration and the requested path overrides."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Final

from msgspec import structs

from vagus_agent.config import Config, Network, Peer
from vagus_agent.kernel.routes import EVENTS_LOST, ROUTE_CHANGED, Interface, Kernel, SteeringError
from vagus_agent.routing import layout
from vagus_agent.routing.layout import OVERRIDE_METRIC, Route, Rule, Stray, Wanted


@dataclass(frozen=True, slots=True)
class Outcome:
    """The state of the routes after a reconciliation.

    `changed` is whether anything was written. `paths` maps each peer to the path that the kernel's route lookup
    returns, or to "" if that is none of our paths. `drift` lists the changes by other programs that were found before
    the repair. `missing` lists the routes that cannot be installed now, with reasons. `failed` describes what could not
    be fixed, or is "" on success.
    """

    changed: bool = False
    paths: Mapping[str, str] = field(default_factory=dict)
    drift: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    failed: str = ""


# Maps each path to its interface index, or to None while the interface is missing or down.
Interfaces = Mapping[str, int | None]
Devices = Mapping[str, Interface | None]

# Seconds between a netlink event and the recheck. Events come in bursts: an interface going down causes a dozen.
_DEBOUNCE_S: Final = 0.05
# Maximum repair attempts before reporting a failure. Another program may change routes right after we read them.
_ROUNDS: Final = 3
# If a VPN keeps moving its rules ahead of ours, stop competing after this many moves within this many seconds.
_MOST_OVERTAKES, _OVERTAKES_S = 8, 3600.0


class Steering:
    """Installs and repairs this node's routes and rules.

    A lock serializes all writes. `reconcile`, `override` and `watch` report failures in an `Outcome` instead of raising
    SteeringError.
    """

    def __init__(self, kernel: Kernel, config: Config, log: logging.Logger) -> None:
        self._kernel = kernel
        self._config = config
        self._log = log
        self._lock = asyncio.Lock()
        self._asked = asyncio.Event()
        self._looked = False
        self._overrides: dict[str, str] = {}
        # The last seen state of each path's interface.
        self._devices: dict[str, Interface | None] = {}
        # The last known contents of our table: our own routes, and those of other programs.
        self._standing: frozenset[Route] = frozenset()
        self._foreign: frozenset[Route] = frozenset()
        # Routes with our protocol number in other tables, left by an earlier configuration or another program. Finding
        # them scans every table, so `_seek` records whether a scan is due.
        self._strays: frozenset[Stray] = frozenset()
        self._seek = True
        # The rules that we placed ahead of a VPN's rules, and the times at which we had to move them further ahead.
        self._ahead: frozenset[Rule] = frozenset()
        self._overtakes: list[float] = []
        self._last = Outcome()

    @property
    def overrides(self) -> Mapping[str, str]:
        """The most recently requested path for each peer."""
        return dict(self._overrides)

    @property
    def interfaces(self) -> Interfaces:
        """The last seen interface index of each path, or None if the interface is missing or down."""
        return {name: device.index if device and device.up else None for name, device in self._devices.items()}

    async def open(self) -> None:
        await self._kernel.open()
        if 6 not in self._kernel.families and layout.own_address(self._config, 6):
            self._log.warning("this host has no IPv6: only IPv4 is steered")

    async def close(self) -> None:
        """Close the netlink sockets. Routes and rules stay installed."""
        await self._kernel.close()

    async def standing_overrides(self) -> dict[str, str] | None:
        """Return the overrides (peer to path) that an earlier run left in the kernel.

        Return None if our table has none of our routes. Raises SteeringError.
        """
        ours = (await self._kernel.routes()).ours
        return standing_overrides(self._config, ours) if ours else None

    async def reconcile(self, overrides: Mapping[str, str], reason: str) -> Outcome:
        """Update routes and rules to match `overrides` (peer to path). Our existing routes are reused or removed."""
        async with self._lock:
            self._asked.set()
            return await self._reconcile(dict(overrides), reason)

    async def reconfigure(self, config: Config, overrides: Mapping[str, str]) -> Outcome:
        """Switch to a new configuration and reconcile. The table, rule and interfaces must be unchanged."""
        async with self._lock:
            self._config = config
            return await self._reconcile(dict(overrides), "reload")

    async def override(self, peer: str, path: str, reason: str = "") -> Outcome:
        """Move one peer to `path` immediately, then verify the route. Passing the primary path fails back.

        For speed, this relies on the cached routes. If the result is wrong, a full reconciliation runs before this
        returns.
        """
        async with self._lock:
            overrides = {**self._overrides, peer: path}
            target = next((candidate for candidate in self._config.peers if candidate.name == peer), None)
            if target is None or not self._looked or not self._config.steering.enabled:
                self._asked.set()
                return await self._reconcile(overrides, reason)
            goal = self._wanted({peer: path}, structs.replace(self._config, peers=(target,)))
            prefixes = {str(destination) for destination in layout.destinations(target)}
            standing = [route for route in self._standing if route.destination in prefixes]
            add, remove = layout.diff(goal.routes, standing)
            changed = bool(add or remove)
            if remove:
                # The kernel deletes routes without an event when a link goes down. Reinstall the fallback routes before
                # removing the route that carries the traffic.
                rungs = {route for route in goal.routes if route.kind == "unicast"}
                add = sorted(rungs | set(add), key=lambda route: route.metric)
            failures = await self._set(add)
            failures |= await self._unset(remove, failures)
            try:
                paths, wrong = await self._verify([target], overrides, goal)
            except SteeringError as error:
                paths, wrong = {}, [str(error)]
            if failures or wrong or self._last.failed:
                return await self._reconcile(overrides, reason, changed)
            self._overrides = overrides
            if changed:
                self._log.info("%s → %s%s", peer, paths[peer], f" ({reason})" if reason else "")
            self._last = Outcome(changed, {**self._last.paths, **paths}, (), self._last.missing)
            return self._last

    async def clear(self, overrides_only: bool) -> list[str]:
        """Remove the overrides, or all our routes and rules, and return what was removed.

        Stop `watch` first, or it will restore them.
        """
        async with self._lock:
            self._overrides = {}
            return await clear(self._kernel, self._config, overrides_only)

    async def watch(
        self,
        on_outcome: Callable[[Outcome], None],
        on_interfaces: Callable[[Interfaces], None] = lambda _: None,
        on_event: Callable[[], None] = lambda: None,
    ) -> None:
        """Repair the routes after each netlink event and every `recheck_s`, forever. Waits for the first `reconcile`.

        `on_outcome` is called only if there is drift or if the paths or failures changed. `on_interfaces` is called at
        the start and whenever the interfaces change. `on_event` is called when another program changes an interface,
        address, rule or route.
        """
        woken = asyncio.Event()
        listener = asyncio.create_task(self._listen(woken, on_event))
        told: Interfaces | None = None
        try:
            await self._asked.wait()
            while True:
                async with self._lock:
                    before = self._last
                    outcome = await self._reconcile(self._overrides, "recheck")
                if told != self.interfaces:
                    told = self.interfaces
                    on_interfaces(told)
                if outcome.drift or _news(outcome) != _news(before):
                    on_outcome(outcome)
                try:
                    async with asyncio.timeout(self._config.steering.recheck_s):
                        await woken.wait()
                except TimeoutError:
                    continue
                await asyncio.sleep(_DEBOUNCE_S)
                woken.clear()
        finally:
            listener.cancel()

    async def _listen(self, woken: asyncio.Event, on_event: Callable[[], None]) -> None:
        while True:
            try:
                async for event in self._kernel.events():
                    self._log.debug("%s", event)
                    self._seek |= event in (ROUTE_CHANGED, EVENTS_LOST)
                    woken.set()
                    on_event()
            except SteeringError as error:
                self._log.warning("%s; falling back to polling every %g s", error, self._config.steering.recheck_s)
            await asyncio.sleep(self._config.steering.recheck_s)

    async def _reconcile(
        self, overrides: dict[str, str], reason: str, changed: bool = False, earlier: list[str] | None = None
    ) -> Outcome:
        """Reconcile while the lock is held. On a retry, `earlier` is the drift that the first attempt found."""
        self._overrides, previously = overrides, self._devices
        drift = earlier or []
        missing: tuple[str, ...] = ()
        failures: list[str] = []
        paths: dict[str, str] = {}
        try:
            for attempt in range(_ROUNDS + 1):
                rules = await self._look(drift if attempt == 0 else None, previously)
                goal = self._wanted(overrides)
                missing = goal.missing
                add, remove = layout.diff(goal.routes, self._standing)
                add_rules, remove_rules = self._rule_diff(rules)
                if not (add or remove or add_rules or remove_rules):
                    break
                if attempt == _ROUNDS:
                    failures.append("another program changes our routes as fast as we repair them")
                    break
                found = {route: route.mtu for route in self._standing}
                failed = await self._set(add)
                failures += failed.values()
                refused = await _each(self._kernel.add_rule, add_rules)
                if not refused:
                    # Remove rules before routes, so that no packet is routed by a half-emptied table.
                    refused += await _each(self._kernel.remove_rule, remove_rules)
                failures += refused
                failures += (await self._unset(remove, failed)).values()
                changed |= found != {route: route.mtu for route in self._standing}
                changed |= len(refused) < len(add_rules) + len(remove_rules)
                if failures:
                    break
            self._looked = True
            if self._strays and not failures:
                changed = True
                failures += await self._sweep()
            failures += self._occupied(overrides)
            paths, wrong = await self._verify(self._config.peers, overrides, goal)
            if wrong and earlier is None and await self._vpn_moved():
                return await self._reconcile(overrides, reason, changed, drift)
            failures += wrong
        except SteeringError as error:
            failures.append(str(error))
        outcome = Outcome(changed, paths, tuple(drift), missing, "; ".join(dict.fromkeys(failures)))
        self._tell(outcome, reason)
        self._last = outcome
        return outcome

    async def _look(self, drift: list[str] | None, previously: Devices) -> frozenset[Rule]:
        """Read interfaces, routes and rules from the kernel, and return the rules.

        Changes made by other programs since the last read are appended to `drift`.
        """
        self._devices = {path.name: await self._kernel.interface(path.interface) for path in self._config.paths}
        table = await self._kernel.routes()
        rules = await self._kernel.rules()
        self._foreign = table.foreign
        if drift is not None and (self._seek or not self._looked):
            self._seek, known = False, self._strays
            self._strays = await self._kernel.strays()
            if self._looked:
                drift += [
                    f"unexpected route with our protocol number: {stray}"
                    for stray in sorted(self._strays - known, key=str)
                ]
        if drift is not None and self._looked:
            drift += self._drift(table.ours, rules, previously)
        if drift is not None:
            drift += await self._follow_vpn(rules)
        if drift is not None and not self._looked:
            leftovers: list[object] = sorted(table.ours - self._wanted(self._overrides).routes, key=str)
            leftovers += self._rule_diff(rules)[1]
            leftovers += sorted(self._strays, key=str)
            drift += [f"left by an earlier run: {leftover}" for leftover in leftovers]
        self._standing = table.ours
        return rules

    async def _vpn_moved(self) -> bool:
        """Return whether a VPN changed its routing since our last read. A VPN starts in several steps."""
        return await rules_ahead(self._kernel, self._config, await self._kernel.rules()) != self._ahead

    async def _follow_vpn(self, rules: frozenset[Rule]) -> list[str]:
        """Decide which of our rules must precede a VPN's rules, and return a message for each new one."""
        wanted = await rules_ahead(self._kernel, self._config, rules)
        if not wanted:
            self._overtakes = []
        elif any(new.family == old.family and new.priority < old.priority for new in wanted for old in self._ahead):
            now = monotonic()
            self._overtakes = [at for at in self._overtakes if now - at < _OVERTAKES_S]
            if len(self._overtakes) >= _MOST_OVERTAKES:
                return []
            self._overtakes.append(now)
        added, self._ahead = sorted(wanted - self._ahead - rules, key=str), wanted
        return [f"a full-tunnel VPN put its rules before ours: added {rule}" for rule in added if not rule.destination]

    def _drift(self, ours: frozenset[Route], rules: Iterable[Rule], previously: Devices) -> list[str]:
        """Describe the changes that other programs made to our routes and rules.

        Routes that vanished because their interface went down, was recreated or lost its address (`tailscale down`) are
        not reported.
        """
        steady = {
            path.interface
            for path in self._config.paths
            if (before := previously.get(path.name)) is not None and before.up and before == self._devices[path.name]
        }
        gone: dict[str, list[int]] = {}
        for route in self._standing - ours:
            if route.device is None or route.device in steady:
                gone.setdefault(route.destination, []).append(route.metric)
        words = [
            f"routes to {destination} were missing or changed: metric {', '.join(map(str, sorted(metrics)))}"
            for destination, metrics in sorted(gone.items())
        ]
        words += [
            f"unexpected route with our protocol number: {route}" for route in sorted(ours - self._standing, key=str)
        ]
        lost, strange = self._rule_diff(rules)
        words += [f"{rule} was missing" for rule in lost]
        words += [f"unexpected rule with our protocol number: {rule}" for rule in strange]
        return words

    def _wanted(self, overrides: Mapping[str, str], config: Config | None = None) -> Wanted:
        """Return the routes to install, omitting unsupported families and conflicts with other protocols' routes."""
        if not self._config.steering.enabled:
            return Wanted(frozenset())
        goal = layout.wanted(config or self._config, self.interfaces, overrides)
        taken = {route.key for route in self._foreign}
        families = self._kernel.families
        routes = (route for route in goal.routes if route.family in families and route.key not in taken)
        return Wanted(frozenset(routes), goal.missing)

    def _occupied(self, overrides: Mapping[str, str]) -> list[str]:
        if not self._config.steering.enabled:
            return []
        places = {route.key for route in layout.wanted(self._config, self.interfaces, overrides).routes}
        return [
            f"another protocol's route conflicts with ours in table {self._config.steering.table}: {route}; remove "
            "it, or choose another table"
            for route in sorted(self._foreign, key=str)
            if route.key in places
        ]

    def _rule_diff(self, rules: Iterable[Rule]) -> tuple[list[Rule], list[Rule]]:
        ours = {rule for rule in rules if rule.protocol == self._config.steering.protocol}
        goal: frozenset[Rule] = frozenset()
        if self._config.steering.enabled:
            goal = layout.wanted_rules(self._config, self._kernel.families) | self._ahead
        return sorted(goal - ours, key=str), sorted(ours - goal, key=str)

    async def _set(self, routes: Iterable[Route]) -> dict[str, str]:
        """Install the routes, and return an error message for each destination that failed."""
        failures: dict[str, str] = {}
        for route in routes:
            try:
                await self._kernel.replace(route)
                self._standing = frozenset(r for r in self._standing if r.key != route.key) | {route}
            except SteeringError as error:
                failures[route.destination] = str(error)
        return failures

    async def _unset(self, routes: Iterable[Route], failed: Mapping[str, str]) -> dict[str, str]:
        """Remove the routes, and return an error message for each destination that failed.

        Destinations in `failed` keep their routes, because the replacement may not be installed.
        """
        failures: dict[str, str] = {}
        for route in routes:
            if route.destination in failed:
                continue
            try:
                await self._kernel.remove(route)
                self._standing -= {route}
            except SteeringError as error:
                failures[route.destination] = str(error)
        return failures

    async def _sweep(self) -> list[str]:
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
        self, peers: Iterable[Peer], overrides: Mapping[str, str], goal: Wanted
    ) -> tuple[dict[str, str], list[str]]:
        """Look up the routes to each peer's addresses and prefixes. Return each peer's path and a list of problems.

        Only service addresses determine the path, so that a problem with a prefix cannot block a move.
        """
        paths: dict[str, str] = {}
        wrong: list[str] = []
        for peer in peers:
            answers: list[str] = []
            for destination in layout.destinations(peer):
                family = destination.version
                if family in self._kernel.families and layout.own_address(self._config, family):
                    path, complaints = await self._verify_one(peer, destination, overrides.get(peer.name, ""), goal)
                    if destination not in peer.prefixes:
                        answers.append(path)
                    wrong += complaints
            paths[peer.name] = answers[0] if len(set(answers)) == 1 else ""
        return paths, wrong

    async def _verify_one(self, peer: Peer, destination: Network, assigned: str, goal: Wanted) -> tuple[str, list[str]]:
        settings = self._config.steering
        family = destination.version
        address = str(layout.address_in(destination))
        found = await self._kernel.lookup(address, str(layout.own_address(self._config, family)))
        path = layout.path_of(self._config, peer, family, found.device, found.gateway)
        if not settings.enabled:
            return path, []
        if found.table != settings.table:
            path = ""
        rungs = {
            route.metric: layout.path_of(self._config, peer, family, route.device, route.gateway)
            for route in goal.routes
            if route.kind == "unicast" and route.destination == str(destination)
        }
        expected = rungs[min(rungs)] if rungs else ""
        if path != expected:
            way = found.error or f"dev {found.device}, table {found.table}"
            which = layout.shown(destination)
            wrong = [f"{peer.name} ({which}) should go via {expected or 'no path'}, but the kernel reports: {way}"]
            if found.table not in (0, settings.table):
                rules = shadowing(self._config, await self._kernel.rules(), family)
                wrong += [f"perhaps because of {rule} ({rule.owner})" for rule in rules]
            if found.table == settings.table:
                theirs = (route for route in sorted(self._foreign, key=str) if layout.covers(route, destination))
                wrong += [f"perhaps because of another protocol's route in our table: {route}" for route in theirs]
            return path, wrong
        paths = self._config.paths_to(peer)
        if assigned and assigned != paths[0].name and OVERRIDE_METRIC not in rungs:
            return path, [
                f"{peer.name} is assigned to {assigned}, whose route cannot be installed; it goes via "
                f"{path or 'no path'}"
            ]
        return path, []

    def _tell(self, outcome: Outcome, reason: str) -> None:
        """Log drift, new failures and path changes."""
        for line in outcome.drift:
            self._log.warning("drift: %s", line)
        for line in outcome.missing:
            if line not in self._last.missing:
                self._log.warning("%s", line)
        if outcome.failed and outcome.failed != self._last.failed:
            self._log.error("steering: %s", outcome.failed)
        if outcome.changed or outcome.paths != self._last.paths:
            paths = ", ".join(f"{peer} → {path or 'none'}" for peer, path in outcome.paths.items())
            self._log.info("%s: %s", reason, paths)


def _news(outcome: Outcome) -> tuple[object, ...]:
    return outcome.paths, outcome.missing, outcome.failed


async def _each(call: Callable[[Rule], Awaitable[None]], rules: Iterable[Rule]) -> list[str]:
    """Apply `call` to each rule and return the error messages."""
    failures = []
    for rule in rules:
        try:
            await call(rule)
        except SteeringError as error:
            failures.append(str(error))
    return failures


def standing_overrides(config: Config, ours: Iterable[Route]) -> dict[str, str]:
    """Return the path of each peer that has an override route in `ours`."""
    overrides: dict[str, str] = {}
    for peer in config.peers:
        prefixes = {str(destination) for destination in layout.destinations(peer)}
        for route in ours:
            if route.metric == OVERRIDE_METRIC and route.destination in prefixes:
                overrides[peer.name] = layout.path_of(config, peer, route.family, route.device, route.gateway)
    return {peer: path for peer, path in overrides.items() if path}


async def rules_ahead(kernel: Kernel, config: Config, rules: frozenset[Rule]) -> frozenset[Rule]:
    """Return the rules that must precede a full-tunnel VPN's rules, for all address families."""
    ahead: frozenset[Rule] = frozenset()
    if config.steering.enabled and config.steering.ahead_of_vpn:
        for own in layout.wanted_rules(config, kernel.families):
            if address := layout.anywhere(config, own.family):
                others = (rule for rule in rules if rule.family == own.family and rule.protocol != own.protocol)
                ahead |= layout.ahead_of_vpn(own, others, (await kernel.lookup(address)).table)
    return ahead


def shadowing(config: Config, rules: Collection[Rule], family: int) -> list[Rule]:
    """Return other programs' rules that the kernel evaluates before ours or at the same priority.

    The rule for table `local` always comes first and is omitted.
    """
    own = layout.our_rule(config.steering, family)
    first = min((r.priority for r in rules if replace(r, priority=own.priority) == own), default=own.priority)
    return sorted(
        (
            rule
            for rule in rules
            if rule.family == family
            and rule.protocol != config.steering.protocol
            and rule.table != layout.LOCAL_TABLE
            and rule.priority <= first
        ),
        key=lambda rule: rule.priority,
    )


async def clear(kernel: Kernel, config: Config, overrides_only: bool) -> list[str]:
    """Remove the overrides, or all our rules and routes, and return what was removed.

    This works without saved state or a running agent.
    """
    removed: list[str] = []
    if not overrides_only:
        for rule in sorted(await kernel.rules(), key=str):
            if rule.protocol == config.steering.protocol:
                await kernel.remove_rule(rule)
                removed.append(str(rule))
    for route in layout.diff((), (await kernel.routes()).ours)[1]:
        if not overrides_only or route.metric == OVERRIDE_METRIC:
            await kernel.remove(route)
            removed.append(str(route))
    if not overrides_only:
        for stray in sorted(await kernel.strays(), key=str):
            await kernel.remove_stray(stray)
            removed.append(str(stray))
    return removed
