"""Follows the moves of both ends, and sends the packets that each move calls for."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from time import monotonic

from vagus_agent.base.component import Component, run_all
from vagus_agent.config import Config
from vagus_agent.failover.copies.plan import UnansweredRequest
from vagus_agent.failover.resend import flows, repeat
from vagus_agent.failover.resend.waiting import WaitingRequests
from vagus_agent.links.routes.lookup import destinations
from vagus_agent.links.table import LinkTable
from vagus_agent.links.udp import ProbeSockets
from vagus_protocol.usability import ALIVE
from vagus_runtime import threads

log = logging.getLogger("vagus")


class ResendService(Component):
    def __init__(self, config: Config, links: LinkTable, sockets: ProbeSockets) -> None:
        self._config, self._links, self._sockets = config, links, sockets
        self._waiting: dict[str, WaitingRequests] = {}
        # The peers that are on a backup although Tailscale works, and those whose flows Tailscale has yet to see.
        self._may_return: set[str] = set()
        self._returning: set[str] = set()
        self._flows_due = asyncio.Event()
        self._batches: asyncio.Queue[Callable[[], None]] = asyncio.Queue()
        sockets.on_peer_route = self._on_peer_route

    def reconfigure(self, config: Config) -> None:
        self._config = config

    async def run(self) -> None:
        self.follow_moves()
        await run_all(self._send_requests(), self._introduce_flows())

    def on_unanswered(self, request: UnansweredRequest) -> None:
        if (waiting := self._waiting.get(request.peer)) is None:
            return
        now = monotonic()
        waiting.add(request, now)
        self._send_due(waiting)
        [link] = (link for link in self._links.by_peer[request.peer] if link.path == request.path)
        if link.carries and link.doubted_at < now - request.age_s:
            # A blocked port or a slow DNS server looks the same as a cut, so only the probes decide.
            self._sockets.on_doubt(link.peer, link.path, request.is_syn and link.burst.early.has_spare(now))

    def follow_moves(self) -> None:
        """Call this when a route or a link has changed."""
        carriers = self._links.carriers()
        self._waiting = {peer: self._waiting.get(peer) or WaitingRequests(path) for peer, path in carriers.items()}
        overlay = self._config.tailscale.path if self._config.tailscale is not None else None
        working = {link.peer for link in self._links.all if link.path == overlay and link.state in ALIVE}
        before, self._may_return = self._may_return, {peer for peer in working if carriers[peer] != overlay}
        # The peer may return first, so Tailscale learns of the flows early. The return adds those that began since.
        self._returning |= self._may_return - before
        for peer, waiting in self._waiting.items():
            if carriers[peer] != waiting.path:
                waiting.path, waiting.moved_at = carriers[peer], monotonic()
                self._sockets.announce_route(peer, waiting.path)
                self._send_due(waiting)
                if waiting.path == overlay:
                    self._returning.add(peer)
        if self._returning:
            self._flows_due.set()

    def _on_peer_route(self, peer: str, path: str) -> None:
        if (waiting := self._waiting.get(peer)) is not None:
            waiting.peer_path = path
            self._send_due(waiting)

    def _send_due(self, waiting: WaitingRequests) -> None:
        # The kernel may use none of the paths.
        interface = next((path.interface for path in self._config.paths if path.name == waiting.path), "")
        if (due := waiting.pop_due(monotonic())) and interface:
            self._batches.put_nowait(partial(repeat.send_again, due, interface))

    async def _send_requests(self) -> None:
        while True:
            await threads.run("resend", await self._batches.get())

    async def _introduce_flows(self) -> None:
        while True:
            await self._flows_due.wait()
            self._flows_due.clear()
            config, peers, self._returning = self._config, self._returning, set()
            remotes = [network for peer in config.peers if peer.name in peers for network in destinations(peer)]
            for path in (path for path in config.paths if config.tailscale and path.name == config.tailscale.path):
                try:
                    await threads.run("flows", partial(flows.introduce, remotes, path.interface))
                except OSError as error:
                    log.debug("cannot show Tailscale the flows that began on the backup: %s", error)
