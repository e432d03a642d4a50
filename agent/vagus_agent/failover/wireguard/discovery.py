"""Sends and receives the pings with which a `Mesh` tests endpoints."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic

from vagus_agent.base.kernel.sources import source_for
from vagus_agent.config import Address
from vagus_agent.failover.wireguard.mesh import Mesh
from vagus_agent.failover.wireguard.sockets import PingSockets
from vagus_agent.links.local_addresses import is_alias
from vagus_protocol.discovery import Endpoint


class DiscoveryDriver:
    """Connects a `Mesh` to its sockets and to the clock.

    `on_step` is called whenever the mesh may have changed, and `on_source` with the source of each datagram.
    """

    def __init__(self, mesh: Mesh, on_step: Callable[[], None], on_source: Callable[[Endpoint], None]) -> None:
        self._mesh, self._on_step, self._on_source = mesh, on_step, on_source
        # This node's addresses inside tunnels and overlays.
        self.overlay_sources: frozenset[Address] = frozenset()
        self._sockets: PingSockets | None = None
        self._timer: asyncio.TimerHandle | None = None

    def open(self, port: int, mark: int) -> None:
        """Open the sockets for WireGuard's port and mark, unless they are open. Raises OSError."""
        if self._sockets is None or (self._sockets.port, self._sockets.mark) != (port, mark):
            self.close()
            self._sockets = PingSockets(port, mark, self._on_datagram)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._sockets is not None:
            self._sockets.close()
        self._sockets = None

    def _on_datagram(self, data: bytes, source: Endpoint, local: Address) -> None:
        self._on_source(source)
        self._mesh.receive(data, source, local, monotonic())
        self.step()

    def step(self) -> None:
        self._mesh.poll(monotonic())
        sends, self._mesh.sends = self._mesh.sends, []
        self._on_step()
        if self._sockets is None:
            return
        for send in sends:
            source = send.source or source_for(send.to.address, self._sockets.mark)
            # A ping to a relayed endpoint must go through the tunnel. Every other ping must stay outside all tunnels
            # and overlays. The source address shows which way the ping would go.
            if source is not None and (source in self.overlay_sources) == is_alias(send.to.address):
                self._sockets.send(send.data, source, send.to, send.ttl)
        if self._timer is not None:
            self._timer.cancel()
        due = self._mesh.deadline
        self._timer = asyncio.get_running_loop().call_at(due, self.step) if due < inf else None
