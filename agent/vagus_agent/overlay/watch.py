"""Keeps the latest status that tailscaled has reported.

The status is read every `tailscale.interval_s` while anything happens. A calm node waits for tailscaled's events
instead, unless the user has set that interval.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from math import inf
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Address, Config, Network, TailscaleConfig
from vagus_agent.overlay import events
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.gaps import GapFinder, uses_kernel
from vagus_agent.overlay.localapi import DevicesCallback, TailscaleProbe
from vagus_agent.overlay.peer_list import Listing, PeerList
from vagus_protocol.messages import EventDetails, Relay, Report, Tailscale

# Receives the name of Tailscale's path, the total bytes exchanged with each peer, and each peer's advertised subnets.
PeersCallback = Callable[[str, Mapping[str, int], Mapping[str, Sequence[Network]]], Awaitable[None]]
# Failing links cause at most one extra poll in this many seconds, because a lossy link is suspect again and again.
_FAILURE_POLL_S: Final = 2.0


class TailscaleWatch(Component):
    """Tracks Tailscale's state. `status` is None before the first poll, and on a node without Tailscale.

    `blocked()` returns the networks into which vagus does not let Tailscale send. `on_peers` is awaited after each
    poll. `warn` receives a message when tailscaled's state changes, and `on_change` is called after any change that can
    affect which paths work. `on_devices` receives the tailnet's devices after each poll of a running Tailscale.
    `on_listings` receives the name of Tailscale's path, and whether Tailscale lists each peer. The peers in
    `sleeping()` keep their last known connection, because Tailscale shows them as idle, or as relayed while they wake.
    `on_confirmed_devices` receives the devices after each poll, or None while tailscaled lacks its control server.
    """

    def __init__(
        self,
        config: Config,
        *,
        blocked: Callable[[], Sequence[Network]],
        on_peers: PeersCallback,
        on_devices: DevicesCallback,
        on_listings: Callable[[str, Mapping[str, Listing]], None],
        warn: Callable[[str, EventDetails], None],
        on_change: Callable[[], None],
        sleeping: Callable[[], Collection[str]] = tuple,
        on_confirmed_devices: Callable[[tuple[ListedDevice, ...] | None], None] = lambda _devices: None,
        fixed_period: bool = False,
    ) -> None:
        self._config, self._fixed_period = config, fixed_period
        self._blocked, self._sleeping = blocked, sleeping
        self._on_peers = on_peers
        self._on_devices = on_devices
        self._on_listings, self._on_confirmed_devices = on_listings, on_confirmed_devices
        self._peer_list = PeerList()
        self._failure_polled_at = -inf
        self._warn = warn
        self._on_change = on_change
        self.timer = JobTimer()
        self._has_events = False
        self.status: Tailscale | None = None
        # The monotonic time of the first poll in the current series of unanswered ones.
        self.hangs_since: float | None = None
        # The monotonic time at which the node's key expires, according to tailscaled's last answer.
        self.key_expires_at = inf
        # Whether Tailscale lists any device other than this node, and whether it has since the agent started.
        self.lists_devices = self.has_listed_devices = False
        # The tailnet's devices according to the last poll. Empty unless Tailscale is running.
        self.devices: tuple[ListedDevice, ...] = ()
        # The latest result of `MagicDnsProbe`, which the next status includes.
        self.names_fail: bool | None = None
        self._gap_finder = GapFinder()
        self._gaps: tuple[str, ...] | None = None
        self._gaps_due_at = -inf
        # How Tailscale reaches each peer, keyed by (peer, path).
        self.connections: dict[tuple[str, str], TailscaleConnection] = {}
        # The last relay of each peer that Tailscale has never reached directly since the agent started.
        self.only_relays: dict[str, str] = {}
        self._were_direct: set[str] = set()

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self.check_soon()

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, tailscale=self.status)

    def urgent_state(self, now: float) -> object:
        return self.status and replace(self.status, key_expires_s=None)

    def public_address(self, peer: str) -> Address | None:
        """Return the address on the internet at which Tailscale reaches the peer directly, if there is one."""
        return next((item.public_address for (name, _), item in self.connections.items() if name == peer), None)

    def check_soon(self) -> None:
        """Poll tailscaled ahead of schedule."""
        self.timer.wake()

    def on_link_failing(self, path: str, now: float) -> None:
        """Poll tailscaled before the link counts as down, because the access rules may have hidden its peer."""
        is_tailscale = self._config.tailscale is not None and path == self._config.tailscale.path
        if is_tailscale and now - self._failure_polled_at >= _FAILURE_POLL_S:
            self._failure_polled_at = now
            self.check_soon()

    async def run(self) -> None:
        """Poll until cancelled. The configuration must have a `[tailscale]` table."""
        settings = self._config.tailscale
        assert settings is not None
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._listen(settings))
            calm_s = settings.interval_s if self._fixed_period else periods.CALM_TAILSCALE_S
            await self._poll_loop(settings, periods.Period(settings.interval_s, calm_s))

    async def _listen(self, settings: TailscaleConfig) -> None:
        def on_event() -> None:
            self._has_events = True
            # Poll twice, because an event can arrive before the status shows the change.
            self.timer.hurry(settings.interval_s)

        while True:
            await events.listen(settings, on_event)
            self._has_events = False
            self.timer.hurry()
            await ticks.sleep(periods.RESUBSCRIBE_S)

    async def _poll_loop(self, settings: TailscaleConfig, period: periods.Period) -> None:
        other_networks = {path.name: path.networks for path in self._config.paths if path.name != settings.path}
        probe = TailscaleProbe(settings, other_networks, self._set_devices)
        while True:
            before, config = self.status, self._config
            peers = {peer.name: peer.addresses for peer in config.peers}
            status, connections, carried = await probe.read(peers, self._blocked())
            self.status = replace(status, path=settings.path, gaps=self._gaps, names_fail=self.names_fail)
            self._track_health(status, hangs=probe.hangs, now=monotonic())
            listings = self._peer_list.update(config, self.status, connections, monotonic())
            self._on_listings(settings.path, listings)
            is_connected = status.backend_state == "Running" and not status.offline and bool(self.devices)
            self._on_confirmed_devices(self.devices if is_connected else None)
            subnets = {peer: connection.subnets for peer, connection in connections.items()}
            for peer in connections.keys() & self._sleeping():
                known = self.connections.get((peer, settings.path), connections[peer])
                connections[peer] = dataclasses.replace(known, subnets=subnets[peer])
            if self._has_lost_direct(connections, settings.path):
                # Poll again soon, because Tailscale often goes back to the direct connection within seconds.
                self.timer.hurry(settings.interval_s)
            self.connections = {(peer, settings.path): connection for peer, connection in connections.items()}
            self._track_relays(connections)
            await self._on_peers(settings.path, carried, subnets)
            if before is not None:
                self._report_changes(before, self.status)
            self.timer.clear()
            await self._check_gaps(status)
            self.status = replace(self.status, gaps=self._gaps)
            settled = self.status.backend_state == "Running" and Listing.JUST_MISSING not in listings.values()
            await self.timer.wait(period, active=not (settled and self._has_events))

    async def _check_gaps(self, status: Tailscale) -> None:
        if status.backend_state != "Running":
            self.devices, self._gaps_due_at = (), -inf
            if not status.error:
                self._gap_finder.forget()
        elif self._gaps or monotonic() >= self._gaps_due_at:
            before, self._gaps_due_at = self._gaps, monotonic() + periods.TAILSCALE_GAPS_S
            self._gaps = await self._gap_finder.find(self._config, self.devices) if uses_kernel(self.devices) else ()
            if self._gaps and not before:
                # Look again soon, because a starting tailscaled may be about to install what is missing.
                self.timer.hurry()

    def _track_health(self, status: Tailscale, *, hangs: bool, now: float) -> None:
        self.hangs_since = (self.hangs_since or now) if hangs else None
        if not status.error:
            self.key_expires_at = inf if status.key_expires_s is None else now + status.key_expires_s

    def _has_lost_direct(self, connections: Mapping[str, TailscaleConnection], path: str) -> bool:
        relayed = ((peer, path) for peer, connection in connections.items() if connection.relay is Relay.DERP)
        return any(key in self.connections and self.connections[key].relay is Relay.DIRECT for key in relayed)

    def _track_relays(self, connections: Mapping[str, TailscaleConnection]) -> None:
        for peer, connection in connections.items():
            if connection.relay is Relay.DIRECT:
                self._were_direct.add(peer)
                self.only_relays.pop(peer, None)
            elif connection.relayed_by and peer not in self._were_direct:
                self.only_relays[peer] = connection.relayed_by

    def _set_devices(self, devices: tuple[ListedDevice, ...]) -> None:
        self.devices = devices
        self.lists_devices = any(not device.is_self for device in devices)
        self.has_listed_devices |= self.lists_devices
        self._peer_list.set_devices(devices)
        self._on_devices(devices)

    def _report_changes(self, before: Tailscale, after: Tailscale) -> None:
        if (before.backend_state, before.error) != (after.backend_state, after.error):
            text = after.error or f"backend is {after.backend_state}"
            details = EventDetails(tailscale_state=after.backend_state, tailscale_error=after.error)
            self._warn(f"tailscale: {text}", details)
            self._on_change()
        if before.exit_node != after.exit_node:
            # Turning an exit node on or off can affect the other paths too. With an exit node, all traffic that has no
            # specific route goes through Tailscale, possibly including the packets of the backup's tunnel.
            self._on_change()
