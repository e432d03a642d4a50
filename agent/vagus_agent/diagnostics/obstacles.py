"""Turns facts about this node into obstacles: reasons why a path cannot carry a peer's traffic, with remedies.

Answered probes prove that a path works. This module explains why probes fail, and finds problems that probes cannot
detect: an address family that is not probed, packets larger than a probe, or an interface that may disappear. Both
`vagus-agent doctor` and the running agent's reports use these texts. A fact that could not be read never produces an
obstacle.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_network
from typing import Final

from vagus_agent.config import Address, Config, Network, PathConfig, Peer
from vagus_agent.kernel.entries import KEEP_OUT_PRIORITY, Rule
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.overlay.checks import TailscaleSelf, unadvertised, unapproved, unassigned
from vagus_agent.overlay.ranges import CGNAT, in_tailscale_range
from vagus_agent.routing import layout
from vagus_protocol import messages
from vagus_protocol.messages import LinkState, Transport

# The smallest MTU that IPv6 allows. It is also Tailscale's MTU, so connections that began over the overlay rely on it.
MIN_MTU: Final = 1280
# Warn this many seconds before Tailscale's key expires and removes the node from the overlay. As with certificates,
# this leaves an operator time to act.
_EXPIRES_SOON_S: Final = 14 * 86_400.0
_DAY_S: Final = 86_400.0
# Seconds without received bytes before a WireGuard peer counts as silent. A dead link is probed every 4 s, and
# WireGuard retries its handshake every 5 s.
_SILENT_AFTER_S: Final = 15.0
ANSWERING_STATES: Final = (LinkState.UP, LinkState.DEGRADED)


@dataclass(frozen=True, slots=True)
class DeviceState:
    """The state of a path's interface. `mtu` is None if it could not be read."""

    up: bool
    mtu: int | None = None


@dataclass(frozen=True, slots=True)
class RouteLookup:
    """The result of a kernel route lookup. `path` is "" if the route is not one of vagus's paths."""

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
class AgentStatus:
    """The facts that only the running agent knows."""

    links: tuple[messages.Link, ...] = ()
    # Maps each path to its failing WireGuard components (device, discovery, relay, route) and their error messages.
    faults: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    # The keys of the WireGuard peers that `SilenceDetector` found to be silent.
    silent: frozenset[str] = frozenset()
    # A (peer, path, obstacle) entry for each link with TCP ports blocked in either direction.
    blocked: tuple[tuple[str, str, Obstacle], ...] = ()
    port_notes: tuple[Obstacle, ...] = ()
    # Maps each peer whose route check fails to the path that should carry its traffic.
    lost: Mapping[str, str] = field(default_factory=dict)
    pods: tuple[messages.PodNetwork, ...] = ()
    unprotected: tuple[messages.Unprotected, ...] = ()

    @property
    def answering(self) -> frozenset[str]:
        return frozenset(link.peer for link in self.links if link.state in ANSWERING_STATES)

    def link(self, peer: Peer, path: PathConfig) -> messages.Link:
        found = next((link for link in self.links if (link.peer, link.path) == (peer.name, path.name)), None)
        return found or messages.Link(peer=peer.name, path=path.name, state=LinkState.UNKNOWN)


@dataclass(frozen=True, kw_only=True)
class HostFacts:
    """A snapshot of this host's network state. A key missing from a mapping was not queried or was unreadable."""

    # Maps each of this node's service addresses to the interfaces that have it.
    address_devices: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # Maps each path to its interface, or to None while the interface is missing.
    devices: Mapping[str, DeviceState | None] = field(default_factory=dict)
    # Maps each peer's service addresses and prefixes to the kernel's current route.
    lookups: Mapping[str, RouteLookup] = field(default_factory=dict)
    # Maps each peer's service address to the paths that have a route to it in vagus's table.
    routed_paths: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # Maps each address family to other programs' rules that come before vagus's rule.
    shadowing: Mapping[int, tuple[Rule, ...]] = field(default_factory=dict)
    # Maps (a peer's service address, interface) to the reason why the kernel would drop such packets, or to "" if it
    # would accept them.
    drops: Mapping[tuple[str, str], str] = field(default_factory=dict)
    # Maps each WireGuard interface to its settings.
    tunnels: Mapping[str, TunnelState] = field(default_factory=dict)
    # Maps each tunnel endpoint, and each peer's address in a path's network, to the outgoing interface.
    exits: Mapping[str, str] = field(default_factory=dict)
    # Maps each peer's tunnel address to the interface that Tailscale's own packets to it would use.
    tailscale_exits: Mapping[str, str] = field(default_factory=dict)
    # Tailscale's status for this node. None if the node does not use Tailscale, or tailscaled does not answer.
    tailscale: TailscaleSelf | None = None
    # The peers that answer over at least one path.
    answering: frozenset[str] = frozenset()
    # The firewall rules that drop the CGNAT range on any interface. None if no tool could read the firewall.
    firewall: tuple[str, ...] | None = None
    # The interfaces whose wg-quick@ unit is enabled or running.
    wg_quick: frozenset[str] = frozenset()
    # Maps each of this node's service addresses to the systemd unit that puts it on lo.
    address_units: Mapping[str, str] = field(default_factory=dict)
    # Maps each of this machine's local networks, other than the paths' networks, to its interface.
    lans: Mapping[Network, str] = field(default_factory=dict)
    families: tuple[int, ...] = (4, 6)
    # Maps (a peer's service address, an earlier rule that matches on a mark) to the interface where that rule sends
    # marked packets.
    marked: Mapping[tuple[str, Rule], str] = field(default_factory=dict)
    # Maps each WireGuard endpoint whose packets a full-tunnel VPN captures to that VPN's interface.
    vpn_exits: Mapping[str, str] = field(default_factory=dict)
    # The reason why `flush_conntrack` cannot work, if that setting is on.
    conntrack_error: str = ""
    agent: AgentStatus = field(default_factory=AgentStatus)


