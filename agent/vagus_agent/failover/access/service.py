"""Keeps the kernel's access rules in line with Tailscale's, and answers questions about them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import structs
from msgspec.structs import replace

from vagus_agent.base.component import run_all
from vagus_agent.config import Config
from vagus_agent.failover.access import lockout, table
from vagus_agent.failover.access.lockout_watch import LockoutWatch, PeerAccess
from vagus_agent.failover.access.plan import AccessPlan, plan_access
from vagus_agent.overlay.access_state import unmanaged_paths
from vagus_agent.overlay.access_watch import LOAD_TIMEOUT_S, AccessWatch
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.former_addresses import refused_peers
from vagus_agent.overlay.policy import DeviceIdentity
from vagus_protocol.messages import Access, AccessState
from vagus_runtime import threads

log = logging.getLogger("vagus")

# The least number of seconds between two repairs, in case another program keeps removing the table.
_REPAIR_PAUSE_S: Final = 0.1


class AccessService(AccessWatch):
    """Enforces the tailnet's access rules. The table stays in the kernel when the agent stops.

    `on_failure_change` is called when `has_failed` may have changed. `on_lockout_change` is called when `locked_out`
    has changed.
    """

    def __init__(
        self,
        config: Config,
        *,
        on_failure_change: Callable[[], None],
        warn: Callable[[str], object],
        peers: PeerAccess | None = None,
        on_lockout_change: Callable[[], None] = lambda: None,
    ) -> None:
        peers = peers or PeerAccess()
        super().__init__(config, warn, peers.logins)
        self.lockouts = LockoutWatch(config, peers)
        self._on_lockout_change = on_lockout_change
        # The peers from which the backup admits only vagus' own ports, each with the reason.
        self.locked_out: Mapping[str, str] = {}
        self._on_failure_change = on_failure_change
        self._kernel_error = ""
        # The plan for the current settings and policy.
        self._plan: AccessPlan | None = None
        # The peers whose new connections the backup refuses, because they have left the tailnet.
        self.refused_peers: tuple[str, ...] = ()
        # The plan that is in the kernel, and the table's fingerprint after it was installed.
        self._installed: tuple[AccessPlan | None, tuple[bytes, ...]] = None, ()
        self._check_due = asyncio.Event()
        self.firewall_callbacks = {table.TABLE: self._check_due.set}

    @property
    def has_failed(self) -> bool:
        """Return whether the tunnels need rules that the kernel has refused."""
        return bool(self._kernel_error) and self._plan is not None

    @property
    def report(self) -> Access | None:
        if (report := super().report) is None:
            return None
        return replace(
            report,
            state=AccessState.FAILED.value if self.has_failed else report.state,
            kernel_error=self._kernel_error,
            unmanaged_paths=unmanaged_paths(self._config, AccessState.ENFORCED if self.locked_out else self._state),
            unlisted_peers=tuple(name for name, reason in self.locked_out.items() if reason != lockout.EXPIRED),
            expired_peers=tuple(name for name, reason in self.locked_out.items() if reason == lockout.EXPIRED),
        )

    def lacks_rules_on(self, interface: str) -> bool:
        """Return whether `interface` admits only vagus' own ports, because this node has never had any rules."""
        return self.policy is None and self._plan is not None and interface in self._plan.tunnels

    async def _load(self) -> None:
        await super()._load()
        await asyncio.wait_for(self.lockouts.load(), LOAD_TIMEOUT_S)

    async def prepare(self, config: Config) -> None:
        self.lockouts.reconfigure(config)
        await super().prepare(config)

    def for_tunnels(self, config: Config) -> Config:
        """Leave out the peers while the rules cannot be installed, because a tunnel would let them in everywhere."""
        return structs.replace(config, peers=()) if self.has_failed else config

    def set_devices(self, devices: tuple[ListedDevice, ...] | None) -> None:
        self.lockouts.set_devices(devices)

    async def run(self) -> None:
        await run_all(self._repair_table(), self.lockouts.run(self._apply_lockouts), super().run())

    def _on_identities(self, identities: Sequence[DeviceIdentity]) -> None:
        self.lockouts.set_identities(identities)

    def _on_period(self) -> None:
        if self._kernel_error:
            self._check_due.set()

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

    # --- the kernel's table ------------------------------------------------------------------------------------------

    async def _update(self) -> None:
        """Make a new plan, and install it."""
        async with self._update_lock:
            config, policy, locked_out = self._config, self.policy, self.lockouts.peers
            plan = await threads.run("access", partial(plan_access, config, policy, locked_out))
            await self._evaluate(config, policy)
            self._plan = plan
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
        async with self._update_lock:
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
