"""Tests that a signed message is accepted only if it is unchanged, from a controller, and meant for its receiver."""

from __future__ import annotations

import hashlib
import hmac

import msgspec
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from support.strategies import json_values, messages, names
from vagus_protocol.codec import MAX_PAYLOAD, Rejected
from vagus_protocol.messages import Desired, Orders
from vagus_protocol.signing import (
    KEY_BYTES,
    node_key,
    open_orders,
    open_sealed,
    orders_key,
    parse_key,
    probe_key,
    seal,
    seal_orders,
)

FLEET_KEY = bytes(range(32))
KEY = node_key(FLEET_KEY, "tokyo")
DESIRED = Desired(v=1, fleet="home", node="tokyo", controller="brain", epoch=3, generation=7, assignments={})

keys = st.binary(min_size=KEY_BYTES, max_size=KEY_BYTES)


def rejection_reason(payload: bytes, fleet: str = "home", node: str = "tokyo") -> str:
    result = open_sealed(payload, KEY, fleet, node)
    assert isinstance(result, Rejected)
    assert KEY.hex() not in result.reason
    return result.reason


@given(messages(Desired), keys)
def test_signed_path_assignments_round_trip(desired: Desired, key: bytes) -> None:
    assert open_sealed(seal(desired, key), key, desired.fleet, desired.node) == desired


@given(messages(Desired), keys, keys)
def test_path_assignments_signed_with_another_key_are_rejected(desired: Desired, key: bytes, other: bytes) -> None:
    assume(key != other)
    assert isinstance(open_sealed(seal(desired, key), other, desired.fleet, desired.node), Rejected)


@given(st.data())
def test_any_change_to_the_signed_body_is_rejected(data: st.DataObject) -> None:
    payload = bytearray(seal(DESIRED, KEY))
    offset = data.draw(st.integers(payload.index(b'"body":') + 7, len(payload) - 2))
    byte = data.draw(st.integers(0, 255))
    assume(byte != payload[offset])
    # Whitespace around the body is not signed, so skip those changes; every other change must be rejected.
    assume(not (offset in (payload.index(b'"body":') + 7, len(payload) - 2) and byte in b" \t\r\n"))
    payload[offset] = byte
    assert isinstance(open_sealed(bytes(payload), KEY, "home", "tokyo"), Rejected)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_fail_verification_without_raising(payload: bytes) -> None:
    rejection_reason(payload)


@given(json_values, json_values, json_values)
def test_arbitrary_json_envelope_is_rejected_without_raising(v: object, sig: object, body: object) -> None:
    rejection_reason(msgspec.json.encode({"v": v, "sig": sig, "body": body}))


@given(json_values)
def test_correctly_signed_body_of_wrong_shape_is_rejected(body: object) -> None:
    raw = msgspec.json.encode(body)
    signature = hmac.digest(KEY, b"vagus/1/desired\0" + raw, hashlib.sha256).hex()
    rejection_reason(b'{"v":1,"sig":"%s","body":%s}' % (signature.encode(), raw))


def test_message_signed_for_another_node_or_fleet_is_rejected() -> None:
    sealed = seal(DESIRED, KEY)
    assert "signed for home/tokyo, this is home/austin" in rejection_reason(sealed, node="austin")
    assert "signed for home/tokyo, this is work/tokyo" in rejection_reason(sealed, fleet="work")


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        msgspec.json.encode(DESIRED),
        b'{"v":1,"sig":"","body":{}}',
        rb'{"v":1,"sig":"\ud800","body":{}}',
        '{"v":1,"sig":"ä","body":{}}'.encode(),
        b'{"v":2,"sig":"","body":{}}',
        b'{"v":1,"sig":"","body":' + b"[" * 60_000,
        b'{"v":1,"sig":"","body":"' + b"x" * MAX_PAYLOAD + b'"}',
    ],
    ids=["empty", "unsigned", "empty-signature", "surrogate", "umlaut", "version", "deep", "large"],
)
def test_a_malformed_envelope_is_refused(payload: bytes) -> None:
    assert rejection_reason(payload).startswith("Desired: ")


def test_derived_keys_follow_the_documented_hmac_formula() -> None:
    assert node_key(FLEET_KEY, "tokyo") == hmac.digest(FLEET_KEY, b"vagus/1/node-key\0tokyo", hashlib.sha256)
    assert probe_key(FLEET_KEY) == hmac.digest(FLEET_KEY, b"vagus/1/probe-key", hashlib.sha256)


@given(keys, names, names)
def test_no_two_nodes_share_a_key(fleet_key: bytes, a: str, b: str) -> None:
    assume(a != b)
    assert len({fleet_key, probe_key(fleet_key), node_key(fleet_key, a), node_key(fleet_key, b)}) == 4


@given(keys)
def test_a_key_parses_from_its_hex(key: bytes) -> None:
    assert parse_key(key.hex()) == key
    assert parse_key(f" {key.hex().upper()}\n") == key


@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=80))
def test_parsing_any_text_returns_a_key_or_a_format_error(text: str) -> None:
    result = parse_key(text)
    if isinstance(result, Rejected):
        assert "64 hex digits" in result.reason
    else:
        assert len(result) == KEY_BYTES


@given(messages(Orders), keys)
def test_state_signed_for_the_next_leader_can_be_verified_and_read_back(orders: Orders, key: bytes) -> None:
    assert open_orders(seal_orders(orders, key), key, orders.fleet) == orders


@given(messages(Orders), keys, keys)
def test_state_for_the_next_leader_is_rejected_if_the_key_or_fleet_is_wrong(
    orders: Orders, key: bytes, other: bytes
) -> None:
    assume(key != other)
    assert isinstance(open_orders(seal_orders(orders, key), other, orders.fleet), Rejected)
    assert isinstance(open_orders(seal_orders(orders, key), key, orders.fleet + "x"), Rejected)


def test_state_for_the_next_leader_cannot_be_forged_with_the_key_of_a_node() -> None:
    orders = Orders(v=1, fleet="home", controller="brain", epoch=3, generation=7)
    assert len({orders_key(FLEET_KEY), node_key(FLEET_KEY, "tokyo"), probe_key(FLEET_KEY)}) == 3
    key = orders_key(FLEET_KEY)
    assert isinstance(open_orders(seal_orders(orders, node_key(FLEET_KEY, "tokyo")), key, "home"), Rejected)
    # Even with the right key, a node's path assignments (`Desired`) must not be accepted as the state for the next
    # leader (`Orders`), nor the other way round.
    assert isinstance(open_orders(seal(DESIRED, key), key, "home"), Rejected)
    assert isinstance(open_sealed(seal_orders(orders, KEY), KEY, "home", "tokyo"), Rejected)
