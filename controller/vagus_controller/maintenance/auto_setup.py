"""Implements `vagus-controller setup --auto`, which chooses a new fleet's options and adds its first node."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, ip_network
from pathlib import Path
from typing import Final

from vagus_controller.config import Config
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Printer
from vagus_controller.joining.settings import TUNNEL_PORT
from vagus_controller.maintenance import live, machine, page_access
from vagus_controller.maintenance.setup import FleetOptions
from vagus_controller.settings.loader import load
from vagus_install import names, survey
from vagus_install.machine import AGENT, InstallError
from vagus_install.system import LocalSystem
from vagus_protocol.topics import NAME_RULE, is_name

_FLEET: Final = "home"
# The node's name if its host name cannot be used.
_FALLBACK_NODE: Final = "vps"
# Loopback, link-local and private networks, and the shared range of Tailscale and carrier-grade NAT.
_NOT_PUBLIC: Final = tuple(
    map(ip_network, ("127.0.0.0/8", "169.254.0.0/16", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"))
)


def node_name(chosen: str, host_name: str) -> str:
    """Return the `chosen` node name, or derive one from the host name. Raises `InstallError` if `chosen` is invalid."""
    if not chosen:
        name = re.sub(r"[^a-z0-9]+", "-", host_name.partition(".")[0].lower()).strip("-")
        return name if is_name(name) and not names.is_reserved(name) else _FALLBACK_NODE
    if not is_name(chosen):
        raise InstallError(f"nothing was changed: --node {chosen!r} is not a valid name: {NAME_RULE}")
    if names.is_reserved(chosen):
        raise InstallError(f"nothing was changed: --node {chosen} is reserved for the broker: choose another name")
    return chosen


def fleet_options(
    system: LocalSystem, settings: Path, address: str, backup_network: str, echo: Printer
) -> FleetOptions | None:
    """Return the options of the fleet in `settings`, or choose those of a new fleet. Raises `InstallError`.

    `address` and `backup_network` are the user's choices, or "". Return None for a fleet that was installed by hand.
    """
    if settings.exists():
        config = load(settings)
        if config.join is None and not (address or backup_network):
            return None
        current = config.join.address if config.join is not None else ""
        return FleetOptions(config.fleet, address or current, backup_network=backup_network)
    if not page_access.tailscale_address(system):
        raise InstallError(
            "nothing was changed: Tailscale is not running on this machine. Install it, run `tailscale up`, and then "
            "run this again"
        )
    if address.rstrip(".").endswith(".ts.net") or address in survey.addresses(system)[survey.TAILSCALE_INTERFACE]:
        raise InstallError(
            f"nothing was changed: {address} works only while Tailscale does. Pass this machine's public address"
        )
    return FleetOptions(_FLEET, address or _public_address(system, echo), True, backup_network)


def _public_address(system: LocalSystem, echo: Printer) -> str:
    """Return a public IPv4 address of this machine's interfaces, or else the one that Tailscale has discovered."""
    if address := _first_public(_own_addresses(system)):
        echo(f"nodes will reach this machine at its public address {address}")
        return address
    status = system.json("tailscale", "status", "--json") or {}
    endpoints = (status.get("Self") or {}).get("Addrs") or ()
    if address := _first_public(endpoint.rpartition(":")[0] for endpoint in endpoints):
        echo(f"nodes will reach this machine at {address}, the public address that Tailscale reports")
        echo(f"To do: this machine is behind NAT. Forward TCP 8119, TCP 8883 and UDP {TUNNEL_PORT} to it.")
        return address
    raise InstallError(
        "nothing was changed: this machine has no public IPv4 address. Pass the name or address at which all nodes "
        "can reach it without Tailscale: --address vps.example.org"
    )


def _own_addresses(system: LocalSystem) -> list[str]:
    return [address for addresses in survey.addresses(system).values() for address in addresses]


def _first_public(addresses: Iterable[str]) -> str:
    for address in addresses:
        with suppress(ValueError):
            if not any(IPv4Address(address) in network for network in _NOT_PUBLIC):
                return address
    return ""


def add_first_node(system: LocalSystem, config: Config, name: str, echo: Printer, *, yes: bool) -> bool:
    """Add this machine as a node if the fleet is still empty. Return False if that failed. Raises `Refused`.

    A fleet that has or had other nodes is left alone, because its operator may not want an agent on this machine.
    """
    registry = registry_file.read(config.http.accounts)
    has_others = config.nodes or registry.removed or any(entry.name != name for entry in registry.nodes)
    has_agent = system.call("systemctl", "is-enabled", AGENT).stdout.strip() == "enabled"
    if config.join is None or has_others or has_agent:
        return True
    echo(f"\nAdding this machine as node {name}")
    address = config.join.address
    # The controller recognizes its own machine by the source address of the request, which NAT changes.
    endpoint = "" if _is_own(system, address) else f"{machine.url_host(address)}:{TUNNEL_PORT}"
    return live.join_this_machine(config, name, endpoint, yes=yes)


def _is_own(system: LocalSystem, host: str) -> bool:
    """Return whether `host` resolves to an address of this machine."""
    try:
        resolved = {str(info[4][0]) for info in socket.getaddrinfo(host, None)}
    except OSError:
        return False
    return any(address.startswith("127.") for address in resolved) or not resolved.isdisjoint(_own_addresses(system))
