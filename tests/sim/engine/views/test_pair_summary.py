"""Tests that a pair's summary follows the pair's present state through faults, moves and recoveries."""

from __future__ import annotations

from msgspec.structs import replace

from sim.engine.engine_harness import HOLD_S, ControllerHarness
from support import wording
from vagus_controller.models.records import DrillRequest
from vagus_controller.models.views import SummaryView


def summary(harness: ControllerHarness) -> SummaryView:
    result = harness.pair("a--b").summary
    assert result is not None
    return result


def test_summary_follows_a_failover_and_forgets_the_fault_after_recovery() -> None:
    harness = ControllerHarness()
    healthy = SummaryView(state="ok", text="Traffic between a and b is on the overlay, and the backup is ready.")
    assert summary(harness) == healthy
    harness.cut("overlay", "a--b")
    harness.run(1, answering=False)
    assert summary(harness).text == "Traffic between a and b is moving to the backup."
    harness.run(2)
    assert summary(harness) == SummaryView(
        state="failed-over",
        text="Traffic between a and b is on the backup, because the overlay is down.",
        advice="This is not urgent. On a, run `sudo vagus-agent doctor`.",
        next=f"Traffic moves back once the overlay {wording.GOOD_FOR} {HOLD_S:.1f} s.",
        brief="the overlay is down",
    )
    harness.restore_links()
    harness.run(2)
    assert (
        summary(harness).text == f"Traffic between a and b is on the backup, and the overlay has {wording.RECOVERED}."
    )
    assert summary(harness).next.startswith("Traffic moves back in ")
    harness.run(HOLD_S)
    assert summary(harness) == healthy


def test_summary_asks_for_action_when_the_backup_or_every_path_is_down() -> None:
    harness = ControllerHarness()
    harness.cut("backup", "a--b")
    harness.run(2)
    assert (summary(harness).state, summary(harness).brief) == ("unprotected", "the backup is down")
    assert "vagus-agent doctor" in summary(harness).advice
    harness.cut("overlay", "a--b")
    harness.run(2)
    assert summary(harness).state == "cut-off"
    assert summary(harness).text == (
        "Traffic between a and b is interrupted, because the overlay is down. "
        "It cannot move, because the backup is down."
    )


def test_summary_sends_the_operator_to_the_node_with_the_most_links_down() -> None:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b", "b--c")
    harness.run(2)
    assert summary(harness).advice == "This is not urgent. On b, run `sudo vagus-agent doctor`."


def test_summary_says_that_a_node_without_power_is_unreachable() -> None:
    harness = ControllerHarness()
    for path in ("overlay", "backup"):
        harness.cut(path, "a--b", "b--c")
    for _ in range(30):
        harness.now += 1
        harness.report("a", "c")
        harness.engine.tick(harness.now)
    assert summary(harness).text == "Traffic between a and b is interrupted. b is unreachable."


def test_pair_is_not_called_cut_off_while_the_node_without_an_agent_answers_pings(monkeypatch) -> None:
    harness = ControllerHarness()
    for path in ("overlay", "backup"):
        harness.cut(path, "a--b", "b--c")
    links = harness.links

    def with_pings(node):
        return tuple(
            replace(link, pinged_s=4.0, current=link.path == "overlay") if link.peer == "b" else link
            for link in links(node)
        )

    monkeypatch.setattr(harness, "links", with_pings)
    for _ in range(30):
        harness.now += 1
        harness.report("a", "c")
        harness.engine.tick(harness.now)
    assert summary(harness).text.startswith("Traffic between a and b still flows. b ")
    assert not harness.pair("a--b").cut_off


def test_summary_names_the_pause_that_blocks_a_move() -> None:
    harness = ControllerHarness()
    harness.commands.pause("fleet", "", harness.now, who="ann", reason="new router", for_s=600)
    harness.cut("overlay", "a--b")
    harness.run(2)
    assert summary(harness).state == "blocked"
    assert "new router" in summary(harness).text
    assert summary(harness).advice.endswith("run `sudo vagusctl switchover a--b --to backup`.")
    assert summary(harness).next == "Traffic moves to the backup when the pause ends."


def test_summary_promises_no_failback_during_a_pause() -> None:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.run(2)
    harness.commands.pause("node", "a", harness.now, who="ann", reason="", for_s=600)
    assert summary(harness).next.startswith("Traffic does not move back")


def test_summary_gives_the_command_to_approve_a_move() -> None:
    harness = ControllerHarness(mode="recommend")
    harness.cut("overlay", "a--b")
    harness.run(2)
    assert summary(harness).state == "approval"
    assert "`sudo vagusctl approve a--b`" in summary(harness).advice


def test_summary_of_a_drill_and_of_an_operators_move() -> None:
    harness = ControllerHarness()
    harness.commands.drill(DrillRequest(scope="pair", target="a--b"), harness.now, who="ann")
    assert summary(harness).state == "drill"
    harness.run(20)
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="")
    harness.run(2)
    assert summary(harness).state == "held"
    assert "`sudo vagusctl failback a--b`" in summary(harness).advice


def test_summary_is_unknown_without_the_broker() -> None:
    harness = ControllerHarness()
    harness.engine.on_session(False, "connection lost", harness.now)
    harness.engine.tick(harness.now + 1)
    assert summary(harness).state == "unknown"
