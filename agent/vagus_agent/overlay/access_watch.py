"""Reads the tailnet's access rules from tailscaled, saves them, and reports what they mean for this node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component, run_all
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.config import Config
from vagus_agent.overlay.access_state import access_state, unmanaged_paths
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.former_addresses import with_former_addresses
from vagus_agent.overlay.netmap import PolicyReader
from vagus_agent.overlay.policy import DeviceIdentity, TailnetPolicy
from vagus_agent.overlay.refused_probes import refused_links
from vagus_agent.overlay.saved_policy import PolicyFile
from vagus_protocol.messages import Access, Report
from vagus_protocol.phrases import count
from vagus_runtime import threads

log = logging.getLogger("vagus")

# Rules that were read less than this many seconds ago count as current.
_CURRENT_S: Final = 2.0
# Seconds to wait for the saved rules, so that a hung disk cannot keep the agent from starting.
LOAD_TIMEOUT_S: Final = 5.0


class AccessWatch(Component):
    """The subclass `AccessService` also enforces the rules. `logins` returns the Tailscale login of each peer."""

    def __init__(self, config: Config, warn: Callable[[str], object], logins: Callable[[], Mapping[str, str]]) -> None:
        self._config, self._warn, self._logins = config, warn, logins
        self._file = PolicyFile(config.state_dir)
        # The last rules from a running, logged-in tailscaled, or None if this node has never had any.
        self.policy: TailnetPolicy | None = None
        self._saved: TailnetPolicy | None = None
        self._read_at, self._read_failed, self._read_error = -inf, False, ""
        self._state = access_state(config, None)
        # The (peer, path) of each link on which the rules refuse the peer's probes.
        self.refused_links: frozenset[tuple[str, str]] = frozenset()
        self._read_lock, self._update_lock = asyncio.Lock(), asyncio.Lock()
        self.period_s = periods.ACCESS_RULES_S
        self._read_due, self._save_due = ticks.Wakeup(), asyncio.Event()
        self._reader = PolicyReader(on_outdated=self.read_soon)
        self._needs_new_map = False

    @property
    def report(self) -> Access | None:
        if self._config.tailscale is None:
            return None
        return Access(
            state=self._state.value,
            read_error=self._read_error,
            unknown_rules=self.policy.unknown_rules if self.policy is not None else 0,
            unmanaged_paths=unmanaged_paths(self._config, self._state),
            shields_up=self.policy is not None and self.policy.shields_up,
        )

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, access=self.report)

    def urgent_state(self, now: float) -> object:
        return self.report

    def set_frugal(self, *, frugal: bool) -> None:
        self.period_s = periods.WITHOUT_PEERS.calm_s if frugal else periods.ACCESS_RULES_S
        self.read_soon()

    async def start(self) -> None:
        """Get the rules. Call this before the tunnels get their peers."""
        if self._config.tailscale is not None:
            with suppress(TimeoutError):
                await self._load()
            if self.policy is None:
                await self.refresh()
        await self._update()

    async def _load(self) -> None:
        self.policy = self._saved = await asyncio.wait_for(threads.run("access", self._file.load), LOAD_TIMEOUT_S)

    async def prepare(self, config: Config) -> None:
        self._config = config
        await self._update()
        # A node that has just joined may be missing from the rules that were read last.
        self.read_soon()

    def read_soon(self) -> None:
        self._needs_new_map = True
        self._read_due.set()

    async def refresh(self) -> None:
        """Read the rules from tailscaled and apply them, unless they are current."""
        async with self._read_lock:
            if self._config.tailscale is None or monotonic() - self._read_at < _CURRENT_S:
                return
            if self._needs_new_map:
                self._needs_new_map = False
                self._reader.forget()
            reading = await self._reader.read(self._config.tailscale)
            if self.period_s > periods.ACCESS_RULES_S:
                # This node asks so rarely that a waiting helper would cost more than it saves.
                self._reader.forget()
            # A single failure is not reported, because the last rules apply and the next attempt may succeed.
            self._read_error = reading.error[:1024] if self._read_failed or self.policy is None else ""
            self._read_at, self._read_failed = monotonic(), bool(reading.error)
            if self._read_error:
                self._warn(
                    f"cannot read the tailnet's access rules: {reading.error}. Run sudo vagus-agent doctor on this node"
                )
            policy = self.policy
            if reading.policy is not None:
                self._on_identities(reading.identities)
                policy = with_former_addresses(self._config, reading.policy, reading.identities, self._logins())
            # Without a new policy, shields can only go up. A logout resets the preference, and must not lower them.
            if policy is not None and reading.shields_up:
                policy = replace(policy, shields_up=True)
            if policy is not None and policy != self.policy:
                self._announce(policy)
                self.policy = policy
                await self._update()
            if self.policy != self._saved:
                self._save_due.set()

    async def run(self) -> None:
        await run_all(self._save_policy(), self._read_periodically())

    async def _read_periodically(self) -> None:
        try:
            while self._config.tailscale is not None:
                self._read_due.clear()
                await self.refresh()
                self._on_period()
                await self._read_due.wait(self.period_s)
                await asyncio.sleep(self._read_at + _CURRENT_S - monotonic())
        finally:
            self._reader.forget()

    async def _update(self) -> None:
        async with self._update_lock:
            await self._evaluate(self._config, self.policy)

    async def _evaluate(self, config: Config, policy: TailnetPolicy | None) -> None:
        self._state, self.refused_links = await threads.run(
            "access", lambda: (access_state(config, policy), refused_links(config, policy))
        )

    # These inputs matter only for enforcing the rules.
    def set_devices(self, devices: tuple[ListedDevice, ...] | None) -> None: ...
    def _on_identities(self, identities: Sequence[DeviceIdentity]) -> None: ...
    def _on_period(self) -> None: ...

    def _announce(self, policy: TailnetPolicy) -> None:
        if policy.unknown_rules > (self.policy.unknown_rules if self.policy is not None else 0):
            self._warn(
                f"vagus does not understand {count(policy.unknown_rules, 'access rule')} from Tailscale. "
                "Such a rule allows nothing on the backup. Upgrade vagus"
            )

    async def _save_policy(self) -> None:
        while True:
            await self._save_due.wait()
            self._save_due.clear()
            if (policy := self.policy) is not None:
                try:
                    await threads.run("access", partial(self._file.save, policy))
                    self._saved = policy
                except OSError as error:
                    # The code that saves state.json already reports an unwritable disk.
                    self._saved = None
                    log.debug("%s cannot be written: %s", self._file.path, error.strerror)
