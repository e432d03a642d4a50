"""The tailnet's access rules for one node, and how Tailscale's packet filter evaluates them.

Tailscale's control server turns the tailnet's policy into a list of rules for each node. The rules say who may open a
connection to that node. A packet is admitted if any rule matches it, and replies need no rule.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from ipaddress import ip_address, ip_network, summarize_address_range
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta, Struct

from vagus_agent.config import Address, Network
from vagus_protocol.schemas import prepared

ICMP, TCP, UDP, ICMPV6, SCTP = 1, 6, 17, 58, 132
EVERYWHERE: Final = ("0.0.0.0/0", "::/0")
_DEFAULT_PROTOCOLS: Final = (TCP, UDP, ICMP, ICMPV6)
_CAPABILITY_PREFIX: Final = "cap:"

_Port = Annotated[int, Meta(ge=0, le=65535)]
_Protocol = Annotated[int, Meta(ge=0, le=255)]


class PortRange(NamedTuple):
    first: _Port
    last: _Port


ALL_PORTS: Final = PortRange(0, 65535)


class AccessRule(Struct, frozen=True, dict=True):
    """Lets each of the `sources` reach each of the `targets`. Networks are text, so that the rule can be saved."""

    sources: tuple[str, ...]
    targets: tuple[tuple[str, PortRange], ...]
    protocols: tuple[_Protocol, ...] = _DEFAULT_PROTOCOLS

    @cached_property
    def source_networks(self) -> list[Network]:
        return [*map(ip_network, self.sources)]

    @cached_property
    def target_networks(self) -> list[tuple[Network, PortRange]]:
        return [(ip_network(network), ports) for network, ports in self.targets]


class TailnetDevice(Struct, frozen=True):
    """Another machine in the tailnet. `routes` are the subnets that Tailscale routes to it."""

    addresses: tuple[str, ...]
    routes: tuple[str, ...] = ()
    # Tailscale admits no connections from a quarantined device, whatever the rules say.
    quarantined: bool = False


class DeviceIdentity(NamedTuple):
    """What another device has told the control server about itself. `endpoints` are its interfaces' addresses."""

    id: str
    host_name: str
    addresses: tuple[str, ...]
    endpoints: tuple[str, ...] = ()


class TailnetPolicy(Struct, frozen=True, dict=True):
    """Everything that decides which packets Tailscale admits on this node."""

    rules: tuple[AccessRule, ...]
    # The node's own Tailscale addresses, and the subnets that it advertises. Tailscale drops packets for anything else.
    addresses: tuple[str, ...]
    routes: tuple[str, ...] = ()
    # The devices that the policy lets this node see.
    devices: tuple[TailnetDevice, ...] = ()
    shields_up: bool = False
    # The number of rules that were left out of `rules`, because they could not be understood.
    unknown_rules: int = 0

    @cached_property
    def local_networks(self) -> list[Network]:
        return [ip_network(text) for text in (*self.addresses, *self.routes)]

    def device_at(self, address: Address) -> TailnetDevice | None:
        """Return the device that has `address`, or that advertises it as a route to a single address."""
        text = str(address)
        route = f"{text}/{address.max_prefixlen}"
        return next((device for device in self.devices if text in device.addresses or route in device.routes), None)

    def rules_for(self, source: Network) -> Iterator[tuple[Network, AccessRule]]:
        """Yield each rule that applies to a part of `source`, together with that part."""
        device = self.device_at(source.network_address)
        if self.shields_up or (device is not None and device.quarantined):
            return
        for rule in self.rules:
            yield from ((part, rule) for part in overlaps(source, rule.source_networks))

    def admits(self, source: Address, destination: Address, protocol: int, port: int) -> bool:
        """Return whether Tailscale lets `source` open a TCP or UDP connection."""
        return any(destination in network for network in self.local_networks) and any(
            protocol in rule.protocols and destination in network and ports.first <= port <= ports.last
            for _, rule in self.rules_for(ip_network(source))
            for network, ports in rule.target_networks
        )


def overlaps(network: Network, others: Iterable[Network]) -> Iterator[Network]:
    """Yield the part that `network` shares with each of `others`, if there is one."""
    for other in others:
        if other.version == network.version and other.overlaps(network):
            yield other if other.prefixlen > network.prefixlen else network


# --- Tailscale's format (FilterRule in its package tailcfg) ----------------------------------------------------------


class _Ports(Struct, rename="pascal", forbid_unknown_fields=True):
    first: _Port = 0
    last: _Port = 0


class _Destination(Struct, rename="pascal", forbid_unknown_fields=True):
    ip: str = msgspec.field(name="IP")
    ports: _Ports = msgspec.field(default_factory=_Ports)


class _FilterRule(Struct, rename="pascal", forbid_unknown_fields=True):
    """An unknown field is an error, because it could be a further condition."""

    src_ips: tuple[str, ...] = msgspec.field(name="SrcIPs", default=())
    dst_ports: tuple[_Destination, ...] = ()
    ip_proto: tuple[_Protocol, ...] = msgspec.field(name="IPProto", default=_DEFAULT_PROTOCOLS)
    # Grants for applications, such as Taildrop. They admit no packets.
    cap_grant: object = None


def parse_rule(decoded_json: object, holders: Mapping[str, Iterable[str]]) -> AccessRule | None:
    """Convert one of Tailscale's rules, or return None if any part of it cannot be understood.

    A rule can name its sources by a capability. `holders` maps each capability to the addresses that have it.
    """
    try:
        rule = msgspec.convert(_without_empty_fields(decoded_json), prepared(_FilterRule))
        sources = [text for source in rule.src_ips for text in _resolve(source, holders)]
        return AccessRule(
            sources=tuple(network for text in sources for network in _networks(text)),
            targets=tuple(
                (network, PortRange(target.ports.first, target.ports.last))
                for target in rule.dst_ports
                for network in _networks(target.ip)
            ),
            protocols=rule.ip_proto,
        )
    except (msgspec.ValidationError, ValueError, TypeError, RecursionError):
        return None


def _without_empty_fields(value: object) -> object:
    """Drop the fields that are not set. Some versions of Tailscale write them as null or as an empty list."""
    if isinstance(value, dict):
        return {key: _without_empty_fields(item) for key, item in value.items() if item not in (None, [])}
    return [*map(_without_empty_fields, value)] if isinstance(value, list) else value


def _resolve(source: str, holders: Mapping[str, Iterable[str]]) -> Iterable[str]:
    is_capability = source.startswith(_CAPABILITY_PREFIX)
    return holders.get(source.removeprefix(_CAPABILITY_PREFIX), ()) if is_capability else (source,)


def _networks(text: str) -> Iterable[str]:
    """Return the networks for "*", an address, a network or a range such as "100.64.0.1-100.64.0.9"."""
    if text == "*":
        return EVERYWHERE
    first, dash, last = text.partition("-")
    return map(str, summarize_address_range(ip_address(first), ip_address(last)) if dash else [ip_network(text)])
