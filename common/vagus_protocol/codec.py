"""Encodes and decodes messages. Decoding never raises: it returns a `Rejected` value that describes the error."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, TypeVar

import msgspec

from vagus_protocol.messages import EventKind, LinkState, Payload
from vagus_protocol.schemas import prepared
from vagus_protocol.tolerance import from_later_json

MAX_PAYLOAD: Final = 64 * 1024
# The maximum number of links that fit into one report.
MAX_LINKS: Final = 160
# The number of nodes that can fail over in one fleet. Each has two links to every other: Tailscale and the backup.
MAX_FAILOVER_NODES: Final = MAX_LINKS // 2 + 1
# The maximum size in bytes of the two messages that grow with the fleet: `Roster` (all members) and `Orders` (which may
# list every pair).
MAX_ORDERS: Final = 1024 * 1024

# An event of an unknown kind is recorded with its text, like a remark about the agent itself.
_STAND_INS: Final = (LinkState.UNKNOWN.value, EventKind.AGENT.value)

P = TypeVar("P", bound=Payload)
_encoder = msgspec.json.Encoder()
_decoders: dict[type[Payload], msgspec.json.Decoder[Payload]] = {}


class Rejected(msgspec.Struct, frozen=True):
    """The reason why a payload was rejected, as text that names the invalid field."""

    reason: str


def encode(message: msgspec.Struct) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes, kind: type[P], max_bytes: int = MAX_PAYLOAD) -> P | Rejected:
    """Decode `payload` as `kind`.

    Return `Rejected` if the payload exceeds `max_bytes` bytes, is not JSON, has a wrong type or has another version.
    Unknown values and longer lists are no reason (see `tolerance.py`).
    """
    if len(payload) > max_bytes:
        return Rejected(f"{kind.__name__}: {len(payload)} bytes, more than the {max_bytes} allowed")
    decoder = _decoders.get(kind)
    if decoder is None:
        decoder = _decoders[kind] = msgspec.json.Decoder(prepared(kind))
    try:
        return decoder.decode(payload)  # type: ignore[return-value]
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        with suppress(msgspec.MsgspecError):
            return from_later_json(payload, kind, _STAND_INS)
        return Rejected(f"{kind.__name__}: {str(error)[:300]}")
