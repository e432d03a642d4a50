"""Checks what a node's card says, and spells each address and key one way, so that equal values are equal texts.

Agents of release 0.2 use a roster unchecked: nothing malformed may reach one.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.fleet.facts import (
    CardFault,
    Flaw,
    Ignored,
    Invalid,
)
from vagus_protocol.codec import encode
from vagus_protocol.messages import Card, Member, Tunnel

Address = IPv4Address | IPv6Address

# Every roster holds every card, and has a size limit. A usual card has 300 bytes.
_MAX_BYTES: Final = 8192
_ENDPOINT: Final = re.compile(r"(?:\[(?P<ipv6>[^\]]*:[^\]]*)\]|(?P<host>[^:]+)):(?P<port>[0-9]{1,5})")
_HOST_NAME: Final = re.compile(r"[a-z0-9_.-]{1,253}")
# The resolver reads a name that ends like this as an IPv4 address: 10.1, 0x7f000001.
_NUMBER: Final = re.compile(r"[0-9]+|0x[0-9a-f]*")
_KEY: Final = re.compile(r"[A-Za-z0-9+/]{43}=")


class Checked(NamedTuple):
    """`member`: what is usable of a card, or None. `faults`: what was left out, and why."""

    member: Member | None
    faults: tuple[CardFault, ...]


def check(member: Member) -> Checked:
    """A bad address or key refuses the card. A bad endpoint or LAN address is left out: the node works without it."""
    faults: list[CardFault] = []
    try:
        if len(encode(Card(v=1, fleet="", member=member))) > _MAX_BYTES:
            raise Invalid(Flaw.TOO_LARGE, _MAX_BYTES)
        usable = replace(
            member,
            addresses=_addresses(member.addresses),
            paths={path: _addresses(addresses) for path, addresses in member.paths.items()},
            tunnels={path: _tunnel(path, tunnel, faults) for path, tunnel in member.tunnels.items()},
        )
    except Invalid as error:
        return Checked(None, (error,))
    return Checked(usable, tuple(faults))


def address(text: str) -> Address:
    """An address that another machine can send to. Raises Invalid."""
    try:
        found = ip_address(text)
    except ValueError:
        raise Invalid(Flaw.NO_ADDRESS, text) from None
    if isinstance(found, IPv6Address):
        if found.scope_id is not None:
            raise Invalid(Flaw.SCOPED, text)
        found = found.ipv4_mapped or found
    if found.is_unspecified or found.is_loopback or found.is_multicast or str(found) == "255.255.255.255":
        raise Invalid(Flaw.UNREACHABLE, found)
    return found


def endpoint_host(endpoint: str) -> Address | str:
    """The address or the lower-case name in HOST:PORT. Raises Invalid."""
    parts = _ENDPOINT.fullmatch(endpoint)
    if parts is None or not 0 < int(parts["port"]) < 65536:
        raise Invalid(Flaw.NO_ENDPOINT)
    host = parts["ipv6"] or parts["host"]
    if parts["ipv6"]:
        return address(host)
    try:
        name = host.encode("idna").decode().lower().removesuffix(".")
    except UnicodeError:
        name = ""
    if not _HOST_NAME.fullmatch(name):
        raise Invalid(Flaw.NO_HOST_NAME, host)
    last = name.rpartition(".")[2]
    if last == "localhost":
        raise Invalid(Flaw.UNREACHABLE, name)
    return address(host) if _NUMBER.fullmatch(last) else name


def _addresses(texts: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(str(address(text)) for text in texts))


def _tunnel(path: str, tunnel: Tunnel, faults: list[CardFault]) -> Tunnel:
    if not _KEY.fullmatch(tunnel.key):
        raise Invalid(Flaw.BAD_KEY, path)
    endpoint, lan = tunnel.endpoint, []
    if endpoint:
        try:
            endpoint_host(endpoint)
        except Invalid as error:
            faults.append(Ignored(path, error, endpoint))
            endpoint = ""
    for text in tunnel.lan:
        try:
            lan.append(str(address(text)))
        except Invalid as error:
            faults.append(Ignored(path, error))
    # The last character has two spare bits: four texts are the same key.
    key = b64encode(b64decode(tunnel.key)).decode()
    return replace(tunnel, key=key, endpoint=endpoint, relay=tunnel.relay and bool(endpoint), lan=tuple(lan))
