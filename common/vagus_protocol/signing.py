"""Derives keys, and signs and verifies messages such as `Desired`, `Roster`, `Card` and `Orders`.

The fleet key has 32 bytes, and only controllers hold it. This module derives three kinds of key from the fleet key:

- A node key signs the controller's messages to one node, and that node's `Card`. Each agent has only its own node key,
  so a stolen node cannot sign for another node. If a name is used again, a salt gives the new machine another key.

- The probe key authenticates the packets that test links. All agents share this key.

- The orders key signs `Orders` and `NodeList`, which controllers send to each other. Agents do not have this key.

A derived key is HMAC-SHA256(fleet key, label). This is HKDF-Expand (RFC 5869) with one block. HKDF's extract step is
not needed, because the fleet key is already uniformly random.

A signature covers the exact bytes of the message body that was sent. The JSON therefore needs no canonical encoding.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final, Literal, TypeVar

import msgspec

from vagus_protocol.codec import MAX_ORDERS, MAX_PAYLOAD, Rejected, decode, encode
from vagus_protocol.messages import Card, Desired, NodeList, Orders, Payload, Redirect, Roster
from vagus_protocol.schemas import prepared

KEY_BYTES: Final = 32
# Each message type has its own prefix, which is signed together with the message. A signature for one type is therefore
# not valid for another type.
_DESIRED: Final = b"vagus/1/desired\0"
_ORDERS: Final = b"vagus/1/orders\0"
_CARD: Final = b"vagus/1/card\0"
_ROSTER: Final = b"vagus/1/roster\0"
_REDIRECT: Final = b"vagus/1/redirect\0"
_NODE_LIST: Final = b"vagus/1/node-list\0"

P = TypeVar("P", bound=Payload)


class _Envelope(msgspec.Struct, frozen=True):
    v: Literal[1]
    sig: str
    body: msgspec.Raw


_envelope = msgspec.json.Decoder(prepared(_Envelope))


def node_key(fleet_key: bytes, node: str, salt: str = "") -> bytes:
    return hmac.digest(fleet_key, b"vagus/1/node-key\0" + _salted(node, salt), hashlib.sha256)


def key_id(fleet_key: bytes) -> str:
    return hmac.digest(fleet_key, b"vagus/1/key-id", "sha256")[:8].hex()


def key_salt(fleet_key: bytes, unique: str) -> str:
    """Return a salt for a node's key and broker password. It is no secret."""
    return f"{key_id(fleet_key)}-{hashlib.sha256(unique.encode()).hexdigest()[:32]}"


def is_current_salt(fleet_key: bytes, salt: str) -> bool:
    """Return whether the salt was made for this fleet key.

    A new fleet key locks out all former machines, so it ends every salt.
    """
    return bool(salt) and salt.startswith(f"{key_id(fleet_key)}-")


def _salted(name: str, salt: str) -> bytes:
    return (f"{name}\0{salt}" if salt else name).encode()


def probe_key(fleet_key: bytes) -> bytes:
    return hmac.digest(fleet_key, b"vagus/1/probe-key", hashlib.sha256)


def orders_key(fleet_key: bytes) -> bytes:
    return hmac.digest(fleet_key, b"vagus/1/orders-key", hashlib.sha256)


def evidence_key(fleet_key: bytes) -> bytes:
    return hmac.digest(fleet_key, b"vagus/1/evidence-key", hashlib.sha256)


def broker_password(fleet_key: bytes, user: str, salt: str = "") -> str:
    """Derive the password of a broker user that `vagus-controller provision` creates."""
    return hmac.digest(fleet_key, b"vagus/1/broker-password\0" + _salted(user, salt), hashlib.sha256).hex()


def parse_key(text: str) -> bytes | Rejected:
    """Parse a key from 64 hex digits, or return why the text is invalid."""
    try:
        key = bytes.fromhex(text.strip())
    except ValueError:
        return Rejected("a key must be 64 hex digits; this one contains other characters")
    if len(key) != KEY_BYTES:
        return Rejected(f"a key must be 64 hex digits; this one has {len(text.strip())}")
    return key


def seal(desired: Desired, key: bytes) -> bytes:
    """Return `desired` as a signed payload. `key` is the key of the receiving node."""
    return _seal(desired, key, _DESIRED)


def open_sealed(payload: bytes, key: bytes, fleet: str, node: str) -> Desired | Rejected:
    """Return the `Desired` message in `payload` if it was signed for this node with `key`, otherwise `Rejected`."""
    desired = _open(payload, Desired, key, _DESIRED, MAX_PAYLOAD, "this node's key")
    if isinstance(desired, Desired) and (desired.fleet, desired.node) != (fleet, node):
        return Rejected(f"Desired: signed for {desired.fleet}/{desired.node}, this is {fleet}/{node}")
    return desired


