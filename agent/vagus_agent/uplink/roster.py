"""Decides which nodes from the roster (the controller's list of this node's peers) this node accepts as peers.

This node's own settings file limits where the roster may send traffic. A node from the roster is accepted only if all
its service addresses lie inside `[roster] networks`. An address on a path is used only if the address lies inside the
networks of that path.

If the roster conflicts with the file's `[[peers]]` or with this node's own addresses, the file wins.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_agent.base.settings.paths import offers_relay
from vagus_agent.base.settings.wireguard_key import is_key
from vagus_agent.config import Address, Config, Network, Peer, PeerTunnel
from vagus_agent.links.local_addresses import LocalAddress, is_private, local_addresses
from vagus_protocol.codec import MAX_LINKS
from vagus_protocol.messages import Member, Roster, Tunnel
from vagus_protocol.probe import name_hash

_CONTAINER_DEVICES: Final = ("docker", "br-", "veth", "cni", "flannel", "podman", "virbr", "kube-", "cali", "cilium")


class RosterMerge(NamedTuple):
    """The configuration with the controller's list of nodes added as peers.

    `refused` maps each node that was not added to the reason.
    """

    config: Config
    refused: dict[str, str]


def is_newer(roster: Roster, last: Roster | None) -> bool:
    return last is None or (roster.epoch, roster.generation) > (last.epoch, last.generation)


def merge(config: Config, roster: Roster | None) -> RosterMerge:
    """Add the acceptable nodes from the controller's list to `config` as peers.

    `config` must contain only the peers from the settings file.
    """
    if roster is None or config.roster is None:
        return RosterMerge(config, {})
    configured = {config.node, *(peer.name for peer in config.peers)}
    accepted = [*config.peers]
    refused = {}
    links = sum(len(config.paths_to(peer)) for peer in accepted)
    for member in sorted(roster.members, key=lambda each: each.name):
        if member.name in configured:
            continue
        peer = _to_peer(config, member, accepted)
        if isinstance(peer, Peer):
            links += len(config.paths_to(peer))
            if links <= MAX_LINKS:
                accepted.append(peer)
                continue
            peer = f"a node is limited to {MAX_LINKS} links"
        refused[member.name] = peer
    return RosterMerge(replace(config, peers=tuple(accepted)), refused)


def own_member(
    config: Config, interfaces: Sequence[tuple[str, LocalAddress]], devices: Mapping[str, tuple[str, int]]
) -> Member:
    """Return the description of this node that other nodes need.

    `interfaces` lists the device and address of all of the machine's interfaces. `devices` maps each WireGuard path to
    its public key and listen port.
    """
    device_addresses = [(device, interface.ip) for device, interface in interfaces]
    overlay = config.tailscale.path if config.tailscale is not None else ""
    return Member(
        name=config.node,
        addresses=tuple(str(address) for address in config.addresses),
        # The Tailscale path lists no addresses, because Tailscale finds its peers itself.
        paths={
            path.name: tuple(
                str(address)
                for device, address in device_addresses
                if device == path.interface and path.name != overlay and _is_inside(address, path.networks)
            )
            for path in config.paths
        },
        tunnels={
            path.name: Tunnel(
                key=devices[path.name][0],
                endpoint=path.endpoint,
                port=devices[path.name][1],
                relay=offers_relay(path),
                lan=tuple(
                    str(local.ip) for local in local_addresses(config, path, interfaces, 4) if is_private(local.ip)
                ),
            )
            for path in config.paths
            if path.name in devices
        },
    )


def lan_addresses(config: Config, interfaces: Sequence[tuple[str, LocalAddress]]) -> tuple[str, ...]:
    """Return the node's private IPv4 addresses, without those of its paths and of its containers' networks."""
    paths = {path.interface for path in config.paths}
    own = (
        local.ip for device, local in interfaces if device not in paths and not device.startswith(_CONTAINER_DEVICES)
    )
    return tuple(str(address) for address in own if address.version == 4 and is_private(address))[:8]


def with_known_tunnels(member: Member, previous: Member | None) -> Member:
    """Return `member`, this node's description, and add the tunnels from `previous` whose interface is now missing.

    An interface may be missing only briefly. If the description left out the tunnel, all other nodes would remove this
    node from their WireGuard peers. They would then need a running controller to add this node again.
    """
    if previous is None:
        return member
    missing = {path: previous.paths[path] for path in previous.tunnels if not member.paths[path]}
    return replace(member, paths=member.paths | missing, tunnels=previous.tunnels | member.tunnels)


def _to_peer(config: Config, member: Member, others: Sequence[Peer]) -> Peer | str:
    """Convert a node from the controller's list to a `Peer`, or return the reason for rejecting the node."""
    assert config.roster is not None
    try:
        addresses = tuple(map(_parse_address, member.addresses))
        path_addresses = {name: tuple(map(_parse_address, item)) for name, item in member.paths.items()}
        lan = {name: tuple(map(_parse_address, tunnel.lan)) for name, tunnel in member.tunnels.items()}
    except ValueError as error:
        return str(error)
    for address in addresses:
        if not _is_inside(address, config.roster.networks):
            return f"its service address {address} is outside this node's roster.networks"
    families = {address.version for address in addresses}
    if not families & {address.version for address in config.addresses}:
        return "it has no service address of this node's family"
    if owner := _find_owner(addresses, config, others):
        return f"its service address is inside {owner}"
    paths = tuple(path for path in config.paths if path.name in path_addresses)
    if not paths:
        return f"it has none of the paths {', '.join(path.name for path in config.paths)}"
    if name_hash(member.name) in {name_hash(name) for name in (config.node, *(peer.name for peer in others))}:
        return "its name has the same probe hash as another node's: rename one of them"
    via, tunnels = {}, {}
    for path in paths:
        inside = [
            item for item in path_addresses[path.name] if item not in addresses and _is_inside(item, path.networks)
        ]
        # Always keep the IPv4 address of a tunnel, because relaying needs it even if all service addresses are IPv6.
        needed = families | {4} if path.name in member.tunnels else families
        first = {item.version: item for item in reversed(inside) if item.version in needed}
        if first:
            via[path.name] = tuple(first[version] for version in sorted(first))
        if owner := _find_owner(first.values(), config, others):
            return f"its address on {path.name} is inside {owner}"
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


def _parse_address(text: str) -> Address:
    """Parse an address, and accept only the canonical spelling.

    A comparison of addresses as text would not notice that two nodes use one address with
    different spellings.
    """
    address = ip_address(text)
    if str(address) != text:
        raise ValueError(f"its address {text!r} must be written as {address}")
    return address


def _is_inside(address: Address, networks: Iterable[Network]) -> bool:
    scoped = address.version == 6 and address.scope_id is not None  # such as fd99::1%eth0, which no route can use
    return not scoped and any(address in network for network in networks)


def _find_owner(addresses: Iterable[Address], config: Config, peers: Sequence[Peer]) -> str:
    """Check whether a node already uses one of `addresses`. Return a text such as "10.0.0.2/32 of pi1", or ""."""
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
