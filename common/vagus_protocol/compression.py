"""Compresses a node's large reports, and its late samples.

The compressed bytes are wrapped in JSON, because every MQTT payload in vagus is JSON.
"""

from __future__ import annotations

import zlib
from typing import Final

import msgspec

from vagus_protocol.codec import MAX_PAYLOAD, Rejected, decode, encode
from vagus_protocol.messages import Compressed, LateSamples
from vagus_protocol.report_dictionary import DICTIONARY
from vagus_protocol.tolerance import from_later_json

_MAX_LATE_BYTES: Final = 1 << 20


def deflate(data: bytes) -> bytes:
    stream = zlib.compressobj(zdict=DICTIONARY)
    return stream.compress(data) + stream.flush()


def _inflate(data: bytes, max_bytes: int) -> bytes | Rejected:
    stream = zlib.decompressobj(zdict=DICTIONARY)
    try:
        expanded = stream.decompress(data, max_bytes + 1)
    except zlib.error as error:
        return Rejected(f"Compressed: {error}")
    if len(expanded) > max_bytes:
        return Rejected(f"Compressed: expands to more than the {max_bytes} bytes allowed")
    return expanded if stream.eof else Rejected("Compressed: truncated")


def compress(payload: bytes) -> bytes:
    return encode(Compressed(v=1, zlib=deflate(payload)))


def expand(payload: bytes) -> bytes | Rejected:
    """Decompress a payload. This never raises, and never produces more than `MAX_PAYLOAD` bytes."""
    message = decode(payload, Compressed)
    return message if isinstance(message, Rejected) else _inflate(message.zlib, MAX_PAYLOAD)


def expand_late(data: bytes) -> LateSamples | Rejected:
    expanded = _inflate(data, _MAX_LATE_BYTES)
    try:
        return expanded if isinstance(expanded, Rejected) else from_later_json(expanded, LateSamples)
    except msgspec.MsgspecError as error:
        return Rejected(f"LateSamples: {str(error)[:300]}")
