"""Gives the WireGuard tunnels their peers, as far as the access rules allow."""

from __future__ import annotations

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.settings.manager import ConfigManager
from vagus_agent.config import Config
from vagus_agent.failover.access.service import AccessService
from vagus_agent.failover.wireguard.service import WireGuardService
from vagus_protocol.messages import Report


class TunnelPeers(Component):
    def __init__(self, wireguard: WireGuardService, access: AccessService, settings: ConfigManager) -> None:
        self._wireguard, self._access, self._settings = wireguard, access, settings
        self.update()

    def update(self) -> None:
        self.reconfigure(self._settings.config)

    def reconfigure(self, config: Config) -> None:
        self._wireguard.reconfigure(self._access.for_tunnels(config), self._settings.file_peer_names)

    async def run(self) -> None:
        await self._wireguard.run()

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, relayed=self._wireguard.relayed)
