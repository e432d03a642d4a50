"""Keeps other devices' addresses out of the running agent's peers. `claims.py` makes the decisions.

The guard saves Tailscale's last list of devices. Its decisions therefore stay the same while Tailscale is down, also
after a reboot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_agent.overlay import localapi
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.uplink import claims
from vagus_agent.uplink.membership import Membership
from vagus_protocol import claims_text
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import MAX_REFUSED_CLAIMS, RefusedClaim
from vagus_runtime import text, threads
from vagus_runtime.json_file import write_atomically

# Seconds to wait for the saved state, so that a hung disk cannot keep the agent from starting.
_LOAD_TIMEOUT_S: Final = 5.0


class _ClaimState(Struct, frozen=True, kw_only=True):
    devices: tuple[ListedDevice, ...] = ()
    bindings: dict[str, tuple[claims.Binding, ...]] = {}
    refused: tuple[RefusedClaim, ...] = ()


def _file(config: Config) -> Path:
    return Path(config.state_dir) / "claims.json"


def _load(config: Config) -> _ClaimState:
    """Return the saved state, or an empty one if it is unreadable or the node does not use Tailscale."""
    if config.tailscale is not None:
        with suppress(text.UnusableFile, msgspec.MsgspecError):
            return from_json(text.read(_file(config))[0], _ClaimState)
    return _ClaimState()


def saved_refusals(config: Config) -> tuple[RefusedClaim, ...]:
    """Return the claims that the agent last refused, for commands that run outside the daemon."""
    return _load(config).refused


class ClaimGuard:
    def __init__(
        self,
        config: Config,
        membership: Membership,
        add_prefixes: Callable[[Config], Config],
        on_peers: Callable[[], None],
    ) -> None:
        """`on_peers` is called when a decision changes, so that the caller can call `add_peers` again."""
        self._config = config
        self._membership = membership
        self._add_prefixes = add_prefixes
        self._on_peers = on_peers
        self._state = _ClaimState()
        self._claims: tuple[claims.Claim, ...] = ()
        self._unsaved, self._unreported = asyncio.Event(), asyncio.Event()

    @property
    def refused(self) -> tuple[RefusedClaim, ...]:
        return self._state.refused[:MAX_REFUSED_CLAIMS]

    @property
    def devices(self) -> tuple[ListedDevice, ...]:
        return self._state.devices

    async def start(self) -> None:
        """Load the saved list of devices. Without one, ask Tailscale, so that the first peers are checked too."""
        if self._config.tailscale is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_LOAD_TIMEOUT_S):
                self._state = await threads.run("roster", partial(_load, self._config))
        if not self._state.devices:
            await localapi.TailscaleProbe(self._config.tailscale, {}, self.set_devices).read({})
        self._announce_login()

    def add_peers(self, base: Config) -> Config:
        """Return `base` with the roster's nodes and their subnets, and without the refused peers and prefixes."""
        config = self._add_prefixes(self._membership.add_peers(base))
        roster = self._membership.roster
        current = claims.collect(base.peers, config.peers, roster)
        if current != self._claims and self._state.devices:
            self._unsaved.set()
        self._claims = current
        if roster is not None or self._config.roster is None:
            # Forget the nodes that have left the fleet, because a new machine may get the same name.
            names = {peer.name for peer in config.peers} | {each.name for each in (roster.members if roster else ())}
            bindings = {name: known for name, known in self._state.bindings.items() if name in names}
            self._state = replace(self._state, bindings=bindings)
        self._judge()
        return claims.without_refused(config, self._state.refused)

    def set_devices(self, devices: tuple[ListedDevice, ...]) -> None:
        """Check all claims against the list of devices from a running, logged-in Tailscale."""
        before = self._state
        if devices == before.devices:
            return
        # Laptops and phones connect and disconnect all day. That alone is not worth a write to an SD card.
        if _as_offline(devices) != _as_offline(before.devices):
            self._unsaved.set()
        self._state = replace(before, devices=devices)
        self._announce_login()
        self._judge()
        if self._state.refused != before.refused:
            self._on_peers()

    async def run(self, publish_presence: Callable[[], None], warn: Callable[[str], None]) -> None:
        """Save the state and report the refused claims whenever they change, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._save_loop())
            reported: tuple[RefusedClaim, ...] = ()
            while True:
                for claim in self.refused:
                    if claim not in reported:
                        warn(f"{claims_text.describe(claim)}: {claims_text.remedy(claim)}")
                reported = self.refused
                await self._unreported.wait()
                self._unreported.clear()
                publish_presence()

    async def _save_loop(self) -> None:
        while True:
            await self._unsaved.wait()
            self._unsaved.clear()
            content = msgspec.json.encode(self._state)
            # Ignore write errors, because `StateSaver` already reports a disk that does not accept writes.
            with suppress(OSError):
                await threads.run("roster", partial(write_atomically, _file(self._config), content))

    def _judge(self) -> None:
        before = self._state
        refused, bindings = claims.judge(self._claims, before.devices, before.bindings)
        self._state = replace(before, refused=refused, bindings=dict(bindings))
        if self._state != before:
            self._unsaved.set()
        if refused != before.refused:
            self._unreported.set()

    def _announce_login(self) -> None:
        own = next((device for device in self._state.devices if device.is_self and device.id), None)
        self._membership.set_login(claims.login_of(own) if own is not None else None)


def _as_offline(devices: tuple[ListedDevice, ...]) -> list[ListedDevice]:
    return [replace(device, online=False) for device in devices]
