"""Keeps the decisions of `lockout.py` up to date and on disk, so that they outlast a reboot and a Tailscale outage."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from vagus_agent.access import lockout
from vagus_agent.access.lockout import Standing, TailnetEvidence
from vagus_agent.config import Config
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.policy import DeviceIdentity
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

# Seconds between decisions while Tailscale lists no device. The peers' answers then count, and they cause no event.
_EMPTY_LIST_S: Final = 1.0


def standings_file(config: Config) -> JsonFile[Standing]:
    return JsonFile(config.state_dir, "lockouts.json", dict[str, Standing])


def saved_lockouts(config: Config) -> dict[str, str]:
    """Return the peers that the agent last locked out, for commands that run outside the daemon."""
    return lockout.locked_out(config.peers, standings_file(config).load())


class LockoutWatch:
    """`logins()` and `answers()` return the fields of `TailnetEvidence` with these names."""

    def __init__(
        self, config: Config, logins: Callable[[], Mapping[str, str]], answers: Callable[[], Mapping[str, bool]]
    ) -> None:
        self._config, self._logins, self._answers = config, logins, answers
        self._file = standings_file(config)
        self._standings: dict[str, Standing] = {}
        self._devices: tuple[ListedDevice, ...] | None = None
        self._identities: Sequence[DeviceIdentity] = ()
        self._empty_since: float | None = None
        self._undisputed_since: float | None = None
        self._due, self._unsaved = asyncio.Event(), asyncio.Event()

    @property
    def peers(self) -> dict[str, str]:
        """Map each peer that is locked out to the reason."""
        return lockout.locked_out(self._config.peers, self._standings)

    async def load(self) -> None:
        self._standings = await threads.run("access", self._file.load)

    def reconfigure(self, config: Config) -> None:
        # A node that has just joined may be missing from the last list, so wait for the next one.
        self._config, self._devices = config, None

    def set_devices(self, devices: tuple[ListedDevice, ...] | None) -> None:
        """Take the result of a poll, which is None unless tailscaled is connected to the coordination server."""
        self._devices = None if devices is None else tuple(device for device in devices if not device.is_self)
        self._due.set()

    def set_identities(self, identities: Sequence[DeviceIdentity]) -> None:
        if identities != self._identities:
            self._identities = identities
            self._due.set()

    async def run(self, on_change: Callable[[], Awaitable[None]]) -> None:
        """Await `on_change` whenever `peers` has changed, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._save_loop())
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_EMPTY_LIST_S if self._devices == () and self._config.peers else None):
                        await self._due.wait()
                self._due.clear()
                before = self.peers
                await self._judge()
                if self.peers != before:
                    await on_change()

    async def _judge(self) -> None:
        now, answers = time.monotonic(), self._answers() if self._devices == () else {}
        is_undisputed = self._devices == () and not any(answers.values())
        self._empty_since = (self._empty_since or now) if self._devices == () else None
        self._undisputed_since = (self._undisputed_since or now) if is_undisputed else None
        if self._devices is None or not self._config.peers:
            return
        durations = now - (self._empty_since or now), now - (self._undisputed_since or now)
        evidence = TailnetEvidence(self._devices, self._logins(), self._identities, answers, *durations)
        # A large tailnet has thousands of devices, and searching them must not delay the probes.
        self._standings = await threads.run(
            "access", partial(lockout.judge, self._config.peers, self._standings, evidence)
        )
        self._unsaved.set()

    async def _save_loop(self) -> None:
        while True:
            await self._unsaved.wait()
            self._unsaved.clear()
            # `StateSaver` already reports a disk that does not accept writes. The next poll tries again.
            with suppress(OSError):
                await self._file.save_in_thread(self._standings)
