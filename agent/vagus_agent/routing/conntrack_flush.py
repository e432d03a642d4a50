"""Deletes the stale NAT entries that a move leaves behind. This runs after the move, so it never delays one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Mapping
from functools import partial

from vagus_agent.config import Address, Config
from vagus_agent.diagnostics import facts
from vagus_agent.kernel import conntrack
from vagus_agent.kernel.conntrack import ConntrackError
from vagus_agent.routing import layout, nat_entries
from vagus_agent.routing.nat_entries import Moved, Standing
from vagus_runtime import threads


class ConntrackFlush:
    """Flushes NAT entries in the background. It reports results through `tell` and errors through `complain`."""

    def __init__(self, config: Config, tell: Callable[[str], object], complain: Callable[[str], object]) -> None:
        self._config = config
        self._tell = tell
        self._complain = complain
        self._standing = Standing()
        self._due: dict[str, str] = {}
        self._woken = asyncio.Event()

    def reconfigure(self, config: Config) -> None:
        self._config = config

    def on_paths(self, paths: Mapping[str, str], on_trial: Container[str]) -> None:
        """Schedule a flush for the peers that have moved. Call this whenever a peer's path may have changed."""
        if moved := self._standing.moved(paths, on_trial):
            self._due |= moved
            self._woken.set()

    async def run(self) -> None:
        while True:
            await self._woken.wait()
            self._woken.clear()
            paths, self._due = self._due, {}
            try:
                forgotten = await threads.run("conntrack", partial(self._forget, paths))
            except Exception as error:  # no library error may stop the agent from moving traffic
                why = str(error) if isinstance(error, ConntrackError) else repr(error)
                self._complain(f"stale NAT entries cannot be flushed: {why}")
                continue
            for peer, count in forgotten.items():
                what = "a NAT entry was" if count == 1 else f"{count} NAT entries were"
                self._tell(f"{peer} goes via {paths[peer]}: {what} flushed")

    def _forget(self, paths: Mapping[str, str]) -> Mapping[str, int]:
        moved = [
            Moved(peer.name, layout.destinations(peer), self._kept(paths[peer.name]))
            for peer in self._config.peers
            if peer.name in paths
        ]
        return conntrack.forget(lambda connection: nat_entries.whose(connection, moved))

    def _kept(self, path: str) -> frozenset[Address]:
        others = {other.interface for other in self._config.paths if other.name != path}
        return frozenset(own.ip for _, own in facts.interfaces(without=others))
