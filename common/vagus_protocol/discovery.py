"""Defines the ping packet that an agent sends to test a peer's WireGuard endpoint (an IP address and port).

Pings and their replies (pongs) travel between the WireGuard ports of the two nodes. WireGuard ignores them, because
every WireGuard packet begins with a type from 1 to 4. A packet has these fields:

  field    bytes     content
  magic    4         the constant `MAGIC`
  flags    1         whether this is a pong or a keepalive, and which entries are present
  sender   8         a hash of the sender's name
  nonce    8         a number that the pong repeats
  entries  variable  each entry has an address length (1 byte), an address (4 or 16) and a port (2)
  tag      12        a BLAKE2b hash of the other fields, keyed with the probe key

The tag also covers the names of the receiver and the path. A node on another LAN may have the same private address as
the receiver, such as 192.168.1.10. That node finds the tag invalid and does not answer.

All entries are optional. `Ping.observed` comes first. It is followed by either `Ping.candidates` or the counter. The
counter is the sender's current nonce, and lets the peer distinguish new pings from replayed pings. The counter is
encoded as an IPv6 address with port 0.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

MAGIC: Final = b"vgd1"
MAX_CANDIDATES: Final = 10
_TAG: Final = 12
_HEAD: Final = struct.Struct("!4sBQQ")
MAX_PACKET: Final = _HEAD.size + (MAX_CANDIDATES + 1) * 19 + _TAG
_PONG, _KEEPALIVE, _OBSERVED, _CANDIDATES, _COUNTER = 1, 2, 4, 8, 16


class Endpoint(NamedTuple):
    address: IPv4Address | IPv6Address
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if self.address.version == 6 else f"{self.address}:{self.port}"


class Ping(NamedTuple):
    # The `name_hash` of the node that sends this packet.
    sender: int
    nonce: int
    # True if this packet is the reply to the ping with the same nonce.
    pong: bool = False
    # True if this ping only keeps a working endpoint alive. This means that the sender already uses the endpoint, and
    # that the previous ping to the endpoint was answered.
    keepalive: bool = False
    # Set in a pong: the address and port that the ping came from, as the ping's receiver saw them.
    observed: Endpoint | None = None
    # Addresses and ports at which the sender may be reachable. If a ping includes this list, the receiver is asked to
    # reply with its own list.
    candidates: tuple[Endpoint, ...] | None = None


def pack(ping: Ping, key: bytes, receiver: str, path: str, counter: int | None = None) -> bytes:
    """Encode and sign `ping`.

    `counter` lets the receiver recognize replayed packets. It shares its place in the packet with the list of the
    sender's addresses (`ping.candidates`), so it is left out if the ping has that list.
    """
    observed = () if ping.observed is None else (ping.observed,)
    flags = _PONG * ping.pong | _KEEPALIVE * ping.keepalive | _OBSERVED * len(observed)
    entries: tuple[Endpoint, ...] = ()
    if ping.candidates is not None:
        flags, entries = flags | _CANDIDATES, ping.candidates[:MAX_CANDIDATES]
    elif counter is not None:
        flags, entries = flags | _COUNTER, (Endpoint(IPv6Address(counter), 0),)
    body = _HEAD.pack(MAGIC, flags, ping.sender, ping.nonce)
    for address, port in (*observed, *entries):
        body += bytes([len(address.packed)]) + address.packed + port.to_bytes(2)
    return body + _tag(body, key, receiver, path)


def unpack(data: bytes, key: bytes, receiver: str, path: str) -> Ping | None:
    """Decode a packet. Return None if it is malformed, forged, or meant for another node or path."""
    body = data[:-_TAG]
    if len(body) < _HEAD.size or not hmac.compare_digest(_tag(body, key, receiver, path), data[-_TAG:]):
        return None
    magic, flags, sender, nonce = _HEAD.unpack_from(body)
    if magic != MAGIC:
        return None
    endpoints, rest = [], body[_HEAD.size :]
    while rest:
        end = 1 + rest[0]
        if rest[0] not in (4, 16) or len(rest) < end + 2:
            return None
        endpoints.append(Endpoint(ip_address(rest[1:end]), int.from_bytes(rest[end : end + 2])))
        rest = rest[end + 2 :]
    observed = endpoints.pop(0) if flags & _OBSERVED and endpoints else None
    candidates = tuple(endpoints[:MAX_CANDIDATES]) if flags & _CANDIDATES else None
    return Ping(sender, nonce, bool(flags & _PONG), bool(flags & _KEEPALIVE), observed, candidates)


def read_counter(data: bytes) -> int | None:
    """Return the sender's counter from a packet that `unpack` has accepted, or None if it has none."""
    port_at = len(data) - _TAG - 2
    return int.from_bytes(data[port_at - 8 : port_at]) if data[len(MAGIC)] & _COUNTER else None


def _tag(body: bytes, key: bytes, receiver: str, path: str) -> bytes:
    return hashlib.blake2b(f"{receiver}\0{path}\0".encode() + body, digest_size=_TAG, key=key, person=MAGIC).digest()
