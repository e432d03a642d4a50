"""Tests that the controller processes a compressed report once, and that the leader republishes it uncompressed."""

import zlib

import pytest

from unit.controller.core.engine_harness import ControllerHarness
from vagus_controller.mqtt.decompression import ReportExpander
from vagus_lab.offline import messages as build
from vagus_protocol import compression, topics
from vagus_protocol.codec import MAX_PAYLOAD, encode
from vagus_protocol.messages import Compressed
from vagus_protocol.report_dictionary import DICTIONARY

PLAIN, COMPRESSED = topics.node("test", "a", "report"), topics.compressed("test", "a")


def test_dictionary_never_changes():
    assert zlib.adler32(DICTIONARY) == 0x8834FAC9


@pytest.mark.parametrize("leads", [True, False])
def test_compressed_report_is_processed_once_and_republished_only_by_leader(leads):
    harness, published = ControllerHarness(), []
    harness.engine.leadership.leads = leads
    expander = ReportExpander(harness.engine, lambda *message: published.append(message))
    report = encode(build.report("a", 1000, links=harness.links("a")))
    assert expander.receive(COMPRESSED, compression.compress(report), harness.now)
    assert harness.engine.fleet.nodes["a"].seq == 1000
    assert published == [(PLAIN, report)] * leads
    assert expander.receive(PLAIN, report, harness.now), "the leader's uncompressed copy must be consumed"
    assert not expander.receive(PLAIN, encode(build.report("a", 1001)), harness.now)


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
    harness, published, warnings = ControllerHarness(), [], []
    harness.outbox.warn = lambda *warning: warnings.append(warning)
    expander = ReportExpander(harness.engine, lambda *message: published.append(message))
    assert expander.receive(COMPRESSED, payload, harness.now)
    assert expander.receive(COMPRESSED, b"", harness.now)
    [(source, text)] = warnings
    assert source == "a"
    assert expected in text
    assert not published
