"""Decides which peers get copies of their packets, and over which path."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from vagus_agent.config import Config, Network
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.routes.lookup import destinations
from vagus_agent.overlay.mtu import route_mtus
from vagus_protocol.messages import CopyState, LinkState
from vagus_protocol.usability import Usability

# The kernel's rules contain measured delays. A delay is updated only when the new measurement differs by more than
# both of these limits. Otherwise jitter would rewrite the rules all the time.
_TOLERANCE_MS, _TOLERANCE_SHARE = 25, 0.15
# After this many requests without any answer from an address, as in a port scan, only one a second is reported.
UNANSWERED_BURST: Final = 16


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
    # The smaller of the two paths' MTUs.
    mtu: int
    # If True, `mtu` also limits TCP packets that the kernel would split later. A copy that is too large for the standby
    # would cause an ICMP error, which would lower the MTU of the working path too.
    standby_is_narrower: bool = False
    round_trip_ms: int = 0
    # If the standby is the faster path, a copy usually arrives this much earlier than its original.
    lead_ms: int = 0
    # True while the path carries traffic and its probes get no answer, although the peer answers on another path.
    probe_lost: bool = False
    # True if the controller lets this path's link sleep.
    may_sleep: bool = False


class PeerPlan(NamedTuple):
    """How one peer's packets are copied. `state` refers to the path that carries the peer's traffic now.

    `routes` covers the other paths too, so that the kernel's rules need not change when the traffic moves.
    """

    state: CopyState
    routes: tuple[CopyRoute, ...] = ()


class UnansweredRequest(NamedTuple):
    """A SYN or a DNS query that the kernel has reported; see `requests.py`."""

    peer: str
    path: str
    is_syn: bool
    # The most seconds that have passed since it was sent.
    age_s: float
    # The IP packet after NAT, its firewall mark, and the index of the interface from which it was forwarded, or 0.
    data: bytes = b""
    mark: int = 0
    in_index: int = 0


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
    may_sleep: bool = False,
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
    by_path, before = {link.path: link for link in links}, {(route.path, route.standby): route for route in previous}
    for link in (link for link in links if link.path in devices):
        path, interface = link.path, paths[link.path].interface
        standby = next((name for name in working if paths[name].interface != interface and not paths[name].metered), "")
        if standby:
            mtu, narrower = min(mtus[standby], mtus[path]), mtus[standby] < mtus[path]
            route = CopyRoute(path, interface, standby, devices[standby].ifindex, mtu, narrower)
            route = route._replace(may_sleep=may_sleep and link is links[0])
            routes.append(_with_measurements(route, link, by_path[standby], before.get((path, standby))))
    if any(route.path == current_path for route in routes):
        state = CopyState.READY
    elif any(paths[name].metered for name in working if name != current_path):
        state = CopyState.METERED
    else:
        state = CopyState.NO_STANDBY
    return PeerPlan(state, tuple(routes))


def _with_measurements(route: CopyRoute, link: LinkMonitor, standby: LinkMonitor, old: CopyRoute | None) -> CopyRoute:
    round_trip_s = link.round_trip.smoothed or 0.0
    lead_s = max(round_trip_s - (standby.round_trip.smoothed or 0.0), 0.0) / 2
    unanswered = link.state in (LinkState.SUSPECT, LinkState.DOWN) and not link.all_silent
    return route._replace(
        round_trip_ms=_steady_ms(round_trip_s, old.round_trip_ms if old else None),
        lead_ms=_steady_ms(lead_s, old.lead_ms if old else None),
        probe_lost=unanswered and link.carries and link.in_use,
    )


def _steady_ms(seconds: float, old_ms: int | None) -> int:
    new_ms = round(seconds * 1000)
    if old_ms is not None and abs(new_ms - old_ms) <= max(_TOLERANCE_MS, _TOLERANCE_SHARE * old_ms):
        return old_ms
    return new_ms
