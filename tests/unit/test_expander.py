"""Tests that the controller processes a compressed report once, and that the leader republishes it uncompressed."""

import zlib

import pytest

from unit.brain_world import Floor
from vagus_controller.mqtt.decompression import Expander
from vagus_lab.offline import messages as build
from vagus_protocol import compression, topics
from vagus_protocol.codec import MAX_PAYLOAD, encode
from vagus_protocol.messages import Compressed

PLAIN, COMPRESSED = topics.node("test", "a", "report"), topics.compressed("test", "a")


@pytest.mark.parametrize("leads", [True, False])
def test_compressed_report_is_processed_once_and_republished_only_by_leader(leads):
    floor, published = Floor(), []
    floor.brain.leadership.leads = leads
    expander = Expander(floor.brain, lambda *message: published.append(message))
    report = encode(build.report("a", 1000, links=floor.links("a")))
    assert expander.take(COMPRESSED, compression.compress(report), floor.now)
    assert floor.brain.fleet.nodes["a"].seq == 1000
    assert published == [(PLAIN, report)] * leads
    assert expander.take(PLAIN, report, floor.now), "the leader's copy"
    assert not expander.take(PLAIN, encode(build.report("a", 1001)), floor.now)


@pytest.mark.parametrize(
    ("payload", "words"),
    [
        (b"\xff", "malformed"),
        (b'{"v":1,"zlib":"?"}', "base64"),
        (encode(Compressed(v=1, zlib=b"not zlib")), "header"),
        (encode(Compressed(v=1, zlib=zlib.compress(b"{}" * 100)[:-5])), "truncated"),
        (compression.compress(bytes(100 * MAX_PAYLOAD)), f"more than the {MAX_PAYLOAD} bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_compressed_report_is_dropped_with_a_warning(payload, words):
    floor, published, complaints = Floor(), [], []
    floor.outbox.complain = lambda *complaint: complaints.append(complaint)
    expander = Expander(floor.brain, lambda *message: published.append(message))
    assert expander.take(COMPRESSED, payload, floor.now)
    assert expander.take(COMPRESSED, b"", floor.now)
    [(who, text)] = complaints
    assert who == "a"
    assert words in text
    assert not published
