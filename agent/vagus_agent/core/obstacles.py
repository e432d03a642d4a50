"""What on this node keeps a path from carrying a peer's traffic: from facts to words, each with its remedy.

Packets that come back prove a path; this says why they do not, or what they cannot tell (the address family that is
not probed, packets larger than a probe, an interface that may vanish). `vagus-agent doctor` and the reports of the
running agent both take their words from here. What could not be read is no fact, and gives no obstacle.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network, ip_network
from typing import Final

from vagus_agent.config import Address, Config, Network, Path, Peer
from vagus_agent.core import ladder
from vagus_agent.core.ladder import Rule
from vagus_agent.core.link import Link
from vagus_agent.core.tailscale import Own, is_tailscales, not_given, unadvertised, unapproved
from vagus_protocol import messages
from vagus_protocol.messages import LinkState, Transport

# Tailscale's ts-input chain drops this source on every interface but its own, replies included.
CGNAT: Final = IPv4Network("100.64.0.0/10")
# IPv6 takes no smaller one, and it is Tailscale's own: connections that began over the overlay count on it.
LEAST_MTU: Final = 1280
# A key that expires takes the node out of the overlay: time to be at a keyboard, as for certificates.
_EXPIRES_SOON_S: Final = 14 * 86_400.0
_DAY_S: Final = 86_400.0
# What does not answer is probed every 4 s, and WireGuard tries a new handshake every 5 s.
_UNHEARD_S: Final = 15.0
# Of a report's field (1024 characters), with room for the controller's words around it.
_MOST_TEXT: Final = 900
ANSWERS: Final = (LinkState.UP, LinkState.DEGRADED)


@dataclass(frozen=True, slots=True)
class Obstacle:
    """`code`: what it is, for programs; a code keeps its meaning in every later release."""

    code: str
    subject: str
    text: str
    remedy: str
    # As `messages.Link.diverted_to`.
    diverted_to: str = ""

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


@dataclass(frozen=True, slots=True)
class Device:
    """A path's interface. `mtu`: None where it could not be read."""

    up: bool
    mtu: int | None = None


@dataclass(frozen=True, slots=True)
class Way:
    """What the kernel's own lookup answers for an address: by which of our paths, or why by none of ours."""

    path: str = ""
    device: str = ""
    table: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True)
class TunnelPeer:
    """A peer of a WireGuard interface. `endpoint`: its host, "" when it has none. `silent`: nothing answers there.
    `received`: bytes from it, since the tunnel began."""

    key: str
    endpoint: str = ""
    allowed: tuple[Network, ...] = ()
    silent: bool = False
    received: int = 0


@dataclass(frozen=True, slots=True)
class Tunnel:
    """A WireGuard interface; `mark` 0: its own packets are not marked."""

    mark: int
    peers: tuple[TunnelPeer, ...]


@dataclass(frozen=True, kw_only=True)
class Status:
    """What only the running agent knows."""

    links: tuple[messages.Link, ...] = ()
    # path → the part of its WireGuard that fails (device, discovery, relay, route) → the system's error
    faults: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    # keys of the WireGuard peers that `Hearing` found silent
    silent: frozenset[str] = frozenset()
    # (peer, path, finding) for TCP ports that are blocked, in either direction
    blocked: tuple[tuple[str, str, Obstacle], ...] = ()
    port_notes: tuple[Obstacle, ...] = ()
    # peer whose route check fails → the path that should carry it
    lost: Mapping[str, str] = field(default_factory=dict)
    pods: tuple[messages.PodNetwork, ...] = ()
    unprotected: tuple[messages.Unprotected, ...] = ()

    @property
    def answering(self) -> frozenset[str]:
        return frozenset(link.peer for link in self.links if link.state in ANSWERS)

    def link(self, peer: Peer, path: Path) -> messages.Link:
        found = next((link for link in self.links if (link.peer, link.path) == (peer.name, path.name)), None)
        return found or messages.Link(peer=peer.name, path=path.name, state=LinkState.UNKNOWN)


