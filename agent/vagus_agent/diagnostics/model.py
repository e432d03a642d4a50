"""Defines the input of the checks: the state of this host, and the status of the running agent."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

from vagus_agent.base.kernel.entries import Rule
from vagus_agent.config import Network, PathConfig, Peer
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_protocol import messages
from vagus_protocol.messages import LinkState

ANSWERING_STATES: Final = (LinkState.UP, LinkState.DEGRADED)
# Seconds between the doctor's two readings from which the CPU's shares are computed.
SAMPLE_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class DeviceState:
    """The state of a path's interface. `mtu` is None if it could not be read."""

    up: bool
    mtu: int | None = None
    # Whether the interface has an IPv4 address.
    addressed: bool = True


@dataclass(frozen=True, slots=True)
class RouteLookup:
    """The result of a kernel route lookup. `path` is "" if the route does not use any of vagus's paths."""

    path: str = ""
    device: str = ""
    table: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True)
class TunnelPeer:
    """A peer of a WireGuard interface.

    `endpoint` is the peer's host, or "" if it has none. `silent` is True if nothing answers at that endpoint.
    `received` counts the bytes from the peer since the tunnel was created.
    """

    key: str
    endpoint: str = ""
    allowed: tuple[Network, ...] = ()
    silent: bool = False
    received: int = 0


@dataclass(frozen=True, slots=True)
class TunnelState:
    """A WireGuard interface. A `mark` of 0 means that the tunnel's own packets carry no firewall mark."""

    mark: int
    peers: tuple[TunnelPeer, ...]


@dataclass(frozen=True, kw_only=True)
class MachineState:
    """The doctor's own reading of the machine."""

    system: messages.System | None = None
    units: messages.Units | None = None


@dataclass(frozen=True, kw_only=True)
class MachineFacts:
    """The doctor's `own` reading of the machine, and that of the running `agent`. A missing reading is None."""

    own: MachineState | None
    agent: messages.Report | None
    stalling_disks: Mapping[str, float] = field(default_factory=dict)
    # None if the doctor made no lookup.
    dns_works: bool | None = None
    is_clock_synchronized: bool = True


@dataclass(frozen=True, kw_only=True)
class AgentStatus:
    """The state that only the running agent knows, such as its links. The doctor gets it over the status socket."""

    links: tuple[messages.Link, ...] = ()
    # The errors that occurred while the agent managed WireGuard, as {path: {task: error message}}. The task is
    # "device", "discovery", "relay" or "route".
    faults: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    # The public keys of the WireGuard peers that receive probes from this node but send nothing back.
    silent: frozenset[str] = frozenset()
    # A (peer, path, obstacle) entry for each link with TCP ports blocked in either direction.
    blocked: tuple[tuple[str, str, Obstacle], ...] = ()
    port_notes: tuple[Obstacle, ...] = ()
    # The agent also sends test packets that follow the kernel's routes, as application traffic does. This maps each
    # peer that does not answer such packets to the path that should carry its traffic. See links/route_check.py.
    lost: Mapping[str, str] = field(default_factory=dict)
    pods: tuple[messages.PodNetwork, ...] = ()
    unprotected: tuple[messages.Unprotected, ...] = ()
    copies: messages.Copies | None = None
    access: messages.Access | None = None
    repair: messages.Repair | None = None
    # The relay of each peer that Tailscale has never reached directly.
    only_relays: Mapping[str, str] = field(default_factory=dict)
    # This node's etcd member, and the peers that run the other members.
    etcd: messages.Etcd | None = None
    etcd_peers: frozenset[str] = frozenset()
    # A report with only the machine's health, or None if the running agent has not sent it.
    health: messages.Report | None = None
    # On an etcd member, each disk that keeps stalling, with its longest stall in seconds.
    stalling_disks: Mapping[str, float] = field(default_factory=dict)
    is_frugal: bool = False

    @property
    def answering(self) -> frozenset[str]:
        return frozenset(link.peer for link in self.links if link.state in ANSWERING_STATES)

    def link(self, peer: Peer, path: PathConfig) -> messages.Link:
        found = next((link for link in self.links if (link.peer, link.path) == (peer.name, path.name)), None)
        return found or messages.Link(peer=peer.name, path=path.name, state=LinkState.UNKNOWN)


