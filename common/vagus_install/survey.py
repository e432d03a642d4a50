"""Inspects a machine without changing it: ports and networks in use, IPv6, the firewall and Tailscale."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, Literal, NamedTuple

from vagus_install.system import LocalSystem

Network = IPv4Network | IPv6Network
Firewall = Literal["", "ufw", "firewalld"]

TAILSCALE_INTERFACE: Final = "tailscale0"
# The first systemd version that supports RestartSteps=.
_MIN_BACKOFF_VERSION: Final = 254
# Podman's default network. It may be missing from the routes, because its bridge exists only while a container runs.
_PODMAN_NETWORK: Final = ip_network("10.88.0.0/16")
_LISTENING: Final = "0A"


class UsedNetwork(NamedTuple):
    network: Network
    by: str


class TailscalePrefs(NamedTuple):
    """Tailscale's routing preferences on this machine.

    `offered` lists the subnets that other machines in the tailnet advertise. `up` is false after `tailscale down` or a
    logout.
    """

    advertised: tuple[str, ...]
    accepts_routes: bool
    offered: tuple[Network, ...] = ()
    up: bool = True


def supports_backoff(system: LocalSystem) -> bool:
    version = re.match(r"systemd (\d+)", system.call("systemctl", "--version").stdout)
    return version is not None and int(version[1]) >= _MIN_BACKOFF_VERSION


def has_ipv6(system: LocalSystem) -> bool:
    return (system.read("/proc/sys/net/ipv6/conf/default/disable_ipv6") or "1").strip() == "0"


def ports(system: LocalSystem, protocol: Literal["tcp", "udp"]) -> set[int]:
    """Return the ports that are in use for listening, including those of kernel WireGuard."""
    tables = (system.read(f"/proc/net/{name}") or "" for name in (protocol, f"{protocol}6"))
    rows = [line.split() for table in tables for line in table.splitlines()[1:]]
    return {int(row[1].rpartition(":")[2], 16) for row in rows if protocol == "udp" or row[3] == _LISTENING}


def addresses(system: LocalSystem) -> dict[str, list[str]]:
    """Map each interface to its addresses, excluding link-local ones."""
    return {
        device["ifname"]: [info["local"] for info in device.get("addr_info", ()) if info.get("scope") != "link"]
        for device in system.json("ip", "-json", "address", "show") or ()
    }


def networks(system: LocalSystem, ignored: Collection[str] = ()) -> list[UsedNetwork]:
    """Return the networks in the main routing table, except those on `ignored` interfaces, plus Podman's default."""
    routes = [route for family in ("-4", "-6") for route in system.json("ip", family, "-json", "route") or ()]
    used = [
        UsedNetwork(network, route["dev"])
        for route in routes
        if route.get("dev") not in (None, "lo", TAILSCALE_INTERFACE, *ignored)
        for network in _parse_networks([route["dst"]])
        # Skip networks larger than /8. VPNs install such routes (0.0.0.0/1 and 128.0.0.0/1) to override the default
        # route.
        if network.prefixlen >= 8
    ]
    return [*used, *([UsedNetwork(_PODMAN_NETWORK, "Podman")] if system.has("podman") else [])]


def firewall(system: LocalSystem) -> Firewall:
    if system.has("ufw") and "Status: active" in system.call("ufw", "status").stdout:
        return "ufw"
    return "firewalld" if system.has("firewall-cmd") and system.call("firewall-cmd", "--state").returncode == 0 else ""


def tailscale(system: LocalSystem) -> TailscalePrefs | None:
    """Return Tailscale's state, or None if it is not running."""
    prefs = system.json("tailscale", "debug", "prefs")
    if not isinstance(prefs, dict):
        return None
    peers = (system.json("tailscale", "status", "--json") or {}).get("Peer") or {}
    routes = _parse_networks(route for peer in peers.values() for route in peer.get("PrimaryRoutes") or ())
    offered = tuple(network for network in routes if network.prefixlen)
    up = bool(prefs.get("WantRunning", True)) and not prefs.get("LoggedOut")
    return TailscalePrefs(tuple(prefs.get("AdvertiseRoutes") or ()), bool(prefs.get("RouteAll")), offered, up)


def _parse_networks(texts: Iterable[str]) -> Iterator[Network]:
    for text in texts:
        with suppress(ValueError):
            yield ip_network(text, strict=False)
