"""Watches flannel's pod networks, and pings the peers' pod subnets. It changes nothing on the host."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component, run_all
from vagus_agent.base.kernel.ping import Pinger
from vagus_agent.base.kernel.sources import source_for
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Address, Config, Network
from vagus_agent.links.pods import flannel, pods
from vagus_agent.links.pods.pods import FlannelNetwork, SubnetOwner, SubnetOwners
from vagus_agent.links.pods.proof import PingState
from vagus_agent.links.table import LinkTable
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_protocol import messages
from vagus_protocol.messages import Report
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

log = logging.getLogger("vagus")

# A check of the pod networks starts `_SETTLE_S` seconds after a kernel notification, and at least `_PAUSE_S` seconds
# after the previous check. Without the pause, every pod that starts or stops would cause a check.
_SETTLE_S, _PAUSE_S = 0.2, 1.0
# How long the agent waits for the saved pod subnets at startup, in seconds. A hung disk must not block the start.
_LOAD_TIMEOUT_S: Final = 10.0


class _OwnersFile:
    """Stores the peers' pod subnets, in case the agent starts while Tailscale or flannel is down. All calls block."""

    def __init__(self, config: Config) -> None:
        self._file = JsonFile(config.state_dir, "pod-subnets.json", dict[str, SubnetOwner])

    def load(self) -> SubnetOwners:
        try:
            return {ip_network(subnet): owner for subnet, owner in self._file.load().items()}
        except ValueError:
            return {}

    def save(self, owners: SubnetOwners) -> None:
        # Ignore write errors, because `StateSaver` already reports a disk that does not accept writes.
        with suppress(OSError):
            self._file.save({str(subnet): owner for subnet, owner in owners.items()})


def with_pods(config: Config) -> Config:
    """Return `config` with the peers' pod subnets added, just as the running agent adds them.

    Commands such as `doctor` use this function, because they run outside the daemon.
    """
    with suppress(OSError):
        if config.cluster.route_pods:
            networks = flannel.read_networks(config.cluster.flannel_dir)
            return pods.add_pod_prefixes(config, pods.routed_by_tailscale(networks, _OwnersFile(config).load()))
    return config