@dataclass(frozen=True, kw_only=True)
class Facts:
    """This host at one moment; what is not in a mapping was not asked for or could not be read."""

    # own service address → the interfaces that have it
    places: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # path → its interface, None while it is missing
    devices: Mapping[str, Device | None] = field(default_factory=dict)
    # a peer's service address or prefix → the way there now
    ways: Mapping[str, Way] = field(default_factory=dict)
    # a peer's service address → the paths by which a route of our table leads there
    rungs: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # family → other people's rules that are asked before ours
    shadowing: Mapping[int, tuple[Rule, ...]] = field(default_factory=dict)
    # (a peer's service address, interface) → why the kernel would drop what comes from there, "" when it would not
    drops: Mapping[tuple[str, str], str] = field(default_factory=dict)
    # interface → its WireGuard settings
    tunnels: Mapping[str, Tunnel] = field(default_factory=dict)
    # an endpoint of a tunnel, or a peer's own address in a path's network → the interface by which its packets leave
    exits: Mapping[str, str] = field(default_factory=dict)
    # a peer's own address in a tunnel's network → the interface by which Tailscale's own packets to it leave
    tailscale_exits: Mapping[str, str] = field(default_factory=dict)
    # what Tailscale says of this node; None: the node has none, or it does not answer
    tailscale: Own | None = None
    # the peers that answer over some path
    answering: frozenset[str] = frozenset()
    # the firewall's rules that drop CGNAT somewhere; None: no tool could tell
    firewall: tuple[str, ...] | None = None
    # the interfaces whose unit wg-quick@ is enabled or running
    wg_quick: frozenset[str] = frozenset()
    # own service address → the unit that puts it on lo
    address_units: Mapping[str, str] = field(default_factory=dict)
    # this machine's own networks, other than those of paths → their interface
    lans: Mapping[Network, str] = field(default_factory=dict)
    families: tuple[int, ...] = (4, 6)
    # (a peer's service address, a rule before ours that needs a mark) → where that rule sends marked packets
    marked: Mapping[tuple[str, Rule], str] = field(default_factory=dict)
    # the interface of a full-tunnel VPN, by the WireGuard endpoint whose packets it takes
    vpn_exits: Mapping[str, str] = field(default_factory=dict)
    # why flush_conntrack cannot work, if it is on
    conntrack_error: str = ""
    agent: Status = field(default_factory=Status)


def of_link(config: Config, peer: Peer, path: Path, facts: Facts) -> list[Obstacle]:
    """What keeps `path` from carrying `peer`, the most likely first."""
    lost = [*diverted(config, peer, path, facts)]
    return [
        *lost,
        *interface(path, facts),
        *overlaid(config, path, facts),
        *expiring(config, path, facts),
        *address(config, path, facts),
        *cgnat(config, peer, path, facts),
        *reverse_path(peer, path, facts),
        *faults(config, path, facts, peer),
        *allowed(config, peer, path, facts),
        *captured(config, path, facts, _tunnel_peers(peer, path, facts)),
        *swallowed(config, peer, path, facts),
        *behind_vpn(peer, path, facts),
        *moved(peer, path, facts),
        *unreachable(config, peer, path, facts),
        *shared(config, peer, path, facts),
        *small(config, path, facts),
        *(() if lost else shadowed(config, peer, facts, path)),
        *(() if lost else misrouted(config, peer, facts)),
        *overlapping(config, peer, facts),
        *without_ipv6(config, peer, facts),
        *(() if path == config.paths[0] else unflushed(facts.conntrack_error)),
        *unrouted(config, peer, path, facts),
    ]


# Causes of a dead link, which its first reply disproves.
_SILENCE: Final = frozenset(
    {"endpoint-silent", "own-endpoint-unreached", "relay-silent", "relayed-peer-silent"}
    | {"no-reachable-node", "no-relay", "peer-not-relayable", "behind-vpn"}
)


# No packet passes these, so any reply disproves them.
_FATAL: Final = frozenset(
    {"interface-missing", "interface-down"}
    | {"tailscale-logged-out", "tailscale-not-approved", "tailscale-stopped", "tailscale-key-expired"}
)
# These kill no link, so its return says nothing about them.
_LASTING: Final = frozenset(
    {"tailscale-key-expires", "shared-path", "prefix-overlap", "family-missing", "conntrack-refused"}
)


def current(
    found: Iterable[Obstacle], state: LinkState, *, replied: bool = False, was_dead: bool = False
) -> list[Obstacle]:
    """What still holds of an earlier look, for a link that is in `state` now.

    `replied`: since that look. `was_dead`: down or unproven, then or since.
    """
    if state is LinkState.DOWN:
        return list(found)
    if replied and was_dead:
        return [each for each in found if each.code in _LASTING]
    return [each for each in found if each.code not in _SILENCE and not (replied and each.code in _FATAL)]


def told(obstacles: Sequence[Obstacle]) -> str:
    """For the report: one text, "" for no obstacle."""
    text = ". Also: ".join(str(obstacle) for obstacle in obstacles)
    return text if len(text) <= _MOST_TEXT else text[: _MOST_TEXT - 1] + "…"


# --- remedies, by who makes the interface: vagus-tunnel, wg-quick, or the user -------------------------------------


# Sets mark, MTU and rules again, and keeps the peers.
_RELOAD_TUNNEL: Final = "systemctl reload-or-restart vagus-tunnel"


def _start(path: Path, facts: Facts) -> str:
    if path.tunnel is not None:
        return "systemctl restart vagus-tunnel"
    if path.interface in facts.wg_quick:
        return f"systemctl restart wg-quick@{path.interface}"
    return "systemctl restart tailscaled" if path.interface.startswith("tailscale") else "start its tunnel"


