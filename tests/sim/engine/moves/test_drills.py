"""Tests drills, which rehearse and measure a failover and failback, in virtual time."""

from __future__ import annotations

import io
import re
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
from rich.console import Console

from sim.engine.engine_harness import NODES, ControllerHarness
from support import wording
from vagus_controller.clock.drill_schedule import DrillSchedule
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.moves.transaction import HOLD_S, MAX_DRILL_S
from vagus_controller.ctl.moves import print_last_drills
from vagus_controller.models.records import DrillRequest, DrillView, Refused
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.messages import Observed

AB: Pair = ("a", "b")
SUNDAY = datetime(2026, 11, 22, 3, 59, 30, tzinfo=UTC).timestamp()


class DrillHarness(ControllerHarness):
    """A `ControllerHarness` whose agents report that each move of a drill interrupted traffic for `gap_s` seconds."""

    def __init__(self, **failover: Any) -> None:
        self.gap_s: float | None = 0.04
        super().__init__(**failover)

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        if isinstance(message, Observed):
            verifications = {
                peer: msgspec.structs.replace(verification, gap_s=self.gap_s)
                if self.assignment(node, peer).drill
                else verification
                for peer, verification in message.verifications.items()
            }
            message = msgspec.structs.replace(message, verifications=verifications)
        super().receive(node, leaf, message)

    def drill(self, scope: Any = "pair", target: str = "a--b") -> DrillView:
        return self.commands.drill(DrillRequest(scope=scope, target=target, reason="to know"), self.now, who="ops")

    def path(self, pair: Pair = AB) -> str:
        return self.assignment(*pair).path

    def last_result(self, pair: str = "a--b") -> Any:
        return next(view for view in EngineSnapshot(self.engine, self.now).full_view().pairs if view.name == pair).drill

    def latest_drill(self) -> DrillView:
        return self.engine.drills.views(self.now)[0]

    def run_until_failback(self) -> None:
        for _ in range(20):
            if self.path() == "overlay":
                break
            self.run(0.5, answering=False)
        assert self.path() == "overlay"

    def run_until_finished(self, max_s: float = 60.0) -> DrillView:
        end = self.now + max_s
        while self.latest_drill().state == "under way":
            assert self.now < end, self.latest_drill()
            self.run(0.5)
        return self.latest_drill()


@pytest.fixture
def harness() -> DrillHarness:
    drill_harness = DrillHarness()
    drill_harness.answer()
    drill_harness.run(1)
    return drill_harness


def test_drill_moves_to_backup_and_back_and_records_the_interruptions(harness: DrillHarness) -> None:
    harness.drill()
    for end, peer in (AB, AB[::-1]):
        assignment = harness.assignment(end, peer)
        assert (assignment.path, assignment.trial, assignment.drill) == ("backup", True, True)
    harness.answer()
    harness.run(HOLD_S - 1)
    assert harness.path() == "backup"
    harness.run_until_failback()
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial, assignment.drill) == ("overlay", True, True), (
        "the failback is also a trial"
    )
    harness.answer()
    drill = harness.run_until_finished()
    [pair] = drill.pairs
    assert (drill.state, pair.state, pair.gap_s, pair.gap_back_s) == ("done", "ok", 0.04, 0.04), drill
    harness.run(0.5)
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial, assignment.drill, assignment.origin) == (
        "overlay",
        False,
        False,
        "default",
    )
    assert (harness.last_result().ok, harness.last_result().gap_s) == (True, 0.04)
    lines = [entry for entry in harness.outbox.ledger.values() if entry.action == "drill"]
    assert [(line.who, line.subject) for line in lines] == [("ops", "a--b")]
    assert lines[0].outcome.startswith("ok: traffic moved to the backup")
    assert "an interruption of 40 ms" in lines[0].outcome
    assert harness.last_result("a--c") is None
    harness.run(60)
    assert harness.path() == "overlay"


def test_move_to_the_backup_during_a_drill_is_never_made_permanent(harness: DrillHarness) -> None:
    harness.drill()
    confirmed = set()
    for _ in range(40):
        harness.answer()
        harness.run(0.5)
        assignment = harness.assignment("a", "b")
        if not assignment.trial:
            confirmed.add(assignment.path)
    assert confirmed == {"overlay"}


