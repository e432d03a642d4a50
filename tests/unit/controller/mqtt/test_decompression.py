"""Tests that the controller processes a compressed report once."""

import zlib

import pytest

from sim.engine.engine_harness import ControllerHarness
from vagus_controller.mqtt.decompression import deliver
from vagus_lab.offline import messages as build
from vagus_protocol import compression, topics
from vagus_protocol.codec import MAX_PAYLOAD, encode
from vagus_protocol.messages import Compressed
from vagus_protocol.report_dictionary import DICTIONARY

PLAIN, COMPRESSED = topics.node("test", "a", "report"), topics.compressed("test", "a")


def test_dictionary_never_changes():
    assert zlib.adler32(DICTIONARY) == 0x8834FAC9


def test_compressed_report_is_processed_once_although_it_also_arrives_uncompressed():
    harness = ControllerHarness()
    report = encode(build.report("a", 1000, links=harness.links("a")))
    deliver(harness.engine, COMPRESSED, compression.compress(report), harness.now)
    deliver(harness.engine, PLAIN, report, harness.now + 0.1)
    node = harness.engine.fleet.nodes["a"]
    assert (node.seq, node.report_at) == (1000, harness.now)
    deliver(harness.engine, PLAIN, encode(build.report("a", 1001)), harness.now + 0.2)
    assert node.seq == 1001


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        (b"\xff", "malformed"),
        (b'{"v":1,"zlib":"?"}', "base64"),
        (encode(Compressed(v=1, zlib=b"not zlib")), "header"),
        (encode(Compressed(v=1, zlib=zlib.compressobj(zdict=b"another").flush())), "dict"),
        (encode(Compressed(v=1, zlib=zlib.compress(b"{}" * 100)[:-5])), "truncated"),
        (compression.compress(bytes(100 * MAX_PAYLOAD)), f"more than the {MAX_PAYLOAD} bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_compressed_report_is_dropped_with_a_warning(payload, expected):
    harness, warnings = ControllerHarness(), []
    harness.outbox.warn = lambda *warning: warnings.append(warning)
    deliver(harness.engine, COMPRESSED, payload, harness.now)
    deliver(harness.engine, COMPRESSED, b"", harness.now)
    [(source, text)] = warnings
    assert source == "a"
    assert expected in text
