"""Chooses the address at which nodes reach this machine while Tailscale is down."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Final

from vagus_controller.config import PRIVATE_NETWORKS, is_private_address
from vagus_install import consent, survey
from vagus_install.machine import InstallError
from vagus_install.system import LocalSystem

_HOME_NETWORK: Final = ip_network("192.168.0.0/16")
# The last network is the shared range of Tailscale and carrier-grade NAT.
_NOT_PUBLIC: Final = (*PRIVATE_NETWORKS, *map(ip_network, ("127.0.0.0/8", "169.254.0.0/16", "100.64.0.0/10")))


def choose(system: LocalSystem, ask: consent.Ask) -> str:
    """Return this machine's public IPv4 address, or, behind a router, its LAN address or the router's address.

    Raises `InstallError`.
    """
    if address := _first_public(_own_addresses(system)):
        return address
    status = system.json("tailscale", "status", "--json") or {}
    router = _first_public(endpoint.rpartition(":")[0] for endpoint in (status.get("Self") or {}).get("Addrs") or ())
    if lan := _lan_address(system):
        elsewhere = f"ports forwarded from {router}" if router else "a public address"
        question = (
            "This machine is behind a router. Nodes on the same network can use its LAN\n"
            f"address. Nodes elsewhere need {elsewhere}.\n"
            f"Use the LAN address {lan}?"
        )
        if ask(question, not (router and _is_cloud_machine(system, lan))):
            return lan
    if router:
        return router
    raise InstallError(
        "nothing was changed: this machine has no public IPv4 address. Pass the name or address at which all nodes "
        "can reach it without Tailscale: --address vps.example.org"
    )


def home_address(system: LocalSystem) -> str:
    """Return this machine's address on a private LAN, or "" if it seems to be a server on the internet."""
    lan = _lan_address(system)
    return "" if not lan or _first_public(_own_addresses(system)) or _is_cloud_machine(system, lan) else lan


def is_behind_nat(system: LocalSystem, host: str) -> bool:
    """Return whether connections to `host` reach this machine only if a router forwards them."""
    own = _own_addresses(system)
    try:
        resolved = {str(info[4][0]) for info in socket.getaddrinfo(host, None)}
    except (OSError, UnicodeError):
        return not _first_public(own)
    return resolved.isdisjoint(own) and not any(address.startswith("127.") for address in resolved)


def _is_cloud_machine(system: LocalSystem, lan: str) -> bool:
    """Guess whether the router is a provider's 1:1 NAT, which forwards all ports."""
    return ip_address(lan) not in _HOME_NETWORK and system.call("systemd-detect-virt", "--vm").returncode == 0


def _lan_address(system: LocalSystem) -> str:
    """Return the private address of the default route's interface, or "". Docker's bridges have such addresses too."""
    routes, addresses = system.json("ip", "-4", "-json", "route") or (), survey.addresses(system)
    devices = [route.get("dev", "") for route in routes if route.get("dst") == "default"]
    return next(
        (address for device in devices for address in addresses.get(device, ()) if is_private_address(address)), ""
    )


def _own_addresses(system: LocalSystem) -> list[str]:
    return [address for addresses in survey.addresses(system).values() for address in addresses]


def _first_public(addresses: Iterable[str]) -> str:
    for address in addresses:
        with suppress(ValueError):
            if not any(IPv4Address(address) in network for network in _NOT_PUBLIC):
                return address
    return ""
