"""Tests that this release and earlier releases understand each other's messages in both directions.

Each directory in tests/contract/wire holds the exact bytes that one release wrote and the schemas that it accepts.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from contract.recordings import differences
from contract.wire import datagrams
from contract.wire.reader import SchemaDecoder
from contract.wire.record import PROTOCOL, WIRE, decode_requests, encode_samples, member, record, run_codec
from sim.engine.engine_harness import KEY, ControllerHarness, MemoryOutbox
from unit.agent.failover.selection.selector_harness import SelectorHarness
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol import topics
from vagus_protocol.messages import Desired, Roster
from vagus_protocol.signing import node_key, open_roster, open_sealed

RELEASES = sorted(path for path in WIRE.iterdir() if (path / "messages.json").exists())
# Optional fields that the recorded release sends, but never reads. Delete an entry together with that recording.
REMOVED_FIELDS = {"ControllerPresence": {"paced", "expands", "has_dictionary"}}
_samples = cache(encode_samples)


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    path: Path = request.param
    return path


def test_recorded_messages_of_an_earlier_release_exist() -> None:
    assert RELEASES


# --- Message encoding ------------------------------------------------------------------------------------------------


def load_recording(release: Path, name: str) -> Any:
    return json.loads((release / f"{name}.json").read_text())


def decoding_differences(release: Path, protocol: Path, samples: list[list[str]]) -> Iterator[str]:
    """Yield the differences in how the current code and an earlier release decode `samples`.

    `protocol` is the directory of the current protocol package, and `release` that of the earlier release's recording.
    Only the message types and fields that the earlier release knows have to agree.
    """
    schemas = load_recording(release, "schemas")
    reader = SchemaDecoder(schemas)
    requests = [["read", kind, payload] for kind, payload in samples if kind in schemas]
    for (_, kind, payload), actual in zip(requests, run_codec(protocol, requests), strict=True):
        removed = REMOVED_FIELDS.get(kind, ())
        expected = {name: value for name, value in reader.decode(kind, payload).items() if name not in removed}
        problems = (
            [f"the older one does not read it: {expected}"] if "rejected" in expected else differences(expected, actual)
        )
        yield from (f"{kind} {payload[:200]}: {problem}" for problem in problems)


def backward_differences(release: Path, protocol: Path) -> list[str]:
    """List the release's recorded messages that `protocol` misreads."""
    old = load_recording(release, "messages")
    return [
        *decoding_differences(release, protocol, old["samples"]),
        *differences(load_recording(release, "meanings"), run_codec(protocol, decode_requests(old)), "meanings"),
    ]


def forward_differences(release: Path, protocol: Path) -> list[str]:
    """List the messages of `protocol` that the release would misread.

    Signed messages, probe packets and topics must be identical to the release's own.
    """
    old, new = load_recording(release, "messages"), _samples(protocol)
    resealed = run_codec(protocol, [["reseal", *sample] for sample in old["sealed"]])
    return [
        *decoding_differences(release, protocol, new["samples"]),
        *differences([payload for _, payload in old["sealed"]], resealed, "sealed"),
        *differences(old["packets"], new["packets"], "packets"),
        *differences(old["topics"], new["topics"], "topics"),
    ]


def test_current_code_understands_messages_of_an_earlier_release(release: Path) -> None:
    assert backward_differences(release, PROTOCOL) == []


def test_earlier_release_understands_current_messages(release: Path) -> None:
    assert forward_differences(release, PROTOCOL) == []


def test_freshly_recorded_messages_pass_the_compatibility_check(tmp_path: Path) -> None:
    record(tmp_path / "today")
    assert backward_differences(tmp_path / "today", PROTOCOL) == []


@pytest.mark.parametrize("file", sorted(WIRE.glob("*/datagrams.json")), ids=lambda path: path.parent.name)
def test_packet_and_message_formats_are_unchanged_since_earlier_releases(file: Path) -> None:
    current = datagrams.encode_samples()
    for name, sample in json.loads(file.read_text()).items():
        assert (
            list(differences(sample["meaning"], datagrams.decode_sample(name, bytes.fromhex(sample["bytes"])), name))
            == []
        )
        # Compare only these formats byte for byte. The others may differ legitimately, because JSON can gain fields and
        # zlib versions compress differently.
        if name.startswith(("ping", "probe", "topic", "token")):
            assert current[name].hex() == sample["bytes"], name


