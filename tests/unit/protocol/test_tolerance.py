"""Tests that messages and saved state of a later release are read as far as this release knows them."""

import json
from typing import NamedTuple

import msgspec
import pytest

from vagus_protocol import messages as m
from vagus_protocol.codec import MAX_PAYLOAD, Rejected, decode
from vagus_protocol.tolerance import from_later_json

SENDER = {"v": 1, "node": "a", "session": "s", "seq": 1}


def report(**fields):
    return decode(json.dumps(SENDER | {"boot_id": "b", "interval_s": 1} | fields).encode(), m.Report)


def test_unknown_value_becomes_unknown_none_or_the_default():
    link = {"peer": "b", "path": "overlay", "state": "later", "relay": "later", "sent": 7}
    repair = {"allowed": True, "symptom": "later", "last": {"id": "1", "outcome": "later"}}
    read = report(links=[link], repair=repair)
    assert read.links == (m.Link(peer="b", path="overlay", state=m.LinkState.UNKNOWN, sent=7),)
    assert read.repair == m.Repair(allowed=True)


def test_event_of_an_unknown_kind_keeps_its_text_and_its_warning():
    event = decode(json.dumps(SENDER | {"kind": "later", "text": "news", "warning": True}).encode(), m.Event)
    assert (event.kind, event.text, event.warning) == (m.EventKind.AGENT, "news", True)


def test_entry_that_depends_on_an_unknown_value_is_left_out_alone():
    trial = {"path": "backup", "epoch": 1, "generation": 1}
    trials = {"b": trial | {"state": "later"}, "c": trial | {"state": "verified"}}
    observed = SENDER | {"epoch": 1, "generation": 1, "state": "applied", "verifications": trials}
    assert list(decode(json.dumps(observed).encode(), m.Observed).verifications) == ["c"]
    steps = [["a", "b", "backup", "later"], ["a", "c", "backup", "auto", "more"]]
    assert from_later_json(json.dumps(steps), list[m.StepOrder]) == [m.StepOrder("a", "c", "backup", "auto")]


def test_longer_list_is_cut_to_its_limit():
    nodes = [{"name": f"n{number}"} for number in range(m.MAX_KUBERNETES_NODES + 5)]
    read = report(kubernetes={"nodes": nodes}, unprotected=[{"code": "later"}] * 500)
    assert [node.name for node in read.kubernetes.nodes] == [node["name"] for node in nodes[:-5]]
    assert len(read.unprotected) == m.MAX_UNPROTECTED


def test_failed_units_need_no_second_list():
    names = tuple(f"{number}.service" for number in range(100))
    assert report(units={"failed": names, "restarting": names}).units == m.Units(failed=names, restarting=names)


def test_further_items_of_tuples_are_ignored():
    class Facts(NamedTuple):
        name: str
        pair: tuple[str, str]

    assert from_later_json('["x", ["a", "b", "c"], 3]', Facts) == Facts("x", ("a", "b"))
    with pytest.raises(msgspec.ValidationError):
        from_later_json('["x"]', Facts)


@pytest.mark.parametrize(
    "fields",
    [
        {"v": 2},
        {"seq": -1},
        {"node": "Not a name"},
        {"links": [{"peer": "b", "path": "overlay", "state": 3}]},
        {"links": [{"peer": "b", "state": "later"}]},
        {"steps": ["x"] * MAX_PAYLOAD},
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_invalid_message_is_still_rejected(fields):
    assert isinstance(report(**fields), Rejected)
