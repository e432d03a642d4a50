"""Records the messages that this release writes and accepts, for the tests of later releases.

    scripts/record-release 0.9       # at a release: also writes tests/contract/wire/0.9

It writes these files:

  messages.json      sample messages, signed messages, probe packets and topics
  schemas.json       the schemas of accepted messages, with bounds and defaults
  meanings.json      the decoded form of the signed messages, probe packets and topics
  conversation.json  the last messages of a three-node fleet, including each node's signed addresses and member
                     list: a--b is held on the backup, b--c is testing a new path, and node c is paused
  datagrams.json     the samples of datagrams.py, raw and decoded
"""

from __future__ import annotations

import json
import subprocess
import sys
from base64 import b64encode
from pathlib import Path
from typing import Any

from contract.wire import datagrams
from sim.engine.engine_harness import KEY, NODES, ControllerHarness
from vagus_lab.offline import messages as build
from vagus_protocol import __version__, topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Card, Member, Presence, Tunnel
from vagus_protocol.signing import node_key, seal_card

WIRE = Path(__file__).parent
PROTOCOL = WIRE.parents[2] / "common"
SAMPLE_KINDS = ("samples", "sealed", "packets", "topics")


def run_codec(protocol: Path, requests: list[Any]) -> list[Any]:
    """Run side.py with the `vagus_protocol` package in the directory `protocol`, and return its responses."""
    result = subprocess.run(
        [sys.executable, "-B", str(WIRE / "side.py")],
        input=json.dumps(requests),
        env={"PYTHONPATH": str(protocol), "PYTHONUTF8": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    responses: list[Any] = json.loads(result.stdout)
    return responses


def encode_samples(protocol: Path) -> dict[str, Any]:
    return dict(zip(SAMPLE_KINDS, run_codec(protocol, [[kind] for kind in SAMPLE_KINDS]), strict=True))


def decode_requests(messages: dict[str, Any]) -> list[list[str]]:
    """Return side.py requests that decode the formats without a schema: signed messages, packets and topics."""
    return [
        *(["open", kind, payload] for kind, payload in messages["sealed"]),
        *(["unpack", packet] for packet in messages["packets"]),
        *(["parse", topic] for topic in messages["topics"]),
    ]


def member(node: str) -> Member:
    tunnel = Tunnel(key=b64encode(node.encode() * 32).decode(), endpoint="a.example.org:51820" if node == "a" else "")
    paths = {"overlay": (), "backup": (f"10.88.0.{ord(node)}",)}
    return Member(name=node, addresses=(f"10.99.0.{ord(node)}",), paths=paths, tunnels={"backup": tunnel})


class RecordingHarness(ControllerHarness):
    """A simulated fleet that keeps the latest message of each node topic."""

    def __init__(self) -> None:
        self.broker: dict[str, bytes] = {}
        super().__init__()

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        if isinstance(message, Presence):
            peers, entry = (peer for peer in NODES if peer != node), member(node)
            card = seal_card(Card(v=1, fleet="test", member=entry), node_key(KEY, node))
            message = build.presence(node, *peers, version=__version__, addresses=entry.addresses, card=card)
        self.broker[topics.node("test", node, leaf)] = encode(message)
        super().receive(node, leaf, message)


def conversation() -> list[tuple[str, str]]:
    harness = RecordingHarness()
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work on the router")
    harness.run(2)
    harness.event("a", "b")
    harness.commands.pause("node", "c", harness.now, who="ben", reason="a new disk", for_s=3600.0)
    harness.commands.switchover("b--c", "backup", harness.now, who="ann", reason="the other end of it")
    retained = harness.broker | harness.outbox.retained
    return [(topic, payload.decode()) for topic, payload in sorted(retained.items())]


def record_reader(directory: Path, protocol: Path) -> None:
    """Write schemas.json and meanings.json, with one line per entry."""
    schemas, *meanings = run_codec(protocol, [["schemas"], *decode_requests(encode_samples(protocol))])
    types = ",\n".join(f'"{name}": {json.dumps(schema)}' for name, schema in schemas.items())
    (directory / "schemas.json").write_text("{\n" + types + "\n}\n")
    (directory / "meanings.json").write_text("[\n" + ",\n".join(map(json.dumps, meanings)) + "\n]\n")


def record(directory: Path) -> None:
    directory.mkdir()
    record_reader(directory, PROTOCOL)
    recordings = {
        "messages": encode_samples(PROTOCOL),
        "conversation": conversation(),
        "datagrams": datagrams.recording(),
    }
    for name, content in recordings.items():
        (directory / f"{name}.json").write_text(json.dumps(content, indent=0, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    record(WIRE / sys.argv[1])
