"""Encodes and decodes the UDP packets that agents exchange to test their links.

An agent sends a probe to a peer, and the peer replies with an echo. All kinds of packet have the same fields, in
big-endian byte order. Names are sent as hashes, so that each field has a fixed size.

  field        bytes   content
  magic        4       the constant `MAGIC`
  kind         1       probe, echo, wide probe or beat (see `Kind`)
  sender       8       a hash of the sender's name
  receiver     8       a hash of the receiver's name; other nodes drop the packet
  boot         8       a number that changes when the sender's agent restarts
  seq          4       the probe's sequence number
  sent_us      8       when the probe was sent, in microseconds on the clock of the probe's sender
  hold_us      4       depends on the kind of packet; see below
  lag_ms       2       extra time to allow for the sender, because its event loop has been running late
  interval_ms  2       in a probe, the time until the next probe; in an echo, the interval that the peer requests
  count        1       the number of views
  views        5 each  a hash of a path's name (4 bytes), and the state of the link on that path (1 byte)
  tag          16      a keyed BLAKE2b hash that authenticates the packet

The views list the state of each link between the two nodes, as the sender sees it. When one node detects a failed link,
the other node learns of the failure from the views that arrive over a working path.

While its Tailscale link to the receiver is down, the sender adds a view of the pseudo-path `TAILNET_VIEW`. It is "up"
if the sender's tailscaled is connected and lists the receiver, "down" if it is not connected, and otherwise "unknown".

While traffic waits for a link that has slept or is in doubt, the sender adds `MOVE_OFFER` to the views if it would move
that traffic to the backup provisionally.

An echo repeats the probe's `seq` and `sent_us`. In an echo, `hold_us` is the time that the peer took to reply. The
agent subtracts this time from the round trip, so that a busy peer is not mistaken for a slow path. An echo never has
more views than its probe, so a reply is never larger than the request.

A wide probe tests whether full-size packets pass in one direction. It has padding before the tag, and gets an echo of
normal size. A wide probe without views may carry a message in place of the padding (see `ports.py`). The
message `ROUTE_NOTICE` follows each move, and arrives on the path that the sender's traffic now takes.

A probe whose `hold_us` is `ASKS_FOR_BURST` asks the peer to test the path that carries the pair's traffic at once.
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
# The `hold_us` of an ordinary probe.
ANSWERS_WIDE: Final = 1
ASKS_FOR_BURST: Final = 0xFFFFFFFF
ROUTE_NOTICE: Final = b"moved"
# A node that checks the copies of packets that it receives puts this 24-bit marker at the start of the `boot` field.
# Its peers may then send copies. Other nodes put zeros there. The remaining 40 bits are random.
_COPIES_MARKER, _RANDOM_BITS = 0xC0B1E5, 40
_STATES: Final = (LinkState.UNKNOWN, LinkState.UP, LinkState.DEGRADED, LinkState.SUSPECT, LinkState.DOWN)
_CODES: Final = {state: code for code, state in enumerate(_STATES)}


class Kind(IntEnum):
    PROBE = 1
    ECHO = 2
    WIDE = 3


# Maps the `kind` byte to the enum member. Calling `Kind(byte)` would take as long as parsing the rest of the header.
_KINDS: Final = {1: Kind.PROBE, 2: Kind.ECHO, 3: Kind.WIDE}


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
    """Return the 64-bit hash that represents a node's name in packets."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest())


def path_hash(name: str) -> int:
    """Return the 32-bit hash that represents a path's name in packets."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=4).digest())


# No path can have this name, because it contains a space.
TAILNET_VIEW: Final = path_hash("in tailnet")
MOVE_OFFER: Final = (path_hash("offers move"), LinkState.UP)


def make_boot(random: int, *, accepts_copies: bool = False) -> int:
    return (_COPIES_MARKER if accepts_copies else 0) << _RANDOM_BITS | random % (1 << _RANDOM_BITS)


def accepts_copies(boot: int | None) -> bool:
    return boot is not None and boot >> _RANDOM_BITS == _COPIES_MARKER


def pack(packet: Packet, key: bytes, size: int = 0) -> bytes:
    """Encode and sign `packet`.

    Each value must fit into its field, so the caller must limit long durations first. A wide probe is padded to `size`
    bytes, which must not exceed `MAX_WIDE`.
    """
    count, views = _pack_views(packet[-1])
    body = _HEAD.pack(MAGIC, *packet[:-1], count) + views
    if size:
        body = body.ljust(size - TAG, b"\0")
    return body + _tag(body, key)


def enclose(sender: int, receiver: int, message: bytes, key: bytes) -> bytes:
    """Return a packet that carries `message`. It uses the format of the padded probes that test the MTU.

    The peer replies with an ordinary echo. The sender does not wait for this echo, so no measurement is affected.
    """
    body = _HEAD.pack(MAGIC, Kind.WIDE, sender, receiver, 0, 0, 0, 0, 0, 0, 0) + message
    return body + _tag(body, key)


def enclosed(data: bytes) -> bytes:
    """Return the message that `enclose` put into a packet, or empty bytes. `unpack` must have accepted the packet."""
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
