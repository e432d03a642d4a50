"""Keeps the decisions of `lockout.py` up to date and on disk, so that they outlast a reboot and a Tailscale outage."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NamedTuple

import msgspec

from vagus_agent.base.settings.paths import managed_paths
from vagus_agent.config import Config
from vagus_agent.failover.access import lockout, witnesses
from vagus_agent.failover.access.lockout import Standing, TailnetEvidence
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.policy import DeviceIdentity
from vagus_protocol.ports import Lockouts
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

# Seconds between decisions while one depends on the peers' probes, which cause no event.
_WAITING_S: Final = 1.0
# Peers announce each change of their lockouts. In case a packet was lost, this node asks again after this many seconds,
# without and with a list of its own. It repeats an unanswered question at the first poll after `_RETRY_S`.
_ASK_OUTSIDE_S, _ASK_INSIDE_S, _RETRY_S = 30.0, 3600.0, 4.0


class PeerAccess(NamedTuple):
    """The rest of the agent. The first three return the fields of `TailnetEvidence` with these names."""

    logins: Callable[[], Mapping[str, str]] = dict
    answers: Callable[[], Mapping[str, bool]] = dict
    # Takes the settings, and the monotonic time at which the list last changed.
    reached: Callable[[Config, float], Mapping[str, bool]] = lambda _config, _since: {}
    # Returns the name of the controller whose signed assignments this node follows.
    controller: Callable[[], str] = str
    # Sends a message to a peer over a path.
    send: Callable[[str, str, bytes], None] = lambda _peer, _path, _message: None


def standings_file(config: Config) -> JsonFile[Standing]:
    return JsonFile(config.state_dir, "lockouts.json", dict[str, Standing])


def saved_lockouts(config: Config) -> dict[str, str]:
    """Return the peers that the agent last locked out, for commands that run outside the daemon."""
    return lockout.locked_out(config.peers, standings_file(config).load())


class LockoutWatch:
    def __init__(self, config: Config, agent: PeerAccess) -> None:
        self._config, self._agent = config, agent
        self._file = standings_file(config)
        self._standings: dict[str, Standing] = {}
        self._devices: tuple[ListedDevice, ...] | None = None
        self._identities: Sequence[DeviceIdentity] = ()
        # A hash of which device holds which address, and when that last changed.
        self._holders, self._changed_at = 0, -inf
        self._testimony: dict[str, dict[int, float]] = {}
        self._heard_at: dict[str, float] = {}
        self._asked_at, self._is_waiting = -inf, False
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
        if devices and (holders := hash(frozenset((d.id, d.addresses, d.routes) for d in devices))) != self._holders:
            self._holders, self._changed_at = holders, time.monotonic()
        self._due.set()

    def on_message(self, peer: str, path: str, message: Lockouts) -> None:
        """Take a peer's lockouts. Only a tunnel proves who has sent them."""
        if peer in self.peers or all(path != each.name for each in managed_paths(self._config)):
            return
        now, before = time.monotonic(), self._testimony.get(peer)
        self._heard_at[peer] = now
        self._testimony[peer] = {digest: (before or {}).get(digest, now) for digest in message.peers}
        if self._testimony[peer] != before:
            self._due.set()
        if message.asks:
            self._announce(lambda name: name == peer)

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
                    async with asyncio.timeout(_WAITING_S if self._is_waiting else None):
                        await self._due.wait()
                self._due.clear()
                before, announced = self.peers, self._seen_leaving()
                await self._judge()
                if self._seen_leaving() != announced:
                    self._announce(lambda _name: True)
                self._ask(time.monotonic())
                if self.peers != before:
                    await on_change()

    def _seen_leaving(self) -> tuple[int, ...]:
        return witnesses.seen_leaving(self._config.peers, self._standings)

    def _ask(self, now: float) -> None:
        if now - self._asked_at >= _RETRY_S:
            self._asked_at, period_s = now, _ASK_INSIDE_S if self._devices else _ASK_OUTSIDE_S
            locked = self.peers
            self._announce(
                lambda name: name not in locked and now - self._heard_at.get(name, -inf) >= period_s, asks=True
            )

    def _announce(self, is_receiver: Callable[[str], bool], *, asks: bool = False) -> None:
        message = msgspec.json.encode(Lockouts(peers=self._seen_leaving(), asks=asks))
        for path in managed_paths(self._config):
            for peer in self._config.peers:
                if path.name in peer.tunnels and is_receiver(peer.name):
                    self._agent.send(peer.name, path.name, message)

    async def _judge(self) -> None:
        now, answers = time.monotonic(), self._agent.answers() if self._devices == () else {}
        is_undisputed = self._devices == () and not any(answers.values())
        self._empty_since = (self._empty_since or now) if self._devices == () else None
        self._undisputed_since = (self._undisputed_since or now) if is_undisputed else None
        peers, devices, standings, self._is_waiting = self._config.peers, self._devices, self._standings, False
        if not peers:
            return
        if devices is not None:
            durations = now - (self._empty_since or now), now - (self._undisputed_since or now)
            reached = self._agent.reached(self._config, self._changed_at)
            evidence = TailnetEvidence(devices, self._agent.logins(), self._identities, answers, *durations, reached)
            # A large tailnet has thousands of devices, and searching them must not delay the probes.
            standings = await threads.run("access", partial(lockout.judge, peers, standings, evidence))
        controller = self._agent.controller()
        changes = witnesses.weigh(peers, standings, self._testimony, controller, now, has_list=bool(devices))
        self._standings = standings | dict(changes)
        if devices is not None:
            self._is_waiting = not devices or lockout.awaits_proof(peers, self._standings, devices)
        self._unsaved.set()

    async def _save_loop(self) -> None:
        while True:
            await self._unsaved.wait()
            self._unsaved.clear()
            # `StateSaver` already reports a disk that does not accept writes. The next poll tries again.
            with suppress(OSError):
                await self._file.save_in_thread(self._standings)