def find_for_link(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> list[Obstacle]:
    """Return the obstacles that keep `path` from carrying traffic to `peer`, the most likely first."""
    lost = [*check_diverted(config, peer, path, facts)]
    return [
        *lost,
        *check_interface(path, facts),
        *check_tailscale(config, path, facts),
        *check_key_expiry(config, path, facts),
        *check_service_addresses(config, path, facts),
        *check_cgnat(config, peer, path, facts),
        *check_reverse_path(peer, path, facts),
        *check_wireguard_faults(config, path, facts, peer),
        *check_allowed_ips(config, peer, path, facts),
        *check_endpoint_captured(config, path, facts, _tunnel_peers(peer, path, facts)),
        *check_network_captured(config, peer, path, facts),
        *check_behind_vpn(peer, path, facts),
        *check_endpoint_moved(peer, path, facts),
        *check_peer_unreachable(config, peer, path, facts),
        *check_shared_path(config, peer, path, facts),
        *check_mtu(config, path, facts),
        *(() if lost else check_shadowing_rules(config, peer, facts, path)),
        *(() if lost else check_misrouted(config, peer, facts)),
        *check_prefix_overlap(config, peer, facts),
        *check_ipv6(config, peer, facts),
        *(() if path == config.paths[0] else check_conntrack(facts.conntrack_error)),
        *check_route_installed(config, peer, path, facts),
    ]


# Obstacle codes that explain a dead link. The link's first reply disproves them.
_SILENCE_CODES: Final = frozenset(
    {"endpoint-silent", "own-endpoint-unreached", "relay-silent", "relayed-peer-silent"}
    | {"no-reachable-node", "no-relay", "peer-not-relayable", "behind-vpn"}
)


# Obstacle codes that block all packets, so any reply disproves them.
_FATAL_CODES: Final = frozenset(
    {"interface-missing", "interface-down"}
    | {"tailscale-logged-out", "tailscale-not-approved", "tailscale-stopped", "tailscale-key-expired"}
)
# Obstacle codes that do not take a link down, so they still apply after the link recovers.
_PERSISTENT_CODES: Final = frozenset(
    {"tailscale-key-expires", "shared-path", "prefix-overlap", "family-missing", "conntrack-refused"}
)


def still_applicable(
    obstacles: Iterable[Obstacle], state: LinkState, *, replied: bool = False, was_dead: bool = False
) -> list[Obstacle]:
    """Return the obstacles from an earlier check that still apply to a link that is now in `state`.

    `replied` means that the link has answered since that check. `was_dead` means that it was down or unproven at the
    time of the check or later.
    """
    if state is LinkState.DOWN:
        return list(obstacles)
    if replied and was_dead:
        return [obstacle for obstacle in obstacles if obstacle.code in _PERSISTENT_CODES]
    return [
        obstacle
        for obstacle in obstacles
        if obstacle.code not in _SILENCE_CODES and not (replied and obstacle.code in _FATAL_CODES)
    ]


# --- remedies, depending on whether vagus-tunnel, wg-quick or the user creates the interface -------------------------


# This command reapplies the tunnel's mark, MTU and rules, and keeps its peers.
_RELOAD_TUNNEL: Final = "systemctl reload-or-restart vagus-tunnel"


def _start_command(path: PathConfig, facts: HostFacts) -> str:
    if path.tunnel is not None:
        return "systemctl restart vagus-tunnel"
    if path.interface in facts.wg_quick:
        return f"systemctl restart wg-quick@{path.interface}"
    return "systemctl restart tailscaled" if path.interface.startswith("tailscale") else "start its tunnel"


def _with_persistence_hint(command: str, setting: str, path: PathConfig, facts: HostFacts) -> str:
    """Return `command` with a hint on making it permanent. `setting` is wg-quick's name for the option."""
    if path.interface in facts.wg_quick:
        return f"{command} (and as {setting} in /etc/wireguard/{path.interface}.conf)"
    return f"{command} (and in its tunnel's configuration)"


def _interface_remedy(command: str, setting: str, path: PathConfig, facts: HostFacts) -> str:
    return _RELOAD_TUNNEL if path.tunnel is not None else _with_persistence_hint(command, setting, path, facts)


# --- one check for each kind of obstacle -----------------------------------------------------------------------------


def check_interface(path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    if path.name not in facts.devices:
        return
    device = facts.devices[path.name]
    if device is None:
        yield Obstacle(
            "interface-missing",
            f"path {path.name}",
            f"interface {path.interface} is missing",
            _start_command(path, facts),
        )
    elif not device.up:
        remedy = _RELOAD_TUNNEL if path.tunnel is not None else f"ip link set {path.interface} up"
        yield Obstacle("interface-down", f"path {path.name}", f"interface {path.interface} is down", remedy)


# The values of Tailscale's ipn.State that need action from an operator.
_STOPPED_STATES: Final = {
    "NeedsLogin": (
        "tailscale-logged-out",
        "Tailscale is logged out",
        "tailscale up, then the command that it prints",
    ),
    "NeedsMachineAuth": (
        "tailscale-not-approved",
        "Tailscale is waiting for an admin to approve this machine",
        "approve it in the admin console",
    ),
    "Stopped": ("tailscale-stopped", "Tailscale was stopped (tailscale down)", "tailscale up"),
}


def check_tailscale(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield the reasons why Tailscale does not carry this node's service addresses or accept other nodes' routes."""
    status = _tailscale_status(config, path, facts)
    if status is None:
        return
    if status.state != "Running":
        unknown = (
            "tailscale-stopped",
            f"Tailscale is not running: its state is {status.state}",
            "systemctl status tailscaled",
        )
        code, text, remedy = _STOPPED_STATES.get(status.state, unknown)
        if status.state == "NeedsLogin" and status.key_left_s is not None and status.key_left_s <= 0:
            code, text = "tailscale-key-expired", "Tailscale's key has expired"
        yield Obstacle(code, "tailscale", text, remedy)
        return
    networks = [ip_network(address) for address in config.addresses]
    if missing := unadvertised(status, networks):
        routes = ",".join(map(str, (*status.advertised, *missing)))
        text = f"Tailscale does not advertise {' and '.join(map(str, missing))}"
        remedy = (
            f"tailscale set --advertise-routes={routes}, and approve it; "
            "k3s withdraws advertised routes in k3s-killall.sh, and at each start with --vpn-auth"
        )
        yield Obstacle("route-not-advertised", "tailscale", text, remedy)
    if pending := unapproved(status, networks):
        text = f"Tailscale does not carry {' and '.join(map(str, pending))}: advertised, but not approved"
        yield Obstacle(
            "route-not-approved",
            "tailscale",
            text,
            "approve it in the admin console (Edit route settings) or in headscale",
        )
    if foreign := unassigned(status, networks):
        addresses = " and ".join(map(layout.format_destination, foreign))
        text = f"{addresses} is not this node's address in Tailscale: see tailscale ip"
        remedy = "correct `addresses` here and at its peers, or add the node again (vagusctl nodes add --again)"
        yield Obstacle("tailscale-address-differs", "tailscale", text, remedy)
    # Addresses that Tailscale assigns work without accepting routes.
    routed = [*networks, *(destination for peer in config.peers for destination in layout.destinations(peer))]
    if not status.accepts_routes and not all(map(in_tailscale_range, routed)):
        text = "Tailscale ignores the routes to other nodes' service addresses"
        yield Obstacle("routes-not-accepted", "tailscale", text, "tailscale set --accept-routes")


def check_key_expiry(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    status = _tailscale_status(config, path, facts)
    if (
        status is not None
        and status.state == "Running"
        and status.key_left_s is not None
        and status.key_left_s < _EXPIRES_SOON_S
    ):
        # Use whole days, so that the text changes only once a day.
        days = int(status.key_left_s / _DAY_S)
        when = "in less than a day" if days < 1 else f"in {days} day{'s' if days > 1 else ''}"
        remedy = (
            "disable key expiry in the admin console, or run tailscale up --force-reauth, then the command that it "
            "prints"
        )
        yield Obstacle("tailscale-key-expires", "tailscale", f"Tailscale's key expires {when}", remedy)


def _tailscale_status(config: Config, path: PathConfig, facts: HostFacts) -> TailscaleSelf | None:
    return facts.tailscale if config.tailscale is not None and path.name == config.tailscale.path else None


def check_address_placement(address: Address, devices: Iterable[str], unit: str) -> Obstacle | None:
    """Return an obstacle if a service address is not on lo. `unit` is the unit that should add it, or ""."""
    if "lo" in devices:
        return None
    remedy = (
        f"ip addr add {address}/{address.max_prefixlen} dev lo (and in the network configuration, for the next boot)"
    )
    if unit:
        remedy = f"systemctl restart {unit}"
    names = ", ".join(sorted(devices))
    if names:
        return Obstacle(
            "address-misplaced",
            "service address",
            f"{address} is only on {names}: its connections break if that interface goes away",
            remedy,
        )
    return Obstacle("address-missing", "service address", f"{address} is not on any interface", remedy)


def check_service_addresses(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a service address is missing, or exists only on another path's interface.

    In the second case, the address disappears when that other path fails.
    """
    others = {other.interface for other in config.paths if other.interface != path.interface}
    for address in config.addresses:
        devices = facts.address_devices.get(str(address))
        if devices is not None and devices <= others:
            obstacle = check_address_placement(address, devices, facts.address_units.get(str(address), ""))
            if obstacle is not None:
                yield obstacle


def any_in_cgnat(peers: Iterable[Peer]) -> bool:
    """Return whether any peer has a service address that Tailscale's firewall may drop."""
    return any(_cgnat_address(peer) is not None for peer in peers)


def _cgnat_address(peer: Peer) -> Address | None:
    return next((candidate for candidate in peer.addresses if candidate.version == 4 and candidate in CGNAT), None)


def check_cgnat(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    peer_address = _cgnat_address(peer)
    first_rule = next((line for line in facts.firewall or () if applies_to_device(line, path.interface)), None)
    if peer_address is not None and first_rule is not None and not _PASSES.search(first_rule):
        remedy = "set admit_backup = true under [cluster] and reload vagus-agent, or "
        if config.cluster.admit_backup:
            remedy = "cluster.admit_backup needs a running agent and iptables-nft; with iptables-legacy "
        yield Obstacle(
            "cgnat-dropped",
            "cgnat",
            f"Tailscale's firewall drops {peer_address} (and all of {CGNAT}) on every interface but its own",
            f"{remedy}set node attribute disable-linux-cgnat-drop-rule (Tailscale 1.98)",
        )


# Matches a rule's input interface, as in iptables ("! -i tailscale0", "-i eth0", "-i wg+") or nft (iifname !=
# "tailscale0*", iifname "eth0").
_INCOMING: Final = re.compile(r'(?P<not>! )?-i (?P<legacy>\S+)|iifname (?P<unlike>!= )?"?(?P<name>[^\s"]+)"?')
# A rule with an output interface affects only forwarded or outgoing packets. Tailscale's ts-forward always has such a
# rule.
_OUTGOING: Final = re.compile(r"(^|\s)(-o|oifname)\s")


_CHAIN: Final = "ts-input"
_PASSES: Final = re.compile(r"\b(return|accept)\b", re.IGNORECASE)


def is_cgnat_relevant(line: str) -> bool:
    """Return whether `active_drop_rules` needs this line of iptables-save or nft output. Few lines qualify."""
    return str(CGNAT) in line or _CHAIN in line or line.lstrip().startswith("chain ")


def active_drop_rules(lines: Iterable[str]) -> tuple[str, ...]:
    """Return the rules in one tool's output that drop the CGNAT range, and the exceptions before Tailscale's drop.

    Tailscale's chain counts only if some rule jumps to it, which is not the case with --netfilter-mode=nodivert.
    """
    in_chain: list[str] = []
    others: list[str] = []
    passing: list[str] = []
    chain_is_used, chain = False, ""
    for line in lines:
        tokens = line.split()
        if len(tokens) > 1 and tokens[0] in ("chain", "-A"):  # nft names the chain per block, iptables-save per line
            chain = tokens[1]
        if any(verb in tokens and _CHAIN in tokens[tokens.index(verb) :] for verb in ("-j", "-g", "jump", "goto")):
            chain_is_used = True
        elif str(CGNAT) in line and "drop" in line.lower() and not _OUTGOING.search(line):
            in_chain += passing if chain == _CHAIN else ()
            (in_chain if chain == _CHAIN else others).append(line)
        elif str(CGNAT) in line and chain == _CHAIN and _PASSES.search(line):
            passing.append(line)
    return (*others, *(in_chain if chain_is_used else ()))


def applies_to_device(line: str, device: str) -> bool:
    """Return whether the firewall rule in `line` applies to packets that arrive on `device`."""
    match = _INCOMING.search(line)
    if match is None:
        return True
    name = match["legacy"] or match["name"]
    matches = device.startswith(name[:-1]) if name[-1] in "*+" else name == device
    return not matches if match["not"] or match["unlike"] else matches


def check_reverse_path(peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if strict rp_filter drops the peer's packets because the route back uses another path."""
    for address in peer.addresses:
        reason = facts.drops.get((str(address), path.interface))
        # Without any route back, loose mode drops the packets too. `check_misrouted` or `check_service_addresses`
        # reports that cause.
        if reason and not (
            facts.routed_paths.get(str(address)) and facts.lookups.get(str(address), RouteLookup()).error
        ):
            remedy = f"sysctl -w net.ipv4.conf.{path.interface}.rp_filter=2 (and in /etc/sysctl.d)"
            if "rp_filter" not in reason:
                remedy = f"is our service address on lo, and {path.interface} up?"
            yield Obstacle("rp-filter", "rp_filter", reason, remedy)
            return


def check_allowed_ips(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the peer's addresses are missing from its WireGuard AllowedIPs.

    WireGuard exchanges an address's packets only with the one peer whose AllowedIPs contain it. Address families for
    which this node has no service address are not checked.
    """
    tunnel = facts.tunnels.get(path.interface)
    if tunnel is None:
        return
    tunnel_peers = _tunnel_peers(peer, path, facts)
    expected = tunnel_peers[0] if path.name in peer.via and len(tunnel_peers) == 1 else None
    unassigned, misassigned = [], []
    for destination in layout.destinations(peer):
        if layout.own_address(config, destination.version) is None:
            continue
        holder = _peer_covering(tunnel, destination)
        if holder is None:
            unassigned.append(str(destination))
        elif expected is not None and holder.key != expected.key:
            misassigned.append((str(destination), holder.key))
    if not unassigned and not misassigned:
        return
    problems = [
        f"AllowedIPs on {path.interface} assign {prefix} of {peer.name} to WireGuard peer {key}"
        for prefix, key in misassigned
    ]
    if unassigned:
        verb = "is" if len(unassigned) == 1 else "are"
        problems.append(
            f"{' and '.join(unassigned)} of {peer.name} {verb} in no WireGuard peer's AllowedIPs on {path.interface}"
        )
    remedy = f"add the missing addresses to the AllowedIPs of {peer.name} (with wg set, and in the configuration file)"
    if path.name in peer.tunnels:
        remedy = (
            "the running agent sets them, unless a peer that it did not add has this key or these addresses: remove"
            f" that peer from {path.interface}; journalctl -u vagus-agent shows other errors"
        )
    elif path.tunnel is not None:
        remedy = (
            f"this node has no WireGuard key for {peer.name}: run vagus-agent doctor there or, if agent.toml lists "
            f"that peer, add its tunnels.{path.name}"
        )
    elif expected is not None:
        wanted = [*(str(network) for network in expected.allowed), *unassigned, *(prefix for prefix, _ in misassigned)]
        command = f"wg set {path.interface} peer {expected.key} allowed-ips {','.join(wanted)}"
        remedy = _with_persistence_hint(command, "AllowedIPs", path, facts)
    yield Obstacle("allowed-ips", f"path {path.name}", ", and ".join(problems), remedy)


def _peer_covering(tunnel: TunnelState, destination: Network) -> TunnelPeer | None:
    """Return the WireGuard peer with the longest prefix that covers `destination`, or None."""
    covering = [
        (network.prefixlen, peer)
        for peer in tunnel.peers
        for network in peer.allowed
        if network.version == destination.version and destination.subnet_of(network)  # type: ignore[arg-type]
    ]
    return max(covering, key=lambda found: found[0])[1] if covering else None


def _tunnel_peers(peer: Peer, path: PathConfig, facts: HostFacts) -> list[TunnelPeer]:
    """Return the WireGuard peers that correspond to `peer` on this path, matched by its tunnel addresses.

    If the configuration has no tunnel address for the peer, return all of the interface's peers.
    """
    tunnel = facts.tunnels.get(path.interface)
    if tunnel is None:
        return []
    inner = peer.via.get(path.name, ())
    found = [holder for via in inner if (holder := _peer_covering(tunnel, ip_network(via))) is not None]
    return list({candidate.key: candidate for candidate in found}.values()) if inner else list(tunnel.peers)


def check_endpoint_captured(
    config: Config, path: PathConfig, facts: HostFacts, tunnel_peers: Iterable[TunnelPeer] | None = None
) -> Iterator[Obstacle]:
    """Yield an obstacle if an exit node or accepted subnet routes the backup's endpoint through the overlay."""
    primary, tunnel = config.paths[0], facts.tunnels.get(path.interface)
    if tunnel is None or tunnel.mark or path.name == primary.name:
        return
    for tunnel_peer in tunnel.peers if tunnel_peers is None else tunnel_peers:
        if facts.exits.get(tunnel_peer.endpoint) == primary.interface:
            yield Obstacle(
                "tunnel-captured",
                f"path {path.name}",
                f"the route to its endpoint {tunnel_peer.endpoint} goes through {primary.interface}",
                _interface_remedy(f"wg set {path.interface} fwmark {config.steering.mark:#x}", "FwMark", path, facts),
            )


def check_network_captured(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if an exit node or accepted subnet captures the path's own network.

    Brokers in that network are then unreachable.
    """
    primary = config.paths[0]
    for address in peer.via.get(path.name, ()):
        if path.name != primary.name and facts.exits.get(str(address)) == primary.interface:
            yield Obstacle(
                "network-captured",
                f"path {path.name}",
                f"the route to {address}, {peer.name}'s address on {path.interface}, goes through {primary.interface}",
                "with an exit node: tailscale set --exit-node-allow-lan-access; otherwise do not accept a subnet "
                "route that covers it",
            )
            return


def check_endpoint_moved(peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a running peer is silent at its endpoint, which may have a new address.

    WireGuard resolves a host name only once. A peer that answers on no path is simply down, and gets no obstacle.
    """
    if peer.name not in facts.answering or path.name not in peer.via or path.name in peer.tunnels:
        return
    for tunnel_peer in _tunnel_peers(peer, path, facts):
        if tunnel_peer.silent:
            update = f"wg set {path.interface} peer {tunnel_peer.key} endpoint HOST:PORT"
            if path.interface in facts.wg_quick:
                update = f"systemctl reload wg-quick@{path.interface} (resolves its name again)"
            yield Obstacle(
                "endpoint-silent",
                f"path {path.name}",
                f"{peer.name} does not answer at {tunnel_peer.endpoint}, its endpoint on {path.interface}",
                f"if it has a new address: {update}; otherwise a firewall is blocking it",
            )


def check_wireguard_faults(
    config: Config, path: PathConfig, facts: HostFacts, peer: Peer | None = None
) -> Iterator[Obstacle]:
    """Yield the agent's failures to manage the path's WireGuard. With `peer`, yield only those that affect it."""
    errors, subject = facts.agent.faults.get(path.name, {}), f"path {path.name}"
    parts = errors.keys() & (errors if peer is None else _needed_parts(config, peer, path, facts))
    if "device" in parts:
        text = f"the agent cannot manage the WireGuard peers of {path.interface}: {errors['device']}"
        yield Obstacle(
            "wireguard-refused", subject, text, f"with wireguard-go: {_capability_remedy('CAP_DAC_OVERRIDE')}"
        )
    if "discovery" in parts:
        text = f"the agent cannot find LAN or direct endpoints without CAP_NET_RAW: {errors['discovery']}"
        yield Obstacle("discovery-refused", subject, text, _capability_remedy("CAP_NET_RAW"))
    if "relay" in parts:
        text = f"this relay cannot write its nftables table: {errors['relay']}"
        remedy = (
            "modprobe nft_fwd_netdev (in a container: on its host; after a kernel upgrade: reboot), or set relay ="
            " false in [paths.tunnel] and let another node relay"
        )
        yield Obstacle("relay-refused", subject, text, remedy)
    if "route" in parts:
        text = f"the agent cannot add the route to a relay on {path.interface}: {errors['route']}"
        yield Obstacle("route-refused", subject, text, _start_command(path, facts))


def _needed_parts(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[str]:
    tunnel, link = peer.tunnels.get(path.name), facts.agent.link(peer, path)
    if tunnel is None:
        return
    if link.state is LinkState.DOWN:
        yield "device"
    if tunnel.endpoint or not tunnel.port:
        return
    if sum(not other.tunnels[path.name].endpoint for other in config.peers if path.name in other.tunnels) > 1:
        yield "relay"
    if not path.endpoint and (link.state is LinkState.DOWN or link.transport == Transport.RELAYED):
        yield from ("discovery", "route")


def _capability_remedy(capability: str) -> str:
    return (
        f"systemctl edit vagus-agent, add AmbientCapabilities={capability} and CapabilityBoundingSet={capability} under"
        " [Service], and restart it"
    )


def check_peer_unreachable(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield the reason why WireGuard receives nothing from a peer that the agent manages.

    A peer that answers on no path is simply down, and gets no obstacle.
    """
    tunnel, tunnel_peers = peer.tunnels.get(path.name), _tunnel_peers(peer, path, facts)
    if tunnel is None or facts.agent.link(peer, path).state is not LinkState.DOWN:
        return
    if peer.name not in facts.answering and len(config.paths_to(peer)) > 1:
        return
    if not any(
        tunnel_peer.key == tunnel.key
        and (not tunnel_peer.endpoint or tunnel_peer.silent or tunnel_peer.key in facts.agent.silent)
        for tunnel_peer in tunnel_peers
    ):
        return
    if tunnel.endpoint:
        yield _silent_endpoint(peer, path)
    elif path.endpoint:
        text = f"{peer.name} cannot reach this node at {path.endpoint}"
        remedy = (
            f"{_open_port_remedy(config.node, path.endpoint)}; if it is open, run vagus-agent doctor on {peer.name}"
        )
        yield Obstacle("own-endpoint-unreached", f"path {path.name}", text, remedy)
    else:
        yield from _check_relaying(config, peer, path, facts)


def _check_relaying(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield the reason why a peer cannot be reached through a relay when both ends are behind NAT."""
    subject = f"path {path.name}"
    reachable = [other for other in config.peers if path.name in other.tunnels and other.tunnels[path.name].endpoint]
    relays = [other for other in reachable if other.tunnels[path.name].relay]
    working = [other for other in relays if facts.agent.link(other, path).state is not LinkState.DOWN]
    if not peer.tunnels[path.name].port:
        text = f"{peer.name} cannot be relayed: it runs release 0.2, or its agent does not manage its WireGuard peers"
        yield Obstacle("peer-not-relayable", subject, text, f"upgrade {peer.name}, or give either node an endpoint")
    elif not reachable:
        remedy = (
            "add a node with a public address, or forward a UDP port to one node and set its endpoint (agent.toml;"
            " with Ansible: vagus_backup_endpoint)"
        )
        yield Obstacle("no-reachable-node", subject, "no node has an endpoint, so none can relay", remedy)
    elif not relays:
        remedy = f"{reachable[0].name} needs release 0.3, [paths.tunnel] with relay = true, and an unmetered path"
        yield Obstacle("no-relay", subject, "no reachable node offers to relay", remedy)
    elif not any(address.version == 4 for address in peer.via.get(path.name, ())):
        text = f"{peer.name} cannot be relayed: it has no IPv4 address on {path.interface}"
        yield Obstacle("peer-not-relayable", subject, text, "give every node an IPv4 address in this path's networks")
    elif not working:
        yield from (_silent_endpoint(other, path) for other in relays)
    else:
        text = f"relay {working[0].name} answers, but {peer.name} does not answer through it"
        yield Obstacle(
            "relayed-peer-silent", subject, text, f"run vagus-agent doctor on {peer.name} and {working[0].name}"
        )


def _silent_endpoint(peer: Peer, path: PathConfig) -> Obstacle:
    tunnel = peer.tunnels[path.name]
    text = f"{peer.name} does not answer at {tunnel.endpoint}, its endpoint on {path.interface}"
    remedy = _open_port_remedy(peer.name, tunnel.endpoint)
    if tunnel.relay:
        return Obstacle("relay-silent", f"path {path.name}", f"relay {text}", remedy)
    return Obstacle("endpoint-silent", f"path {path.name}", text, remedy)


def _open_port_remedy(node: str, endpoint: str) -> str:
    host, _, port = endpoint.rpartition(":")
    return f"check that {node} is up at {host}, and open UDP port {port} in its firewall and at its provider or router"


def check_shared_path(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if Tailscale may send its own packets through another path's tunnel.

    Tailscale tries any of a peer's addresses, private ones first, including its address in the backup's tunnel.
    """
    if config.tailscale is None or path.name != config.tailscale.path:
        return
    for other in config.paths_to(peer):
        inside = [
            next((network for network in other.networks if address in network), ip_network(address))
            for address in peer.via.get(other.name, ())
            if other is not path and facts.tailscale_exits.get(str(address)) == other.interface
        ]
        if inside:
            mark = f"{config.steering.mark:#x}/{config.steering.mask:#x}"
            commands = [
                f"ip {'-6 ' if network.version == 6 else ''}rule add priority {KEEP_OUT_PRIORITY} fwmark {mark}"
                f" to {network} prohibit"
                for network in inside
            ]
            yield Obstacle(
                "shared-path",
                f"path {other.name}",
                f"Tailscale may send its own packets through {other.interface}, so both paths would fail together",
                _interface_remedy(" and ".join(commands), "PostUp", other, facts),
            )


def check_mtu(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    device = facts.devices.get(path.name)
    if device is not None and device.mtu is not None and device.mtu < MIN_MTU:
        consequence = (
            "no IPv6 passes" if layout.own_address(config, 6) is not None else "larger packets are fragmented or lost"
        )
        yield Obstacle(
            "small-mtu",
            f"path {path.name}",
            f"the MTU of {path.interface} is {device.mtu}, below the {MIN_MTU} that traffic needs: {consequence}",
            _interface_remedy(f"ip link set {path.interface} mtu {MIN_MTU}", "MTU", path, facts),
        )


def check_shadowing_rules(
    config: Config, peer: Peer, facts: HostFacts, path: PathConfig | None = None
) -> Iterator[Obstacle]:
    """Yield an obstacle if another program's earlier rule routes the peer's traffic away from `path`.

    If `path` is None, check whether the traffic bypasses vagus's table.
    """
    for destination in layout.destinations(peer):
        label = layout.format_destination(destination)
        lookup = facts.lookups.get(label)
        rules = facts.shadowing.get(destination.version)
        if (
            lookup is None
            or lookup.table in (0, config.steering.table)
            or (path is not None and lookup.path == path.name)
        ):
            continue
        if not rules or not config.steering.enabled:
            continue  # vagus's own rule is missing; the routing code restores and reports it
        culprits = "; ".join(str(rule) for rule in rules)
        yield Obstacle(
            "rule-before-ours",
            f"peer {peer.name}",
            f"{label} matches a rule before ours, and goes via dev {lookup.device}, table {lookup.table}",
            f"remove, or choose a lower priority than: {culprits}",
        )


def first_misrouted_address(peer: Peer, facts: HostFacts) -> Address | None:
    """Return the peer's first service address that the kernel routes over none of vagus's paths, or None."""
    return next(
        (
            address
            for address in peer.addresses
            if str(address) in facts.lookups and not facts.lookups[str(address)].path
        ),
        None,
    )


def check_diverted(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the path's probes pass but packets on the kernel's route do not.

    See links/route_check.py.
    """
    if facts.agent.lost.get(peer.name) != path.name:
        return
    address = first_misrouted_address(peer, facts) or peer.addresses[0]
    lookup, earlier_rules = facts.lookups.get(str(address), RouteLookup()), facts.shadowing.get(address.version, ())
    marked = {rule: device for (target, rule), device in facts.marked.items() if target == str(address)}
    remedy = f"see ip route get {address}, and remove that route or exclude {address} from the VPN"
    if lookup.error:
        device, rules = "", [rule for rule in earlier_rules if rule.action != "lookup"] or list(earlier_rules)
        cause = "the kernel has no route for it"
    elif lookup.device and lookup.path != path.name:
        device, rules = lookup.device, [rule for rule in earlier_rules if rule.table == lookup.table]
        cause = f"table {lookup.table} sends it into {device}"
    elif marked:
        device, rules = next(iter(marked.values())), list(marked)
        cause = f"a firewall mark probably sends it into {device}"
    else:
        device, rules = "", [rule for rule in earlier_rules if rule.selector and not rule.suppresses]
        cause = "a firewall or a conditional rule intercepts it"
        remedy = f"allow {address} in the VPN's kill switch or the firewall: see nft list ruleset"
    if rules:
        cause += f" ({'; '.join(map(str, rules[:3]))})"
        remedy = f"remove that rule, or exclude {address} from it"
        if config.steering.enabled and rules[0].priority > 1:
            remedy += f", or set steering.priority below {rules[0].priority} and restart vagus-agent"
    text = f"traffic to {peer.name} ({address}) is lost: {cause}"
    yield Obstacle("traffic-diverted", f"peer {peer.name}", text, remedy, device or "unreachable")


def check_behind_vpn(peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a VPN captures the probes or the tunnel's own packets.

    The VPN counts as harmless while any peer answers over this path.
    """
    alive = any(link.path == path.name and link.state in ANSWERING_STATES for link in facts.agent.links)
    if alive or facts.agent.link(peer, path).state is not LinkState.DOWN:
        return
    subject = f"path {path.name}"
    for tunnel_peer in _tunnel_peers(peer, path, facts):
        if device := facts.vpn_exits.get(tunnel_peer.endpoint):
            text = f"the packets of {path.interface} to {tunnel_peer.endpoint} go through the full-tunnel VPN {device}"
            yield Obstacle("behind-vpn", subject, text, f"check that {device} works, or exclude that address from it")
            return
    for (address, rule), device in facts.marked.items():
        if not facts.answering and address in map(str, peer.addresses):
            text = f"a firewall mark may send packets to {address} into {device} ({rule})"
            yield Obstacle(
                "behind-vpn",
                subject,
                text,
                f"do not mark these packets, or set steering.priority below {rule.priority}",
            )
            return


def check_misrouted(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if vagus's routes exist, but a rule rejects the traffic or a foreign route wins."""
    for destination in layout.destinations(peer):
        label, table = layout.format_destination(destination), config.steering.table
        lookup, own = facts.lookups.get(label), layout.own_address(config, destination.version)
        routed = any(
            facts.routed_paths.get(str(candidate))
            for candidate in peer.addresses
            if candidate.version == destination.version
        )
        if lookup and not lookup.path and lookup.table in (0, table) and routed and facts.address_devices.get(str(own)):
            ip = f"ip -{destination.version}"
            target = f"into {lookup.device}" if lookup.device else "nowhere"
            text = f"another program's rule or route sends {label} {target}"
            if refusing := [
                r for r in facts.shadowing.get(destination.version, ()) if lookup.error and r.action != "lookup"
            ]:
                text += f" ({'; '.join(map(str, refusing[:3]))})"
            yield Obstacle(
                "misrouted", f"peer {peer.name}", text, f"remove it: see {ip} rule and {ip} route show table {table}"
            )


def check_prefix_overlap(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a peer's prefix overlaps a local network, since vagus's rule takes precedence."""
    for prefix in peer.prefixes if config.steering.enabled else ():
        for network, device in facts.lans.items():
            if network.version == prefix.version and network.overlaps(prefix):
                text = (
                    f"its prefix {prefix} overlaps {network} on {device}: traffic for that local network goes to the "
                    "peer"
                )
                yield Obstacle(
                    "prefix-overlap",
                    f"peer {peer.name}",
                    text,
                    "remove the prefix, or renumber one of the two networks",
                )


def check_ipv6(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    if (
        6 not in facts.families
        and layout.own_address(config, 6)
        and any(candidate.version == 6 for candidate in peer.addresses)
    ):
        remedy = "remove ipv6.disable=1 from the kernel command line, or the IPv6 service address from the settings"
        yield Obstacle("family-missing", "IPv6", "this host has no IPv6: only IPv4 is steered", remedy)


def check_conntrack(error: str) -> Iterator[Obstacle]:
    if error:
        text = f"flush_conntrack is on, but NAT entries cannot be flushed here: {error}"
        yield Obstacle(
            "conntrack-refused",
            "conntrack",
            text,
            "run as root; modprobe nf_conntrack_netlink; or turn flush_conntrack off",
        )


def check_route_installed(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the path's route could not be installed, since a failover to it would fail too."""
    device = facts.devices.get(path.name)
    for address in peer.addresses:
        routed_paths = facts.routed_paths.get(str(address))
        if device is not None and device.up and routed_paths is not None and path.name not in routed_paths:
            yield Obstacle(
                "route-refused",
                f"peer {peer.name}",
                f"table {config.steering.table} has no route to {address} via {path.interface}",
                "see the vagus-agent log for the kernel's error",
            )


class SilenceDetector:
    """Detects WireGuard peers that stay silent while being probed. WireGuard itself needs 3 minutes to notice."""

    def __init__(self) -> None:
        # Maps each peer's key to its received byte count and the time when that count last changed.
        self._received: dict[str, tuple[int, float]] = {}

    def mark_silent(self, facts: HostFacts, dead: Iterable[tuple[Peer, PathConfig]], now: float) -> HostFacts:
        """Return `facts` with the WireGuard peers marked as silent that have sent nothing since an earlier check.

        Only the links in `dead`, which are probed but do not answer, are considered.
        """
        dead_keys = {tunnel_peer.key for peer, path in dead for tunnel_peer in _tunnel_peers(peer, path, facts)}
        tunnels = {}
        for name, tunnel in facts.tunnels.items():
            peers = []
            for peer in tunnel.peers:
                last_received, since = self._received.get(peer.key, (-1, now))
                if peer.received != last_received:
                    last_received, since = self._received[peer.key] = peer.received, now
                silent = bool(peer.endpoint) and peer.key in dead_keys and now - since >= _SILENT_AFTER_S
                peers.append(replace(peer, silent=peer.silent or silent))
            tunnels[name] = replace(tunnel, peers=tuple(peers))
        return replace(facts, tunnels=tunnels)


# --- scheduling the checks -------------------------------------------------------------------------------------------


# Seconds to wait before diagnosing a dead link, so that the failover goes first.
DIAGNOSE_AFTER_S: Final = 3.0
MIN_CHECK_INTERVAL_S: Final = 30.0
MAX_CHECK_INTERVAL_S: Final = 600.0
# The maximum number of links to examine at once, since each costs a few kernel queries.
MAX_LINKS_PER_CHECK: Final = 50


class CheckSchedule:
    """Decides which links to examine for obstacles.

    A link that is unproven, was unproven at its last check, or has an obstacle is examined at most every 30 s. Any
    other link is examined every 10 minutes. If very many are due, some wait for the next call.
    """

    def __init__(self) -> None:
        # Maps each (peer, path) to the time of its last check and whether it was proven then.
        self._last_checked: dict[tuple[str, str], tuple[float, bool]] = {}

    def reset(self, keys: Iterable[tuple[str, str]]) -> None:
        """Make the links in `keys` due for a check at once."""
        for key in keys:
            self._last_checked.pop(key, None)

    def pop_due(
        self, links: Iterable[LinkMonitor], obstructed: Container[tuple[str, str]], now: float
    ) -> list[tuple[str, str]]:
        """Return the (peer, path) of each link that is due, and mark it as examined.

        `obstructed` contains the links that have an obstacle.
        """
        due_links = []
        for link in links:
            key = (link.peer, link.path)
            proven = link.state not in (LinkState.UNKNOWN, LinkState.DOWN)
            if not proven and now - link.since < DIAGNOSE_AFTER_S:
                continue
            previous = self._last_checked.get(key)
            if previous is not None:
                checked_at, was_proven = previous
                quiet = proven and was_proven and key not in obstructed
                # Recheck at once if the link has come up since. Its obstacle is probably gone, and would otherwise
                # raise an incident.
                outdated = proven and not was_proven and key in obstructed
                if not outdated and now - checked_at < (MAX_CHECK_INTERVAL_S if quiet else MIN_CHECK_INTERVAL_S):
                    continue
            self._last_checked[key] = (now, proven)
            due_links.append(key)
            if len(due_links) == MAX_LINKS_PER_CHECK:
                break
        return due_links
