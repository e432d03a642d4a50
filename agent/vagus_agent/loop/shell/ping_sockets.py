"""Sends the pings that the core requests: ordinary ones through a path's interface, and Tailscale's own."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from time import monotonic

from vagus_agent.base.kernel.ping import Pinger
from vagus_agent.config import Address, TailscaleConfig
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.traffic_wait import SEARCH_S
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.overlay import localapi
from vagus_agent.overlay.ranges import is_covered


class PeerPinger:
    def __init__(self, core: AgentCore) -> None:
        self._core = core
        # One socket for each path and source address. They are open only while a peer is silent.
        self._pingers: dict[tuple[str, Address], Pinger] = {}
        self._pinged: dict[tuple[str, Address], LinkMonitor] = {}
        self._tunnel_pings: set[asyncio.Task[None]] = set()
        self._searches: set[asyncio.Task[None]] = set()

    def send(self, link: LinkMonitor, with_tailscale: bool) -> None:
        config = self._core.config
        own = {address.version: address for address in reversed(config.addresses)}
        addresses = (address for peer in config.peers if peer.name == link.peer for address in peer.addresses)
        target = next((address for address in addresses if address.version in own), None)
        if target is None:
            return
        self._pinged[link.path, target] = link
        interface = next(path.interface for path in config.paths if path.name == link.path)
        key = link.path, own[target.version]
        # A ping that cannot be sent counts as unanswered.
        with suppress(OSError):
            if key not in self._pingers:
                self._pingers[key] = Pinger(own[target.version], partial(self._on_reply, link.path))
            self._pingers[key].send_through(interface, target)
        if with_tailscale and (tailscale := config.tailscale) is not None and link.path == tailscale.path:
            task = asyncio.create_task(self._ping_tunnel(tailscale, link, own[target.version], target))
            self._tunnel_pings.add(task)
            task.add_done_callback(self._tunnel_pings.discard)

    async def _ping_tunnel(self, tailscale: TailscaleConfig, link: LinkMonitor, own: Address, target: Address) -> None:
        # After a new login, Tailscale reaches the peer, but drops packets from this node's old address.
        status = await localapi.read_self(tailscale)
        is_carried = status is not None and is_covered(ip_network(own), status.allowed)
        answered = is_carried and await localapi.answers_ping(tailscale, target)
        self._core.on_tailscale_ping(link, answered, monotonic())

    def search_direct_way(self, link: LinkMonitor) -> None:
        config = self._core.config
        target = next((address for peer in config.peers if peer.name == link.peer for address in peer.addresses), None)
        if (tailscale := config.tailscale) is None or link.path != tailscale.path or target is None:
            return
        task = asyncio.create_task(self._search(tailscale, link, target))
        self._searches.add(task)
        task.add_done_callback(self._searches.discard)

    async def _search(self, tailscale: TailscaleConfig, link: LinkMonitor, target: Address) -> None:
        # This kind of ping needs no handshake, and tries every address of the peer that Tailscale knows.
        with suppress(TimeoutError):
            await asyncio.wait_for(localapi.answers_ping(tailscale, target, kind="disco"), SEARCH_S)
        self._core.on_searched(link, monotonic())

    def _on_reply(self, path: str, sender: Address) -> None:
        if (link := self._pinged.get((path, sender))) is not None:
            link.pings.on_reply()

    def close(self) -> None:
        for task in self._tunnel_pings:
            task.cancel()
        for pinger in self._pingers.values():
            pinger.close()
        self._pingers.clear()
        self._pinged.clear()
