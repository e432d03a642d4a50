"""Checks that MagicDNS works by itself, because vagus' entries in /etc/hosts would hide its failure."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.config import TailscaleConfig
from vagus_agent.names import hosts
from vagus_agent.names.hosts_file import CachedReader
from vagus_agent.overlay import localapi
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_runtime import threads


class MagicDnsProbe:
    def __init__(self, settings: TailscaleConfig, hosts_file: Path = Path(hosts.HOSTS_FILE)) -> None:
        self._settings = settings
        self._hosts_file = CachedReader(hosts_file)

    async def fails(self, devices: Sequence[ListedDevice]) -> bool | None:
        """Return None if Tailscale lists no device to look up, and False if vagus supplies no names."""
        fails = await threads.run("magicdns", partial(self._look_up, devices))
        if not fails:
            return fails
        # The entries stay for a while after the owner has turned Tailscale's DNS off.
        services = await localapi.read_services(self._settings)
        return None if services is None else services.accepts_dns

    def _look_up(self, devices: Sequence[ListedDevice]) -> bool | None:
        supplied = {name for line in self._hosts_file.read(()).own for name in hosts.defined_names(line)}
        if not supplied:
            return False
        domains = {name.partition(".")[2] for name in supplied} - {""}
        named = (each for each in devices if each.online and each.dns_name.partition(".")[2] in domains)
        # The final dot makes the C library skip /etc/hosts. systemd-resolved does not, so prefer an unlisted name.
        if (device := min(named, key=lambda each: each.dns_name in supplied, default=None)) is None:
            return None
        try:
            found = socket.getaddrinfo(f"{device.dns_name}.".encode(), None, type=socket.SOCK_STREAM)
        except OSError:
            return True
        return not any(hosts.is_tailscale_address(str(entry[4][0])) for entry in found)


class MagicDnsWatch(Component):
    def __init__(self, settings: TailscaleConfig, tailscale: TailscaleWatch) -> None:
        self._probe, self._tailscale = MagicDnsProbe(settings), tailscale

    async def run(self) -> None:
        while True:
            self._tailscale.names_fail = await self._probe.fails(self._tailscale.devices)
            await ticks.sleep(periods.MAGIC_DNS_S)
