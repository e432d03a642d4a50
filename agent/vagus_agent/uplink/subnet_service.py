"""Runs `subnets.py` inside the agent, and saves its result for a restart during an outage."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from typing import Final

from vagus_agent.base.kernel.host import interface_addresses
from vagus_agent.config import Config, Network
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.uplink import subnets
from vagus_agent.uplink.membership import Membership
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

# Seconds to wait for the file, so that a hung disk cannot hold up the agent.
_DISK_TIMEOUT_S: Final = 5.0


def _file(config: Config) -> JsonFile[str]:
    return JsonFile(config.state_dir, "subnet-routes.json", dict[str, str])


def with_subnets(config: Config) -> Config:
    """Return `config` with the subnets that the agent has adopted, for commands that run outside the daemon."""
    return subnets.add_prefixes(config, _file(config).load())


class SubnetService:
    def __init__(self, config: Config, membership: Membership, on_routes: Callable[[], None]) -> None:
        """`on_routes` is called when the subnets change, so that the caller can call `add_prefixes` again."""
        self._node, self._membership, self._on_routes = config.node, membership, on_routes
        self._steers = config.steering.enabled
        self._file = _file(config) if config.roster is not None else None
        self._routers: dict[str, str] = {}
        self._wanted: dict[str, str] = {}

    async def start(self) -> None:
        if self._file is not None:
            with suppress(OSError):
                saved = await asyncio.wait_for(threads.run("roster", self._file.load), _DISK_TIMEOUT_S)
                if self._steers:
                    self._set(saved)
                elif saved:
                    # Failover was turned off, so `update` may never be called.
                    await asyncio.wait_for(self._file.save_in_thread({}), _DISK_TIMEOUT_S)

    def add_prefixes(self, config: Config) -> Config:
        return subnets.add_prefixes(config, self._routers)

    def wanted_from(self, peer: str) -> list[Network]:
        """Return the subnets that this node has adopted from `peer`, or would adopt if the peer forwarded them."""
        return [ip_network(subnet) for subnet, name in self._wanted.items() if name == peer]

    async def update(
        self,
        config: Config,
        services: TailscaleServices,
        devices: tuple[ListedDevice, ...],
        pods: Sequence[Network],
        forwards: Callable[[str, str], bool | None],
    ) -> None:
        """Choose the subnets again. Call this only while Tailscale is running. Raises OSError."""
        if self._file is None or (roster := self._membership.roster) is None:
            return
        offers = {member.name: member.subnets for member in roster.members if member.subnets}
        local = await threads.run("interfaces", partial(interface_addresses, ())) if offers else []
        evidence = subnets.SubnetEvidence(services, devices, offers, [own.network for _, own in local], pods)
        self._wanted = subnets.choose(config, evidence, self._routers) if subnets.is_enabled(config) else {}
        routers = subnets.forwarded(self._node, self._wanted, self._routers, forwards)
        if routers != self._routers:
            self._set(routers)
            self._on_routes()
            # Ignore write errors, because `StateSaver` already reports a disk that does not accept writes.
            with suppress(OSError):
                await asyncio.wait_for(self._file.save_in_thread(routers), _DISK_TIMEOUT_S)

    def _set(self, routers: dict[str, str]) -> None:
        self._routers = routers
        self._membership.set_subnets(tuple(sorted(subnet for subnet, name in routers.items() if name == self._node)))
