"""Tests drills, which rehearse and measure a failover and failback, in virtual time."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest

import wording
from unit.brain_world import NODES, Floor
from vagus_controller.clock.drill_schedule import Schedule
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.moves.transaction import HOLD_S, LONGEST_DRILL_S
from vagus_controller.models.records import DrillAsk, DrillView, Refused
from vagus_controller.views.snapshot import Snapshot
from vagus_protocol.messages import Observed

AB: Pair = ("a", "b")
SUNDAY = datetime(2026, 11, 22, 3, 59, 30, tzinfo=UTC).timestamp()


class Ground(Floor):
    """A `Floor` whose agents report a traffic gap of `gap_s` seconds with every drill verification."""

    def __init__(self, **failover: Any) -> None:
        self.gap_s: float | None = 0.04
        super().__init__(**failover)

    def say(self, node: str, leaf: Any, message: Any) -> None:
        if isinstance(message, Observed):
            told = {
                peer: msgspec.structs.replace(word, gap_s=self.gap_s) if self.word(node, peer).drill else word
                for peer, word in message.verifications.items()
            }
            message = msgspec.structs.replace(message, verifications=told)
        super().say(node, leaf, message)

    def drill(self, scope: Any = "pair", target: str = "a--b") -> DrillView:
        return self.commands.drill(DrillAsk(scope=scope, target=target, reason="to know"), self.now, who="ops")

    def path(self, pair: Pair = AB) -> str:
        return self.word(*pair).path

    def last(self, pair: str = "a--b") -> Any:
        return next(one for one in Snapshot(self.brain, self.now).whole().pairs if one.name == pair).drill

    def newest(self) -> DrillView:
        return self.brain.drills.views(self.now)[0]

    def until_on_the_way_back(self) -> None:
        for _ in range(20):
            if self.path() == "overlay":
                break
            self.run(0.5, answering=False)
        assert self.path() == "overlay"

    def until_over(self, most_s: float = 60.0) -> DrillView:
        end = self.now + most_s
        while self.newest().state == "under way":
            assert self.now < end, self.newest()
            self.run(0.5)
        return self.newest()


@pytest.fixture
def floor() -> Ground:
    ground = Ground()
    ground.answer()
    ground.run(1)
    return ground


def test_drill_moves_to_backup_and_back_and_records_the_gaps(floor: Ground) -> None:
    floor.drill()
    for end, peer in (AB, AB[::-1]):
        word = floor.word(end, peer)
        assert (word.path, word.trial, word.drill) == ("backup", True, True)
    floor.answer()
    floor.run(HOLD_S - 1)
    assert floor.path() == "backup"
    floor.until_on_the_way_back()
    word = floor.word("a", "b")
    assert (word.path, word.trial, word.drill) == ("overlay", True, True), "the way back is verified too"
    floor.answer()
    found = floor.until_over()
    [pair] = found.pairs
    assert (found.state, pair.state, pair.gap_s, pair.gap_back_s) == ("done", "ok", 0.04, 0.04), found
    floor.run(0.5)
    word = floor.word("a", "b")
    assert (word.path, word.trial, word.drill, word.origin) == ("overlay", False, False, "default")
    assert (floor.last().ok, floor.last().gap_s) == (True, 0.04)
    lines = [entry for entry in floor.outbox.ledger.values() if entry.action == "drill"]
    assert [(line.who, line.subject) for line in lines] == [("ops", "a--b")]
    assert lines[0].outcome.startswith(f"ok: backup: {wording.MOVE_DONE}")
    assert "a gap of 40 ms" in lines[0].outcome
    assert floor.last("a--c") is None
    floor.run(60)
    assert floor.path() == "overlay"


def test_drill_never_confirms_the_backup_path(floor: Ground) -> None:
    floor.drill()
    confirmed = set()
    for _ in range(40):
        floor.answer()
        floor.run(0.5)
        word = floor.word("a", "b")
        if not word.trial:
            confirmed.add(word.path)
    assert confirmed == {"overlay"}


def test_drill_succeeds_when_agents_cannot_measure_the_gap(floor: Ground) -> None:
    floor.gap_s = None
    floor.drill()
    for _ in range(40):
        floor.answer()
        floor.run(0.5)
    [pair] = floor.newest().pairs
    assert (pair.state, pair.gap_s) == ("ok", None)
    assert "the gap was not measured" in floor.last().words


def test_fleet_drill_moves_one_pair_at_a_time(floor: Ground) -> None:
    floor.drill("fleet", "")
    seen = set()
    for _ in range(160):
        floor.answer()
        floor.run(0.5)
        out = [pair for pair in (("a", "b"), ("a", "c"), ("b", "c")) if floor.path(pair) == "backup"]
        assert len(out) <= 1, "one at a time"
        seen.update(out)
    assert seen == {("a", "b"), ("a", "c"), ("b", "c")}
    assert [pair.state for pair in floor.newest().pairs] == ["ok"] * 3
    whole = next(entry for entry in floor.outbox.ledger.values() if entry.subject == "fleet")
    assert whole.outcome == "done: 3 of 3 pairs drilled"


def test_failed_verification_rolls_back_and_stops_the_fleet_drill(floor: Ground) -> None:
    floor.manner["b"] = "failed"
    floor.drill("fleet", "")
    floor.answer()
    found = floor.until_over()
    assert [pair.state for pair in found.pairs] == ["aborted", "not begun", "not begun"]
    assert floor.path() == "overlay"
    assert not floor.word("a", "b").trial
    assert not floor.last().ok
    assert list(floor.brain.drills.unfit()) == [("a", "b")], "it would fail to fail over"
    floor.manner["b"] = "verified"
    floor.run(30)
    floor.drill()
    floor.answer()
    assert [pair.state for pair in floor.until_over().pairs] == ["ok"]
    assert floor.brain.drills.unfit() == {}


def test_drill_rolls_back_immediately_when_the_backup_dies(floor: Ground) -> None:
    floor.drill()
    floor.answer()
    floor.run(2)
    floor.dead.add(("a--b", "backup"))
    floor.event("a", "b")
    assert floor.path() == "overlay", "in the same call"
    assert not floor.word("a", "b").trial
    [pair] = floor.newest().pairs
    assert pair.state == "aborted"
    assert "backup is down at a" in pair.reason
    assert floor.brain.drills.unfit() == {}, "the link itself tells"


def test_pair_stays_on_backup_if_overlay_dies_during_a_drill(floor: Ground) -> None:
    floor.drill()
    floor.answer()
    floor.run(2)
    floor.dead.add(("a--b", "overlay"))
    floor.event("a", "b")
    floor.event("b", "a")
    floor.run(1)
    word = floor.word("a", "b")
    assert (word.path, word.trial) == ("backup", False)
    [pair] = floor.newest().pairs
    assert pair.state == "aborted"
    assert "it stays on backup" in pair.reason
    floor.run(20)
    assert floor.path() == "backup"


def test_overlay_dying_during_drill_failback_triggers_immediate_failover(floor: Ground) -> None:
    floor.drill()
    floor.answer()
    floor.until_on_the_way_back()
    floor.dead.add(("a--b", "overlay"))
    floor.event("a", "b")
    floor.event("b", "a")
    assert floor.path() == "backup"
    assert floor.newest().pairs[0].state == "aborted"


@pytest.mark.parametrize("what", ["pause", "switchover", "plan"])
def test_operator_command_stops_a_running_drill(floor: Ground, what: str) -> None:
    floor.drill()
    floor.answer()
    floor.run(1)
    if what == "pause":
        floor.commands.pause("node", "c", floor.now, who="eva", reason="work", for_s=60)
        assert (floor.path(), floor.word("a", "b").trial) == ("overlay", False)
    elif what == "switchover":
        floor.commands.switchover("a--b", "backup", floor.now, who="eva", reason="because")
        assert (floor.path(), floor.word("a", "b").drill) == ("backup", False)
    else:
        floor.commands.switchover("a--c", "backup", floor.now, who="eva", reason="because")
        assert (floor.path(), floor.word("a", "b").trial) == ("overlay", False)
    assert floor.newest().state == "stopped"
    assert "eva" in floor.newest().outcome


def test_drill_with_slow_agents_ends_within_its_maximum_duration(floor: Ground) -> None:
    floor.drill()
    began = floor.now
    floor.run(4.4)
    floor.answer()
    while floor.path() == "backup":
        floor.run(0.5)
    assert floor.now - began <= LONGEST_DRILL_S + 0.6


def test_refused_drill_explains_why_and_what_to_do(floor: Ground) -> None:
    pause = floor.commands.pause("node", "c", floor.now, who="eva", reason="new disk", for_s=60)
    with pytest.raises(Refused, match=f"node c is paused by eva.*vagusctl resume {pause.id}"):
        floor.drill()
    floor.commands.resume(pause.id, floor.now, who="eva")
    floor.commands.switchover("a--c", "backup", floor.now, who="eva", reason="because")
    with pytest.raises(Refused, match="is running"):
        floor.drill()
    floor.answer()
    floor.run(1)
    with pytest.raises(Refused, match=rf"{wording.ALREADY_ON_BACKUP}: a--c.*vagusctl status"):
        floor.drill()
    floor.commands.failback("a--c", floor.now, who="eva", reason="because")
    floor.answer()
    floor.run(1)
    floor.dead.add(("a--b", "backup"))
    floor.run(3)
    with pytest.raises(Refused, match="only a proven standby can be drilled"):
        floor.drill()
    with pytest.raises(KeyError):
        floor.drill("pair", "a--nobody")
    floor.drill("pair", "b--c")
    with pytest.raises(Refused, match=r"drill 1 is running.*vagusctl drills"):
        floor.drill("pair", "a--c")


def test_fleet_drill_skips_pairs_with_an_unproven_backup(floor: Ground) -> None:
    floor.dead.add(("a--b", "backup"))
    floor.run(3)
    floor.drill("fleet", "")
    for _ in range(100):
        floor.answer()
        floor.run(0.5)
    assert [pair.state for pair in floor.newest().pairs] == ["skipped", "ok", "ok"]


def test_restarted_controller_rolls_back_an_interrupted_drill(floor: Ground) -> None:
    floor.drill()
    floor.answer()
    floor.run(2)
    saved = floor.brain.saved(floor.now)
    floor.start(saved, session="s2")
    floor.run(6)
    word = floor.word("a", "b")
    assert (word.path, word.trial) == ("overlay", False)


def test_controller_without_saved_state_rolls_back_an_inherited_drill(floor: Ground) -> None:
    floor.drill()
    floor.answer()
    floor.run(2)
    floor.start(session="s2")
    floor.run(6)
    word = floor.word("a", "b")
    assert (word.path, word.trial) == ("overlay", False)


def test_controller_rolls_back_a_running_drill_before_shutting_down(floor: Ground) -> None:
    floor.drill()
    floor.answer()
    floor.run(2)
    floor.brain.goodbye(floor.now)
    word = floor.word("a", "b")
    assert (word.path, word.trial) == ("overlay", False)


def test_last_drill_result_survives_a_controller_restart(floor: Ground) -> None:
    floor.drill()
    for _ in range(40):
        floor.answer()
        floor.run(0.5)
    before = floor.last()
    floor.start(floor.brain.saved(floor.now), session="s2")
    floor.run(6)
    assert floor.last() == before


def test_drill_schedule_fires_once_per_occurrence_in_utc() -> None:
    schedule = Schedule("0 4 * * 0")
    assert not schedule.due(SUNDAY)
    assert not schedule.due(SUNDAY + 29)
    assert schedule.due(SUNDAY + 30)
    assert not schedule.due(SUNDAY + 31)
    assert schedule.due(SUNDAY + 30 + 7 * 86400)


def test_clock_jump_does_not_start_a_scheduled_drill() -> None:
    schedule = Schedule("0 4 * * 0")
    assert not schedule.due(SUNDAY)
    assert not schedule.due(SUNDAY + 30 * 86400), "it is not made up for"
    assert not schedule.due(SUNDAY - 30 * 86400)
    assert schedule.due(SUNDAY - 28 * 86400 + 30)


def test_drill_stops_immediately_when_both_paths_die(floor: Ground) -> None:
    """Two dead paths mean that a node has died, so there is nothing to wait for."""
    floor.drill()
    floor.answer()
    floor.run(1)
    floor.kill("overlay", "a--b")
    floor.kill("backup", "a--b")
    floor.event("a", "b")
    assert (floor.newest().state, floor.path()) == ("stopped", "overlay")


def test_drill_is_refused_while_any_node_is_down(floor: Ground) -> None:
    floor.kill("overlay", "a--c", "b--c")
    floor.kill("backup", "a--c", "b--c")
    for _ in range(60):
        floor.now += TICK_S
        floor.report("a", "b")
        floor.brain.tick(floor.now)
        floor.answer("a", "b")
    for scope, target in (("pair", "a--b"), ("fleet", "")):
        with pytest.raises(Refused, match=r"c: node down \(.*fix that first"):
            floor.drill(scope, target)
    floor.mend()
    floor.run(30)
    assert floor.drill().state == "under way"


@pytest.mark.parametrize("wrong", ["", "every sunday", "61 * * * *", "* * * *", "* * * * * *", "0 4 30 2 *"])
def test_drill_schedule_rejects_invalid_cron_expressions(wrong: str) -> None:
    with pytest.raises(ValueError, match=r"Bad|5 fields"):
        Schedule(wrong)


def test_unset_clock_does_not_start_a_scheduled_drill() -> None:
    schedule = Schedule("* * * * *")
    assert not any(schedule.due(float(second)) for second in range(300))


def test_scheduled_drill_covers_the_whole_fleet(floor: Ground) -> None:
    floor.commands.scheduled_drill(floor.now)
    assert (floor.newest().who, floor.newest().what) == ("schedule", "fleet")
    assert len(floor.newest().pairs) == len(NODES)
    assert floor.path() == "backup"


def test_scheduled_drill_during_pause_is_skipped_with_a_ledger_entry(floor: Ground) -> None:
    floor.commands.pause("fleet", "", floor.now, who="eva", reason="party", for_s=600)
    floor.commands.scheduled_drill(floor.now)
    assert floor.brain.drills.views(floor.now) == ()
    [line] = [entry for entry in floor.outbox.ledger.values() if entry.who == "schedule"]
    assert "scheduled drill skipped: cannot start a drill: the fleet is paused by eva" in line.reason
