"""Peers that this node's own file does not name: which members of the fleet's roster it lets in.

The controller says who there is; the file says where traffic may go at all. A member is taken only if each of its
service addresses is inside `[roster] networks`, and its own addresses on a path count only inside that path's networks.
What the file itself says wins: its `[[peers]]`, and this node's addresses.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from msgspec.structs import replace

from vagus_agent.config import Address, Config, Network, Peer, PeerTunnel
from vagus_agent.wireguard import endpoints
from vagus_agent.wireguard.peers import is_key, relays
from vagus_protocol.codec import MAX_LINKS
from vagus_protocol.messages import Member, Roster, Tunnel
from vagus_protocol.probe import name_hash


class Joined(NamedTuple):
    """`config`: with the peers of the roster; `refused`: why other members are none, by name."""

    config: Config
    refused: dict[str, str]


def newer(roster: Roster, last: Roster | None) -> bool:
    return last is None or (roster.epoch, roster.generation) > (last.epoch, last.generation)


def join(config: Config, roster: Roster | None) -> Joined:
    """`config`: with the peers that its file names, and no others."""
    if roster is None or config.roster is None:
        return Joined(config, {})
    by_hand = {config.node, *(peer.name for peer in config.peers)}
    taken = [*config.peers]
    refused = {}
    links = sum(len(config.paths_to(peer)) for peer in taken)
    for member in sorted(roster.members, key=lambda each: each.name):
        if member.name in by_hand:
            continue
        peer = _peer(config, member, taken)
        if isinstance(peer, Peer):
            links += len(config.paths_to(peer))
            if links <= MAX_LINKS:
                taken.append(peer)
                continue
            peer = f"a node is limited to {MAX_LINKS} links"
        refused[member.name] = peer
    return Joined(replace(config, peers=tuple(taken)), refused)


def own(
    config: Config, interfaces: Sequence[tuple[str, endpoints.Interface]], devices: Mapping[str, tuple[str, int]]
) -> Member:
    """This node as others need it. `interfaces`: device and address, of all that the machine has; `devices`: path →
    the public key and listen port of its WireGuard."""
    found = [(device, interface.ip) for device, interface in interfaces]
    overlay = config.tailscale.path if config.tailscale is not None else ""
    return Member(
        name=config.node,
        addresses=tuple(str(address) for address in config.addresses),
        # Tailscale finds its peers by itself.
        paths={
            path.name: tuple(
                str(address)
                for device, address in found
                if device == path.interface and path.name != overlay and _inside(address, path.networks)
            )
            for path in config.paths
        },
        tunnels={
            path.name: Tunnel(
                key=devices[path.name][0],
                endpoint=path.endpoint,
                port=devices[path.name][1],
                relay=relays(path),
                lan=tuple(
                    str(each.ip)
                    for each in endpoints.local(config, path, interfaces, 4)
                    if endpoints.is_private(each.ip)
                ),
            )
            for path in config.paths
            if path.name in devices
        },
    )


def with_known_tunnels(member: Member, before: Member | None) -> Member:
    """An interface that is away stays on the card: all others would drop their peer, and need a controller to get it
    back."""
    if before is None:
        return member
    away = {path: before.paths[path] for path in before.tunnels if not member.paths[path]}
    return replace(member, paths=member.paths | away, tunnels=before.tunnels | member.tunnels)


def _peer(config: Config, member: Member, others: Sequence[Peer]) -> Peer | str:
    """The member as a peer, or why it is none."""
    assert config.roster is not None
    try:
        addresses = tuple(map(_address, member.addresses))
        own = {name: tuple(map(_address, each)) for name, each in member.paths.items()}
        lan = {name: tuple(map(_address, tunnel.lan)) for name, tunnel in member.tunnels.items()}
    except ValueError as error:
        return str(error)
    for address in addresses:
        if not _inside(address, config.roster.networks):
            return f"its service address {address} is outside this node's roster.networks"
    families = {address.version for address in addresses}
    if not families & {address.version for address in config.addresses}:
        return "it has no service address of this node's family"
    if taken := _taken(addresses, config, others):
        return f"its service address is inside {taken}"
    paths = tuple(path for path in config.paths if path.name in own)
    if not paths:
        return f"it has none of the paths {', '.join(path.name for path in config.paths)}"
    if name_hash(member.name) in {name_hash(name) for name in (config.node, *(peer.name for peer in others))}:
        return "its name has the same probe hash as another node's: rename one of them"
    via, tunnels = {}, {}
    for path in paths:
        inside = [each for each in own[path.name] if each not in addresses and _inside(each, path.networks)]
        # Relays use the IPv4 address in the tunnel, whatever the family of the services.
        needed = families | {4} if path.name in member.tunnels else families
        first = {each.version: each for each in reversed(inside) if each.version in needed}
        if first:
            via[path.name] = tuple(first[version] for version in sorted(first))
        if taken := _taken(first.values(), config, others):
            return f"its address on {path.name} is inside {taken}"
        tunnel = member.tunnels.get(path.name)
        if tunnel is not None and is_key(tunnel.key):
            for other in others:
                if path.name in other.tunnels and other.tunnels[path.name].key == tunnel.key:
                    return f"it has the same WireGuard key as {other.name}"
            tunnels[path.name] = PeerTunnel(
                key=tunnel.key, endpoint=tunnel.endpoint, port=tunnel.port, relay=tunnel.relay, lan=lan[path.name]
            )
    names = () if len(paths) == len(config.paths) else tuple(path.name for path in paths)
    return Peer(name=member.name, addresses=addresses, via=via, paths=names, tunnels=tunnels)


def _address(text: str) -> Address:
    """Only in the spelling that agents write: controllers of release 0.2 tell addresses apart by their text."""
    address = ip_address(text)
    if str(address) != text:
        raise ValueError(f"its address {text!r} must be written as {address}")
    return address


def _inside(address: Address, networks: Iterable[Network]) -> bool:
    named = address.version == 6 and address.scope_id is not None  # fd99::1%eth0: no route's
    return not named and any(address in network for network in networks)


def _taken(addresses: Iterable[Address], config: Config, peers: Sequence[Peer]) -> str:
    """Whose network one of the addresses is in already, in words; "" if they are all free."""
    for address in addresses:
        if address in config.addresses or any(
            path.tunnel and address in path.tunnel.addresses for path in config.paths
        ):
            return f"{ip_network(address)} of {config.node}"
        for peer in peers:
            if address in peer.addresses or any(address in inner for inner in peer.via.values()):
                return f"{ip_network(address)} of {peer.name}"
            for prefix in peer.prefixes:
                if address in prefix:
                    return f"{prefix} of {peer.name}"
    return ""
