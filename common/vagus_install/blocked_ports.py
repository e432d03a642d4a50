"""Asks the installed release whether iptables or nftables rules block the traffic that vagus needs. Sends no packet.

A packet is written as the argument that `vagus_agent.diagnostics.blocked_ports` takes. Only IPv4 is examined.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Address, ip_network
from typing import Final

from vagus_install import settings, survey
from vagus_install.machine import CURRENT
from vagus_install.system import LocalSystem

# Stands for any machine on the internet. The address is reserved for documentation.
_INTERNET_HOST: Final = "198.51.100.77"
_LANS: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
_PROBE_PORT: Final = 5180


def notes(system: LocalSystem, packets: Sequence[str], *, is_managed: bool) -> list[str]:
    """Return a manual step for each blocking rule.

    `is_managed` is true if setup has opened the ports in ufw or firewalld. Their rules are only partly predictable, but
    a plain rule may still come before them.
    """
    command = (f"{CURRENT}/bin/python", "-I", "-m", "vagus_agent.diagnostics.blocked_ports")
    return (
        system.call(*command, *(["--certain"] if is_managed else []), *packets).stdout.splitlines() if packets else []
    )


def to_port(system: LocalSystem, host: str, protocol: str, port: int) -> list[str]:
    """Return a packet from a machine that knows this one as `host`, or none if this machine has no such IPv4 path."""
    own = {name: [each for each in found if ":" not in each] for name, found in survey.addresses(system).items()}
    for interface, address in ((name, IPv4Address(host)) for name, found in own.items() if host in found):
        if interface == survey.TAILSCALE_INTERFACE:
            return [f"{interface},{_neighbor(address)},{host},{protocol},{port},interface-port"]
        if any(address in network for network in _LANS):
            return [f"{interface},{_neighbor(address)},{host},{protocol},{port},address-port"]
        return [f"{interface},{_INTERNET_HOST},{host},{protocol},{port},port"]
    if host.endswith(".ts.net"):
        return [
            each
            for address in own.get(survey.TAILSCALE_INTERFACE, ())
            for each in to_port(system, address, protocol, port)
        ]
    # A name, or the address of a router or of a cloud's NAT: the packet arrives by the default route.
    routes = system.json("ip", "-4", "-json", "route") or ()
    uplinks = [route["dev"] for route in routes if route["dst"] == "default" and own.get(route.get("dev"))]
    return [f"{name},{_INTERNET_HOST},{own[name][0]},{protocol},{port},port" for name in uplinks[:1] if ":" not in host]


def to_backup(system: LocalSystem, config: settings.Table) -> list[str]:
    """Return the packets that a node's backup needs: WireGuard's, if the node has an endpoint, and the probes."""
    packets, probe_port = [], config.get("probe", {}).get("port", _PROBE_PORT)
    for path in settings.tunnels(config):
        if endpoint := path.get("endpoint"):
            packets += to_port(system, endpoint.rpartition(":")[0], "udp", settings.port(path))
        own = [IPv4Address(each.partition("/")[0]) for each in path["tunnel"].get("addresses", ()) if ":" not in each]
        packets += [f"{path['interface']},{_neighbor(each)},{each},udp,{probe_port},interface" for each in own[:1]]
    return packets


def _neighbor(address: IPv4Address) -> IPv4Address:
    """Return another address of the same small network."""
    return IPv4Address(int(address) ^ 3)
