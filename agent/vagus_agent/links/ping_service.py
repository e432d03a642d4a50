"""Pings a peer over each path while its agent answers on none; see `pings.py`. A healthy fleet sends no pings."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from time import monotonic

from vagus_agent.config import Address, Config, TailscaleConfig
from vagus_agent.kernel.ping import Pinger
from vagus_agent.links.link import DOWN, SUSPECT, UNKNOWN, LinkMonitor
from vagus_agent.links.pings import INTERVAL_S, PingRecord
from vagus_agent.links.table import LinkTable
from vagus_agent.overlay import localapi
from vagus_agent.overlay.ranges import is_covered


def is_silent(links: Sequence[LinkMonitor]) -> bool:
    """Return whether the peer's agent answers on none of its `links`."""
    return all(link.state in (SUSPECT, DOWN, UNKNOWN) for link in links)


def next_ping(link: LinkMonitor) -> float:
    """Return when the next ping to a silent peer is due. A new link first gets time for its first probes."""
    return max(link.pings.due, link.since + INTERVAL_S) if link.state is UNKNOWN else link.pings.due


def needs_tunnel_ping(link: LinkMonitor, links: Sequence[LinkMonitor], current_path: str) -> bool:
    """Return whether only Tailscale's own ping can show that a peer should return to `link`, or may stay there."""
    is_wanted = link.path != current_path or link.pings.tunnel_answers
    return link is links[0] and is_wanted and all(each.pings.has_failed for each in links)


class PingService:
    """`on_results` is called with the current time after each round of pings."""

    def __init__(self, config: Config, links: LinkTable, on_results: Callable[[float], None]) -> None:
        self._config = config
        self._links = links
        self._on_results = on_results
        # One socket for each path and source address. They are open only while a peer is silent.
        self._pingers: dict[tuple[str, Address], Pinger] = {}
        self._pinged: dict[tuple[str, Address], LinkMonitor] = {}
        self._tunnel_pings: set[asyncio.Task[None]] = set()
        self._due = asyncio.Event()

    def reconfigure(self, config: Config) -> None:
        self._config = config
        self.wake()

    def wake(self) -> None:
        """Call this when a link's state has changed."""
        self._due.set()

    async def run(self) -> None:
        try:
            while True:
                self._due.clear()
                silent = self._silent_links()
                if due := [link for link in silent if next_ping(link) <= monotonic()]:
                    for link in due:
                        self._send(link)
                    self._on_results(monotonic())
                if not silent:
                    self._close()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(min(map(next_ping, silent), default=None)):
                        await self._due.wait()
        finally:
            self._close()

    def _silent_links(self) -> list[LinkMonitor]:
        """Return the links of the peers whose agent answers on no path, and forget the pings of all others."""
        silent = []
        for links in self._links.by_peer.values():
            if is_silent(links):
                silent += links
            else:
                for link in links:
                    link.pings = PingRecord()
        self._pinged = {key: link for key, link in self._pinged.items() if link in silent}
        return silent

    def _send(self, link: LinkMonitor) -> None:
        link.pings.on_sent(monotonic())
        own = {address.version: address for address in reversed(self._config.addresses)}
        addresses = (address for peer in self._config.peers if peer.name == link.peer for address in peer.addresses)
        target = next((address for address in addresses if address.version in own), None)
        if target is None:
            return
        self._pinged[link.path, target] = link
        interface = next(path.interface for path in self._config.paths if path.name == link.path)
        key = link.path, own[target.version]
        # A ping that cannot be sent counts as unanswered.
        with suppress(OSError):
            if key not in self._pingers:
                self._pingers[key] = Pinger(own[target.version], partial(self._on_reply, link.path))
            self._pingers[key].send_through(interface, target)
        tailscale, links = self._config.tailscale, self._links.by_peer[link.peer]
        current_path = self._links.carriers()[link.peer]
        if tailscale is not None and link.path == tailscale.path and needs_tunnel_ping(link, links, current_path):
            task = asyncio.create_task(self._ping_tunnel(tailscale, link, own[target.version], target))
            self._tunnel_pings.add(task)
            task.add_done_callback(self._tunnel_pings.discard)
        else:
            link.pings.on_tunnel_result(False)

    async def _ping_tunnel(self, tailscale: TailscaleConfig, link: LinkMonitor, own: Address, target: Address) -> None:
        # After a new login, Tailscale reaches the peer, but drops packets from this node's old address.
        status = await localapi.read_self(tailscale)
        is_carried = status is not None and is_covered(ip_network(own), status.allowed)
        link.pings.on_tunnel_result(is_carried and await localapi.answers_ping(tailscale, target))
        self._on_results(monotonic())
        self.wake()

    def _on_reply(self, path: str, sender: Address) -> None:
        if (link := self._pinged.get((path, sender))) is not None:
            link.pings.on_reply()

    def _close(self) -> None:
        for task in self._tunnel_pings:
            task.cancel()
        for pinger in self._pingers.values():
            pinger.close()
        self._pingers.clear()
