"""Holds the running agent's configuration.

It is updated from the settings file, the roster (the controller's list of nodes) and the fleet-wide settings.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from time import monotonic

from msgspec.structs import replace

from vagus_agent.base.component import Component, run_all
from vagus_agent.base.settings import fleet, reload
from vagus_agent.base.settings.loader import AgentKeys, ConfigError, explicit_keys, load, load_keys
from vagus_agent.config import Config, Peer, ReportConfig
from vagus_protocol.messages import ReportSettings
from vagus_runtime import threads
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")


class ConfigManager(Component):
    """Decides which configuration the agent runs with. `config` and `keys` were loaded from `file`.

    The other arguments include four callbacks. `add_dynamic_peers` adds the roster's peers and the pod subnets of all
    peers to a configuration. `apply` switches the agent to a new configuration. `apply_report` switches the agent to
    new report settings. `publish` publishes an event, given a text and a log level.
    """

    def __init__(
        self,
        file: Path,
        config: Config,
        keys: AgentKeys,
        *,
        notifier: Notifier,
        reload_due: asyncio.Event,
        add_dynamic_peers: Callable[[Config], Config],
        apply: Callable[[Config], Awaitable[None]],
        apply_report: Callable[[ReportConfig], None],
        publish: Callable[[str, int], None],
    ) -> None:
        self.config = config
        self._file = file
        self._keys = keys
        self._notifier = notifier
        self._add_dynamic_peers = add_dynamic_peers
        self._apply = apply
        self._apply_report = apply_report
        self._publish = publish
        # The peers listed in the settings file. `config` also includes the peers from the roster.
        self._file_peers = config.peers
        self._explicit_keys = explicit_keys(file)
        self._fleet_report: ReportSettings | None = None
        # Serializes changes of the configuration.
        self._lock = asyncio.Lock()
        self._reload_due = reload_due
        self._peers_changed = asyncio.Event()

    def add_known_peers(self) -> Config:
        """Return the configuration to start with: the settings file, plus the peers and pod subnets known so far."""
        self.config = self._add_dynamic_peers(self.config)
        return self.config

    @property
    def file_peer_names(self) -> list[str]:
        """Return the names of the peers that are listed in the settings file."""
        return [peer.name for peer in self._file_peers]

    @property
    def report_settings(self) -> ReportConfig:
        """Return the report settings in effect, which combine the settings file with the fleet-wide settings."""
        return fleet.merge_report(self.config.report, self._explicit_keys.get("report", ()), self._fleet_report)

    @property
    def has_report_interval(self) -> bool:
        """Return whether a user has set the report interval, in the settings file or for the whole fleet."""
        for_fleet = self._fleet_report is not None and self._fleet_report.interval_s is not None
        return for_fleet or self.is_set("report", "interval_s")

    def is_set(self, table: str, key: str) -> bool:
        """Return whether the settings file has this key, even if its value is the default."""
        return key in self._explicit_keys.get(table, ())

    def set_fleet_report(self, settings: ReportSettings | None) -> None:
        before, self._fleet_report = self.report_settings, settings
        if self.report_settings != before:
            self._apply_report(self.report_settings)
            log.info("reporting by the fleet's settings: %s", self.report_settings)

    def update_peers_soon(self) -> None:
        self._peers_changed.set()

    async def run(self) -> None:
        await run_all(self._run_reloads(), self._run_peer_updates())

    async def _run_reloads(self) -> None:
        while True:
            await self._reload_due.wait()
            self._reload_due.clear()
            self._notifier.reloading(monotonic())
            await self.reload()
            self._notifier.ready()

    async def _run_peer_updates(self) -> None:
        while True:
            await self._peers_changed.wait()
            self._peers_changed.clear()
            await self.update_peers()

    async def reload(self) -> None:
        """Read the file again and apply every change that needs no restart. If the file has an error, apply nothing."""
        try:
            config, keys, self._explicit_keys = await threads.run("reload", self._load_files)
        except ConfigError as error:
            for message in error.errors:
                log.error("%s", message)
            self._publish(f"reload failed, keeping the old configuration: {error.brief}", logging.ERROR)
            return
        async with self._lock:
            plan = reload.plan(self.config, self._add_dynamic_peers(config))
            if "peers" not in plan.needs_restart:
                self._file_peers = config.peers
            if plan.changed:
                await self._switch_to(plan.config)
            self._apply_report(self.report_settings)
        needs_restart = plan.needs_restart + (() if keys == self._keys else ("the keys in keys_file",))
        if needs_restart:
            self._publish(f"restart required to apply: {', '.join(needs_restart)}", logging.WARNING)
        changed = ", ".join(plan.changed) or "nothing that can be applied without a restart"
        self._publish(f"configuration reloaded; changed: {changed}", logging.INFO)

    async def update_peers(self) -> None:
        """Update the peers and their pod subnets from the controller's list of nodes. No other setting is affected."""
        async with self._lock:
            before = self.config
            config = self._add_dynamic_peers(replace(before, peers=self._file_peers))
            if config == before:
                return
            await self._switch_to(config)
        # Publish no event if only the pod subnets changed.
        if _without_prefixes(config) != _without_prefixes(before):
            self._publish(f"the fleet's roster changed: {_describe_peer_changes(before, config)}", logging.INFO)

    async def _switch_to(self, config: Config) -> None:
        await self._apply(config)
        self.config = config

    def _load_files(self) -> tuple[Config, AgentKeys, dict[str, frozenset[str]]]:
        config = load(self._file, files=True)
        return config, load_keys(config), explicit_keys(self._file)


def _without_prefixes(config: Config) -> list[Peer]:
    return [replace(peer, prefixes=()) for peer in config.peers]


def _describe_peer_changes(before: Config, after: Config) -> str:
    old, new = {peer.name for peer in before.peers}, {peer.name for peer in after.peers}
    changes = [f"{name} was added" for name in sorted(new - old)]
    changes += [f"{name} was removed" for name in sorted(old - new)]
    return ", ".join(changes) or "addresses of peers"
