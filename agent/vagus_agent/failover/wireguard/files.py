"""Keeps what the agent knows about its tunnels across restarts."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from vagus_agent.base.schedule import periods, ticks
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

# Timeouts in seconds for loading and saving, so that a hung disk cannot block startup or the addition of a peer.
_LOAD_TIMEOUT_S, _SAVE_TIMEOUT_S = 10.0, 2.0


class TunnelFiles:
    """Saves two things for each interface: the keys of the peers that the agent manages, and their direct endpoints."""

    def __init__(self, directory: str) -> None:
        self.owned: dict[str, list[str]] = {}
        self.endpoints: dict[str, dict[str, str]] = {}
        self._owned = JsonFile(directory, "tunnel-peers.json", dict[str, list[str]])
        self._endpoints = JsonFile(directory, "tunnel-endpoints.json", dict[str, dict[str, str]])
        self._due, self._saved = ticks.Wakeup(), asyncio.Event()

    async def load(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LOAD_TIMEOUT_S):
                self.owned = await threads.run("wireguard", self._owned.load)
                self.endpoints = await threads.run("wireguard", self._endpoints.load)

    async def save(self) -> None:
        self._saved.clear()
        self._due.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(_SAVE_TIMEOUT_S):
                await self._saved.wait()

    async def run(self) -> None:
        while True:
            await self._due.wait(periods.TUNNEL_SAVE_S)
            # Ignore write errors here. The code that saves state.json already reports an unwritable disk.
            with suppress(OSError):
                await self._owned.save_in_thread(dict(self.owned))
                await self._endpoints.save_in_thread(dict(self.endpoints))
            self._saved.set()
