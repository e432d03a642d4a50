"""Validates and normalises node cards. A card is a node's signed list of its addresses and keys.

An address or a key can be written in several ways. Normalising gives each value one spelling, so that values can be
compared as strings.

The controller combines the cards of all nodes into rosters, the lists of peers that the agents receive. A roster
must never contain malformed data.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.fleet.facts import (
    CardFault,
    CardFlaw,
    IgnoredCardValue,
    InvalidCardValue,
    JoinRecord,
)
from vagus_protocol.codec import encode
from vagus_protocol.messages import Card, ClaimCode, Member, RefusedClaim, Tunnel
from vagus_protocol.tailscale import is_tailscale_address

Address = IPv4Address | IPv6Address

# Size limit for one node's card (its signed addresses and keys). All cards must fit into one message, the fleet's
# member list. A typical card has 300 bytes.
_MAX_BYTES: Final = 8192
_ENDPOINT: Final = re.compile(r"(?:\[(?P<ipv6>[^\]]*:[^\]]*)\]|(?P<host>[^:]+)):(?P<port>[0-9]{1,5})")
_HOST_NAME: Final = re.compile(r"[a-z0-9_.-]{1,253}")
# Matches the last part of a host name such as 10.1 or 0x7f000001. Such names need special care, because the system's
# resolver reads them as IPv4 addresses.
_NUMBER: Final = re.compile(r"[0-9]+|0x[0-9a-f]*")
_KEY: Final = re.compile(r"[A-Za-z0-9+/]{43}=")


class CheckedCard(NamedTuple):
    """The result of validating a card.

    `member` is the usable part of the card, or None if the whole card was rejected. `faults` lists the values that were
    dropped, and why.
    """

    member: Member | None
    faults: tuple[CardFault, ...]


def validate(member: Member) -> CheckedCard:
    """Validate and normalise a node's card.

    If an address or a key is invalid, reject the whole card. If an endpoint or a LAN address is invalid, drop only that
    value, because the node can work without it.
    """
    faults: list[CardFault] = []
    try:
        if len(encode(Card(v=1, fleet="", member=member))) > _MAX_BYTES:
            raise InvalidCardValue(CardFlaw.TOO_LARGE, _MAX_BYTES)
        usable = replace(
            member,
            addresses=_normalise_addresses(member.addresses),
            paths={path: _normalise_addresses(addresses) for path, addresses in member.paths.items()},
            tunnels={path: _normalise_tunnel(path, tunnel, faults) for path, tunnel in member.tunnels.items()},
        )
    except InvalidCardValue as error:
        return CheckedCard(None, (error,))
    return CheckedCard(usable, tuple(faults))


def find_false_claim(
    member: Member, earlier: Member | None, record: JoinRecord | None, owners: Mapping[str, str]
) -> RefusedClaim | None:
    """Return the first address in a valid card that the node may not use, or None.

    `earlier` is the node's current entry in the roster. `record` is None unless the node joined with a join line.
    `owners` maps each address that is in use to its node.

    A node that joined with its Tailscale addresses may not claim any others. It keeps those that it already has in the
    roster, because earlier releases allowed any change. The agents check all other addresses against Tailscale's list.
    """
    name = member.name
    for address in addresses_of(member):
        if (owner := owners.get(address, name)) != name:
            return RefusedClaim(peer=name, code=ClaimCode.OTHER_NODE.value, network=address, owner=owner)
    if record is None or not any(map(is_tailscale_address, record.addresses)):
        return None
    allowed = {*record.addresses, *record.backup_addresses, *(_on_backup(earlier) if earlier is not None else ())}
    for address in _on_backup(member):
        if address not in allowed and is_tailscale_address(address):
            return RefusedClaim(peer=name, code=ClaimCode.NOT_JOINED.value, network=address)
    return None


def addresses_of(member: Member) -> tuple[str, ...]:
    """Return the member's service addresses, and its addresses on all paths."""
    return (*member.addresses, *(address for addresses in member.paths.values() for address in addresses))


def _on_backup(member: Member) -> tuple[str, ...]:
    """Return the addresses that peers accept through a tunnel. A path without a tunnel may be Tailscale itself."""
    return (*member.addresses, *(address for path in member.tunnels for address in member.paths.get(path, ())))


def parse_address(text: str) -> Address:
    """Parse an IP address.

    Raise `InvalidCardValue` if the address is malformed, or if other machines cannot use it (a loopback address, for
    example).
    """
    try:
        parsed = ip_address(text)
    except ValueError:
        raise InvalidCardValue(CardFlaw.NO_ADDRESS, text) from None
    if isinstance(parsed, IPv6Address):
        if parsed.scope_id is not None:
            raise InvalidCardValue(CardFlaw.SCOPED, text)
        parsed = parsed.ipv4_mapped or parsed
    if parsed.is_unspecified or parsed.is_loopback or parsed.is_multicast or str(parsed) == "255.255.255.255":
        raise InvalidCardValue(CardFlaw.UNREACHABLE, parsed)
    return parsed


def public_ports(member: Member) -> dict[str, int]:
    """Map each path on which the member's tunnel has a public endpoint to the endpoint's UDP port."""
    endpoints = {path: tunnel.endpoint for path, tunnel in member.tunnels.items()}
    return {path: int(text.rpartition(":")[2]) for path, text in endpoints.items() if _ENDPOINT.fullmatch(text)}


def endpoint_host(endpoint: str) -> Address | str:
    """Return the IP address or lower-case host name in HOST:PORT. Raise `InvalidCardValue` if it is not usable."""
    parts = _ENDPOINT.fullmatch(endpoint)
    if parts is None or not 0 < int(parts["port"]) < 65536:
        raise InvalidCardValue(CardFlaw.NO_ENDPOINT)
    host = parts["ipv6"] or parts["host"]
    if parts["ipv6"]:
        return parse_address(host)
    try:
        name = host.encode("idna").decode().lower().removesuffix(".")
    except UnicodeError:
        name = ""
    if not _HOST_NAME.fullmatch(name):
        raise InvalidCardValue(CardFlaw.NO_HOST_NAME, host)
    last = name.rpartition(".")[2]
    if last == "localhost":
        raise InvalidCardValue(CardFlaw.UNREACHABLE, name)
    return parse_address(host) if _NUMBER.fullmatch(last) else name


def _normalise_addresses(texts: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(str(parse_address(text)) for text in texts))


def _normalise_tunnel(path: str, tunnel: Tunnel, faults: list[CardFault]) -> Tunnel:
    if not _KEY.fullmatch(tunnel.key):
        raise InvalidCardValue(CardFlaw.BAD_KEY, path)
    endpoint, lan = tunnel.endpoint, []
    if endpoint:
        try:
            endpoint_host(endpoint)
        except InvalidCardValue as error:
            faults.append(IgnoredCardValue(path, error, endpoint))
            endpoint = ""
    for text in tunnel.lan:
        try:
            lan.append(str(parse_address(text)))
        except InvalidCardValue as error:
            faults.append(IgnoredCardValue(path, error))
    # Normalise the key: its last base64 character has two unused bits, so four strings encode the same key.
    key = b64encode(b64decode(tunnel.key)).decode()
    return replace(tunnel, key=key, endpoint=endpoint, relay=tunnel.relay and bool(endpoint), lan=tuple(lan))
