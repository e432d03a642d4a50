"""Tests that an incident's past is recorded in spans, and does not change afterwards."""

from __future__ import annotations

import msgspec
import pytest

from vagus_controller.core.incidents import spans
from vagus_controller.models.records import IncidentView, Severity
from vagus_controller.models.spans import UNSEEN, Span
from vagus_lab.offline.incidents import IncidentHarness

NODES = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
LINK = (("a", "b"), "overlay")


def incident(harness: IncidentHarness, number: int) -> IncidentView:
    return harness.incidents.find(number, harness.now)


def play(harness: IncidentHarness, state: str, seconds: float, then_s: float) -> None:
    if state == "down":
        harness.dead.add(LINK)
    else:
        harness.link_states[LINK] = state
    harness.run(seconds)
    harness.dead.clear()
    harness.link_states.clear()
    harness.run(then_s)


def recorded(*parts: tuple[str, float, float | None]) -> spans.Spans:
    return tuple(
        Span(subject="", state=state, start=start, end=end, reason=state, severity=Severity.WARNING)
        for state, start, end in parts
    )


def test_different_fault_leaves_a_closed_incident_alone() -> None:
    harness = IncidentHarness(NODES)
    play(harness, "down", 20, 40)
    closed = incident(harness, 1)
    play(harness, "degraded", 20, 0)
    assert (harness.only_incident().id, harness.only_incident().times) == (2, 1)
    assert incident(harness, 1) == closed


def test_repeat_leaves_the_earlier_occurrence_as_it_was() -> None:
    harness = IncidentHarness(NODES)
    harness.dead.add(LINK)
    harness.run(20)
    harness.incidents.acknowledge(1, "ann", harness.now, harness.published[-1].at + 20)
    play(harness, "down", 1, 45)
    [first] = incident(harness, 1).occurrences
    assert (first.acknowledged_by, bool(first.title), "moved" in first.did) == ("ann", True, True)
    play(harness, "down", 20, 0)
    reopened = harness.only_incident()
    assert (reopened.id, reopened.at, len(reopened.occurrences)) == (1, first.at, 2)
    assert reopened.occurrences[0] == first


@pytest.mark.parametrize(("earlier", "spreads_s"), [("down", 0), ("down", 2), ("degraded", 0)])
def test_cut_soon_after_another_fault_has_its_own_start(earlier: str, spreads_s: float) -> None:
    harness = IncidentHarness(NODES)
    play(harness, earlier, 20, 20)
    before, began = incident(harness, 1).spans, harness.now
    harness.dead.add(LINK)
    harness.run(spreads_s)
    if earlier == "down":
        harness.cut("overlay", "a", "b", "c")
    harness.run(45)
    cut = harness.only_incident()
    assert (cut.id, cut.duration_s) == (2, pytest.approx(harness.now - began, abs=3))
    assert (incident(harness, 1).state, incident(harness, 1).spans) == ("over", before)


def test_worse_state_after_a_resolution_is_not_dated_back() -> None:
    harness = IncidentHarness(NODES)
    harness.link_states[LINK] = "degraded"
    harness.run(20)
    harness.incidents.resolve(1, "known", "ann", harness.now, harness.published[-1].at + 20)
    harness.run(60)
    harness.link_states.clear()
    harness.dead.add(LINK)
    harness.run(20)
    [occurrence] = harness.only_incident().occurrences
    assert [(each.label, round(each.lasted_s, -1)) for each in occurrence.phases] == [
        ("losing packets", 80),
        ("down", 20),
    ]


def test_brief_outage_of_a_lossy_link_keeps_the_acknowledgement() -> None:
    harness = IncidentHarness(NODES)
    harness.link_states[LINK] = "degraded"
    harness.run(20)
    harness.incidents.acknowledge(1, "ann", harness.now, harness.published[-1].at + 20)
    harness.dead.add(LINK)
    harness.run(10)
    assert (harness.only_incident().spans[-1].state, harness.only_incident().acknowledged_by) == ("down", "ann")


def test_restart_adds_only_an_unseen_span() -> None:
    harness = IncidentHarness(NODES)
    harness.dead.add(LINK)
    harness.run(20)
    start = harness.only_incident().at
    harness.restart()
    harness.incidents.add_downtime(300)
    harness.run(20)
    first, gap, last = harness.only_incident().spans
    assert (first.state, gap.state, last.state) == ("down", UNSEEN, "down")
    assert (first.start, first.end, gap.end, last.end) == (start, gap.start, last.start, None)
    assert last.start - gap.start == pytest.approx(300, abs=10)


def test_incident_saved_without_spans_keeps_its_occurrence_when_it_returns() -> None:
    harness = IncidentHarness(NODES)
    play(harness, "down", 20, 45)
    closed, [saved] = incident(harness, 1), msgspec.json.decode(harness.incidents.dump_state(harness.now))
    del saved["kept"]["spans"]
    harness.incidents = harness.new_incident_tracker()
    assert harness.incidents.restore(msgspec.json.encode([saved]), harness.now) == ""
    harness.restart()
    harness.run(30)
    play(harness, "down", 20, 0)
    first, _ = harness.only_incident().occurrences
    assert (first.at, first.lasted_s) == pytest.approx((closed.at, closed.duration_s), abs=0.1, rel=0)
    assert first.title == closed.occurrences[0].title


@pytest.mark.parametrize(
    ("parts", "phases"),
    [
        ([("at-risk", 0, 75), ("lost", 75, 125), ("at-risk", 125, None)], "at risk 75, lost 50, at risk 75"),
        ([("unknown", 0, 1), ("at-risk", 1, 60), ("lost", 60, 62)], "at risk 59, lost 2"),
        ([("at-risk", 0, 10), ("at-risk", 30, 60)], "at risk 10, working 20, at risk 30"),
        ([("at-risk", 0, 60), (UNSEEN, 60, 62), ("at-risk", 62, 90)], ""),
        ([("at-risk", 0, 2), ("at-risk", 12, 13), (spans.RECOVERING, 13, 33)], ""),
    ],
)
def test_phases_leave_out_only_passing_states(parts: list[tuple[str, float, float | None]], phases: str) -> None:
    [occurrence] = spans.occurrences(recorded(*parts), "quorum", 200)
    assert ", ".join(f"{each.label} {each.lasted_s:.0f}" for each in occurrence.phases) == phases


def test_occurrence_is_named_after_its_lost_quorum() -> None:
    history = recorded(("at-risk", 0, 75), ("lost", 75, 80), ("at-risk", 80, 300), ("at-risk", 900, 960))
    assert [(each.title, each.lasted_s) for each in spans.occurrences(history, "quorum", 999)] == [
        ("lost", 300),
        ("at-risk", 60),
    ]


def test_only_the_latest_spans_are_kept() -> None:
    history: spans.Spans = ()
    for second in range(3 * spans.MAX_SPANS):
        history = spans.entered(history, Span(subject="", state=str(second), start=second))
    assert [each.start for each in history] == list(range(2 * spans.MAX_SPANS, 3 * spans.MAX_SPANS))
