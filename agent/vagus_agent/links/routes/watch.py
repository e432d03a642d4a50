"""Follows the path that the kernel uses for each peer, and the state of each path's interface."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Final

from vagus_agent.base.kernel.routes import EVENTS_LOST, ROUTE_CHANGED, InterfaceState, Kernel, Lookup, SteeringError
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Config, Network, Peer
from vagus_agent.links.routes.lookup import SteeringOutcome, address_in, own_address, path_of
from vagus_protocol.path_names import path_label

# Maps each path to its interface index, or to None while the interface is missing or down.
Interfaces = Mapping[str, int | None]
Devices = Mapping[str, InterfaceState | None]

# Seconds to wait after a netlink event before the routes are checked. One change can cause many events: an interface
# that goes down causes about a dozen.
_DEBOUNCE_S: Final = 0.05


class RouteWatch:
    """Only reads the kernel's routes. The subclass `Steering` also installs and repairs them.

    The methods that return a `SteeringOutcome` report failures in it, instead of raising SteeringError.
    """

    def __init__(
        self, kernel: Kernel, config: Config, log: logging.Logger, has_fixed_period: Callable[[], bool] = lambda: True
    ) -> None:
        """A calm node checks its routes less often than `recheck_s`, unless `has_fixed_period()`."""
        self._kernel = kernel
        self._has_fixed_period = has_fixed_period
        self._config = config
        self._log = log
        self._lock = asyncio.Lock()
        self._requested = asyncio.Event()
        self.timer = JobTimer()
        self._overrides: dict[str, str] = {}
        # The last seen state of each path's interface.
        self._devices: dict[str, InterfaceState | None] = {}
        # Set when a route may have changed in any table.
        self._stray_scan_due = True
        self._last = SteeringOutcome()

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
        if 6 not in self._kernel.families and own_address(self._config, 6):
            self._log.warning("this host has no IPv6: only IPv4 is steered")

    async def close(self) -> None:
        """Close the netlink sockets. Routes and rules stay installed."""
        await self._kernel.close()

    async def installed_overrides(self) -> dict[str, str] | None:
        """Return the peers that an earlier run has moved, or None if the kernel has none of vagus's routes."""
        return None

    async def clear(self, overrides_only: bool) -> list[str]:
        """Remove vagus's routes and rules, and return descriptions of what was removed."""
        return []

    async def reconcile(self, overrides: Mapping[str, str], reason: str) -> SteeringOutcome:
        """Check all routes now. `overrides` maps each peer to the path that it should use."""
        async with self._lock:
            self._requested.set()
            return await self._reconcile(dict(overrides), reason)

    async def reconfigure(self, config: Config, overrides: Mapping[str, str]) -> SteeringOutcome:
        """Switch to a new configuration, and check all routes.

        The new configuration must use the same routing table, routing rule and interfaces as the old one.
        """
        async with self._lock:
            self._config = config
            return await self._reconcile(dict(overrides), "reload")

    async def override_all(self, moves: Iterable[tuple[str, str, str]]) -> SteeringOutcome | None:
        """Call `override` for each (peer, path, reason). Return the combined outcome, or None without any move."""
        outcomes = [await self.override(*move) for move in moves]
        drift = tuple(line for outcome in outcomes for line in outcome.drift)
        return replace(outcomes[-1], drift=drift) if outcomes else None

    async def override(self, peer: str, path: str, reason: str = "") -> SteeringOutcome:
        return await self.reconcile({**self._overrides, peer: path}, reason)

    async def watch(
        self,
        on_outcome: Callable[[SteeringOutcome], None],
        on_interfaces: Callable[[Interfaces], None] = lambda _: None,
        on_event: Callable[[], None] = lambda: None,
    ) -> None:
        """Check the routes after each netlink event and every `recheck_s` seconds. This method never returns.

        The checks begin after the first call of `reconcile`. `on_outcome` is called when another program has changed
        our routes or rules. It is also called when the paths, the missing routes or the failures have changed.
        `on_interfaces` is called at the start and whenever the interfaces change. `on_event` is called when another
        program changes an interface, address, rule or route.
        """
        listener = asyncio.create_task(self._listen(on_event))
        reported: Interfaces | None = None
        try:
            await self._requested.wait()
            while True:
                async with self._lock:
                    before = self._last
                    outcome = await self._reconcile(self._overrides, "recheck")
                if reported != self.interfaces:
                    reported = self.interfaces
                    on_interfaces(reported)
                if outcome.drift or _reportable_fields(outcome) != _reportable_fields(before):
                    on_outcome(outcome)
                if await self.timer.wait(self._recheck_period, active=bool(outcome.failed or outcome.missing)):
                    await asyncio.sleep(_DEBOUNCE_S)
                self.timer.clear()
        finally:
            listener.cancel()

    @property
    def _recheck_period(self) -> periods.Period:
        seconds = self._config.steering.recheck_s
        return periods.Period(seconds, seconds if self._has_fixed_period() else periods.CALM_RECHECK_S)

    async def _listen(self, on_event: Callable[[], None]) -> None:
        while True:
            try:
                async for event in self._kernel.events():
                    self._log.debug("%s", event)
                    self._stray_scan_due |= event in (ROUTE_CHANGED, EVENTS_LOST)
                    self.timer.hurry()
                    self.timer.wake()
                    on_event()
            except SteeringError as error:
                self._log.warning("%s; falling back to polling every %g s", error, self._config.steering.recheck_s)
            self.timer.hurry()
            await asyncio.sleep(self._config.steering.recheck_s)

    async def _reconcile(self, overrides: dict[str, str], reason: str) -> SteeringOutcome:
        """Look up each peer's path. The caller must hold the lock."""
        self._overrides = overrides
        try:
            await self._read_devices()
            outcome = SteeringOutcome(paths={peer.name: await self._path_to(peer) for peer in self._config.peers})
        except SteeringError as error:
            outcome = SteeringOutcome(failed=str(error))
        return self._record(outcome, reason)

    async def _read_devices(self) -> None:
        self._devices = {path.name: await self._kernel.interface(path.interface) for path in self._config.paths}

    async def _path_to(self, peer: Peer) -> str:
        addresses = filter(self._can_reach, map(ip_network, peer.addresses))
        return common_path([(await self._look_up(peer, address))[1] for address in addresses])

    def _can_reach(self, destination: Network) -> bool:
        family = destination.version
        return family in self._kernel.families and own_address(self._config, family) is not None

    async def _look_up(self, peer: Peer, destination: Network) -> tuple[Lookup, str]:
        """Return the kernel's route to one of the peer's destinations, and the path that it belongs to."""
        family = destination.version
        lookup = await self._kernel.lookup(str(address_in(destination)), str(own_address(self._config, family)))
        return lookup, path_of(self._config, peer, family, lookup.device, lookup.gateway)

    def _record(self, outcome: SteeringOutcome, reason: str) -> SteeringOutcome:
        """Keep the outcome. Log changes made by other programs, new failures and path changes."""
        for line in outcome.drift:
            self._log.warning("drift: %s", line)
        for line in outcome.missing:
            if line not in self._last.missing:
                self._log.warning("%s", line)
        if outcome.failed and outcome.failed != self._last.failed:
            self._log.error("steering: %s", outcome.failed)
        if outcome.changed or outcome.paths != self._last.paths:
            paths = ", ".join(f"{peer} → {path_label(path or 'none')}" for peer, path in outcome.paths.items())
            self._log.info("%s: %s", reason, paths)
        self._last = outcome
        return outcome


def common_path(paths: Sequence[str]) -> str:
    """Return the path that all addresses of a peer use, or "" if they differ."""
    return paths[0] if len(set(paths)) == 1 else ""


def _reportable_fields(outcome: SteeringOutcome) -> tuple[object, ...]:
    return outcome.paths, outcome.missing, outcome.failed
