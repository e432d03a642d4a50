"""The UDP probe and echo packets between agents: fixed layout, big-endian, authenticated by keyed BLAKE2b.

    magic 4 | kind 1 | sender 8 | receiver 8 | boot 8 | seq 4 | sent_us 8 | hold_us 4 | lag_ms 2 | interval_ms 2
    | n 1 | n × (path 4, state 1) | tag 16

`sender`, `receiver` and `path` are hashes of names, which keeps the layout fixed. A packet for another node is dropped.
`views` holds the sender's current state of each of its links to the receiver, so the end that detects a failure first
informs the other end over a working path.

An echo repeats the probe's `seq` and `sent_us`. Its `hold_us` is how long the responder held the probe. The prober
subtracts this, so that a busy responder is not mistaken for a slow path. An echo has at most as many views as its
probe, so a reply is never larger than the request.

In a probe, `interval_ms` is the time until the next probe. In an echo, it is the interval that the responder requests.

A wide probe is padded before its tag and gets an ordinary echo. It tests whether full-size packets pass in one
direction. A node that answers wide probes sets `ANSWERS_WIDE` in the `hold_us` of its own probes. A wide probe without
views may enclose a message instead of padding (see `ports.py`).

A beat is a probe that gets no echo; the receiver detects a missing beat instead. To allow that, the preceding probe or
beat announces in `hold_us` how soon the next one will be sent. Beats and these announcements are sent only to nodes
whose `boot` value shows that they support beats.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from enum import IntEnum
from functools import lru_cache
from typing import Final, NamedTuple

from vagus_protocol.codec import Rejected
from vagus_protocol.messages import LinkState

MAGIC: Final = b"vgs1"
TAG: Final = 16
MAX_VIEWS: Final = 8
_HEAD: Final = struct.Struct("!4sBQQQIQIHHB")
_VIEW: Final = struct.Struct("!IB")
MAX_PACKET: Final = _HEAD.size + MAX_VIEWS * _VIEW.size + TAG
# The largest UDP payload that fits into an Ethernet frame, in bytes.
MAX_WIDE: Final = 1472
ANSWERS_WIDE: Final = 1
# A node shows that it supports beats (probes that get no reply) by starting the otherwise random `boot` field of its
# packets with these 24 bits. Before release 0.3, the whole field was random.
_BEATS_MARKER, _RANDOM_BITS = 0xBEA703, 40
_STATES: Final = (LinkState.UNKNOWN, LinkState.UP, LinkState.DEGRADED, LinkState.SUSPECT, LinkState.DOWN)
_CODES: Final = {state: code for code, state in enumerate(_STATES)}


class Kind(IntEnum):
    PROBE = 1
    ECHO = 2
    WIDE = 3
    BEAT = 4


# A dict lookup is used because calling the enum costs as much as parsing the rest of the header.
_KINDS: Final = {1: Kind.PROBE, 2: Kind.ECHO, 3: Kind.WIDE, 4: Kind.BEAT}


# The sender's view of its links to the receiver, as (hash of the path's name, link state) tuples.
Views = tuple[tuple[int, LinkState], ...]


class Packet(NamedTuple):
    kind: Kind
    sender: int
    receiver: int
    boot: int
    seq: int
    sent_us: int
    hold_us: int
    lag_ms: int
    interval_ms: int
    views: Views


def name_hash(name: str) -> int:
    """Return the 64-bit hash that represents a node's name (or boot id) in packets."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest())


def path_hash(name: str) -> int:
    """Return the 32-bit hash that represents a path's name in packets."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=4).digest())


def make_boot(random: int) -> int:
    return _BEATS_MARKER << _RANDOM_BITS | random % (1 << _RANDOM_BITS)


def supports_beats(boot: int | None) -> bool:
    return boot is not None and boot >> _RANDOM_BITS == _BEATS_MARKER


def pack(packet: Packet, key: bytes, size: int = 0) -> bytes:
    """Encode and sign `packet`.

    All fields must fit their width, so the caller must clamp durations. `size` is the length to which a wide probe is
    padded, at most `MAX_WIDE`.
    """
    count, views = _pack_views(packet[-1])
    body = _HEAD.pack(MAGIC, *packet[:-1], count) + views
    if size:
        body = body.ljust(size - TAG, b"\0")
    return body + _tag(body, key)


def enclose(sender: int, receiver: int, message: bytes, key: bytes) -> bytes:
    """Return a full-size probe that carries `message` instead of padding.

    The peer replies as to any probe. The sender is not waiting for that reply, so it affects no measurement.
    """
    body = _HEAD.pack(MAGIC, Kind.WIDE, sender, receiver, 0, 0, 0, 0, 0, 0, 0) + message
    return body + _tag(body, key)


def enclosed(data: bytes) -> bytes:
    """Return the message enclosed in a packet that `unpack` has accepted, or empty bytes if there is none."""
    return data[_HEAD.size : -TAG].rstrip(b"\0") if data[4] == 3 and not data[_HEAD.size - 1] else b""


def unpack(data: bytes, key: bytes) -> Packet | Rejected:
    """Decode `data`, or return why it is not a valid packet. The tag is verified before any field is trusted."""
    if len(data) < _HEAD.size + TAG or data[:4] != MAGIC:
        return Rejected("not a vagus probe")
    wide = data[4] == 3
    if len(data) > (MAX_WIDE if wide else MAX_PACKET):
        return Rejected("not a vagus probe")
    body = data[:-TAG]
    if not hmac.compare_digest(_tag(body, key), data[-TAG:]):
        return Rejected("probe failed authentication: forged, or signed with another fleet's key")
    _, kind, sender, receiver, boot, seq, sent_us, hold_us, lag_ms, interval_ms, count = _HEAD.unpack_from(body)
    end = _HEAD.size + count * _VIEW.size
    if len(body) != end and not (wide and len(body) > end):
        return Rejected("probe whose length does not match its view count")
    if kind not in _KINDS:
        return Rejected(f"probe of unknown kind {kind}")
    views = _unpack_views(body[_HEAD.size : end])
    if isinstance(views, Rejected):
        return views
    return Packet(_KINDS[kind], sender, receiver, boot, seq, sent_us, hold_us, lag_ms, interval_ms, views)


# The functions below are cached, because a node calls them several hundred times per second with the same few keys and
# link states. Each cache is large enough for all the values that occur on one node.


@lru_cache(maxsize=4)
def _keyed(key: bytes) -> hashlib.blake2b:
    return hashlib.blake2b(digest_size=TAG, key=key)


def _tag(body: bytes, key: bytes) -> bytes:
    digest = _keyed(key).copy()
    digest.update(body)
    return digest.digest()


@lru_cache(maxsize=256)
def _pack_views(views: Views) -> tuple[int, bytes]:
    """Encode as many link states as fit into a packet, and return their number and their bytes."""
    views = views[:MAX_VIEWS]
    return len(views), b"".join(_VIEW.pack(path, _CODES[state]) for path, state in views)


@lru_cache(maxsize=256)
def _unpack_views(data: bytes) -> Views | Rejected:
    views = []
    for path, code in _VIEW.iter_unpack(data):
        if code >= len(_STATES):
            return Rejected(f"probe with unknown link state {code}")
        views.append((path, _STATES[code]))
    return tuple(views)
