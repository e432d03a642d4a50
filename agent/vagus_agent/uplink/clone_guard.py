"""Keeps a machine that booted from a copy of another node's disk out of the fleet's networks.

A clone has the original's WireGuard key and addresses. It would take the original's backup, and its failed probes would
move the original's traffic. A clone therefore runs without peers. It still reports, so that the controller names it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.kernel.addresses import missing_addresses
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Config
from vagus_agent.overlay import localapi
from vagus_agent.overlay.checks import unassigned
from vagus_agent.overlay.ranges import is_covered
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

log = logging.getLogger("vagus")

# Seconds to wait for the file, so that a hung disk cannot keep the agent from starting.
_LOAD_TIMEOUT_S: Final = 5.0
# Seconds between checks while the agent waits for its addresses.
_WAITING_CHECK_S: Final = 10.0


class CloneGuard:
    def __init__(self, config: Config, machine: str, on_change: Callable[[], None]) -> None:
        """`machine` identifies this machine. Wake `timer` when Tailscale's state changes."""
        self._config, self._machine, self._on_change = config, machine, on_change
        # The file holds the ID of the machine on which Tailscale last had this node's addresses.
        self._file = JsonFile(config.state_dir, "machine.json", dict[str, str])
        self._owner = ""
        self._is_clone = False
        self._started_without_addresses = False
        self.timer = JobTimer()

    async def start(self) -> None:
        if self._config.tailscale is not None:
            with suppress(TimeoutError):
                saved = await asyncio.wait_for(threads.run("roster", self._file.load), _LOAD_TIMEOUT_S)
                self._owner = saved.get("id", "")
            await self._check()

    async def wait_until_clone(self) -> None:
        """Return once this machine turns out to be a clone. Call this while the agent waits for its addresses.

        A node that only monitors gets its addresses from Tailscale. Its clone would wait for them forever, unnoticed.
        """
        while not self._is_clone:
            await asyncio.sleep(_WAITING_CHECK_S)
            await self.start()
        self._started_without_addresses = True

    def without_peers_if_clone(self, config: Config) -> Config:
        return replace(config, peers=()) if self._is_clone else config

    async def run(self) -> None:
        while True:
            # Ignore write errors, because `StateSaver` already reports a disk that does not accept writes.
            with suppress(OSError):
                await self._file.save_in_thread({"id": self._owner} if self._owner else {})
            await self.timer.wait(periods.CLONE_CHECK, active=self._is_clone)
            await self._check()

    async def _check(self) -> None:
        if self._started_without_addresses and missing_addresses(self._config.addresses):
            # Stay without peers, because the agent cannot probe from an address that it lacks.
            return
        was_clone, self._is_clone = self._is_clone, await self._detect()
        if self._is_clone != was_clone:
            self._on_change()
        if self._is_clone and not was_clone:
            log.error(
                "this machine seems to be a copy of %s, and stays away from its peers. If it is a new machine, run "
                "`sudo vagus-agent uninstall`, and add it under its own name. Otherwise, run `sudo vagus-agent doctor`",
                self._config.node,
            )

    async def _detect(self) -> bool:
        tailscale = self._config.tailscale
        assert tailscale is not None
        status = await localapi.read_self(tailscale)
        is_other_machine = self._owner not in ("", self._machine)
        if status is None or status.state != "Running":
            # A clone usually gets a new machine ID, and has no Tailscale login until its owner runs `tailscale up`.
            return self._is_clone or (is_other_machine and status is not None and status.state == "NeedsLogin")
        own = list(map(ip_network, self._config.addresses))
        if foreign := unassigned(status, own):
            # The original has other addresses after a new login too, but then no device answers at its old ones.
            return is_other_machine or await localapi.answers_ping(tailscale, foreign[0].network_address)
        # Service addresses outside Tailscale's ranges are subnet routes, which are approved only for the original.
        if any(is_covered(address, status.allowed) for address in own):
            self._owner = self._machine
            return False
        return is_other_machine and bool(status.allowed)
