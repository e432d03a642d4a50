"""Tests that valid messages survive the codec, and that any invalid payload decodes to `Rejected`."""

from __future__ import annotations

import sys
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from support.strategies import as_json, json_values, messages, texts
from vagus_protocol.codec import MAX_PAYLOAD, Rejected, decode, encode
from vagus_protocol.messages import (
    ControllerPresence,
    Desired,
    Event,
    Link,
    LinkState,
    Observed,
    Orders,
    Payload,
    Presence,
    Report,
)

KINDS: list[type[Payload]] = [Presence, Report, Event, Desired, Observed, ControllerPresence, Orders]
REPORT: dict[str, Any] = {"v": 1, "node": "a", "session": "s", "seq": 1, "boot_id": "b", "interval_s": 2.0}


def rejection_reason(payload: bytes, kind: type[Payload] = Report) -> str:
    result = decode(payload, kind)
    assert isinstance(result, Rejected)
    assert result.reason.startswith(kind.__name__)
    assert len(result.reason) < 400
    return result.reason


def report(**changes: Any) -> bytes:
    return msgspec.json.encode({**REPORT, **changes})


@pytest.mark.parametrize("kind", KINDS)
@given(data=st.data())
@pytest.mark.slow
def test_every_message_survives_encoding_and_decoding(kind: type[Payload], data: st.DataObject) -> None:
    message = data.draw(messages(kind))
    assert decode(encode(message), kind) == message
    unknown_fields = data.draw(st.dictionaries(texts.map(lambda t: "new_" + t), json_values, max_size=3))
    assert decode(msgspec.json.encode({**as_json(message), **unknown_fields}), kind) == message


@pytest.mark.parametrize("kind", KINDS)
@given(payload=st.binary(max_size=200))
def test_decoding_arbitrary_bytes_never_raises(kind: type[Payload], payload: bytes) -> None:
    assert isinstance(decode(payload, kind), kind | Rejected)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@given(data=st.data())
def test_decoding_any_json_value_in_any_field_never_raises(kind: type[Payload], data: st.DataObject) -> None:
    body = as_json(data.draw(messages(kind)))
    body[data.draw(st.sampled_from(sorted(kind.__struct_fields__)))] = data.draw(json_values)
    assert isinstance(decode(msgspec.json.encode(body), kind), kind | Rejected)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@given(data=st.data())
def test_decoding_a_corrupted_message_never_raises(kind: type[Payload], data: st.DataObject) -> None:
    payload = bytearray(encode(data.draw(messages(kind))))
    for _ in range(data.draw(st.integers(1, 4))):
        payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    assert isinstance(decode(bytes(payload[: data.draw(st.integers(0, len(payload)))]), kind), kind | Rejected)


def test_oversized_payload_is_rejected_by_its_size() -> None:
    padding = MAX_PAYLOAD - len(report(extra=""))
    assert isinstance(decode(report(extra="x" * padding), Report), Report)
    assert "65537 bytes, more than the 65536 allowed" in rejection_reason(report(extra="x" * (padding + 1)))


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"v": 2}, "$.v"),
        ({"v": "1"}, "$.v"),
        ({"node": 7}, "$.node"),
        ({"node": "a\n"}, "$.node"),
        ({"node": "a/b"}, "$.node"),
        ({"node": "+"}, "$.node"),
        ({"node": ""}, "$.node"),
        ({"node": "a" * 64}, "$.node"),
        ({"session": "x" * 1025}, "$.session"),
        ({"seq": -1}, "$.seq"),
        ({"seq": 2**63}, "$.seq"),
        ({"seq": 1.5}, "$.seq"),
        ({"seq": True}, "$.seq"),
        ({"interval_s": -1}, "$.interval_s"),
        ({"interval_s": 1e13}, "$.interval_s"),
        ({"interval_s": None}, "$.interval_s"),
        ({"links": {}}, "$.links"),
        ({"links": [{"peer": "b", "path": "overlay", "state": 3}]}, "$.links[0].state"),
        ({"links": [{"peer": "b", "path": "overlay", "state": "up", "loss_10s": 1.1}]}, "$.links[0].loss_10s"),
        ({"system": {"cores": 2**70, "load1": 0, "load5": 0, "load15": 0, "uptime_s": 0}}, "$.system.cores"),
    ],
)
def test_rejection_names_the_invalid_field(changes: dict[str, Any], field: str) -> None:
    assert field in rejection_reason(report(**changes))


@pytest.mark.parametrize(
    "value",
    [b"NaN", b"Infinity", b"-Infinity", b"1e999", b"1" + b"0" * 400, b"1" + b"0" * 5000, b"0x10", b"01", b"'2'"],
)
def test_non_finite_or_malformed_numbers_are_rejected(value: bytes) -> None:
    rejection_reason(report().replace(b"2.0", value))


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(b"[" * 30_000, id="open"),
        pytest.param(b"[" * 30_000 + b"]" * 30_000, id="closed"),
        pytest.param(b'{"a":' * 10_000 + b"1" + b"}" * 10_000, id="objects"),
    ],
)
def test_deep_nesting_is_harmless_even_in_unknown_fields(value: bytes) -> None:
    payload = report()[:-1] + b',"new":' + value + b"}"
    # On Python 3.14, this depth causes no RecursionError. If the JSON is valid, the decoder therefore ignores the
    # unknown field and accepts the report.
    if sys.version_info >= (3, 14) and not value.endswith(b"["):
        assert decode(payload, Report) == decode(report(), Report)
    else:
        rejection_reason(payload)


@pytest.mark.parametrize(
    "text", [rb'"\ud800"', rb'"\udc00\ud800"', b'"\xff"', b'"\xed\xa0\x80"', b'"\xc0\xaf"', b'"\x00"']
)
def test_invalid_unicode_in_a_message_is_rejected(text: bytes) -> None:
    rejection_reason(report()[:-1] + b',"broker":' + text + b"}")


@pytest.mark.parametrize(
    "payload", [b"", b"null", b"[]", b'"x"', b"1", b"{}", b'{"v":1}', b"\x00", b"{", b"\xef\xbb\xbf{}"]
)
def test_payload_that_is_not_a_report_is_rejected(payload: bytes) -> None:
    rejection_reason(payload)


def test_mqtt_last_will_contains_only_the_essential_fields() -> None:
    will = Presence(v=1, node="tokyo", session="7f", online=False, reason="connection lost")
    assert encode(will) == b'{"v":1,"node":"tokyo","session":"7f","online":false,"reason":"connection lost"}'
    assert decode(encode(will), Presence) == will


def test_default_values_are_omitted_from_encoded_messages() -> None:
    assert encode(Link(peer="b", path="overlay", state=LinkState.UP)) == b'{"peer":"b","path":"overlay","state":"up"}'