# --- Tests of the compatibility check itself -------------------------------------------------------------------------
# The check is the same code for every release, so one recording is enough to test it.


def changed_protocol(directory: Path, old_text: str, new_text: str, file: str = "messages/*.py") -> Path:
    """Copy the current protocol package to `directory`, replacing the text `old_text` with `new_text` in `file`."""
    shutil.copytree(PROTOCOL / "vagus_protocol", directory / "vagus_protocol")
    sources = [each for each in (directory / "vagus_protocol").glob(file) if old_text in each.read_text()]
    assert sources, f"{file} does not contain {old_text!r}: update this test"
    for source in sources:
        source.write_text(source.read_text().replace(old_text, new_text))
    return directory


@pytest.mark.parametrize(
    ("old_text", "new_text"),
    [
        ("    event_seq: Count = 0\n", "    event_seq: Count = 0\n    fans: Count = 7\n"),
        ("    drift: tuple[Text, ...] = ()\n", "    drift: tuple[Text, ...] = ()\n    wishes: dict[Name, Text] = {}\n"),
    ],
    ids=["a field", "a map"],
)
@pytest.mark.slow
def test_adding_optional_message_fields_is_compatible(tmp_path: Path, old_text: str, new_text: str) -> None:
    new = changed_protocol(tmp_path, old_text, new_text)
    assert backward_differences(RELEASES[-1], new) == []
    assert forward_differences(RELEASES[-1], new) == []


@pytest.mark.parametrize(
    ("old_text", "new_text", "file"),
    [
        ("    interval_s: Seconds\n", "    interval_s: Seconds\n    fans: Count\n", "messages/*.py"),
        ("proven_s: Seconds | None = None", "age_s: Seconds | None = None", "messages/*.py"),
        ('    IDLE = "idle"\n', '    IDLE = "idle"\n    SLOW = "slow"\n', "messages/*.py"),
        ('"orphaned", "always", "off"', '"orphaned", "always", "off", "ask"', "messages/*.py"),
        ("online: bool\n    leader: bool = False", "online: str\n    leader: bool = False", "messages/*.py"),
        ("    metered: bool = False", "    metered: bool = True", "messages/*.py"),
        ("    confirm_within_s: Seconds = 10.0", "    confirm_within_s: Seconds = 20.0", "messages/*.py"),
        ("max_length=1024", "max_length=512", "messages/*.py"),
        ("max_length=1024", "max_length=4096", "messages/*.py"),
        ("    v: Literal[1]\n", "    v: Literal[2]\n", "messages/*.py"),
        ('b"vagus/1/desired\\0"', 'b"vagus/2/desired\\0"', "signing.py"),
        ('b"vagus/1/orders-key"', 'b"vagus/2/orders-key"', "signing.py"),
        ("purpose, body), msgspec.Raw", "purpose, body).upper(), msgspec.Raw", "signing.py"),
        ('"!4sBQQQIQIHHB"', '"!4sBQQQIQIIHB"', "probe.py"),
        ('ROOT = "vagus/1"', 'ROOT = "vagus/2"', "topics.py"),
    ],
)
@pytest.mark.slow
def test_breaking_protocol_changes_are_detected(tmp_path: Path, old_text: str, new_text: str, file: str) -> None:
    new = changed_protocol(tmp_path, old_text, new_text, file)
    assert backward_differences(RELEASES[-1], new) or forward_differences(RELEASES[-1], new)


# --- Behaviour with mixed versions -----------------------------------------------------------------------------------


def last_payloads(release: Path) -> dict[str, bytes]:
    """Return the last recorded payload of each topic."""
    return {topic: payload.encode() for topic, payload in load_recording(release, "conversation")}


class SuccessorController(ControllerHarness):
    """A current controller without a database that takes over an earlier release's fleet from the broker."""

    def __init__(self, retained: dict[str, bytes]) -> None:
        self.retained = retained
        super().__init__(MemoryOutbox(), name="heir")

    def connect(self) -> None:
        self.seq = 1000
        self.engine.on_session(True, "", self.now)
        for topic, payload in self.retained.items():
            self.engine.on_message(topic, payload, self.now)
        gone = self.retained["vagus/1/test/controllers/brain"].replace(
            b'"online":true,"leader":true', b'"online":false'
        )
        self.engine.on_message("vagus/1/test/controllers/brain", gone, self.now)
        self.engine.on_settled(self.now)