def test_drill_succeeds_when_agents_cannot_measure_the_interruption(harness: DrillHarness) -> None:
    harness.gap_s = None
    harness.drill()
    for _ in range(40):
        harness.answer()
        harness.run(0.5)
    [pair] = harness.latest_drill().pairs
    assert (pair.state, pair.gap_s) == ("ok", None)
    assert "the gap was not measured" in harness.last_result().words


def test_fleet_drill_moves_one_pair_at_a_time(harness: DrillHarness) -> None:
    harness.drill("fleet", "")
    seen = set()
    for _ in range(160):
        harness.answer()
        harness.run(0.5)
        on_backup = [pair for pair in (("a", "b"), ("a", "c"), ("b", "c")) if harness.path(pair) == "backup"]
        assert len(on_backup) <= 1, "only one pair is drilled at a time"
        seen.update(on_backup)
    assert seen == {("a", "b"), ("a", "c"), ("b", "c")}
    assert [pair.state for pair in harness.latest_drill().pairs] == ["ok"] * 3
    fleet_entry = next(entry for entry in harness.outbox.ledger.values() if entry.subject == "fleet")
    assert fleet_entry.outcome == "done: 3 of 3 pairs drilled"


def test_failed_verification_rolls_back_and_stops_the_fleet_drill(harness: DrillHarness) -> None:
    harness.trial_response["b"] = "failed"
    harness.drill("fleet", "")
    harness.answer()
    drill = harness.run_until_finished()
    assert [pair.state for pair in drill.pairs] == ["aborted", "not begun", "not begun"]
    assert harness.path() == "overlay"
    assert not harness.assignment("a", "b").trial
    assert not harness.last_result().ok
    assert list(harness.engine.drills.unfit()) == [("a", "b")], "the pair cannot fail over"
    harness.trial_response["b"] = "verified"
    harness.run(30)
    harness.drill()
    harness.answer()
    assert [pair.state for pair in harness.run_until_finished().pairs] == ["ok"]
    assert harness.engine.drills.unfit() == {}


def test_drill_rolls_back_immediately_when_the_backup_dies(harness: DrillHarness) -> None:
    harness.drill()
    harness.answer()
    harness.run(2)
    harness.dead.add(("a--b", "backup"))
    harness.event("a", "b")
    assert harness.path() == "overlay", "the rollback needs no tick"
    assert not harness.assignment("a", "b").trial
    [pair] = harness.latest_drill().pairs
    assert pair.state == "aborted"
    assert "backup is down between a and b" in pair.reason
    assert harness.engine.drills.unfit() == {}, "the link verdict reports this fault"


def test_pair_stays_on_backup_if_overlay_dies_during_a_drill(harness: DrillHarness) -> None:
    harness.drill()
    harness.answer()
    harness.run(2)
    harness.dead.add(("a--b", "overlay"))
    harness.event("a", "b")
    harness.event("b", "a")
    harness.run(1)
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial) == ("backup", False)
    [pair] = harness.latest_drill().pairs
    assert pair.state == "aborted"
    assert pair.reason == f"the overlay {wording.WENT_DOWN}, so traffic stays on the backup"
    harness.run(20)
    assert harness.path() == "backup"


def test_pair_fails_over_at_once_if_the_overlay_dies_while_a_drill_moves_it_back(harness: DrillHarness) -> None:
    harness.drill()
    harness.answer()
    harness.run_until_failback()
    harness.dead.add(("a--b", "overlay"))
    harness.event("a", "b")
    harness.event("b", "a")
    assert harness.path() == "backup"
    assert harness.latest_drill().pairs[0].state == "aborted"


