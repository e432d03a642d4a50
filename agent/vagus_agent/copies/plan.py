"""Decides which peers get copies of their packets, and over which path."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from vagus_agent.config import Config, Network
from vagus_agent.links.link import LinkMonitor
from vagus_agent.overlay.mtu import route_mtus
from vagus_agent.routing.layout import destinations
from vagus_protocol.messages import CopyState
from vagus_protocol.usability import Usability


class TableLayout(NamedTuple):
    """The settings that shape the nftables table. If one of them changes, the table must be replaced."""

    versions: tuple[int, ...]
    interfaces: tuple[str, ...]
    # Each peer's service addresses and prefixes.
    peers: Mapping[str, tuple[Network, ...]]
    probe_port: int

    @property
    def log_group(self) -> int:
        """Return the NFLOG group for the kernel's notifications. Any number that no other program uses would do."""
        return self.probe_port

    def networks(self, version: int) -> list[tuple[Network, str]]:
        """Return the peers' networks of one IP version with their peers, longest prefix first, as in routing."""
        owned = [(network, peer) for peer, networks in self.peers.items() for network in networks]
        return sorted((item for item in owned if item[0].version == version), key=lambda item: -item[0].prefixlen)


class PathDevice(NamedTuple):
    """A path's network interface, as the kernel reports it."""

    ifindex: int
    mtu: int


class CopyRoute(NamedTuple):
    """Packets that leave on `path` (through `interface`) may be copied to `standby`."""

    path: str
    interface: str
    standby: str
    standby_index: int
    # The size limit for copies, if the standby's MTU is the smaller one. A larger copy would cause an ICMP error, which
    # would lower the MTU of the working path too.
    max_bytes: int | None = None


class PeerPlan(NamedTuple):
    """How one peer's packets are copied. `state` refers to the path that carries the peer's traffic now.

    `routes` covers the other paths too, so that the kernel's rules need not change when the traffic moves.
    """

    state: CopyState
    routes: tuple[CopyRoute, ...] = ()


def table_layout(config: Config) -> TableLayout:
    return TableLayout(
        versions=tuple(sorted({address.version for address in config.addresses})),
        interfaces=tuple(dict.fromkeys(path.interface for path in config.paths)),
        peers={peer.name: destinations(peer) for peer in config.peers},
        probe_port=config.probe.port,
    )


def plan_peer(
    config: Config,
    links: Sequence[LinkMonitor],
    current_path: str,
    devices: Mapping[str, PathDevice],
    *,
    allowed: bool,
    peer_accepts: bool,
    previous: Collection[CopyRoute] = (),
) -> PeerPlan:
    """Choose a standby for each of a peer's paths.

    `links` are the peer's links in order of preference. `devices` has an entry for each path whose interface is up.
    `previous` holds the routes of the last plan.
    """
    if not allowed or any(link.hidden for link in links):
        return PeerPlan(CopyState.NOT_ALLOWED)
    paths, limits = {path.name: path for path in config.paths}, route_mtus(config)
    mtus = {path: min(device.mtu, limits.get(path, device.mtu)) for path, device in devices.items()}
    # Keep a standby that is only suspect. On an overloaded node all links are suspect at times, and that is when copies
    # are needed most.
    kept = {route.standby for route in previous}
    working = [
        link.path
        for link in links
        if link.path in devices
        and (link.usability is Usability.PROVEN or (link.usability is Usability.UNPROVEN and link.path in kept))
    ]
    # A node learns whether the peer accepts copies from the peer's first reply, so check for a working path first.
    if not working:
        return PeerPlan(CopyState.NO_STANDBY)
    if not peer_accepts:
        return PeerPlan(CopyState.PEER_UNSUPPORTED)
    routes = []
    for path in (link.path for link in links if link.path in devices):
        interface = paths[path].interface
        standby = next((name for name in working if paths[name].interface != interface and not paths[name].metered), "")
        if standby:
            max_bytes = mtus[standby] if mtus[standby] < mtus[path] else None
            routes.append(CopyRoute(path, interface, standby, devices[standby].ifindex, max_bytes))
    if any(route.path == current_path for route in routes):
        state = CopyState.READY
    elif any(paths[name].metered for name in working if name != current_path):
        state = CopyState.METERED
    else:
        state = CopyState.NO_STANDBY
    return PeerPlan(state, tuple(routes))
