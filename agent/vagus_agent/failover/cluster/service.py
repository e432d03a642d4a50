"""Keeps the `[cluster]` settings applied while the agent runs, and reacts to changes of the firewall and of flannel."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

from vagus_agent.base.component import run_all
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import ClusterConfig, Config, Network
from vagus_agent.failover.cluster import changes, plan, snat
from vagus_agent.links.pods.pod_watch import PodWatch
from vagus_agent.links.pods.pods import FlannelNetwork, SubnetOwners
from vagus_agent.overlay.chains import FORWARD, INPUT
from vagus_runtime import threads

# The minimum time between checks of Tailscale's chains, in seconds. When tailscaled starts, it adds a drop rule that
# blocks the backup until the next check. The pause must therefore be short.
_FIREWALL_PAUSE_S: Final = 0.01


class ClusterService(PodWatch):
    def __init__(self, config: Config, on_routes: Callable[[], None], warn: Callable[[str], object]) -> None:
        super().__init__(config, on_routes, warn)
        self._firewall_timer = JobTimer()
        self._table_changed = False
        # True if the kernel's state may differ from the settings. The agent's previous run may have left changes.
        self._unfinished = True
        firewall_due = self._firewall_timer.wake
        self.firewall_callbacks = {INPUT: firewall_due, FORWARD: firewall_due, snat.TABLE: self._on_change}

    def reconfigure(self, config: Config) -> None:
        super().reconfigure(config)
        self._firewall_timer.wake()

    @property
    def kept_out(self) -> list[Network]:
        return self.pod_networks() if plan.effective_settings(self._config).keep_tailscale_out else []

    async def run(self) -> None:
        await run_all(self._firewall_loop(), super().run())

    # --- Tailscale's firewall --------------------------------------------------------------------------------------

    async def _firewall_loop(self) -> None:
        while True:
            self._firewall_timer.clear()
            enabled = plan.effective_settings(self._config)
            try:
                await threads.run(
                    "firewall", partial(changes.reconcile_admissions, self._config, enabled, bool(self._networks))
                )
            except OSError as error:
                self._report_failures(enabled, {"admit_backup": error.strerror or str(error)})
                self._firewall_timer.hurry()
            await asyncio.sleep(_FIREWALL_PAUSE_S)
            await self._firewall_timer.wait(periods.TAILSCALE_FIREWALL if enabled.admit_backup else periods.NEVER)

    # --- pod networks ----------------------------------------------------------------------------------------------

    def _on_change(self) -> None:
        self._table_changed = True
        self.wake()

    async def _survey(self) -> None:
        """Read the pod networks and apply the `[cluster]` settings."""
        check, self._table_changed, before = self._unfinished or self._table_changed, False, self._networks
        await (self._read_networks() if check else super()._survey())
        config, networks, owners = self._config, self._networks, self._owners
        if bool(networks) != bool(before):
            self._firewall_timer.wake()
        if not (networks or before or check):
            return
        enabled = plan.effective_settings(config)
        failed = await threads.run(
            "cluster", partial(changes.protect_pods, config, enabled, networks, adopt=self._unfinished)
        )
        self._report_failures(enabled, failed)
        if networks and config.steering.enabled:
            self._risks = await threads.run("cluster", partial(_find_risks, config, networks, owners))
        self._unfinished = any(getattr(enabled, setting) for setting in failed)

    def _report_failures(self, enabled: ClusterConfig, errors: Mapping[str, str]) -> None:
        if failures := [
            f"cluster.{setting}: {reason}" for setting, reason in errors.items() if getattr(enabled, setting)
        ]:
            self._warn(f"cannot apply {'; '.join(failures)}. Run sudo vagus-agent doctor on this node")


def _find_risks(
    config: Config, networks: Iterable[FlannelNetwork], owners: SubnetOwners
) -> dict[Network, tuple[str, ...]]:
    installed = changes.read_installed(config)
    return {network.network: tuple(plan.find_risks(config, network, owners, installed)) for network in networks}