@pytest.mark.parametrize("command", ["pause", "switchover", "plan"])
def test_operator_command_stops_a_running_drill(harness: DrillHarness, command: str) -> None:
    harness.drill()
    harness.answer()
    harness.run(1)
    if command == "pause":
        harness.commands.pause("node", "c", harness.now, who="eva", reason="work", for_s=60)
        assert (harness.path(), harness.assignment("a", "b").trial) == ("overlay", False)
    elif command == "switchover":
        harness.commands.switchover("a--b", "backup", harness.now, who="eva", reason="because")
        assert (harness.path(), harness.assignment("a", "b").drill) == ("backup", False)
    else:
        harness.commands.switchover("a--c", "backup", harness.now, who="eva", reason="because")
        assert (harness.path(), harness.assignment("a", "b").trial) == ("overlay", False)
    assert harness.latest_drill().state == "stopped"
    assert "eva" in harness.latest_drill().outcome


def test_drill_with_slow_agents_ends_within_its_maximum_duration(harness: DrillHarness) -> None:
    harness.drill()
    started_at = harness.now
    harness.run(4.4)
    harness.answer()
    while harness.path() == "backup":
        harness.run(0.5)
    assert harness.now - started_at <= MAX_DRILL_S + 0.6


def test_refused_drill_explains_why_and_what_to_do(harness: DrillHarness) -> None:
    pause = harness.commands.pause("node", "c", harness.now, who="eva", reason="new disk", for_s=60)
    with pytest.raises(Refused, match=f"eva paused automatic moves for node c.*vagusctl resume {pause.id}"):
        harness.drill()
    harness.commands.resume(pause.id, harness.now, who="eva")
    harness.commands.switchover("a--c", "backup", harness.now, who="eva", reason="because")
    with pytest.raises(Refused, match="is running"):
        harness.drill()
    harness.answer()
    harness.run(1)
    with pytest.raises(Refused, match=rf"a ↔ c is {wording.ALREADY_ON_BACKUP}.*vagusctl links"):
        harness.drill()
    harness.commands.failback("a--c", harness.now, who="eva", reason="because")
    harness.answer()
    harness.run(1)
    harness.dead.add(("a--b", "backup"))
    harness.run(3)
    with pytest.raises(Refused, match="Only a proven backup can be drilled"):
        harness.drill()
    with pytest.raises(KeyError):
        harness.drill("pair", "a--nobody")
    harness.drill("pair", "b--c")
    with pytest.raises(Refused, match=r"drill 1 \(.*\) is running.*vagusctl drills"):
        harness.drill("pair", "a--c")


def test_fleet_drill_skips_pairs_whose_backup_is_not_known_to_work(harness: DrillHarness) -> None:
    harness.dead.add(("a--b", "backup"))
    harness.run(3)
    harness.drill("fleet", "")
    for _ in range(100):
        harness.answer()
        harness.run(0.5)
    assert [pair.state for pair in harness.latest_drill().pairs] == ["skipped", "ok", "ok"]


def test_restarted_controller_rolls_back_an_interrupted_drill(harness: DrillHarness) -> None:
    harness.drill()
    harness.answer()
    harness.run(2)
    saved = harness.engine.dump_state(harness.now)
    harness.start(saved, session="s2")
    harness.run(6)
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial) == ("overlay", False)


def test_controller_without_saved_state_rolls_back_an_inherited_drill(harness: DrillHarness) -> None:
    harness.drill()
    harness.answer()
    harness.run(2)
    harness.start(session="s2")
    harness.run(6)
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial) == ("overlay", False)


def test_controller_rolls_back_a_running_drill_before_shutting_down(harness: DrillHarness) -> None:
    harness.drill()
    harness.answer()
    harness.run(2)
    harness.engine.shut_down(harness.now)
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial) == ("overlay", False)


def test_last_drill_result_survives_a_controller_restart(harness: DrillHarness) -> None:
    harness.drill()
    for _ in range(40):
        harness.answer()
        harness.run(0.5)
    before = harness.last_result()
    harness.start(harness.engine.dump_state(harness.now), session="s2")
    harness.run(6)
    assert harness.last_result() == before


def test_scheduled_drill_is_due_once_at_each_scheduled_time() -> None:
    schedule = DrillSchedule("0 4 * * 0")
    assert not schedule.due(SUNDAY)
    assert not schedule.due(SUNDAY + 29)
    assert schedule.due(SUNDAY + 30)
    assert not schedule.due(SUNDAY + 31)
    assert schedule.due(SUNDAY + 30 + 7 * 86400)


