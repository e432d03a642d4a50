"""Compresses a node's large reports.

The compressed bytes are wrapped in JSON, because every MQTT payload in vagus is JSON.
"""

from __future__ import annotations

import zlib

from vagus_protocol.codec import MAX_PAYLOAD, Rejected, decode, encode
from vagus_protocol.messages import Compressed
from vagus_protocol.report_dictionary import DICTIONARY


def compress(payload: bytes) -> bytes:
    stream = zlib.compressobj(zdict=DICTIONARY)
    return encode(Compressed(v=1, zlib=stream.compress(payload) + stream.flush()))


def expand(payload: bytes) -> bytes | Rejected:
    """Decompress a payload. This never raises, and never produces more than `MAX_PAYLOAD` bytes."""
    message = decode(payload, Compressed)
    if isinstance(message, Rejected):
        return message
    stream = zlib.decompressobj(zdict=DICTIONARY)
    try:
        expanded = stream.decompress(message.zlib, MAX_PAYLOAD + 1)
    except zlib.error as error:
        return Rejected(f"Compressed: {error}")
    if len(expanded) > MAX_PAYLOAD:
        return Rejected(f"Compressed: expands to more than the {MAX_PAYLOAD} bytes allowed")
    return expanded if stream.eof else Rejected("Compressed: truncated")