def seal_orders(orders: Orders, key: bytes) -> bytes:
    """Sign the state that the active controller publishes for its standbys. `key` comes from `orders_key`."""
    return _seal(orders, key, _ORDERS)


def open_orders(payload: bytes, key: bytes, fleet: str) -> Orders | Rejected:
    """Return the `Orders` message in `payload` if a controller of this fleet signed it, otherwise `Rejected`."""
    orders = _open(payload, Orders, key, _ORDERS, MAX_ORDERS, "the fleet's key")
    if isinstance(orders, Orders) and orders.fleet != fleet:
        return Rejected(f"Orders: signed for {orders.fleet}, this is {fleet}")
    return orders


def seal_card(card: Card, key: bytes) -> str:
    """Sign a node's card (its addresses and public keys) with the node's `key`. Return the text for `Presence.card`."""
    return _seal(card, key, _CARD).decode()


def open_card(text: str, key: bytes, fleet: str, node: str) -> Card | Rejected:
    """Return the `Card` message in `text` if `node` signed it, otherwise `Rejected`."""
    card = _open(text.encode(), Card, key, _CARD, MAX_PAYLOAD, "that node's key")
    if isinstance(card, Card) and (card.fleet, card.member.name) != (fleet, node):
        return Rejected(f"Card: signed for {card.fleet}/{card.member.name}, expected {fleet}/{node}")
    return card


def seal_roster(roster: Roster, key: bytes) -> bytes:
    """Sign a roster (the list of fleet members) with `key`, the key of the receiving node."""
    return _seal(roster, key, _ROSTER)


def open_roster(payload: bytes, key: bytes, fleet: str, node: str) -> Roster | Rejected:
    """Return the `Roster` message in `payload` if it was signed for this node with `key`, otherwise `Rejected`."""
    roster = _open(payload, Roster, key, _ROSTER, MAX_ORDERS, "this node's key")
    if isinstance(roster, Roster) and (roster.fleet, roster.node) != (fleet, node):
        return Rejected(f"Roster: signed for {roster.fleet}/{roster.node}, this is {fleet}/{node}")
    return roster


def seal_redirect(redirect: Redirect, key: bytes) -> bytes:
    """Return `redirect` as a signed datagram. `key` is the key of the receiving node."""
    return _seal(redirect, key, _REDIRECT)


def open_redirect(datagram: bytes, key: bytes, fleet: str, node: str) -> Redirect | Rejected:
    redirect = _open(datagram, Redirect, key, _REDIRECT, MAX_PAYLOAD, "this node's key")
    if isinstance(redirect, Redirect) and (redirect.fleet, redirect.node) != (fleet, node):
        return Rejected(f"Redirect: signed for {redirect.fleet}/{redirect.node}, this is {fleet}/{node}")
    return redirect


def seal_node_list(nodes: NodeList, key: bytes) -> bytes:
    """Return `nodes` as a signed payload. `key` comes from `orders_key`."""
    return _seal(nodes, key, _NODE_LIST)


def open_node_list(payload: bytes, key: bytes, fleet: str) -> NodeList | Rejected:
    nodes = _open(payload, NodeList, key, _NODE_LIST, MAX_ORDERS, "the fleet's key")
    if isinstance(nodes, NodeList) and nodes.fleet != fleet:
        return Rejected(f"NodeList: signed for {nodes.fleet}, this is {fleet}")
    return nodes


def _seal(message: Payload, key: bytes, purpose: bytes) -> bytes:
    body = encode(message)
    return msgspec.json.encode(_Envelope(1, _signature(key, purpose, body), msgspec.Raw(body)))


def _open(payload: bytes, kind: type[P], key: bytes, purpose: bytes, max_bytes: int, key_name: str) -> P | Rejected:
    if len(payload) > max_bytes:
        return Rejected(f"{kind.__name__}: {len(payload)} bytes, more than the {max_bytes} allowed")
    try:
        envelope = _envelope.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return Rejected(f"{kind.__name__}: {str(error)[:300]}")
    body = bytes(envelope.body)
    if not hmac.compare_digest(_signature(key, purpose, body).encode(), envelope.sig.encode()):
        return Rejected(f"{kind.__name__}: the signature does not match {key_name}")
    return decode(body, kind, max_bytes)


def _signature(key: bytes, purpose: bytes, body: bytes) -> str:
    return hmac.digest(key, purpose + body, hashlib.sha256).hex()