def test_current_controller_takes_over_fleet_of_earlier_release(release: Path) -> None:
    harness = SuccessorController(last_payloads(release))
    view = EngineSnapshot(harness.engine, harness.now).full_view()
    assert [(node.name, node.version, node.liveness.state) for node in view.nodes] == [
        (name, f"{release.name}.0", "fresh") for name in ("a", "b", "c")
    ]
    assert [node.addresses for node in view.nodes] == [(f"10.99.0.{ord(name)}",) for name in "abc"]
    held = harness.pair("a--b")
    assert (held.assigned, held.observed, held.origin, held.status) == (
        "backup",
        ("backup", "backup"),
        "operator",
        "held",
    )
    assert all(path.proven for path in held.paths)
    assert harness.pair("b--c").assigned == "backup", "the pending trial must be repeated and confirmed"
    assert [(pause.scope, pause.target, pause.who, pause.reason) for pause in view.pauses] == [
        ("node", "c", "ben", "a new disk")
    ]
    assert view.epoch > 1, "the epoch must exceed the previous leader's"
    desired = harness.desired("a")
    assert desired.epoch == view.epoch


@pytest.mark.parametrize("source", ["cards", "orders"])
def test_member_list_of_earlier_release_survives_controller_upgrade(release: Path, source: str) -> None:
    retained = last_payloads(release)
    earlier = open_roster(retained.pop(topics.roster("test", "a")), node_key(KEY, "a"), "test", "a")
    assert isinstance(earlier, Roster)
    assert earlier.members == tuple(map(member, "abc"))
    if source == "cards":
        del retained[topics.orders("test", "brain")]
    else:
        presence = topics.node("test", "c", "presence")
        retained[presence] = json.dumps(json.loads(retained[presence]) | {"card": ""}).encode()
    body = json.loads(SuccessorController(retained).outbox.retained[topics.roster("test", "a")])["body"]
    assert body["members"] == json.loads(last_payloads(release)[topics.roster("test", "a")])["body"]["members"]


def test_current_agent_uses_the_paths_that_an_earlier_controller_assigns(release: Path) -> None:
    retained = last_payloads(release)
    payload = retained[topics.node("test", "a", "desired")]
    desired = open_sealed(payload, node_key(KEY, "a"), "test", "a")
    assert isinstance(desired, Desired)
    harness = SelectorHarness()
    assert harness.paths["b"] == "overlay"
    harness.selector.on_desired(desired, harness.now)
    harness.apply_actions()
    assert harness.paths == {"b": "backup", "c": "overlay"}
    assert (harness.observed.epoch, harness.observed.generation) == (desired.epoch, desired.generation)
    trial = open_sealed(retained[topics.node("test", "b", "desired")], node_key(KEY, "b"), "test", "b")
    assert isinstance(trial, Desired)
    assert (trial.assignments["c"].trial, trial.assignments["a"].trial) == (True, False)


def test_earlier_agent_understands_the_paths_that_the_current_controller_assigns(release: Path) -> None:
    """Check both the message that tells the agent to test a new path and the message that confirms the move."""
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.event("a", "b")
    harness.event("b", "a")
    topic, key = topics.node("test", "a", "desired"), node_key(KEY, "a")
    payloads = [harness.outbox.retained[topic]]
    harness.run(2)
    payloads.append(harness.outbox.retained[topic])
    bodies = [
        json.dumps(json.loads(payload)["body"], separators=(",", ":"), ensure_ascii=False) for payload in payloads
    ]
    trial, confirmed = (SchemaDecoder(load_recording(release, "schemas")).decode("Desired", body) for body in bodies)
    assert (trial["assignments"]["b"]["path"], trial["assignments"]["b"]["trial"]) == ("backup", True)
    assert (confirmed["assignments"]["b"]["path"], confirmed["assignments"]["b"]["trial"]) == ("backup", False)
    for read, payload in zip((trial, confirmed), payloads, strict=True):
        current = open_sealed(payload, key, "test", "a")
        assert isinstance(current, Desired)
        assert (read["epoch"], read["generation"]) == (current.epoch, current.generation)