def _lasting(command: str, setting: str, path: Path, facts: Facts) -> str:
    """`command`, and where it goes to survive a reboot. `setting`: wg-quick's name for it."""
    if path.interface in facts.wg_quick:
        return f"{command} (and as {setting} in /etc/wireguard/{path.interface}.conf)"
    return f"{command} (and in its tunnel's configuration)"


def _set_on_interface(command: str, setting: str, path: Path, facts: Facts) -> str:
    return _RELOAD_TUNNEL if path.tunnel is not None else _lasting(command, setting, path, facts)


# --- one kind each -------------------------------------------------------------------------------------------------


def interface(path: Path, facts: Facts) -> Iterator[Obstacle]:
    if path.name not in facts.devices:
        return
    device = facts.devices[path.name]
    if device is None:
        yield Obstacle(
            "interface-missing", f"path {path.name}", f"interface {path.interface} is missing", _start(path, facts)
        )
    elif not device.up:
        remedy = _RELOAD_TUNNEL if path.tunnel is not None else f"ip link set {path.interface} up"
        yield Obstacle("interface-down", f"path {path.name}", f"interface {path.interface} is down", remedy)


# Tailscale's ipn.State, of those in which somebody has to do something.
_STOPPED: Final = {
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


def overlaid(config: Config, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """Why Tailscale does not carry our own service addresses, or uses nobody else's."""
    own = _own(config, path, facts)
    if own is None:
        return
    if own.state != "Running":
        unknown = (
            "tailscale-stopped",
            f"Tailscale is not running: its state is {own.state}",
            "systemctl status tailscaled",
        )
        code, text, remedy = _STOPPED.get(own.state, unknown)
        if own.state == "NeedsLogin" and own.key_left_s is not None and own.key_left_s <= 0:
            code, text = "tailscale-key-expired", "Tailscale's key has expired"
        yield Obstacle(code, "tailscale", text, remedy)
        return
    networks = [ip_network(address) for address in config.addresses]
    if lacking := unadvertised(own, networks):
        routes = ",".join(map(str, (*own.advertised, *lacking)))
        text = f"Tailscale does not advertise {' and '.join(map(str, lacking))}"
        remedy = (
            f"tailscale set --advertise-routes={routes}, and approve it; "
            "k3s withdraws advertised routes in k3s-killall.sh, and at each start with --vpn-auth"
        )
        yield Obstacle("route-not-advertised", "tailscale", text, remedy)
    if waiting := unapproved(own, networks):
        text = f"Tailscale does not carry {' and '.join(map(str, waiting))}: advertised, but not approved"
        yield Obstacle(
            "route-not-approved",
            "tailscale",
            text,
            "approve it in the admin console (Edit route settings) or in headscale",
        )
    if foreign := not_given(own, networks):
        text = f"{' and '.join(map(ladder.shown, foreign))} is not this node's address in Tailscale: see tailscale ip"
        remedy = "correct `addresses` here and at its peers, or add the node again (vagusctl nodes add --again)"
        yield Obstacle("tailscale-address-differs", "tailscale", text, remedy)
    # Tailscale's own addresses need no route.
    routed = [*networks, *(each for peer in config.peers for each in ladder.destinations(peer))]
    if not own.accepts and not all(map(is_tailscales, routed)):
        text = "Tailscale ignores the routes to other nodes' service addresses"
        yield Obstacle("routes-not-accepted", "tailscale", text, "tailscale set --accept-routes")


def expiring(config: Config, path: Path, facts: Facts) -> Iterator[Obstacle]:
    own = _own(config, path, facts)
    if own is not None and own.state == "Running" and own.key_left_s is not None and own.key_left_s < _EXPIRES_SOON_S:
        # Days, so that the words change once a day.
        days = int(own.key_left_s / _DAY_S)
        when = "in less than a day" if days < 1 else f"in {days} day{'s' if days > 1 else ''}"
        remedy = (
            "disable key expiry in the admin console, or run tailscale up --force-reauth, then the command that it "
            "prints"
        )
        yield Obstacle("tailscale-key-expires", "tailscale", f"Tailscale's key expires {when}", remedy)


def _own(config: Config, path: Path, facts: Facts) -> Own | None:
    return facts.tailscale if config.tailscale is not None and path.name == config.tailscale.path else None


def misplaced(own: Address, devices: Iterable[str], unit: str) -> Obstacle | None:
    """A service address that is not on lo. `unit`: the one that should put it there, or ""."""
    if "lo" in devices:
        return None
    remedy = f"ip addr add {own}/{own.max_prefixlen} dev lo (and in the network configuration, for the next boot)"
    if unit:
        remedy = f"systemctl restart {unit}"
    names = ", ".join(sorted(devices))
    if names:
        return Obstacle(
            "address-misplaced",
            "service address",
            f"{own} is only on {names}: its connections break if that interface goes away",
            remedy,
        )
    return Obstacle("address-missing", "service address", f"{own} is not on any interface", remedy)


def address(config: Config, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """Our own service address, where it is nowhere, or only on another path's interface, which goes when that dies."""
    others = {other.interface for other in config.paths if other.interface != path.interface}
    for own in config.addresses:
        devices = facts.places.get(str(own))
        if devices is not None and devices <= others:
            found = misplaced(own, devices, facts.address_units.get(str(own), ""))
            if found is not None:
                yield found


def inside_cgnat(peers: Iterable[Peer]) -> bool:
    """Whether a peer has a service address that Tailscale's firewall may drop."""
    return any(_cgnat_address(peer) is not None for peer in peers)


def _cgnat_address(peer: Peer) -> Address | None:
    return next((one for one in peer.addresses if one.version == 4 and one in CGNAT), None)


def cgnat(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    theirs = _cgnat_address(peer)
    first = next((line for line in facts.firewall or () if drops_on(line, path.interface)), None)
    if theirs is not None and first is not None and not _PASSES.search(first):
        remedy = "set admit_backup = true under [cluster] and reload vagus-agent, or "
        if config.cluster.admit_backup:
            remedy = "cluster.admit_backup needs a running agent and iptables-nft; with iptables-legacy "
        yield Obstacle(
            "cgnat-dropped",
            "cgnat",
            f"Tailscale's firewall drops {theirs} (and all of {CGNAT}) on every interface but its own",
            f"{remedy}set node attribute disable-linux-cgnat-drop-rule (Tailscale 1.98)",
        )


# iptables: "! -i tailscale0", "-i eth0", "-i wg+"; nft: iifname != "tailscale0*", iifname "eth0"
_INCOMING: Final = re.compile(r'(?P<not>! )?-i (?P<legacy>\S+)|iifname (?P<unlike>!= )?"?(?P<name>[^\s"]+)"?')
# What leaves by an interface was forwarded or is our own. Tailscale's ts-forward always has such a rule.
_OUTGOING: Final = re.compile(r"(^|\s)(-o|oifname)\s")


_CHAIN: Final = "ts-input"
_PASSES: Final = re.compile(r"\b(return|accept)\b", re.IGNORECASE)


def bears_on_cgnat(line: str) -> bool:
    """Whether `standing_drops` needs to see this line of iptables-save or nft: a small part of a large firewall."""
    return str(CGNAT) in line or _CHAIN in line or line.lstrip().startswith("chain ")


def standing_drops(lines: Iterable[str]) -> tuple[str, ...]:
    """The rules that drop CGNAT, on whatever interface, of one tool's output, and the exceptions in front of
    Tailscale's. Its chain counts only while something jumps to it: with --netfilter-mode=nodivert nothing does."""
    inside: list[str] = []
    others: list[str] = []
    passing: list[str] = []
    diverted, chain = False, ""
    for line in lines:
        words = line.split()
        if len(words) > 1 and words[0] in ("chain", "-A"):  # nft: a block a chain; iptables-save: in every line
            chain = words[1]
        if any(verb in words and _CHAIN in words[words.index(verb) :] for verb in ("-j", "-g", "jump", "goto")):
            diverted = True
        elif str(CGNAT) in line and "drop" in line.lower() and not _OUTGOING.search(line):
            inside += passing if chain == _CHAIN else ()
            (inside if chain == _CHAIN else others).append(line)
        elif str(CGNAT) in line and chain == _CHAIN and _PASSES.search(line):
            passing.append(line)
    return (*others, *(inside if diverted else ()))


def drops_on(line: str, device: str) -> bool:
    """Whether a rule about CGNAT applies on `device`."""
    found = _INCOMING.search(line)
    if found is None:
        return True
    name = found["legacy"] or found["name"]
    matches = device.startswith(name[:-1]) if name[-1] in "*+" else name == device
    return not matches if found["not"] or found["unlike"] else matches


def reverse_path(peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """Strict rp_filter, where the way back to the peer is another one."""
    for each in peer.addresses:
        reason = facts.drops.get((str(each), path.interface))
        # Without any route back, loose mode drops too: `misrouted` or `address` has the cause.
        if reason and not (facts.rungs.get(str(each)) and facts.ways.get(str(each), Way()).error):
            remedy = f"sysctl -w net.ipv4.conf.{path.interface}.rp_filter=2 (and in /etc/sysctl.d)"
            if "rp_filter" not in reason:
                remedy = f"is our service address on lo, and {path.interface} up?"
            yield Obstacle("rp-filter", "rp_filter", reason, remedy)
            return


def allowed(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """WireGuard sends to, and takes from, the one peer whose AllowedIPs have the address; from anybody else nothing.

    Of what we steer: a family that this node has no service address of needs none.
    """
    tunnel = facts.tunnels.get(path.interface)
    if tunnel is None:
        return
    theirs = _tunnel_peers(peer, path, facts)
    expected = theirs[0] if path.name in peer.via and len(theirs) == 1 else None
    nowhere, elsewhere = [], []
    for destination in ladder.destinations(peer):
        if ladder.own_address(config, destination.version) is None:
            continue
        holder = _holder(tunnel, destination)
        if holder is None:
            nowhere.append(str(destination))
        elif expected is not None and holder.key != expected.key:
            elsewhere.append((str(destination), holder.key))
    if not nowhere and not elsewhere:
        return
    words = [
        f"AllowedIPs on {path.interface} assign {each} of {peer.name} to WireGuard peer {key}"
        for each, key in elsewhere
    ]
    if nowhere:
        verb = "is" if len(nowhere) == 1 else "are"
        words.append(
            f"{' and '.join(nowhere)} of {peer.name} {verb} in no WireGuard peer's AllowedIPs on {path.interface}"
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
        wanted = [*(str(network) for network in expected.allowed), *nowhere, *(each for each, _ in elsewhere)]
        command = f"wg set {path.interface} peer {expected.key} allowed-ips {','.join(wanted)}"
        remedy = _lasting(command, "AllowedIPs", path, facts)
    yield Obstacle("allowed-ips", f"path {path.name}", ", and ".join(words), remedy)


def _holder(tunnel: Tunnel, destination: Network) -> TunnelPeer | None:
    """The WireGuard peer whose longest prefix covers `destination`."""
    covering = [
        (network.prefixlen, peer)
        for peer in tunnel.peers
        for network in peer.allowed
        if network.version == destination.version and destination.subnet_of(network)  # type: ignore[arg-type]
    ]
    return max(covering, key=lambda found: found[0])[1] if covering else None


def _tunnel_peers(peer: Peer, path: Path, facts: Facts) -> list[TunnelPeer]:
    """Which WireGuard peers `peer` is on this path, by its own addresses there; all where the configuration does not
    name any."""
    tunnel = facts.tunnels.get(path.interface)
    if tunnel is None:
        return []
    inner = peer.via.get(path.name, ())
    found = [holder for via in inner if (holder := _holder(tunnel, ip_network(via))) is not None]
    return list({one.key: one for one in found}.values()) if inner else list(tunnel.peers)


def captured(config: Config, path: Path, facts: Facts, ends: Iterable[TunnelPeer] | None = None) -> Iterator[Obstacle]:
    """An exit node or accepted subnet that covers the backup's endpoint carries the backup inside the overlay."""
    first, tunnel = config.paths[0], facts.tunnels.get(path.interface)
    if tunnel is None or tunnel.mark or path.name == first.name:
        return
    for end in tunnel.peers if ends is None else ends:
        if facts.exits.get(end.endpoint) == first.interface:
            yield Obstacle(
                "tunnel-captured",
                f"path {path.name}",
                f"the route to its endpoint {end.endpoint} goes through {first.interface}",
                _set_on_interface(f"wg set {path.interface} fwmark {config.steering.mark:#x}", "FwMark", path, facts),
            )


def swallowed(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """An exit node, or an accepted subnet that covers the path's own network: brokers there are out of reach."""
    first = config.paths[0]
    for address in peer.via.get(path.name, ()):
        if path.name != first.name and facts.exits.get(str(address)) == first.interface:
            yield Obstacle(
                "network-captured",
                f"path {path.name}",
                f"the route to {address}, {peer.name}'s address on {path.interface}, goes through {first.interface}",
                "with an exit node: tailscale set --exit-node-allow-lan-access; otherwise do not accept a subnet "
                "route that covers it",
            )
            return


def moved(peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """WireGuard looks a name up once: a peer with a new address stays dead. One that answers nowhere is just down."""
    if peer.name not in facts.answering or path.name not in peer.via or path.name in peer.tunnels:
        return
    for end in _tunnel_peers(peer, path, facts):
        if end.silent:
            update = f"wg set {path.interface} peer {end.key} endpoint HOST:PORT"
            if path.interface in facts.wg_quick:
                update = f"systemctl reload wg-quick@{path.interface} (resolves its name again)"
            yield Obstacle(
                "endpoint-silent",
                f"path {path.name}",
                f"{peer.name} does not answer at {end.endpoint}, its endpoint on {path.interface}",
                f"if it has a new address: {update}; otherwise a firewall is blocking it",
            )


def faults(config: Config, path: Path, facts: Facts, peer: Peer | None = None) -> Iterator[Obstacle]:
    """What the agent cannot do with the path's WireGuard; with `peer`, only what harms that peer."""
    errors, subject = facts.agent.faults.get(path.name, {}), f"path {path.name}"
    parts = errors.keys() & (errors if peer is None else _needed_parts(config, peer, path, facts))
    if "device" in parts:
        text = f"the agent cannot manage the WireGuard peers of {path.interface}: {errors['device']}"
        yield Obstacle("wireguard-refused", subject, text, f"with wireguard-go: {_grant('CAP_DAC_OVERRIDE')}")
    if "discovery" in parts:
        text = f"the agent cannot find LAN or direct endpoints without CAP_NET_RAW: {errors['discovery']}"
        yield Obstacle("discovery-refused", subject, text, _grant("CAP_NET_RAW"))
    if "relay" in parts:
        text = f"this relay cannot write its nftables table: {errors['relay']}"
        remedy = (
            "modprobe nft_fwd_netdev (in a container: on its host; after a kernel upgrade: reboot), or set relay ="
            " false in [paths.tunnel] and let another node relay"
        )
        yield Obstacle("relay-refused", subject, text, remedy)
    if "route" in parts:
        text = f"the agent cannot add the route to a relay on {path.interface}: {errors['route']}"
        yield Obstacle("route-refused", subject, text, _start(path, facts))


def _needed_parts(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[str]:
    tunnel, link = peer.tunnels.get(path.name), facts.agent.link(peer, path)
    if tunnel is None:
        return
    if link.state is LinkState.DOWN:
        yield "device"
    if tunnel.endpoint or not tunnel.port:
        return
    if sum(not each.tunnels[path.name].endpoint for each in config.peers if path.name in each.tunnels) > 1:
        yield "relay"
    if not path.endpoint and (link.state is LinkState.DOWN or link.transport == Transport.RELAYED):
        yield from ("discovery", "route")


def _grant(capability: str) -> str:
    return (
        f"systemctl edit vagus-agent, add AmbientCapabilities={capability} and CapabilityBoundingSet={capability} under"
        " [Service], and restart it"
    )


def unreachable(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """Why WireGuard hears nothing from a peer that the agent manages. One that answers nowhere is just down."""
    tunnel, ends = peer.tunnels.get(path.name), _tunnel_peers(peer, path, facts)
    if tunnel is None or facts.agent.link(peer, path).state is not LinkState.DOWN:
        return
    if peer.name not in facts.answering and len(config.paths_to(peer)) > 1:
        return
    if not any(
        end.key == tunnel.key and (not end.endpoint or end.silent or end.key in facts.agent.silent) for end in ends
    ):
        return
    if tunnel.endpoint:
        yield _silent_endpoint(peer, path)
    elif path.endpoint:
        text = f"{peer.name} cannot reach this node at {path.endpoint}"
        remedy = f"{_open_port(config.node, path.endpoint)}; if it is open, run vagus-agent doctor on {peer.name}"
        yield Obstacle("own-endpoint-unreached", f"path {path.name}", text, remedy)
    else:
        yield from _not_relayed(config, peer, path, facts)


def _not_relayed(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """Both ends are behind NAT."""
    subject = f"path {path.name}"
    reachable = [each for each in config.peers if path.name in each.tunnels and each.tunnels[path.name].endpoint]
    relays = [each for each in reachable if each.tunnels[path.name].relay]
    working = [each for each in relays if facts.agent.link(each, path).state is not LinkState.DOWN]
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
        yield from (_silent_endpoint(each, path) for each in relays)
    else:
        text = f"relay {working[0].name} answers, but {peer.name} does not answer through it"
        yield Obstacle(
            "relayed-peer-silent", subject, text, f"run vagus-agent doctor on {peer.name} and {working[0].name}"
        )


def _silent_endpoint(peer: Peer, path: Path) -> Obstacle:
    tunnel = peer.tunnels[path.name]
    text = f"{peer.name} does not answer at {tunnel.endpoint}, its endpoint on {path.interface}"
    remedy = _open_port(peer.name, tunnel.endpoint)
    if tunnel.relay:
        return Obstacle("relay-silent", f"path {path.name}", f"relay {text}", remedy)
    return Obstacle("endpoint-silent", f"path {path.name}", text, remedy)


def _open_port(node: str, endpoint: str) -> str:
    host, _, port = endpoint.rpartition(":")
    return f"check that {node} is up at {host}, and open UDP port {port} in its firewall and at its provider or router"


def shared(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """Tailscale takes any address of a peer's as a way there, private ones first: through the backup's tunnel too."""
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
                f"ip {'-6 ' if network.version == 6 else ''}rule add priority {ladder.KEEP_OUT_PRIORITY} fwmark {mark}"
                f" to {network} prohibit"
                for network in inside
            ]
            yield Obstacle(
                "shared-path",
                f"path {other.name}",
                f"Tailscale may send its own packets through {other.interface}, so both paths would fail together",
                _set_on_interface(" and ".join(commands), "PostUp", other, facts),
            )


def small(config: Config, path: Path, facts: Facts) -> Iterator[Obstacle]:
    device = facts.devices.get(path.name)
    if device is not None and device.mtu is not None and device.mtu < LEAST_MTU:
        lost = (
            "no IPv6 passes" if ladder.own_address(config, 6) is not None else "larger packets are fragmented or lost"
        )
        yield Obstacle(
            "small-mtu",
            f"path {path.name}",
            f"the MTU of {path.interface} is {device.mtu}, below the {LEAST_MTU} that traffic needs: {lost}",
            _set_on_interface(f"ip link set {path.interface} mtu {LEAST_MTU}", "MTU", path, facts),
        )


def shadowed(config: Config, peer: Peer, facts: Facts, path: Path | None = None) -> Iterator[Obstacle]:
    """Somebody's rule before ours takes the traffic elsewhere than by `path` (None: than by our table)."""
    for destination in ladder.destinations(peer):
        each = ladder.shown(destination)
        way = facts.ways.get(each)
        rules = facts.shadowing.get(destination.version)
        if way is None or way.table in (0, config.steering.table) or (path is not None and way.path == path.name):
            continue
        if not rules or not config.steering.enabled:
            continue  # our own rule is away: steering repairs it, and tells
        culprits = "; ".join(str(rule) for rule in rules)
        yield Obstacle(
            "rule-before-ours",
            f"peer {peer.name}",
            f"{each} matches a rule before ours, and goes via dev {way.device}, table {way.table}",
            f"remove, or choose a lower priority than: {culprits}",
        )


def astray(peer: Peer, facts: Facts) -> Address | None:
    """The first service address of the peer that the kernel's lookup sends by none of our paths."""
    return next((each for each in peer.addresses if str(each) in facts.ways and not facts.ways[str(each)].path), None)


def diverted(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """The path's probes pass, and packets that take the traffic's route do not (core/route_check.py)."""
    if facts.agent.lost.get(peer.name) != path.name:
        return
    address = astray(peer, facts) or peer.addresses[0]
    way, before = facts.ways.get(str(address), Way()), facts.shadowing.get(address.version, ())
    marked = {rule: device for (to, rule), device in facts.marked.items() if to == str(address)}
    remedy = f"see ip route get {address}, and remove that route or exclude {address} from the VPN"
    if way.error:
        device, rules = "", [rule for rule in before if rule.action != "lookup"] or list(before)
        cause = "the kernel has no route for it"
    elif way.device and way.path != path.name:
        device, rules = way.device, [rule for rule in before if rule.table == way.table]
        cause = f"table {way.table} sends it into {device}"
    elif marked:
        device, rules = next(iter(marked.values())), list(marked)
        cause = f"a firewall mark probably sends it into {device}"
    else:
        device, rules = "", [rule for rule in before if rule.selector and not rule.suppresses]
        cause = "a firewall or a conditional rule intercepts it"
        remedy = f"allow {address} in the VPN's kill switch or the firewall: see nft list ruleset"
    if rules:
        cause += f" ({'; '.join(map(str, rules[:3]))})"
        remedy = f"remove that rule, or exclude {address} from it"
        if config.steering.enabled and rules[0].priority > 1:
            remedy += f", or set steering.priority below {rules[0].priority} and restart vagus-agent"
    text = f"traffic to {peer.name} ({address}) is lost: {cause}"
    yield Obstacle("traffic-diverted", f"peer {peer.name}", text, remedy, device or "unreachable")


def behind_vpn(peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """A VPN that takes the probes too, or the tunnel's own packets. While any peer answers there, it does no harm."""
    alive = any(link.path == path.name and link.state in ANSWERS for link in facts.agent.links)
    if alive or facts.agent.link(peer, path).state is not LinkState.DOWN:
        return
    subject = f"path {path.name}"
    for end in _tunnel_peers(peer, path, facts):
        if device := facts.vpn_exits.get(end.endpoint):
            text = f"the packets of {path.interface} to {end.endpoint} go through the full-tunnel VPN {device}"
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


def misrouted(config: Config, peer: Peer, facts: Facts) -> Iterator[Obstacle]:
    """Our routes stand, but a rule refuses the traffic, or another program's route in our table wins."""
    for destination in ladder.destinations(peer):
        each, table = ladder.shown(destination), config.steering.table
        way, own = facts.ways.get(each), ladder.own_address(config, destination.version)
        routed = any(facts.rungs.get(str(one)) for one in peer.addresses if one.version == destination.version)
        if way and not way.path and way.table in (0, table) and routed and facts.places.get(str(own)):
            ip = f"ip -{destination.version}"
            text = f"another program's rule or route sends {each} {f'into {way.device}' if way.device else 'nowhere'}"
            if refusing := [
                r for r in facts.shadowing.get(destination.version, ()) if way.error and r.action != "lookup"
            ]:
                text += f" ({'; '.join(map(str, refusing[:3]))})"
            yield Obstacle(
                "misrouted", f"peer {peer.name}", text, f"remove it: see {ip} rule and {ip} route show table {table}"
            )


def overlapping(config: Config, peer: Peer, facts: Facts) -> Iterator[Obstacle]:
    """A peer's prefix that is a network of this machine's own: our rule comes before its own routes."""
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


def without_ipv6(config: Config, peer: Peer, facts: Facts) -> Iterator[Obstacle]:
    if 6 not in facts.families and ladder.own_address(config, 6) and any(one.version == 6 for one in peer.addresses):
        remedy = "remove ipv6.disable=1 from the kernel command line, or the IPv6 service address from the settings"
        yield Obstacle("family-missing", "IPv6", "this host has no IPv6: only IPv4 is steered", remedy)


def unflushed(error: str) -> Iterator[Obstacle]:
    if error:
        text = f"flush_conntrack is on, but NAT entries cannot be flushed here: {error}"
        yield Obstacle(
            "conntrack-refused",
            "conntrack",
            text,
            "run as root; modprobe nf_conntrack_netlink; or turn flush_conntrack off",
        )


def unrouted(config: Config, peer: Peer, path: Path, facts: Facts) -> Iterator[Obstacle]:
    """What steering could not set by this path now, an override could not set either."""
    device = facts.devices.get(path.name)
    for each in peer.addresses:
        rungs = facts.rungs.get(str(each))
        if device is not None and device.up and rungs is not None and path.name not in rungs:
            yield Obstacle(
                "route-refused",
                f"peer {peer.name}",
                f"table {config.steering.table} has no route to {each} via {path.interface}",
                "see the vagus-agent log for the kernel's error",
            )


class Hearing:
    """Which WireGuard peers are silent although they are asked. WireGuard itself knows after 3 min."""

    def __init__(self) -> None:
        # key → bytes received, and since when no more came
        self._received: dict[str, tuple[int, float]] = {}

    def judge(self, facts: Facts, dead: Iterable[tuple[Peer, Path]], now: float) -> Facts:
        """`facts`, with those silent of which nothing came since an earlier look; `dead`: ends that are probed, and do
        not answer."""
        ends = {end.key for peer, path in dead for end in _tunnel_peers(peer, path, facts)}
        tunnels = {}
        for name, tunnel in facts.tunnels.items():
            peers = []
            for peer in tunnel.peers:
                before, since = self._received.get(peer.key, (-1, now))
                if peer.received != before:
                    before, since = self._received[peer.key] = peer.received, now
                silent = bool(peer.endpoint) and peer.key in ends and now - since >= _UNHEARD_S
                peers.append(replace(peer, silent=peer.silent or silent))
            tunnels[name] = replace(tunnel, peers=tuple(peers))
        return replace(facts, tunnels=tunnels)


# --- when to look --------------------------------------------------------------------------------------------------


# A path that died is the failover's business first; then there is time to ask why.
UNPROVEN_FOR_S: Final = 3.0
AT_MOST_EVERY_S: Final = 30.0
AT_LEAST_EVERY_S: Final = 600.0
# In one go; each costs a few questions to the kernel.
MOST_AT_ONCE: Final = 50


class Rounds:
    """Which links to examine now: one that is not proven, was not when it was last examined, or has an obstacle, at
    most once in 30 s; any other every 10 min. Where very many are due, some of them wait for the next call."""

    def __init__(self) -> None:
        # (peer, path) → when it was examined, and whether it was proven then
        self._examined: dict[tuple[str, str], tuple[float, bool]] = {}

    def forget(self, keys: Iterable[tuple[str, str]]) -> None:
        """These are due at once."""
        for key in keys:
            self._examined.pop(key, None)

    def due(self, links: Iterable[Link], hindered: Container[tuple[str, str]], now: float) -> list[tuple[str, str]]:
        """(peer, path) of each; they count as examined. `hindered`: those that have an obstacle."""
        found = []
        for link in links:
            key = (link.peer, link.path)
            proven = link.state not in (LinkState.UNKNOWN, LinkState.DOWN)
            if not proven and now - link.since < UNPROVEN_FOR_S:
                continue
            before = self._examined.get(key)
            if before is not None:
                at, was_proven = before
                quiet = proven and was_proven and key not in hindered
                # The obstacle of a link that has come up since is probably gone, and would raise an incident.
                outdated = proven and not was_proven and key in hindered
                if not outdated and now - at < (AT_LEAST_EVERY_S if quiet else AT_MOST_EVERY_S):
                    continue
            self._examined[key] = (now, proven)
            found.append(key)
            if len(found) == MOST_AT_ONCE:
                break
        return found
