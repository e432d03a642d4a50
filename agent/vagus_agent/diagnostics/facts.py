"""Collects the host facts that the checks use: interfaces, addresses, route lookups, WireGuard and the firewall.

This module changes nothing on the host. If a tool, socket or file is missing, the corresponding fact is omitted.

A few facts cannot be read directly from the kernel. For these facts, the module runs nft and iptables-save, a few times
an hour. The agent uses their output only to explain problems, never to move traffic.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Final

import psutil

from vagus_agent.base.kernel import conntrack, nftables, wireguard
from vagus_agent.base.kernel.entries import Rule
from vagus_agent.base.kernel.host import (
    address_devices,
    address_units,
    command_output,
    interface_addresses,
    is_tunnel,
    is_unit_in_use,
    read_mtu,
)
from vagus_agent.base.kernel.routes import Kernel
from vagus_agent.config import Config, Network, PathConfig, Peer
from vagus_agent.diagnostics import podman
from vagus_agent.diagnostics.checks.tailscale import any_in_cgnat
from vagus_agent.diagnostics.model import DeviceState, HostFacts, RouteLookup, TunnelPeer, TunnelState
from vagus_agent.links.routes.lookup import address_in, destinations, format_destination, gateway, own_address, path_of
from vagus_agent.links.routes.rules import MAIN_TABLE, rules_ahead, shadowing_rules
from vagus_agent.overlay import localapi
from vagus_agent.overlay.firewall_text import active_drop_rules, is_cgnat_relevant
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_runtime import threads

# The maximum age of a working WireGuard session, in seconds. WireGuard renews an active session every 2 minutes, and
# discards a session after 3 minutes.
_SESSION_S: Final = 180.0
# The nftables families whose tables can see IPv4 packets, with their numbers from linux/netfilter.h.
_IPV4_FAMILIES: Final = {"inet": 1, "ip": 2, "netdev": 5, "bridge": 7}
_PLAIN_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")

PeerPaths = Sequence[tuple[Peer, PathConfig]]


async def read(config: Config, kernel: Kernel, links: PeerPaths) -> HostFacts:
    """Collect the host state that the checks need for `links`. `kernel` must be open. Raises SteeringError."""
    peers = {peer.name: peer for peer, _ in links}
    devices: dict[str, DeviceState | None] = {}
    for path in config.paths:
        interface = await kernel.interface(path.interface)
        devices[path.name] = (
            None if interface is None else DeviceState(interface.up, read_mtu(path.interface), interface.addressed)
        )
    present = {path.interface for path in config.paths if devices[path.name] is not None}
    cgnat = any_in_cgnat(peers.values())
    devices_by_address, tunnels, firewall = await threads.run(
        "facts", partial(_read_blocking_facts, config, present, cgnat)
    )
    rules = await kernel.rules()
    earlier_rules = {family: tuple(shadowing_rules(config, rules, family)) for family in kernel.families}
    return HostFacts(
        families=kernel.families,
        lans=await threads.run("facts", partial(_lans, config)),
        podman_network=await threads.run("facts", podman.default_network) if tunnels else None,
        marked=await _marked_exits(kernel, earlier_rules, peers.values()),
        vpn_exits=await _vpn_exits(config, kernel, tunnels) if await rules_ahead(kernel, config, rules) else {},
        conntrack_error=await threads.run("facts", conntrack_error) if config.steering.flush_conntrack else "",
        address_devices=devices_by_address,
        devices=devices,
        lookups=await _lookup_routes(config, kernel, peers.values()),
        routed_paths=await _routed_paths(config, kernel, peers.values()) if config.steering.enabled else {},
        shadowing=earlier_rules,
        drops=await _reverse_path_drops(
            config, kernel, [(peer, path) for peer, path in links if _is_up(devices[path.name])]
        ),
        tunnels=tunnels,
        exits=await _exits(kernel, tunnels, peers.values()),
        tailscale_exits=await _tailscale_exits(config, kernel, peers.values()),
        tailscale=await localapi.read_self(config.tailscale) if config.tailscale is not None else None,
        firewall=firewall,
        wg_quick=await threads.run("facts", partial(_wg_quick_interfaces, config)),
        address_units=await threads.run("facts", partial(address_units, config)),
    )


def _is_up(device: DeviceState | None) -> bool:
    return device is not None and device.up


async def _lookup_routes(config: Config, kernel: Kernel, peers: Iterable[Peer]) -> dict[str, RouteLookup]:
    lookups = {}
    for peer in peers:
        for destination in destinations(peer):
            family = destination.version
            source = own_address(config, family)
            if source is None or family not in kernel.families:
                continue
            lookup = await kernel.lookup(str(address_in(destination)), str(source))
            path = path_of(config, peer, family, lookup.device, lookup.gateway)
            lookups[format_destination(destination)] = RouteLookup(
                path, lookup.device or "", lookup.table, lookup.error
            )
    return lookups


async def _routed_paths(config: Config, kernel: Kernel, peers: Iterable[Peer]) -> dict[str, frozenset[str]]:
    installed: dict[str, set[tuple[str | None, str | None]]] = {}
    for route in (await kernel.routes()).own:
        installed.setdefault(route.destination, set()).add((route.device, route.gateway))
    return {
        str(address): frozenset(
            path.name
            for path in config.paths_to(peer)
            if (path.interface, gateway(peer, path, address.version)) in installed.get(str(ip_network(address)), ())
        )
        for peer in peers
        for address in peer.addresses
        if address.version in kernel.families and own_address(config, address.version) is not None
    }


async def _marked_exits(
    kernel: Kernel, earlier_rules: Mapping[int, Sequence[Rule]], peers: Iterable[Peer]
) -> dict[tuple[str, Rule], str]:
    marked = {}
    for address in (address for peer in peers for address in peer.addresses):
        for rule in earlier_rules.get(address.version, ()):
            if rule.mark and not rule.inverted and rule.table != MAIN_TABLE:
                lookup = await kernel.lookup(str(address), mark=rule.mark)
                if lookup.device and lookup.table == rule.table:
                    marked[str(address), rule] = lookup.device
    return marked


async def _vpn_exits(config: Config, kernel: Kernel, tunnels: Mapping[str, TunnelState]) -> dict[str, str]:
    exits = {}
    for tunnel in tunnels.values():
        for host in (peer.endpoint for peer in tunnel.peers if peer.endpoint):
            if ip_address(host).version in kernel.families:
                lookup = await kernel.lookup(host, mark=tunnel.mark)
                if lookup.device and lookup.table not in (MAIN_TABLE, config.steering.table):
                    exits[host] = lookup.device
    return exits


async def _reverse_path_drops(config: Config, kernel: Kernel, links: PeerPaths) -> dict[tuple[str, str], str]:
    own = own_address(config, 4)
    return {
        (str(address), path.interface): await kernel.drop_reason(str(address), str(own), path.interface)
        for peer, path in links
        for address in peer.addresses
        if own is not None and address.version == 4
    }


async def _exits(kernel: Kernel, tunnels: Mapping[str, TunnelState], peers: Iterable[Peer]) -> dict[str, str]:
    """Return the outgoing interface for each tunnel endpoint, and for each peer's address in a path's network (`via`).

    If a tunnel sets a firewall mark on its packets, its endpoints are skipped. Marked packets bypass the routing rules
    of both vagus and Tailscale.
    """
    hosts = {peer.endpoint for tunnel in tunnels.values() if not tunnel.mark for peer in tunnel.peers if peer.endpoint}
    hosts |= {str(address) for peer in peers for addresses in peer.via.values() for address in addresses}
    return {
        host: (await kernel.lookup(host)).device or ""
        for host in sorted(hosts)
        if ip_address(host).version in kernel.families
    }


async def _tailscale_exits(config: Config, kernel: Kernel, peers: Iterable[Peer]) -> dict[str, str]:
    """Return the interface that Tailscale's own packets would use to reach each peer's address inside a tunnel.

    This shows whether Tailscale could run on top of the backup. LAN paths are skipped, because Tailscale may use them.
    """
    if config.tailscale is None:
        return {}
    tunnels = [path.name for path in config.paths if path.name != config.tailscale.path and is_tunnel(path.interface)]
    return {
        str(address): (await kernel.lookup(str(address), mark=config.steering.mark)).device or ""
        for peer in peers
        for name in tunnels
        for address in peer.via.get(name, ())
        if address.version in kernel.families
    }


# --- blocking calls, run in a worker thread --------------------------------------------------------------------------


def _read_blocking_facts(
    config: Config, interfaces: Iterable[str], cgnat: bool
) -> tuple[dict[str, frozenset[str]], dict[str, TunnelState], tuple[str, ...] | None]:
    """Return the interfaces that have this node's service addresses, the WireGuard tunnels, and the CGNAT rules.

    The CGNAT rules are the firewall rules that drop 100.64.0.0/10. They are read only if `cgnat` is true.
    """
    tunnels = {name: tunnel for name in interfaces if (tunnel := _read_tunnel(name)) is not None}
    return address_devices(config), tunnels, _read_cgnat_rules() if cgnat else None


def _lans(config: Config) -> dict[Network, str]:
    return {
        own.network: device for device, own in interface_addresses({"lo", *(path.interface for path in config.paths)})
    }


def conntrack_error() -> str:
    try:
        conntrack.check()
    except conntrack.ConntrackError as error:
        return str(error)
    return ""


def _wg_quick_interfaces(config: Config) -> frozenset[str]:
    return frozenset(path.interface for path in config.paths if is_unit_in_use(f"wg-quick@{path.interface}"))


def only_path(config: Config, host: str) -> str:
    """Return the name of the only path that carries packets to `host`.

    Return "" if vagus can move this traffic between paths, or if the traffic uses no configured path.
    """
    try:
        address = ip_address(host)
        steered = [ip_network(own) for own in config.addresses]
        steered += [entries for peer in config.peers for entries in destinations(peer)]
        if any(address in network for network in steered):
            return ""
        if config.tailscale is not None and in_tailscale_range(ip_network(address)):
            return config.tailscale.path
        with socket.socket(socket.AF_INET6 if address.version == 6 else socket.AF_INET, socket.SOCK_DGRAM) as sock:
            # A UDP connect() sends nothing. It makes the kernel choose a route and thus our source address.
            sock.connect((host, 9))
            own = sock.getsockname()[0]
    except (OSError, ValueError):
        return ""
    devices = {
        device for device, entries in psutil.net_if_addrs().items() if own in (entry.address for entry in entries)
    }
    return next((path.name for path in config.paths if devices == {path.interface}), "")


def _read_tunnel(interface: str) -> TunnelState | None:
    """Read a WireGuard interface. Return None if it is not WireGuard or cannot be queried."""
    try:
        with wireguard.peers_lock(interface):
            device = wireguard.read(interface)
    except OSError:
        return None
    return None if device is None else to_tunnel_state(device)


def to_tunnel_state(device: wireguard.WireGuardDevice) -> TunnelState:
    peers = []
    for key, peer in device.peers.items():
        host = str(peer.endpoint.address) if peer.endpoint is not None else ""
        allowed = tuple(sorted(peer.allowed, key=lambda network: (network.version, network)))
        peers.append(TunnelPeer(key, host, allowed, _is_silent(host, peer.handshake), peer.received))
    return TunnelState(device.mark, tuple(peers))


def _is_silent(endpoint: str, last_handshake: int) -> bool:
    """Return whether a WireGuard peer has an endpoint but no recent handshake.

    `last_handshake` is the Unix time of the last handshake, or 0 if there was none. A handshake cannot really be older
    than this boot. If it appears older, the clock has jumped, and the peer does not count as silent.
    """
    return bool(endpoint) and (last_handshake == 0 or _SESSION_S < time.time() - last_handshake < time.monotonic())


def _read_cgnat_rules() -> tuple[str, ...] | None:
    """Return the iptables and nftables rules that drop CGNAT addresses, or None if neither tool works."""
    listings = command_output("iptables-save", "-t", "filter", keep=is_cgnat_relevant), _list_nftables()
    found = [lines for lines in listings if lines is not None]
    return tuple(line for lines in found for line in active_drop_rules(lines)) if found else None


def _list_nftables() -> list[str] | None:
    """Leave out vagus's own tables if possible, because listing them costs as much as minutes of the agent's work."""
    try:
        tables = [(family, name) for family, number in _IPV4_FAMILIES.items() for name in nftables.other_tables(number)]
    except OSError:
        return None
    # nft parses its arguments as commands, so only plain names are safe.
    if all(_PLAIN_NAME.fullmatch(name) for _, name in tables):
        # Run nft in any case, so that the doctor notices if it is missing.
        subjects = [["table", *table] for table in tables] or [["tables"]]
        listings = [command_output("nft", "-st", "list", *subject, keep=is_cgnat_relevant) for subject in subjects]
        if None not in listings:
            return [line for lines in listings for line in lines or ()]
    return command_output("nft", "-st", "list", "ruleset", keep=is_cgnat_relevant)
