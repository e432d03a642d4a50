"""Tests that evaluating only the nodes and links that changed gives the same result as evaluating all of them."""

from __future__ import annotations

from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from vagus_controller.core.detect.link import detector as link_module
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_lab.offline.messages import (
    PATHS,
    FleetHarness,
    event,
    goodbye,
    last_will,
    link,
    links,
    member,
    presence,
    report,
)
from vagus_protocol.messages import Relay

NAMES = ("a", "b", "c")


class MessageStep(NamedTuple):
    node: str
    kind: str
    peer: str
    path: str
    state: str
    relay: Relay | None
    pause_s: float


STEPS = st.builds(
    MessageStep,
    st.sampled_from(NAMES),
    st.sampled_from(("report", "report", "report", "report", "again", "event", "birth", "alone", "goodbye", "will")),
    st.sampled_from(NAMES),
    st.sampled_from((*PATHS, "lte")),
    st.sampled_from(("up", "up", "up", "degraded", "suspect", "down", "unknown")),
    st.sampled_from((None, None, Relay.DIRECT, Relay.DERP)),
    st.sampled_from((0.01, 0.1, 0.5, 1.0, 2.0, 4.0, 11.0)),
)


def apply_step(harness: FleetHarness, step: MessageStep, events: int) -> None:
    others = harness.peers(step.node)
    changed_link = link(step.peer, step.path, step.state, relay=step.relay)
    match step.kind:
        case "report":
            all_links = tuple(
                changed_link if (other.peer, other.path) == (step.peer, step.path) else other
                for other in links(*others)
            )
            harness.seq[step.node] += 1
            # Like a real agent's report, this one includes the effect of all earlier link events.
            message = report(step.node, harness.seq[step.node], links=all_links, event_seq=events)
            harness.fleet.on_report(message, harness.now)
        case "again":
            harness.report(step.node, event_seq=events)
        case "event" if step.peer != step.node:
            # The event cannot be older than the last report, because that report already includes all earlier events.
            reported_at = harness.fleet.nodes[step.node].report_at
            age_s = min(step.pause_s, harness.now - (harness.now if reported_at is None else reported_at))
            harness.deliver(event(step.node, step.peer, changed_link, seq=events, age_s=age_s))
        case "birth":
            harness.deliver(presence(step.node, *others))
        case "alone":
            harness.deliver(presence(step.node, *(peer for peer in others if peer != step.peer)))
        case "goodbye":
            harness.deliver(goodbye(step.node))
        case "will":
            harness.deliver(last_will(step.node))


@pytest.mark.slow
@given(st.lists(STEPS, max_size=40))
def test_evaluating_only_what_changed_gives_the_same_result_as_evaluating_everything(steps: list[MessageStep]) -> None:
    harness = FleetHarness(*NAMES)
    incremental, full = LinkDetector(harness.config), LinkDetector(harness.config)
    liveness = LivenessDetector(harness.config)
    for count, step in enumerate(steps):
        apply_step(harness, step, count)
        harness.advance(step.pause_s)
        full._prune_removed(harness.fleet)
        expected = {}
        for pair in harness.fleet.pairs():
            expected |= full.evaluate(harness.fleet, harness.now, pair)
        assert incremental.evaluate(harness.fleet, harness.now) == expected
        dead = {pair for (pair, _), verdict in expected.items() if verdict.state in ("down", "one-way")}
        assert incremental.dead() == sorted(dead)
        from_scratch = LivenessDetector(harness.config).evaluate(harness.fleet, harness.now)
        actual = liveness.evaluate(harness.fleet, harness.now)
        assert {name: (verdict.state, verdict.reason, verdict.evidence) for name, verdict in actual.items()} == {
            name: (verdict.state, verdict.reason, verdict.evidence) for name, verdict in from_scratch.items()
        }
        assert set(actual) == set(harness.fleet.nodes)


def test_links_are_evaluated_in_batches_when_all_of_them_change_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link_module, "_MAX_PAIRS_PER_TICK", 3)
    harness = FleetHarness("a", "b", "c", "d", "e")
    detector = LinkDetector(harness.config)
    for name in harness.names:
        harness.report(name, links=links(*harness.peers(name), state="down"))
    batch_sizes = []
    while len(detector.verdicts) < 20:
        detector.evaluate(harness.fleet, harness.now)
        batch_sizes.append(len(detector.checked))
    assert batch_sizes == [3, 3 + 3, 3 + 3, 1 + 3]
    assert {verdict.state for verdict in detector.verdicts.values()} == {"down"}
    harness.report_all()
    for _ in range(4):
        detector.evaluate(harness.fleet, harness.advance(0.1))
    assert {verdict.state for verdict in detector.verdicts.values()} == {"up"}
    detector.evaluate(harness.fleet, harness.advance(0.1))
    assert detector.checked == [], "healthy pairs need no check"


def test_report_stored_as_bytes_decodes_to_the_same_report() -> None:
    harness = FleetHarness("a", "b")
    for seq in (1, 2, 3):
        message = report("a", seq, links=links("b"), etcd=member("a", "b"), lag_s=0.001 * seq)
        harness.fleet.on_report(message, harness.now)
        state = harness.fleet.nodes["a"]
        assert state.runs_etcd
        assert harness.fleet.link("a", "b", "overlay") is not None
        assert state.report == message


def test_node_is_not_evaluated_again_if_only_its_measurements_change() -> None:
    harness = FleetHarness("a", "b")
    harness.report_all()
    _, mark = harness.fleet.changed_since(0)
    harness.report("a", links=tuple(link("b", path, rtt_s=0.5, proven_s=0.3) for path in PATHS), lag_s=0.2)
    assert harness.fleet.changed_since(mark) == ([], mark)
    changes: list[dict[str, object]] = [
        {"links": (link("b", state="down"), link("b", "backup"))},
        {"links": (link("b", relay=Relay.DERP), link("b", "backup"))},
        {"links": (link("b"), link("b", "lte"))},
        {"links": (link("c"), link("b", "backup"))},
        {"links": (link("b"),)},
        {"links": links("b"), "interval_s": 10.0},
        {"links": links("b"), "etcd": member("a")},
    ]
    for change in changes:
        harness.report("a", **change)
        names, mark = harness.fleet.changed_since(mark)
        assert names == ["a"], change
        harness.report("a", links=links("b"))
        _, mark = harness.fleet.changed_since(mark)


def test_link_state_from_the_last_event_of_a_silent_node_expires() -> None:
    harness = FleetHarness("a", "b")
    detector = LinkDetector(harness.config)
    harness.report_all()
    harness.run(9.0, "b")
    harness.deliver(event("a", "b", *links("b")))
    harness.run(4.0, "b")
    detector.evaluate(harness.fleet, harness.now)
    assert {verdict.reason for verdict in detector.verdicts.values()} == {wording.LINK_UP}
    harness.run(7.0, "b")
    detector.evaluate(harness.fleet, harness.now)
    assert {verdict.reason for verdict in detector.verdicts.values()} == {"b sees it up, and a is not reporting"}


def test_report_that_replaces_a_link_event_counts_as_a_change() -> None:
    harness = FleetHarness("a", "b")
    harness.report_all()
    harness.deliver(event("a", "b", link("b", relay=Relay.DERP), seq=1))
    _, mark = harness.fleet.changed_since(0)
    harness.report("a", event_seq=1)
    assert harness.fleet.changed_since(mark)[0] == ["a"]
