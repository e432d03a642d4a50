"""Reads what the firewall analysis needs to know about this host. Calls block and raise OSError."""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from vagus_agent.base.kernel.host import interface_addresses
from vagus_agent.config import Config, Network
from vagus_agent.failover.netfilter.trace import FirewallInterface

_FORWARDING: Final = {version: Path(f"/proc/sys/net/ipv{version}/conf/all/forwarding") for version in (4, 6)}


class HostNetworks(NamedTuple):
    """The host's interfaces, local networks and forwarding settings."""

    # The interface of each path, by path name.
    paths: Mapping[str, FirewallInterface]
    # Networks on all other interfaces: LANs and container bridges. Empty if the host forwards nothing.
    local: Mapping[Network, FirewallInterface]
    # The IP versions that the host forwards.
    forwarded: frozenset[int]


def read(config: Config) -> HostNetworks:
    forwarded = frozenset(version for version in (4, 6) if _forwards(version))
    numbers = {name: number for number, name in socket.if_nameindex()}
    paths = {path.name: FirewallInterface(path.interface, numbers.get(path.interface, 0)) for path in config.paths}
    addresses = interface_addresses(excluded={"lo", *(path.interface for path in config.paths)}) if forwarded else []
    local = {
        address.network: FirewallInterface(name, numbers.get(name, 0))
        for name, address in addresses
        if not address.is_link_local
    }
    return HostNetworks(paths, local, forwarded)


def uses_legacy_iptables() -> bool:
    """Return whether iptables-legacy may hold rules, which netlink does not show."""
    # Only root can read the list of loaded tables.
    with suppress(OSError):
        if Path("/proc/net/ip_tables_names").read_text().strip():
            return True
    return "legacy" in os.path.realpath(shutil.which("iptables") or "/")


def _forwards(version: int) -> bool:
    try:
        return _FORWARDING[version].read_text().strip() != "0"
    except FileNotFoundError:
        return False
