"""The ping with which agents test WireGuard endpoints. It travels between their WireGuard ports, beside WireGuard's own
packets, which begin with a type from 1 to 4: WireGuard ignores it.

    magic 4 | flags 1 | sender 8 | nonce 8 | n × (length 1, address 4 or 16, port 2) | tag 12

The tag is a BLAKE2b under the probe key, and also covers the receiver and the path. So the node that has the same
192.168.1.10 in another home does not answer.

The entries are the observed endpoint, and then either the candidates or the sender's counter, as the flags indicate.
The counter is the sender's present nonce, which separates its new pings from recorded ones. It has the form of an IPv6
entry with port 0. Release 0.3 ignores its flag and its entry.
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
    # The reply to the ping with this nonce.
    pong: bool = False
    # The sender uses this endpoint, and its previous ping there was answered.
    keepalive: bool = False
    # In a pong: where the ping came from.
    observed: Endpoint | None = None
    # Where the sender may be reachable. A ping that has them asks for the receiver's.
    candidates: tuple[Endpoint, ...] | None = None


def pack(ping: Ping, key: bytes, receiver: str, path: str, counter: int | None = None) -> bytes:
    """Return the packet. It includes `counter` only if the ping has no candidates."""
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
    """None: malformed, forged, or meant for another node or path."""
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


def counter_in(data: bytes) -> int | None:
    """Return the sender's counter from a packet that `unpack` has accepted, or None if it has none."""
    port_at = len(data) - _TAG - 2
    return int.from_bytes(data[port_at - 8 : port_at]) if data[len(MAGIC)] & _COUNTER else None


def _tag(body: bytes, key: bytes, receiver: str, path: str) -> bytes:
    return hashlib.blake2b(f"{receiver}\0{path}\0".encode() + body, digest_size=_TAG, key=key, person=MAGIC).digest()
