"""Tests what the API, the metrics and vagusctl say about a pair's packet copies."""

from __future__ import annotations

from io import StringIO

import pytest
from msgspec.structs import replace
from rich.console import Console

from sim.engine.copies_harness import CopiesHarness
from vagus_controller.api.metrics import render_metrics
from vagus_controller.config import Window
from vagus_controller.ctl.pairs import print_pairs
from vagus_controller.ctl.tables import print_copies
from vagus_controller.views import copies_text
from vagus_controller.views.copies import STATES
from vagus_controller.views.delta import Deltas
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Copies, CopyState, PeerCopies

SUNDAY_3_AM = 1768100400.0
NOT_COPIED = "Packet copies are off"


def snapshot(harness: CopiesHarness, at: float = 0.0) -> EngineSnapshot:
    return EngineSnapshot(harness.engine, harness.now, at=at)


def test_every_state_that_an_agent_reports_is_ranked() -> None:
    assert set(CopyState) <= set(STATES)


def test_protected_pair_sums_the_rescued_packets_of_both_ends() -> None:
    harness = CopiesHarness()
    harness.set_peer("a", "b", sent=50, sent_bytes=5000, rescued=40)
    harness.set_peer("b", "a", rescued=6)
    harness.run(1)
    view = harness.copies()
    assert (view.state, view.text, view.rescued) == ("ready", copies_text.PROTECTED, 46)
    assert set(render_metrics(snapshot(harness).full_view(), 0, 0).decode().splitlines()) >= {
        'vagus_pairs_by_copies{state="ready"} 3.0',
        'vagus_copies_state{pair="a--b",state="ready"} 1.0',
        'vagus_copies_sent_packets_total{node="a",pair="a--b"} 50.0',
        'vagus_copies_sent_bytes_total{node="a",pair="a--b"} 5000.0',
        'vagus_copies_rescued_packets_total{node="a",pair="a--b"} 40.0',
        'vagus_copies_rescued_packets_total{node="b",pair="a--b"} 6.0',
    }


@pytest.mark.parametrize(
    ("copies", "state", "words"),
    [
        (Copies(support="off"), "off", "because copies.enabled or steering.enabled is false on b."),
        (Copies(support="unavailable", error="No such file"), "unavailable", "b refused the rules (No such file). Run"),
        (Copies(support="unavailable"), "unavailable", "the kernel of b refused the rules. Run"),
    ],
)
def test_end_without_support_is_named_instead_of_its_peer(copies: Copies | None, state: str, words: str) -> None:
    harness = CopiesHarness()
    harness.set_peer("a", "b", state="peer-unsupported")
    harness.set_copies("b", copies)
    harness.run(1)
    assert harness.copies().state == state
    assert words in harness.copies().text


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ("no-standby", "a has no other working path to b"),
        ("metered", "every other working path from a to b is metered"),
        ("peer-unsupported", "a has not heard from b that it accepts copies"),
    ],
)
def test_pair_can_be_protected_in_one_direction_only(state: str, reason: str) -> None:
    harness = CopiesHarness()
    harness.set_peer("a", "b", state=state)
    harness.run(1)
    view = harness.copies()
    assert view.state == state
    assert view.text == f"Packet copies are on only for b, because {reason}."
    harness.set_peer("b", "a", state=state)
    harness.run(1)
    assert harness.copies().text == f"{NOT_COPIED}, because {reason}."


@pytest.mark.parametrize(
    "copies", [Copies(support="offloaded"), Copies(peers=(PeerCopies(peer="a", state="resting"),)), Copies()]
)
def test_values_of_a_later_release_and_missing_peers_are_unknown(copies: Copies) -> None:
    harness = CopiesHarness()
    harness.set_copies("b", copies)
    harness.run(1)
    assert harness.copies().state == "unknown"
    assert harness.copies().text.startswith("The state of packet copies is unknown")


def test_agent_that_never_reported_copies_has_no_counters() -> None:
    harness = CopiesHarness()
    harness.extra["b"] = {"session": "b-s2"}
    harness.run(1)
    assert [end.rescued for end in harness.copies().ends] == [0, None]
    assert b'packets_total{node="b"' not in render_metrics(snapshot(harness).full_view(), 0, 0)


def test_last_report_of_an_absent_node_does_not_count_as_protection() -> None:
    harness = CopiesHarness()
    harness.mute.add("b")
    harness.stop("c")
    harness.run(15)
    assert (harness.copies("a--b").state, harness.copies("a--c").state) == ("silent", "stopped")


def test_controller_explains_why_it_does_not_allow_copies() -> None:
    harness = CopiesHarness(windows=(Window(at="sun 02:00-04:00", scope="node", target="b", reason="new disk"),))
    harness.set_peer("a", "b", state="not-allowed")
    harness.run(1)

    def sentence(at: float = 0.0) -> str:
        view = snapshot(harness, at).pair(("a", "b")).copies
        assert view is not None
        return view.text

    assert "has not allowed" in sentence()
    assert "a maintenance window is active" in sentence(SUNDAY_3_AM)
    harness.commands.pause("node", "b", harness.now, who="operator", reason="new disk", for_s=60)
    assert "which is paused" in sentence()
    harness.receive("a", "presence", build.presence("a", "b", "c", automatic=False))
    assert "a has automatic = false" in sentence()
    harness = CopiesHarness(mode="recommend")
    harness.set_peer("a", "b", state="not-allowed")
    harness.run(1)
    assert "failover.mode" in sentence()


def test_stream_sends_new_counts_with_the_pair_and_not_with_the_node() -> None:
    harness, deltas = CopiesHarness(), Deltas()
    deltas.poll(snapshot(harness), harness.now)
    harness.set_peer("a", "b", rescued=3)
    harness.run(3)
    change = deltas.poll(snapshot(harness), harness.now)
    assert change is not None
    assert [(pair.name, pair.copies.rescued) for pair in change.pairs] == [("a--b", 3)]
    assert {node.report.copies for node in change.nodes} == {Copies()}


def test_vagusctl_groups_pairs_by_the_reason_why_they_are_not_protected() -> None:
    harness = CopiesHarness()
    harness.set_copies("c", Copies(support="off"))
    harness.set_peer("a", "b", rescued=1)
    harness.run(1)
    pairs, output = snapshot(harness).full_view().pairs, StringIO()
    print_copies(Console(file=output, width=200), pairs)
    print_copies(Console(file=output, width=200), pairs[1:2])
    assert output.getvalue().splitlines() == [
        "Packet copies, which reduce loss during a failover, are on for 1 of 3 pairs.",
        f"- {NOT_COPIED}, because copies.enabled or steering.enabled is false on c. This affects a--c, b--c.",
        "Since the agents started, copies carried 1 packet that would have been lost.",
        f"{NOT_COPIED}, because copies.enabled or steering.enabled is false on c.",
    ]


def test_vagusctl_does_not_list_missing_copies_of_pairs_with_a_single_path() -> None:
    harness, output = CopiesHarness(), StringIO()
    harness.set_copies("c", None)
    harness.run(1)
    first, *others = snapshot(harness).full_view().pairs
    pairs = [first, *(replace(pair, paths=pair.paths[:1]) for pair in others)]
    print_pairs(Console(file=output, width=200), pairs, every=True)
    assert NOT_COPIED not in output.getvalue()