@dataclass(frozen=True, kw_only=True)
class HostFacts:
    """A snapshot of this host's network state.

    If a key is missing from one of the mappings, the fact was not queried or could not be read.
    """

    # Maps each of this node's service addresses to the interfaces that have it.
    address_devices: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # Maps each path to its interface, or to None while the interface is missing.
    devices: Mapping[str, DeviceState | None] = field(default_factory=dict)
    # Maps each peer's service addresses and prefixes to the kernel's current route.
    lookups: Mapping[str, RouteLookup] = field(default_factory=dict)
    # For each service address of a peer, the paths that have a route to this address in vagus's table.
    routed_paths: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # The routing rules of other programs that the kernel evaluates before vagus's rule, for each address family.
    shadowing: Mapping[int, tuple[Rule, ...]] = field(default_factory=dict)
    # Why the kernel would drop incoming packets, keyed by (the peer's service address, the incoming interface). The
    # value is "" if the kernel would accept the packets.
    drops: Mapping[tuple[str, str], str] = field(default_factory=dict)
    # Maps each WireGuard interface to its settings.
    tunnels: Mapping[str, TunnelState] = field(default_factory=dict)
    # Maps each tunnel endpoint, and each peer's address in a path's network, to the outgoing interface.
    exits: Mapping[str, str] = field(default_factory=dict)
    # For each tunnel address of a peer, the interface that Tailscale's own packets would use to reach this address.
    tailscale_exits: Mapping[str, str] = field(default_factory=dict)
    # Tailscale's status for this node. None if the node does not use Tailscale, or tailscaled does not answer.
    tailscale: TailscaleSelf | None = None
    # The peers that answer over at least one path.
    answering: frozenset[str] = frozenset()
    # The firewall rules that drop Tailscale's range (100.64.0.0/10), whichever interface they apply to. None if no tool
    # could read the firewall.
    firewall: tuple[str, ...] | None = None
    # The interfaces whose wg-quick@ unit is enabled or running.
    wg_quick: frozenset[str] = frozenset()
    # Maps each of this node's service addresses to the systemd unit that puts it on lo.
    address_units: Mapping[str, str] = field(default_factory=dict)
    # Maps each of this machine's local networks, other than the paths' networks, to its interface.
    lans: Mapping[Network, str] = field(default_factory=dict)
    # Podman's default network, if Podman is installed.
    podman_network: Network | None = None
    families: tuple[int, ...] = (4, 6)
    # Another program's routing rule may come before vagus's rule and match on a firewall mark. The key is (a peer's
    # service address, such a rule). The value is the interface that marked packets to this address would use.
    marked: Mapping[tuple[str, Rule], str] = field(default_factory=dict)
    # The WireGuard endpoints that are reached through a full-tunnel VPN, each with the VPN's interface.
    vpn_exits: Mapping[str, str] = field(default_factory=dict)
    # The reason why `flush_conntrack` cannot work, if that setting is on.
    conntrack_error: str = ""
    agent: AgentStatus = field(default_factory=AgentStatus)


def tunnel_peers_of(peer: Peer, path: PathConfig, facts: HostFacts) -> list[TunnelPeer]:
    """Return the WireGuard peers that correspond to `peer` on this path, matched by its tunnel addresses.

    If the configuration has no tunnel address for the peer, return all of the interface's peers.
    """
    tunnel = facts.tunnels.get(path.interface)
    if tunnel is None:
        return []
    inner = peer.via.get(path.name, ())
    found = [holder for via in inner if (holder := peer_covering(tunnel, ip_network(via))) is not None]
    return list({candidate.key: candidate for candidate in found}.values()) if inner else list(tunnel.peers)


def peer_covering(tunnel: TunnelState, destination: Network) -> TunnelPeer | None:
    """Return the peer to which WireGuard would send packets for `destination`, according to AllowedIPs, or None."""
    covering = [
        (network.prefixlen, peer)
        for peer in tunnel.peers
        for network in peer.allowed
        if network.version == destination.version and destination.subnet_of(network)  # type: ignore[arg-type]
    ]
    return max(covering, key=lambda found: found[0])[1] if covering else None