class PodWatch(Component):
    """Set `links` before calling `run`."""

    links: LinkTable

    def __init__(self, config: Config, on_routes: Callable[[], None], warn: Callable[[str], object]) -> None:
        """`on_routes` is called when the pod subnets change, so that the caller can call `add_pod_prefixes` again."""
        self._config, self._on_routes, self._warn = config, on_routes, warn
        self._file = _OwnersFile(config)
        self._networks: tuple[FlannelNetwork, ...] = ()
        self._owners: SubnetOwners = {}
        self._advertised: Mapping[str, Iterable[Network]] = {}
        self._risks: dict[Network, tuple[str, ...]] = {}
        self._pings: dict[Network, PingState] = {}
        self._pingers: dict[Address, Pinger] = {}
        self._survey_due, self._save_due = ticks.Wakeup(), asyncio.Event()
        self.ping_timer = JobTimer()

    async def start(self) -> None:
        """Load the pod networks, and the saved list of which peer owns each subnet.

        A restarted agent needs this list at once, so that its routes to the peers' pod subnets stay as they are.
        """
        with suppress(OSError):
            async with asyncio.timeout(_LOAD_TIMEOUT_S):
                self._networks = await threads.run(
                    "cluster", partial(flannel.read_networks, self._config.cluster.flannel_dir)
                )
                self._owners = await threads.run("cluster", self._file.load)

    def add_pod_prefixes(self, config: Config) -> Config:
        return pods.add_pod_prefixes(config, self._routed)

    def reconfigure(self, config: Config) -> None:
        """Apply a new `config`, which must include all peers and their prefixes."""
        self._config = config
        self._survey_due.set()

    def set_frugal(self, *, frugal: bool) -> None:
        self.ping_timer.limit(periods.WITHOUT_PEERS if frugal else periods.UNLIMITED)

    def pod_networks(self) -> list[Network]:
        return [network.network for network in self._networks]

    @property
    def kept_out(self) -> list[Network]:
        """Return the pod networks that Tailscale must not use for its own packets."""
        return []

    def wake(self) -> None:
        self._survey_due.set()

    def set_advertised_subnets(self, advertised: Mapping[str, Iterable[Network]]) -> None:
        if advertised != self._advertised:
            self._advertised = advertised
            self.wake()

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, pods=self.report(now))

    def report(self, now: float) -> tuple[messages.PodNetwork, ...]:
        def link(subnet: Network, owner: SubnetOwner) -> messages.PodLink:
            ping = self._pings.get(subnet) or PingState()
            age_s = None if ping.replied_at is None else round(max(now - ping.replied_at, 0.0), 1)
            return messages.PodLink(peer=owner.peer, subnet=str(subnet), state=ping.state, proven_s=age_s)

        return tuple(
            messages.PodNetwork(
                network=str(network.network),
                subnet=str(network.subnet),
                backend=pods.backend(network, self._owners),
                risks=self._risks.get(network.network, ()),
                links=tuple(link(*item) for item in pods.subnets_of(network, self._owners).items()),
                other_subnets=tuple(map(str, pods.other_subnets(network, self._owners))),
            )
            for network in self._networks
        )

    async def run(self) -> None:
        await run_all(self._survey_loop(), self._save_loop(), self._ping_loop())

    @property
    def _routed(self) -> dict[Network, str]:
        return pods.routed_by_tailscale(self._networks, self._owners)

    # --- pod networks ----------------------------------------------------------------------------------------------

    async def _survey_loop(self) -> None:
        while True:
            self._survey_due.clear()
            try:
                await self._survey()
            except OSError as error:
                # A missing device is normal, because flannel replaces its device at every start.
                if error.errno not in (errno.ENODEV, errno.ENXIO):
                    self._warn(f"cannot read flannel's pod network: {error}")
            not_before = monotonic() + _PAUSE_S
            if await self._survey_due.wait(periods.POD_SURVEY_S):
                await asyncio.sleep(max(not_before - monotonic(), 0.0) + _SETTLE_S)

    async def _survey(self) -> None:
        # The directory is under /run, so looking for it needs no thread.
        if self._networks or self._owners or os.access(self._config.cluster.flannel_dir, os.F_OK):
            await self._read_networks()

    async def _read_networks(self) -> None:
        networks = await threads.run("cluster", partial(flannel.read_networks, self._config.cluster.flannel_dir))
        before, routed = self._networks, self._routed
        owners = pods.update_owners(self._owners, networks, self._config.peers, self._advertised)
        if owners != self._owners:
            self._save_due.set()
        if (networks, owners) != (before, self._owners):
            self.ping_timer.hurry()
        self._networks, self._owners = networks, owners
        if self._routed != routed:
            self._on_routes()

    async def _save_loop(self) -> None:
        while True:
            await self._save_due.wait()
            self._save_due.clear()
            await threads.run("cluster", partial(self._file.save, self._owners))

    # --- pinging the peers' pod subnets ------------------------------------------------------------------------------

    async def _ping_loop(self) -> None:
        try:
            while True:
                self._ping(self.links.carriers() if self._networks else {}, monotonic())
                if any(ping.unanswered for ping in self._pings.values()):
                    await asyncio.sleep(periods.POD_PINGS.active_s)
                else:
                    await self.ping_timer.wait(periods.POD_PINGS)
        finally:
            for pinger in self._pingers.values():
                pinger.close()

    def _ping(self, carriers: Mapping[str, str], now: float) -> None:
        self._pings = {subnet: self._pings.get(subnet) or PingState() for subnet in self._owners}
        for stale_address in self._pingers.keys() - {pod_network.address for pod_network in self._networks}:
            self._pingers.pop(stale_address).close()
        for network in self._networks:
            for subnet, owner in pods.subnets_of(network, self._owners).items():
                ping, path = self._pings[subnet], carriers.get(owner.peer, "")
                if not ping.is_due(path, now, is_resting=self.links.is_resting(owner.peer, now)):
                    continue
                # Without a flannel tunnel, ping the peer's pod bridge (the subnet's second address). Otherwise, ping
                # the peer's end of the tunnel (the first address).
                target = subnet[1] if owner.backend == "tailscale" else subnet[0]
                routed = self._is_routed(network, owner, target)
                if routed and network.address is None:
                    # This node has no pod yet, and therefore no address to ping from.
                    self._pings[subnet] = PingState(path=path, sent_at=now)
                    continue
                ping.record_attempt(path, now, routed=routed)
                if routed and network.address is not None:
                    self._send(network.address, target)

    def _is_routed(self, network: FlannelNetwork, owner: SubnetOwner, target: Address) -> bool:
        """Return whether the kernel routes `target` through the interface that pod traffic should use.

        The check asks the kernel which source address it would use for `target`. If the route to the pod subnet is
        lost, the kernel uses the default route, and the source address is different.
        """
        source = source_for(target, 0)
        if source is None or owner.backend != "tailscale":
            return source == network.subnet[0]
        return source in self._config.addresses or in_tailscale_range(ip_network(source))

    def _send(self, source: Address, target: Address) -> None:
        try:
            if source not in self._pingers:
                self._pingers[source] = Pinger(source, self._on_reply)
            self._pingers[source].send(target)
        except OSError as error:
            log.debug("cannot ping from %s: %s", source, error)

    def _on_reply(self, sender: Address) -> None:
        for subnet, ping in self._pings.items():
            if sender in subnet:
                ping.record_reply(monotonic())
