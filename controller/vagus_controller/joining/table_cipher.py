"""Encrypts a table for the other controllers, so that the broker can neither read nor change it."""

from __future__ import annotations

import hmac
import secrets
from typing import TYPE_CHECKING, Final

from vagus_protocol.codec import Rejected

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

_NONCE_BYTES: Final = 12


def encrypt(content: bytes, orders_key: bytes, topic: str) -> bytes:
    """The result is valid only on `topic`, which names the fleet, the sender and the table."""
    nonce = secrets.token_bytes(_NONCE_BYTES)
    return nonce + _cipher(orders_key).encrypt(nonce, content, topic.encode())


def decrypt(payload: bytes, orders_key: bytes, topic: str) -> bytes | Rejected:
    from cryptography.exceptions import InvalidTag

    try:
        return _cipher(orders_key).decrypt(payload[:_NONCE_BYTES], payload[_NONCE_BYTES:], topic.encode())
    except (InvalidTag, ValueError):
        return Rejected("it is not encrypted with the fleet's key")


def _cipher(orders_key: bytes) -> ChaCha20Poly1305:
    # The library takes several MB, which a controller without a standby saves.
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    return ChaCha20Poly1305(hmac.digest(orders_key, b"vagus/1/tables-key", "sha256"))
