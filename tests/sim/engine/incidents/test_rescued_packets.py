"""Tests that an incident counts the packets that its links lost and that copies carried."""

from __future__ import annotations

from io import StringIO

from rich.console import Console

from sim.engine.copies_harness import CopiesHarness
from sim.engine.engine_harness import NODES
from vagus_controller.core.incidents.lifecycle import HOLD_S
from vagus_controller.ctl.incident_tables import print_incident
from vagus_controller.models.phrases import rescued_packets


def stored_counts(harness: CopiesHarness) -> list[int]:
    return [view.rescued for view in harness.outbox.incident_views.values() if view.state != "merged"]


def cut_with_rescues(harness: CopiesHarness, **rescued: int) -> None:
    """Cut the overlay of a--b. Two seconds later, its ends report the given totals."""
    harness.cut("overlay", "a--b")
    harness.run(2)
    for node, total in rescued.items():
        harness.set_peer(node, "b" if node == "a" else "a", rescued=total)
    harness.run(10)


def test_incident_and_its_first_notification_sum_both_ends() -> None:
    harness = CopiesHarness()
    harness.set_peer("a", "c", rescued=1000)
    cut_with_rescues(harness, a=40, b=6)
    assert stored_counts(harness) == [46]
    assert f"Failover: 1 pair moved to the backup. {rescued_packets(46).capitalize()}." in harness.notifications[0].text
    output = StringIO()
    print_incident(Console(file=output), harness.outbox.incident_views[1])
    assert "Copies carried 46 packets that would have been lost" in output.getvalue()


def test_incident_without_rescued_packets_does_not_mention_copies() -> None:
    harness = CopiesHarness()
    cut_with_rescues(harness)
    assert stored_counts(harness) == [0]
    assert "copies" not in harness.notifications[0].text


def test_packets_rescued_long_before_the_incident_do_not_count() -> None:
    harness = CopiesHarness()
    harness.set_peer("a", "b", rescued=100)
    harness.run(15)
    assert not harness.engine.fleet.rescues
    cut_with_rescues(harness, a=107)
    assert stored_counts(harness) == [7]


def test_packets_rescued_just_before_the_link_counts_as_dead_do_count() -> None:
    harness = CopiesHarness()
    harness.set_peer("a", "b", rescued=9)
    harness.run(3)
    cut_with_rescues(harness)
    assert stored_counts(harness) == [9]


def test_old_problem_of_the_standby_path_does_not_explain_rescued_packets() -> None:
    harness = CopiesHarness()
    harness.cut("backup", "a--b")
    harness.run(45)
    harness.set_peer("a", "b", rescued=3)
    harness.run(20)
    assert stored_counts(harness) == [0]


def test_growing_count_sends_no_notification_and_is_rarely_saved() -> None:
    harness = CopiesHarness()
    cut_with_rescues(harness, a=1)
    sent, published = len(harness.notifications), set()
    for total in range(2, 32):
        harness.set_peer("a", "b", rescued=total)
        harness.run(1)
        published.update(stored_counts(harness))
    assert len(published) <= 4
    harness.run(20)
    assert (stored_counts(harness), len(harness.notifications)) == ([31], sent)


def test_count_survives_a_controller_restart_and_a_reopening() -> None:
    harness = CopiesHarness()
    cut_with_rescues(harness, a=40)
    harness.restart()
    harness.run(15)
    harness.restore_links()
    harness.run(HOLD_S + 15)
    view = harness.outbox.incident_views[1]
    assert (view.state, view.rescued) == ("over", 40)
    assert rescued_packets(40).capitalize() in harness.notifications[-1].text
    cut_with_rescues(harness, a=45)
    harness.run(20)
    assert stored_counts(harness) == [45]


def test_count_is_kept_when_the_outage_spreads() -> None:
    harness = CopiesHarness()
    cut_with_rescues(harness, a=40)
    harness.cut("overlay")
    harness.run(2)
    harness.set_peer("c", "a", rescued=5)
    harness.set_peer("c", "b", rescued=2)
    harness.run(30)
    assert sum(stored_counts(harness)) == 47


def test_count_of_a_node_that_reports_rarely_leaves_the_closed_incident_alone() -> None:
    harness = CopiesHarness()
    for node in NODES:
        harness.extra[node]["interval_s"] = 20.0
    # A controller that has just connected waits for several report intervals before it decides anything.
    harness.run(100)
    cut_with_rescues(harness)
    harness.restore_links()
    harness.run(HOLD_S + 15)
    assert harness.outbox.incident_views[1].state == "over"
    sent = len(harness.notifications)
    harness.set_peer("b", "a", rescued=12)
    harness.run(5)
    assert (stored_counts(harness), len(harness.notifications)) == ([0], sent)
