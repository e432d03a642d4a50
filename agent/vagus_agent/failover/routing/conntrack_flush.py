"""Deletes the stale NAT entries that a move leaves behind. The deletion runs after the move and never delays it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Mapping
from functools import partial

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import conntrack
from vagus_agent.base.kernel.conntrack import ConntrackError
from vagus_agent.base.kernel.host import interface_addresses
from vagus_agent.config import Address, Config
from vagus_agent.failover.routing import nat_entries
from vagus_agent.failover.routing.nat_entries import MovedPeer, MoveTracker
from vagus_agent.links.routes.lookup import destinations
from vagus_protocol.path_names import path_label
from vagus_runtime import threads


class ConntrackFlush(Component):
    """Flushes NAT entries in the background. It reports results through `notify` and errors through `warn`."""

    def __init__(self, config: Config, notify: Callable[[str], object], warn: Callable[[str], object]) -> None:
        self._config = config
        self._notify = notify
        self._warn = warn
        self._moves = MoveTracker()
        self._pending: dict[str, str] = {}
        self._wakeup = asyncio.Event()

    def reconfigure(self, config: Config) -> None:
        self._config = config

    def on_paths(self, paths: Mapping[str, str], on_trial: Container[str]) -> None:
        """Schedule the deletion of stale NAT entries for moved peers.

        Call this whenever a peer's path may have changed.
        """
        if moved := self._moves.update(paths, on_trial):
            self._pending |= moved
            self._wakeup.set()

    async def run(self) -> None:
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            paths, self._pending = self._pending, {}
            try:
                flushed = await threads.run("conntrack", partial(self._flush, paths))
            except Exception as error:  # an entry that cannot be decoded must not stop the agent
                reason = str(error) if isinstance(error, ConntrackError) else repr(error)
                self._warn(f"stale NAT entries cannot be flushed: {reason}")
                continue
            for peer, count in flushed.items():
                subject = "a NAT entry was" if count == 1 else f"{count} NAT entries were"
                self._notify(f"{peer} goes via {path_label(paths[peer])}: {subject} flushed")

    def _flush(self, paths: Mapping[str, str]) -> Mapping[str, int]:
        moved = [
            MovedPeer(peer.name, destinations(peer), self._valid_sources(paths[peer.name]))
            for peer in self._config.peers
            if peer.name in paths
        ]
        return conntrack.flush(lambda connection: nat_entries.find_stale_peer(connection, moved))

    def _valid_sources(self, path: str) -> frozenset[Address]:
        others = {other.interface for other in self._config.paths if other.name != path}
        return frozenset(own.ip for _, own in interface_addresses(excluded=others))
