"""Gives a peer's service address the rights of the peer's device, after Tailscale has stopped listing the address.

Control servers expand users, tags and `*` into the addresses and approved routes that exist now. A service address
drops out of these lists when its route is withdrawn, or when a new login gives the node other addresses.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from vagus_agent.config import Address, Config, Peer
from vagus_agent.overlay.devices import networks, subnets
from vagus_agent.overlay.policy import AccessRule, DeviceIdentity, TailnetPolicy
from vagus_agent.overlay.ranges import is_covered
from vagus_protocol.tailscale import TAILSCALE_RANGES

# A rule whose sources include Tailscale's whole IPv6 range was written as `*` in the policy. The IPv4 range cannot
# show this, because control servers leave gaps in it when they expand `*`.
_EVERY_DEVICE: Final = next(network for network in TAILSCALE_RANGES if network.version == 6)


def with_former_addresses(
    config: Config, policy: TailnetPolicy, devices: Sequence[DeviceIdentity], logins: Mapping[str, str]
) -> TailnetPolicy:
    """Return `policy` with the unlisted service addresses among its sources.

    `logins` maps each peer to the ID of the device that the peer says it is.
    """
    rules = policy.rules
    for peer in config.peers:
        if former := unlisted_addresses(policy, peer):
            own = [device for device in devices if _is_peer(device, peer, logins.get(peer.name))]
            current = [text for device in own for text in device.addresses]
            rules = tuple(_extended(rule, former, current) for rule in rules)
    return policy if rules == policy.rules else replace(policy, rules=rules)


def unlisted_addresses(policy: TailnetPolicy, peer: Peer) -> list[Address]:
    """Return the peer's service addresses that Tailscale delivers to no device."""
    missing = [address for address in peer.addresses if policy.device_at(address) is None]
    routes = [route for device in policy.devices for route in subnets(device.routes)] if missing else []
    return [address for address in missing if not is_covered(ip_network(address), routes)]


def refused_peers(config: Config, policy: TailnetPolicy) -> Iterator[str]:
    """Yield the peers that have left Tailscale's list of devices, and to which no rule applies."""
    for peer in config.peers:
        has_rule = any(any(policy.rules_for(ip_network(address))) for address in peer.addresses)
        if not has_rule and len(unlisted_addresses(policy, peer)) == len(peer.addresses):
            yield peer.name


def _is_peer(device: DeviceIdentity, peer: Peer, login: str | None) -> bool:
    """Return whether two of three signs show that the device is the peer.

    Only the first sign comes from the peer, so a peer cannot take another device's rights. The others come from the
    device through the control server: its host name, and the peer's backup address among its own addresses.
    """
    backup = {str(address) for path in peer.tunnels for address in peer.via.get(path, ())}
    signs = device.id == login, device.host_name == peer.name, not backup.isdisjoint(device.endpoints)
    return sum(signs) >= 2


def _extended(rule: AccessRule, former: Sequence[Address], current: Sequence[str]) -> AccessRule:
    sources = rule.source_networks
    versions = {network.version for network in networks(current) if is_covered(network, sources)}
    added = (
        str(ip_network(address))
        for address in former
        if (address.version in versions or _EVERY_DEVICE in sources) and not any(address in each for each in sources)
    )
    return replace(rule, sources=(*rule.sources, *added))
