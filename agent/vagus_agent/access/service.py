"""Keeps the kernel's access rules in line with Tailscale's, and answers questions about them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from msgspec import structs
from msgspec.structs import replace

from vagus_agent.access import lockout, table
from vagus_agent.access.former_addresses import refused_peers, with_former_addresses
from vagus_agent.access.lockout_watch import LockoutWatch
from vagus_agent.access.plan import AccessPlan, access_state, plan_access, unmanaged_paths
from vagus_agent.access.probes import refused_links
from vagus_agent.access.saved import PolicyFile
from vagus_agent.config import Config
from vagus_agent.overlay.netmap import PolicyReader
from vagus_agent.overlay.policy import TailnetPolicy
from vagus_agent.schedule import periods, ticks
from vagus_protocol.messages import Access, AccessState
from vagus_protocol.phrases import count
from vagus_runtime import threads

log = logging.getLogger("vagus")

# Rules that were read less than this many seconds ago count as current.
_CURRENT_S: Final = 2.0
# Seconds to wait for the saved rules, so that a hung disk cannot keep the agent from starting.
_LOAD_TIMEOUT_S: Final = 5.0
# The least number of seconds between two repairs, in case another program keeps removing the table.
_REPAIR_PAUSE_S: Final = 0.1


class AccessService:
    """Reads, saves and enforces the tailnet's access rules. The table stays in the kernel when the agent stops.

    `on_failure_change` is called when `has_failed` may have changed. `logins()` maps each peer to the ID of the
    Tailscale device that it says it is. `answers()` is described in `lockout.TailnetEvidence`. `on_lockout_change` is
    called when `locked_out` has changed.
    """

    def __init__(
        self,
        config: Config,
        *,
        on_failure_change: Callable[[], None],
        warn: Callable[[str], object],
        logins: Callable[[], Mapping[str, str]] = dict,
        answers: Callable[[], Mapping[str, bool]] = dict,
        on_lockout_change: Callable[[], None] = lambda: None,
    ) -> None:
        self.lockouts = LockoutWatch(config, logins, answers)
        self._on_lockout_change = on_lockout_change
        # The peers from which the backup admits only vagus' own ports, each with the reason.
        self.locked_out: Mapping[str, str] = {}
        self._logins = logins
        self._config = config
        self._on_failure_change = on_failure_change
        self._warn = warn
        self._file = PolicyFile(config.state_dir)
        # The last rules from a running, logged-in tailscaled, or None if this node has never had any.
        self.policy: TailnetPolicy | None = None
        self._saved: TailnetPolicy | None = None
        self._read_at, self._read_failed = -inf, False
        self._read_error = self._kernel_error = ""
        # The plan and the state for the current settings and policy.
        self._plan: AccessPlan | None = None
        self._state = access_state(config, None)
        # The (peer, path) of each link on which the rules refuse the peer's probes.
        self.refused_links: frozenset[tuple[str, str]] = frozenset()
        # The peers whose new connections the backup refuses, because they have left the tailnet.
        self.refused_peers: tuple[str, ...] = ()
        # The plan that is in the kernel, and the table's fingerprint after it was installed.
        self._installed: tuple[AccessPlan | None, tuple[bytes, ...]] = None, ()
        self._read_lock, self._table_lock = asyncio.Lock(), asyncio.Lock()
        self.period_s = periods.ACCESS_RULES_S
        self._read_due = ticks.Wakeup()
        self._reader = PolicyReader(on_outdated=self.read_soon)
        self._needs_new_map = False
        self._check_due, self._save_due = asyncio.Event(), asyncio.Event()
        self.firewall_callbacks = {table.TABLE: self._check_due.set}

    @property
    def has_failed(self) -> bool:
        """Return whether the tunnels need rules that the kernel has refused."""
        return bool(self._kernel_error) and self._plan is not None

    @property
    def report(self) -> Access | None:
        if self._config.tailscale is None:
            return None
        return Access(
            state=(AccessState.FAILED if self.has_failed else self._state).value,
            kernel_error=self._kernel_error,
            read_error=self._read_error,
            unknown_rules=self.policy.unknown_rules if self.policy is not None else 0,
            unmanaged_paths=unmanaged_paths(self._config, AccessState.ENFORCED if self.locked_out else self._state),
            shields_up=self.policy is not None and self.policy.shields_up,
            unlisted_peers=tuple(name for name, reason in self.locked_out.items() if reason != lockout.EXPIRED),
            expired_peers=tuple(name for name, reason in self.locked_out.items() if reason == lockout.EXPIRED),
        )

    def lacks_rules_on(self, interface: str) -> bool:
        """Return whether `interface` admits only vagus' own ports, because this node has never had any rules."""
        return self.policy is None and self._plan is not None and interface in self._plan.tunnels

    async def start(self) -> None:
        """Install the rules. Call this before the tunnels get their peers."""
        if self._config.tailscale is not None:
            with suppress(TimeoutError):
                loading = threads.run("access", self._file.load)
                self.policy = self._saved = await asyncio.wait_for(loading, _LOAD_TIMEOUT_S)
                await asyncio.wait_for(self.lockouts.load(), _LOAD_TIMEOUT_S)
            if self.policy is None:
                await self.refresh()
        await self._update()

    async def reconfigure(self, config: Config) -> None:
        self._config = config
        self.lockouts.reconfigure(config)
        await self._update()
        # A node that has just joined may be missing from the rules that were read last.
        self.read_soon()

    def for_tunnels(self, config: Config) -> Config:
        """Leave out the peers while the rules cannot be installed, because a tunnel would let them in everywhere."""
        return structs.replace(config, peers=()) if self.has_failed else config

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
                self.lockouts.set_identities(reading.identities)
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
        async with asyncio.TaskGroup() as tasks:
            for loop in (self._repair_table, self._save_policy):
                tasks.create_task(loop())
            tasks.create_task(self.lockouts.run(self._apply_lockouts))
            try:
                await self._read_periodically()
            finally:
                self._reader.forget()

    async def _read_periodically(self) -> None:
        while self._config.tailscale is not None:
            self._read_due.clear()
            await self.refresh()
            if self._kernel_error:
                self._check_due.set()
            await self._read_due.wait(self.period_s)
            await asyncio.sleep(self._read_at + _CURRENT_S - monotonic())

    async def _apply_lockouts(self) -> None:
        before = self.locked_out
        await self._update()
        for name in sorted(self.locked_out.keys() - before.keys()):
            log.warning("Tailscale has locked %s out, so the backup admits only vagus' own ports from it", name)
        for name in sorted(before.keys() - self.locked_out.keys()):
            log.info("%s is not locked out any more", name)
        # The same change in the tailnet can have changed the rules.
        self.read_soon()
        self._on_lockout_change()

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

    # --- the kernel's table ------------------------------------------------------------------------------------------

    async def _update(self) -> None:
        """Make a new plan, and install it."""
        async with self._table_lock:
            config, policy, locked_out = self._config, self.policy, self.lockouts.peers
            self._plan, self._state = await threads.run(
                "access", lambda: (plan_access(config, policy, locked_out), access_state(config, policy))
            )
            self.refused_links = await threads.run("access", partial(refused_links, config, policy))
            self.locked_out = locked_out if self._plan else {}
            refused = refused_peers(config, policy) if policy and self._plan and self._plan.has_rules else ()
            self.refused_peers = tuple(dict.fromkeys((*self.locked_out, *refused)))
        await self._check_table()

    async def _repair_table(self) -> None:
        while True:
            await self._check_due.wait()
            self._check_due.clear()
            await self._check_table()
            await asyncio.sleep(_REPAIR_PAUSE_S)

    async def _check_table(self) -> None:
        async with self._table_lock:
            failed = bool(self._kernel_error)
            try:
                self._installed = self._plan, await threads.run("access", partial(_apply, self._plan, *self._installed))
                self._kernel_error = ""
            except OSError as error:
                self._kernel_error = error.strerror or str(error)
                self._warn(
                    f"cannot apply the access rules: {self._kernel_error}. Run sudo vagus-agent doctor on this node"
                )
            if failed or self._kernel_error:
                self._on_failure_change()


def _apply(plan: AccessPlan | None, installed: AccessPlan | None, fingerprint: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Change the table if it differs from `plan`, and return its fingerprint. Blocks and raises OSError."""
    if plan is None:
        # An agent that only monitors may lack the privilege to look for the table.
        with suppress(PermissionError):
            if table.fingerprint():
                table.remove()
        return ()
    if fingerprint and plan == installed and table.fingerprint() == fingerprint:
        return fingerprint
    # Tailscale forgets its UDP flows when the shields go up.
    shields_raised = plan.shields_up and installed is not None and not installed.shields_up
    table.install(plan, keep_flows=not shields_raised)
    return table.fingerprint()
