"""Finds the node that hosts a check's target."""

from __future__ import annotations

from ipaddress import ip_address

from vagus_controller.core.fleet.fleet import Fleet


def find_host(fleet: Fleet, host: str, source: str = "") -> str:
    """Return the node that has the address or name `host`, or "". `source` is the node that connects to it."""
    try:
        address = ip_address(host)
    except ValueError:
        return source if host == "localhost" else _by_name(fleet, host)
    if address.is_loopback:
        return source
    presences = [state.presence for state in fleet.nodes.values() if state.presence is not None]
    owners = [each.node for each in presences if str(address) in each.addresses]
    if not owners:
        # The same private address can exist in every home.
        owners = [each.node for each in presences if str(address) in each.lan]
        if source in owners:
            return source
        owners = [node for node in owners if source not in fleet.nodes or not fleet.homes.are_apart(source, node)]
    return owners[0] if len(owners) == 1 else ""


def _by_name(fleet: Fleet, host: str) -> str:
    """Match only the domains in which machines register their own names. A public name may lead anywhere."""
    name, _, domain = host.removesuffix(".").partition(".")
    is_own_name = domain in ("", "local", "lan", "home.arpa") or domain.endswith(".ts.net")
    return name if is_own_name and name in fleet.nodes else ""