def test_clock_jump_does_not_start_a_scheduled_drill() -> None:
    schedule = DrillSchedule("0 4 * * 0")
    assert not schedule.due(SUNDAY)
    assert not schedule.due(SUNDAY + 30 * 86400), "a missed drill is not run later"
    assert not schedule.due(SUNDAY - 30 * 86400)
    assert schedule.due(SUNDAY - 28 * 86400 + 30)


def test_drill_stops_immediately_when_both_paths_die(harness: DrillHarness) -> None:
    """If both paths are dead, one of the nodes has probably died. The drill does not wait for that node to answer."""
    harness.drill()
    harness.answer()
    harness.run(1)
    harness.cut("overlay", "a--b")
    harness.cut("backup", "a--b")
    harness.event("a", "b")
    assert (harness.latest_drill().state, harness.path()) == ("stopped", "overlay")


def test_drill_is_refused_while_any_node_is_down(harness: DrillHarness) -> None:
    harness.cut("overlay", "a--c", "b--c")
    harness.cut("backup", "a--c", "b--c")
    for _ in range(60):
        harness.now += TICK_S
        harness.report("a", "b")
        harness.engine.tick(harness.now)
        harness.answer("a", "b")
    for scope, target in (("pair", "a--b"), ("fleet", "")):
        with pytest.raises(Refused, match=r"c \(node down\)\. Fix that first"):
            harness.drill(scope, target)
    harness.restore_links()
    harness.run(30)
    assert harness.drill().state == "under way"


@pytest.mark.parametrize("expression", ["", "every sunday", "61 * * * *", "* * * *", "* * * * * *", "0 4 30 2 *"])
def test_drill_schedule_rejects_invalid_cron_expressions(expression: str) -> None:
    with pytest.raises(ValueError, match=r"Bad|5 fields"):
        DrillSchedule(expression)


def test_unset_clock_does_not_start_a_scheduled_drill() -> None:
    schedule = DrillSchedule("* * * * *")
    assert not any(schedule.due(float(second)) for second in range(300))


def test_scheduled_drill_covers_the_whole_fleet(harness: DrillHarness) -> None:
    harness.commands.scheduled_drill(harness.now)
    assert (harness.latest_drill().who, harness.latest_drill().what) == ("schedule", "fleet")
    assert len(harness.latest_drill().pairs) == len(NODES)
    assert harness.path() == "backup"


def test_scheduled_drill_is_skipped_during_a_pause_and_the_skip_is_recorded(harness: DrillHarness) -> None:
    harness.commands.pause("fleet", "", harness.now, who="eva", reason="party", for_s=600)
    harness.commands.scheduled_drill(harness.now)
    assert harness.engine.drills.views(harness.now) == ()
    [line] = [entry for entry in harness.outbox.ledger.values() if entry.who == "schedule"]
    assert (
        "scheduled drill skipped: cannot start a drill, because eva paused automatic moves for the fleet" in line.reason
    )


def finish_drill(harness: DrillHarness) -> None:
    harness.drill()
    for _ in range(40):
        harness.answer()
        harness.run(0.5)


def test_list_of_drills_survives_restarts_and_keeps_counting(harness: DrillHarness) -> None:
    finish_drill(harness)
    first = harness.latest_drill()
    for session in ("s2", "s3"):
        harness.start(harness.engine.dump_state(harness.now), session=session)
        harness.run(30)
    finish_drill(harness)
    second, restored = harness.engine.drills.views(harness.now)
    assert (first.state, second.id) == ("done", first.id + 1)
    assert restored == msgspec.structs.replace(first, age_s=restored.age_s)
    assert restored.age_s >= first.age_s + 80


def test_state_without_a_list_of_drills_still_shows_the_last_results(harness: DrillHarness) -> None:
    finish_drill(harness)
    saved = msgspec.json.decode(harness.engine.dump_state(harness.now))
    del saved["finished_drills"]
    harness.start(msgspec.json.encode(saved), session="s2")
    harness.run(6)
    console = Console(width=100, record=True, file=io.StringIO())
    print_last_drills(console, EngineSnapshot(harness.engine, harness.now).full_view())
    assert re.search(r"a--b .* passed +40 ms", console.export_text())
