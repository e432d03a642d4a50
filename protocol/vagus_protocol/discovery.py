"""The ping packet with which agents test WireGuard endpoints.

The ping is sent between the agents' WireGuard ports. WireGuard ignores it, because its own packets begin with a type
from 1 to 4.

    magic 4 | flags 1 | sender 8 | nonce 8 | n × (length 1, address 4 or 16, port 2) | tag 12

The tag is a BLAKE2b hash keyed with the probe key. It also covers the receiver's name and the path, so a node that has
the same private address (such as 192.168.1.10) on another LAN does not answer.

The entries are the observed endpoint, followed by either the candidates or the sender's counter, as the flags indicate.
The counter is the sender's current nonce, which distinguishes new pings from replayed ones. It is encoded as an IPv6
entry with port 0. Release 0.3 ignores the counter's flag and entry.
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
    # True if this ping only keeps a working endpoint alive: the sender already uses the endpoint, and its previous ping
    # there was answered.
    keepalive: bool = False
    # In a pong, the source address and port of the ping.
    observed: Endpoint | None = None
    # Addresses and ports at which the sender may be reachable. A ping that includes them also asks the receiver to
    # reply with its own list.
    candidates: tuple[Endpoint, ...] | None = None


def pack(ping: Ping, key: bytes, receiver: str, path: str, counter: int | None = None) -> bytes:
    """Encode `ping` as a packet. `counter` is included only if the ping has no candidates."""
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
