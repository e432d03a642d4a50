"""Tests the controller's core with messages, ticks and commands from three scripted nodes, in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import HOLD_S, KEY, NODES, ControllerHarness, MemoryOutbox
from support import wording
from vagus_controller.core.engine import TICK_S, Engine, next_tick
from vagus_controller.core.leader.leadership import TAKEOVER_S
from vagus_controller.core.moves import plans_text
from vagus_controller.core.moves.transaction import TRIAL_TIMEOUT_S
from vagus_controller.models.records import Refused, Severity
from vagus_controller.views.snapshot import EngineSnapshot, summary
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import (
    Assignment,
    ControllerPresence,
    EtcdMember,
    Event,
    EventKind,
    Observed,
    ObservedState,
    PathOffer,
    Relay,
)


def test_failover_starts_immediately_and_is_confirmed_by_both_ends() -> None:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.event("a", "b")
    before = harness.outbox.published.copy()
    harness.event("b", "a")
    published = harness.outbox.published[len(before) :]
    assert published == [topics.node("test", node, "desired") for node in ("a", "b")]
    for node, peer in (("a", "b"), ("b", "a")):
        assert (harness.assignment(node, peer).path, harness.assignment(node, peer).trial) == ("backup", True)
        assert harness.assignment(node, peer).origin == "auto"
    assert not harness.assignment("a", "c").trial
    assert harness.pair("a--b").status == "moving"
    harness.now += 0.1
    harness.answer("a")
    assert harness.assignment("a", "b").trial
    harness.answer("b")
    harness.run(TICK_S)
    assert (harness.assignment("a", "b").path, harness.assignment("a", "b").trial) == ("backup", False)
    assert harness.pair("a--b").status == "settled"
    (entry,) = harness.entries("failover")
    assert entry.outcome == f"{wording.MOVE_DONE}: traffic switched within 100 ms"
    assert entry.reason == f"the overlay {wording.WENT_DOWN}"


def test_failback_moves_one_pair_before_the_others() -> None:
    harness = ControllerHarness()
    harness.cut()
    harness.report()
    harness.run(2)
    assert {harness.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"backup"}
    harness.restore_links()
    for _ in range(40):
        harness.run(TICK_S, answering=False)
        trials = [name for name in ("a--b", "a--c", "b--c") if harness.assignment(name[0], name[-1]).trial]
        if trials:
            break
    assert len(trials) == 1, "the canary moves alone"
    harness.answer()
    assert [harness.assignment(*name.split("--")).trial for name in ("a--b", "a--c", "b--c") if name not in trials] == [
        True
    ] * 2
    harness.answer()
    harness.run(TICK_S)
    assert {harness.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"overlay"}
    assert len(harness.entries("failback")) == 3


def test_other_pairs_stay_on_the_backup_if_the_first_failback_fails() -> None:
    harness = ControllerHarness()
    harness.cut()
    harness.report()
    harness.run(2)
    harness.restore_links()
    harness.trial_response = dict.fromkeys(NODES, "failed")
    harness.run(HOLD_S + 5)
    (entry,) = harness.entries("failback")
    assert harness.steps(entry.subject)[-1] == ("overlay", "rolled back")
    assert "no packet came back" in entry.outcome
    for name in ("a--b", "a--c", "b--c"):
        assert harness.pair(name).assigned == "backup"
    for node, peer in (("a", "b"), ("b", "c")):
        assert (harness.assignment(node, peer).path, harness.assignment(node, peer).trial) == ("backup", False)
    harness.run(10)
    assert len(harness.entries("failback")) == 2, "a second canary starts after the cool-down"
    harness.trial_response = dict.fromkeys(NODES, "verified")
    harness.run(30)
    assert {harness.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"overlay"}


def test_node_that_fails_every_trial_does_not_keep_other_pairs_on_the_backup() -> None:
    harness = ControllerHarness()
    harness.cut()
    harness.report()
    harness.run(2)
    harness.restore_links()
    harness.trial_response["a"] = "failed"
    harness.run(HOLD_S + 45)
    assert [harness.pair(name).assigned for name in ("a--b", "a--c", "b--c")] == ["backup", "backup", "overlay"]


def test_move_is_rolled_back_immediately_when_the_new_path_dies() -> None:
    harness = ControllerHarness()
    harness.run(2)
    harness.commands.switchover("a--b", "backup", harness.now, who="eva", reason="work")
    assert (harness.assignment("a", "b").path, harness.assignment("a", "b").trial) == ("backup", True)
    harness.dead.add(("a--b", "backup"))
    harness.event("a", "b")
    assert harness.assignment("a", "b").path == "backup", "a report from one end is not enough"
    harness.event("b", "a")
    assert (harness.assignment("a", "b").path, harness.assignment("a", "b").trial) == ("overlay", False)
    assert harness.assignment("b", "a").path == "overlay"


def test_move_to_dead_path_is_not_rolled_back_if_old_path_is_dead_too() -> None:
    harness = ControllerHarness()
    harness.run(2)
    harness.dead.add(("a--b", "overlay"))
    harness.event("a", "b")
    harness.event("b", "a")
    assert (harness.assignment("a", "b").path, harness.assignment("a", "b").trial) == ("backup", True)
    harness.dead.add(("a--b", "backup"))
    harness.event("a", "b")
    harness.event("b", "a")
    assert harness.assignment("a", "b").path == "backup"


def test_failed_move_is_rolled_back_and_cannot_be_retried_immediately() -> None:
    harness = ControllerHarness()
    harness.trial_response["b"] = "failed"
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    assert harness.assignment("b", "a").trial
    harness.answer()
    assert (harness.assignment("a", "b").path, harness.assignment("a", "b").trial) == ("overlay", False)
    assert harness.pair("a--b").assigned == "overlay"
    (entry,) = harness.entries("switchover")
    assert harness.steps("a--b") == [("backup", "rolled back")]
    assert "b could not verify the backup: no packet came back" in entry.outcome
    with pytest.raises(Refused, match=wording.TRIAL_FAILED):
        harness.commands.switchover("a--b", "backup", harness.now + 1, who="ann", reason="work")


def test_confirmation_of_a_move_is_published_before_the_next_move_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the controller dies during the second move, agents must roll back to the path that was confirmed last."""
    harness = ControllerHarness()
    published = []
    publish = harness.outbox.publish

    def record_publish(topic: str, payload: bytes) -> None:
        publish(topic, payload)
        if topic == topics.node("test", "a", "desired"):
            published.append((harness.assignment("a", "b").path, harness.assignment("a", "b").trial))

    monkeypatch.setattr(harness.outbox, "publish", record_publish)
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    harness.answer()
    harness.commands.failback("a--b", harness.now, who="ann", reason="done")
    assert published == [("backup", True), ("backup", False), ("overlay", True)]


def test_node_that_connects_while_leader_is_offline_gets_its_assignments() -> None:
    """The restarted leader does not know node c, and c announces itself while the leader is disconnected."""
    harness = ControllerHarness()
    presence = encode(build.presence("c", "a", "b"))
    harness.outbox.retained.clear()
    harness.engine = Engine(harness.config, KEY, "s2", harness.outbox, harness.now)
    harness.engine.on_session(True, "", harness.now)
    for node in ("a", "b"):
        harness.receive(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))
    harness.engine.on_settled(harness.now)
    harness.engine.tick(harness.now)
    assert harness.engine.leadership.leads
    assert topics.node("test", "c", "desired") not in harness.outbox.retained
    harness.engine.on_session(False, "cut off", harness.now)
    harness.engine.on_session(True, "", harness.now)
    harness.engine.on_message(topics.node("test", "c", "presence"), presence, harness.now)
    harness.engine.on_settled(harness.now)
    assert harness.desired("c").epoch == harness.engine.leadership.epoch


def test_stalled_controller_waits_for_fresh_reports_before_deciding() -> None:
    """Messages that queued up during the stall may be outdated."""
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.now += 17.0
    harness.event("a", "b")
    harness.event("b", "a")
    harness.engine.tick(harness.now)
    assert harness.assignment("a", "b").path == "overlay"
    assert any("stalled for 17 s" in line for line in harness.outbox.events)
    assert EngineSnapshot(harness.engine, harness.now).full_view().observer.state == "settling"
    assert "after stalling" in EngineSnapshot(harness.engine, harness.now).full_view().observer.reason
    harness.run(3)
    assert harness.assignment("a", "b").path == "backup", "fresh reports confirm the outage"


def test_controller_may_fail_over_as_soon_as_its_wait_after_reconnecting_is_over() -> None:
    harness = ControllerHarness()
    harness.engine.on_session(False, "cut off", harness.now)
    harness.connect()
    harness.cut("overlay", "a--b")
    harness.now += 1.9
    harness.engine.tick(harness.now)
    assert EngineSnapshot(harness.engine, harness.now).full_view().observer.state == "settling"
    harness.now += 0.2
    harness.event("a", "b")
    harness.event("b", "a")
    assert harness.assignment("a", "b").path == "backup"


def test_demoted_controller_stops_listing_pairs_as_stuck_or_waiting_to_move() -> None:
    """A standby does not evaluate pairs.

    If it still listed a pair as waiting to move, the incident about that pair would never end.
    """
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.cut("backup", "a--b")
    harness.report()
    harness.run(3)
    assert harness.engine.failover.stuck() == [("a", "b")]
    rival = ControllerPresence(v=1, controller="zz", session="zz", online=True, leader=True, epoch=99)
    harness.engine.on_message(topics.controller("test", "zz"), encode(rival), harness.now)
    harness.run(1)
    assert not harness.engine.leadership.leads
    assert harness.engine.failover.stuck() == []
    assert harness.engine.failover.waiting(("a", "b")) is None


def test_stalled_controller_reads_queued_answers_before_timing_out_a_move() -> None:
    harness = ControllerHarness()
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    harness.now += 7.0
    harness.engine.tick(harness.now)
    assert harness.assignment("a", "b").path == "backup", "the agents' answers are still queued"
    harness.answer()
    harness.run(1)
    assignment = harness.assignment("a", "b")
    assert (assignment.path, assignment.trial) == ("backup", False)


def test_failover_is_kept_when_old_agents_cannot_verify_the_new_path() -> None:
    harness = ControllerHarness()
    harness.trial_response = dict.fromkeys(NODES, "old")
    harness.cut("overlay", "a--b")
    harness.report()
    harness.run(TRIAL_TIMEOUT_S + 2)
    assert harness.pair("a--b").assigned == "backup"
    (entry,) = harness.entries("failover")
    assert wording.NOT_VERIFIED in entry.outcome
    harness.restore_links()
    harness.run(HOLD_S + TRIAL_TIMEOUT_S + 2)
    (back,) = harness.entries("failback")
    assert harness.steps(back.subject)[-1] == ("overlay", "rolled back")
    assert wording.NOT_VERIFIED in back.outcome


def test_restarted_controller_finishes_an_unconfirmed_move() -> None:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.report()
    harness.run(TICK_S, answering=False)
    before = harness.desired("a")
    assert before.assignments["b"].trial
    saved = harness.engine.dump_state(harness.now)
    harness.now += 2
    harness.start(saved, session="s2")
    after = harness.desired("a")
    assert after.epoch > before.epoch
    assert (after.assignments["b"].path, after.assignments["b"].trial) == ("backup", True)
    harness.answer()
    harness.run(TICK_S)
    assert not harness.assignment("a", "b").trial
    assert wording.MOVE_DONE in harness.entries("failover")[-1].outcome
    assert "was resumed" in harness.entries("failover")[-1].reason


def test_controller_without_database_recovers_its_state_from_retained_messages() -> None:
    harness = ControllerHarness()
    harness.commands.switchover("a--c", "backup", harness.now, who="ann", reason="work")
    harness.answer()
    harness.run(1)
    harness.cut("overlay", "b--c")
    harness.report()
    harness.run(TICK_S, answering=False)
    assert harness.assignment("b", "c").trial
    other = ControllerHarness.__new__(ControllerHarness)
    other.__dict__ = {**harness.__dict__, "config": build.config(name="second", failover=harness.config.failover)}
    other.start(session="t1")
    assert not other.engine.leadership.leads
    other.now += TAKEOVER_S + 1
    harness.engine.shut_down(harness.now)
    for topic, payload in harness.outbox.retained.items():
        other.engine.on_message(topic, payload, other.now)
    other.report()
    other.engine.tick(other.now)
    other.now += TAKEOVER_S + 1
    other.report()
    other.engine.tick(other.now)
    assert other.engine.leadership.leads
    assert other.desired("a").controller == "second"
    assert (other.assignment("a", "c").path, other.assignment("a", "c").origin) == ("backup", "operator")
    assert (other.assignment("c", "b").path, other.assignment("c", "b").trial) == ("backup", True)
    assert other.assignment("a", "b") == Assignment(path="overlay", permit=True, copy=True)
    other.answer()
    other.run(1)
    assert (other.assignment("c", "b").path, other.assignment("c", "b").trial) == ("backup", False)
    other.restore_links()
    other.run(HOLD_S + 3)
    assert other.pair("b--c").assigned == "overlay"
    assert other.pair("a--c").assigned == "backup", "an operator's switchover is not undone"


def test_controller_verifies_and_adopts_a_move_that_an_agent_made_itself() -> None:
    harness = ControllerHarness()
    before = harness.desired("a").epoch
    harness.outbox.retained = {
        topic: payload for topic, payload in harness.outbox.retained.items() if "desired" not in topic
    }
    harness.cut("overlay", "a--b")
    reflex_move = Observed(
        v=1,
        node="a",
        session="a-s1",
        epoch=before,
        generation=9,
        state=ObservedState.APPLIED,
        paths={"b": "backup", "c": "overlay"},
        reflex={"b": "backup"},
    )
    harness.outbox.retained[topics.node("test", "a", "observed")] = encode(reflex_move)
    harness.start(session="s2")
    harness.run(TICK_S, answering=False)
    assert (harness.assignment("a", "b").path, harness.assignment("a", "b").trial) == ("backup", True)
    assert harness.assignment("a", "b").origin == "reflex"
    harness.answer()
    harness.run(TICK_S)
    assert (harness.assignment("b", "a").path, harness.assignment("b", "a").trial) == ("backup", False)
    (entry,) = harness.entries("adopt")
    assert wording.ADOPTED in entry.reason
    assert f"failover a--b: traffic moved to the backup because {entry.reason}" in harness.outbox.events
    assert entry.outcome.startswith(wording.MOVE_DONE)


def test_unconfirmed_move_does_not_time_out_while_controller_is_disconnected() -> None:
    harness = ControllerHarness()
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    harness.engine.on_session(False, "gone", harness.now)
    for _ in range(40):
        harness.now += TICK_S
        harness.engine.tick(harness.now)
    assert harness.pair("a--b").assigned == "backup"
    harness.connect()
    harness.run(1)
    assert harness.pair("a--b").assigned == "backup"
    assert harness.entries("switchover")[0].outcome.startswith(wording.MOVE_DONE)


def test_fleet_plan_runs_in_the_stages_that_its_dry_run_shows() -> None:
    harness = ControllerHarness()
    dry = harness.plan("ann", path="backup", scope="fleet", reason="work", dry_run=True)
    assert dry.state == "dry run"
    assert [[step.pair for step in stage.steps] for stage in dry.stages] == [["a--b"], ["a--c", "b--c"]]
    assert not harness.entries("plan")
    assert not any(harness.assignment("a", peer).trial for peer in ("b", "c"))
    plan = harness.plan("ann", path="backup", scope="fleet", reason="work")
    assert [[step.pair for step in stage.steps] for stage in plan.stages] == [["a--b"], ["a--c", "b--c"]]
    assert [step.state for stage in plan.stages for step in stage.steps] == ["on trial", "waits", "waits"]
    with pytest.raises(Refused, match=wording.PLAN_UNDER_WAY):
        harness.plan("bob", path="backup", pairs=("b--c", "a--c"), reason="")
    harness.run(2)
    (view,) = harness.engine.plans.views(harness.now)
    assert view.state == "done"
    assert {harness.pair(name).origin for name in ("a--b", "a--c", "b--c")} == {"operator"}
    (entry,) = harness.entries("plan")
    assert entry.outcome == plans_text.finished(moved=3, pairs=3)
    assert [switchover.outcome[:17] for switchover in harness.entries("switchover")] == [wording.MOVE_DONE] * 3
    failback = harness.plan("ann", path="", scope="node", target="a", reason="over")
    assert {step.pair for stage in failback.stages for step in stage.steps} == {"a--b", "a--c"}
    harness.run(2)
    assert harness.pair("a--b").assigned == harness.pair("a--c").assigned == "overlay"
    assert harness.pair("b--c").assigned == "backup"


def test_move_to_the_primary_path_holds_no_pair_and_releases_a_held_one() -> None:
    harness = ControllerHarness()
    intents = harness.engine.failover.intents

    def move_fleet(path: str) -> set[tuple[str, str]]:
        harness.plan("ann", path=path, scope="fleet")
        for _ in range(5):
            harness.answer()
            harness.run(1)
        return {(intent.path, intent.origin) for intent in intents.values()}

    assert move_fleet("backup") == {("backup", "operator")}
    assert move_fleet("overlay") == {("overlay", "default")}
    # Release 0.9 saved such a hold.
    intents["a", "b"] = replace(intents["a", "b"], origin="operator")
    assert move_fleet("") == {("overlay", "default")}


def test_plan_moves_the_pairs_on_a_dead_path_first() -> None:
    harness = ControllerHarness(mode="recommend")
    harness.cut("overlay", "a--c")
    harness.report()
    harness.run(1)
    request = {"path": "backup", "scope": "fleet", "reason": "the overlay is failing"}
    stages = harness.plan("ann", **request, dry_run=True).stages
    assert [[step.pair for step in stage.steps] for stage in stages] == [["a--c"], ["a--b"], ["b--c"]]
    harness.plan("ann", **request)
    harness.run(3)
    assert [harness.steps(pair) for pair in ("a--b", "a--c", "b--c")] == [[("backup", "confirmed")]] * 3
    assert harness.entries("plan")[0].outcome == plans_text.finished(moved=3, pairs=3)
    harness = ControllerHarness(mode="recommend")
    harness.cut()
    harness.report()
    harness.run(1)
    assert len(harness.plan("ann", **request, dry_run=True).stages) == 1


def test_plan_moves_no_other_pairs_if_its_first_pair_fails() -> None:
    harness = ControllerHarness()
    harness.trial_response["b"] = "failed"
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.run(2)
    (entry,) = harness.entries("plan")
    (view,) = harness.engine.plans.views(harness.now)
    assert view.state == "stopped"
    assert [step.state for stage in view.stages for step in stage.steps] == ["rolled back", "not begun", "not begun"]
    stop = plans_text.stopped("in", 1, "b could not verify the backup: no packet came back", ("a", "b"))
    assert entry.outcome == plans_text.finished(moved=0, pairs=3, stop=stop)
    assert {harness.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"overlay"}


def test_urgent_failover_takes_its_pair_out_of_a_running_plan() -> None:
    harness = ControllerHarness()
    harness.trial_response = dict.fromkeys(NODES, "silent")
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.cut("overlay", "b--c")
    harness.event("b", "c")
    harness.event("c", "b")
    assert harness.assignment("b", "c").trial
    assert harness.assignment("b", "c").origin == "auto"
    (view,) = [plan for plan in harness.engine.plans.views(harness.now) if plan.who == "ann"]
    assert {step.pair: step.state for stage in view.stages for step in stage.steps}["b--c"] == "taken out"


def test_invalid_plans_are_refused_with_a_helpful_message() -> None:
    harness = ControllerHarness()
    with pytest.raises(Refused, match="available: overlay, backup"):
        harness.plan("ann", path="satellite", pairs=("a--b",))
    with pytest.raises(Refused, match="available: overlay, backup"):
        harness.plan("ann", path="satellite", scope="fleet")
    with pytest.raises(KeyError):
        harness.plan("ann", path="backup", pairs=("a--z",))
    with pytest.raises(KeyError):
        harness.plan("ann", path="backup", scope="node", target="z")
    with pytest.raises(Refused, match=wording.NAME_THE_PAIRS):
        harness.plan(
            "ann",
            path="backup",
        )
    with pytest.raises(Refused, match="already"):
        harness.plan("ann", path="overlay", scope="fleet")
    assert not harness.outbox.ledger


def test_move_to_a_path_not_known_to_work_must_be_forced_with_a_reason() -> None:
    harness = ControllerHarness()
    assert harness.plan("ann", path="backup", scope="fleet", dry_run=True).stops == ()
    harness.cut("backup", "a--c")
    harness.run(1)
    with pytest.raises(Refused, match=f"1 of 3 pairs should not move: the backup {wording.NOT_PROVEN} between a and c"):
        harness.plan("ann", path="backup", scope="fleet", reason="work")
    dry = harness.plan("ann", path="backup", scope="fleet", reason="work", dry_run=True)
    assert wording.DRY_RUN_REFUSED in dry.stops[0]
    assert {step.pair: step.state for stage in dry.stages for step in stage.steps}["a--c"] == "refused"
    for reason in ("", " "):
        with pytest.raises(Refused, match="requires a reason"):
            harness.plan("ann", path="backup", scope="fleet", reason=reason, force=True)
        # A forced move needs a reason even if the path works, because the path may fail before the command arrives.
        for pair in ("a--c", "a--b"):
            with pytest.raises(Refused, match="requires a reason"):
                harness.commands.switchover(pair, "backup", harness.now, who="ann", reason=reason, force=True)
    entry = harness.commands.switchover("a--c", "backup", harness.now, who="ann", reason="I know", force=True)
    assert entry.who == "ann"
    assert f"I know. The move was forced although the backup {wording.NOT_PROVEN}" in entry.reason


def test_recommended_failover_runs_only_after_operator_approval() -> None:
    harness = ControllerHarness(mode="recommend")
    with pytest.raises(Refused, match="nothing is recommended"):
        harness.commands.approve("a--b", harness.now, who="ann", reason="")
    harness.cut("overlay", "a--b")
    harness.report()
    harness.run(1)
    assert harness.pair("a--b").status == "recommended"
    assert harness.assignment("a", "b").path == "overlay"
    entry = harness.commands.approve("a--b", harness.now, who="ann", reason="yes")
    assert (entry.action, entry.who) == ("failover", "ann")
    assert "approved the move (yes)" in entry.reason
    harness.run(1)
    assert harness.pair("a--b").assigned == "backup"
    assert harness.pair("a--b").origin == "auto"


def test_leader_raises_its_epoch_when_agents_have_already_seen_that_epoch() -> None:
    """An epoch is a number that grows with each new leader. Agents use it to refuse old decisions.

    If the broker and the controller both lost their state, the leader may reuse an epoch. The leader can notice this
    only from the agents' reports.
    """
    harness = ControllerHarness()
    epoch = harness.desired("a").epoch
    generation = harness.desired("a").generation
    observed = Observed(v=1, node="a", session="a-s1", epoch=epoch, generation=generation, state=ObservedState.APPLIED)
    harness.receive("a", "observed", observed)
    assert harness.engine.leadership.epoch == epoch
    harness.receive("a", "observed", msgspec.structs.replace(observed, generation=generation + 50))
    assert harness.engine.leadership.epoch == harness.desired("a").epoch == epoch + 1
    refused = msgspec.structs.replace(
        observed,
        epoch=epoch + 1,
        generation=1,
        state=ObservedState.REFUSED,
        refused_epoch=epoch + 1,
        refused_generation=harness.desired("a").generation,
    )
    harness.receive("a", "observed", refused)
    assert harness.desired("a").epoch == epoch + 2


class SmallMtuHarness(ControllerHarness):
    """A fleet whose backup links lose full-size packets."""

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(
            msgspec.structs.replace(link, large_lost_s=30.0) if link.path == "backup" else link
            for link in super().links(node)
        )


def test_path_that_drops_large_packets_is_flagged_but_preferred_to_a_dead_one() -> None:
    harness = SmallMtuHarness()
    paths = {path.path: path for path in EngineSnapshot(harness.engine, harness.now).pair(("a", "b")).paths}
    assert paths["overlay"].proven
    assert not paths["backup"].proven
    assert paths["backup"].verdict.state == "black-hole"
    assert "lower the MTU" in paths["backup"].unproven
    harness.dead.add(("a--b", "overlay"))
    harness.run(5)
    assert harness.assignment("a", "b").path == "backup"


class RidingBackupHarness(ControllerHarness):
    """A fleet in which Tailscale sends its own packets through the backup network, so the two are not independent."""

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(
            msgspec.structs.replace(link, relay=Relay.RIDING_BACKUP) if link.path == "overlay" else link
            for link in super().links(node)
        )


def test_summary_calls_pairs_unprotected_when_tailscale_uses_the_backup() -> None:
    harness = RidingBackupHarness()
    head = EngineSnapshot(harness.engine, harness.now).head
    [fault] = head.faults
    assert (fault.kind, fault.scope, fault.path, fault.pairs) == ("link", "fleet", "overlay", 3)
    assert all(part in head.summary for part in ("runs over the backup network", "only one working path is left"))
    assert head.severity is Severity.WARNING


def test_high_load_is_no_longer_shown_as_a_fault_after_the_agent_shuts_down() -> None:
    harness = ControllerHarness()
    for _ in range(10):
        harness.now += 2.0
        harness.report("b", "c")
        harness.seq += 1
        harness.receive(
            "a", "report", build.report("a", harness.seq, links=harness.links("a"), system=build.system(runnable=25))
        )
        harness.engine.tick(harness.now)
    assert [(fault.kind, fault.nodes) for fault in EngineSnapshot(harness.engine, harness.now).head.faults] == [
        ("load", ("a",))
    ]
    harness.receive("a", "presence", build.goodbye("a"))
    harness.engine.tick(harness.now)
    assert "load" not in [fault.kind for fault in EngineSnapshot(harness.engine, harness.now).head.faults]


def test_leader_announces_itself_again_when_an_agent_or_standby_connects() -> None:
    harness = ControllerHarness()
    topic, _ = harness.engine.leader.presence(online=True)
    count = harness.outbox.published.count(topic)
    harness.run(5)
    assert harness.outbox.published.count(topic) == count
    harness.receive("a", "presence", build.presence("a", "b", "c", session="a-s2"))
    harness.receive("b", "presence", build.presence("b", "a", "c", session="b-s2"))
    harness.run(TICK_S)
    assert harness.outbox.published.count(topic) == count + 1
    standby = Engine(build.config(name="other"), KEY, "s9", MemoryOutbox(), harness.now)
    harness.engine.on_message(*standby.leader.presence(online=True), harness.now)
    harness.run(TICK_S)
    assert harness.outbox.published.count(topic) == count + 2


def test_reconnected_leader_repeats_its_announcement_for_a_limited_time() -> None:
    """A node that connected before the leader subscribed may have missed the leader's announcement.

    The leader cannot know about such a node, so it repeats the announcement.
    """
    harness = ControllerHarness()
    topic, _ = harness.engine.leader.presence(online=True)
    harness.run(5)
    harness.engine.on_session(False, "gone", harness.now)
    harness.engine.on_session(True, "", harness.now)
    harness.engine.on_settled(harness.now)
    count = harness.outbox.published.count(topic)
    harness.run(TICK_S)
    assert harness.outbox.published.count(topic) == count + 1
    harness.run(10)
    final_count = harness.outbox.published.count(topic)
    harness.run(10)
    assert harness.outbox.published.count(topic) == final_count, "the leader stops republishing"


def test_demoted_controller_does_not_finish_an_unconfirmed_move() -> None:
    harness = ControllerHarness()
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    epoch = harness.desired("a").epoch
    stronger = build.config(name="zz")
    rival = Engine(stronger, KEY, "zz", MemoryOutbox(), harness.now)
    rival.leadership.record_epoch(epoch + 5)
    rival.on_session(True, "", harness.now)
    rival.on_settled(harness.now)
    topic, payload = rival.leader.presence(online=True)
    harness.engine.on_message(topic, payload, harness.now)
    assert not harness.engine.leadership.leads
    published = len(harness.outbox.published)
    harness.run(TRIAL_TIMEOUT_S + 1, answering=False)
    assert not [
        published_topic
        for published_topic in harness.outbox.published[published:]
        if published_topic.endswith("desired")
    ]
    assert "on trial" in harness.entries("switchover")[0].outcome
    with pytest.raises(Refused, match=wording.NOT_LEADER):
        harness.commands.switchover("a--c", "backup", harness.now, who="ann", reason="")


def test_path_is_shown_as_metered_if_either_end_reports_that() -> None:
    harness = ControllerHarness()
    lte = PathOffer(name="backup", metered=True, idle_interval_s=5.0)
    overlay = PathOffer(name="overlay", idle_interval_s=0.25)
    harness.receive("a", "presence", build.presence("a", "b", "c", paths=(overlay, lte)))
    paths = {path.path: (path.metered, path.idle_interval_s) for path in harness.pair("a--b").paths}
    assert paths == {"overlay": (False, 0.25), "backup": (True, 5.0)}
    assert [path.metered for path in harness.pair("b--c").paths] == [False, False]


def test_agent_event_flagged_as_warning_is_logged_as_warning() -> None:
    harness = ControllerHarness()
    kinds = (EventKind.STEERING, EventKind.DRIFT)
    for warning, expected in ((True, Severity.WARNING), (False, Severity.INFO)):
        for kind in kinds:
            harness.seq += 1
            message = Event(v=1, node="a", session="a-s1", seq=harness.seq, kind=kind, text="words", warning=warning)
            harness.receive("a", "event", message)
        assert [harness.outbox.severities[f"{kind} a: words"] for kind in kinds] == [expected] * 2


def test_link_event_without_a_state_change_is_not_logged() -> None:
    """An agent also sends an "up" event when a suspected outage was a false alarm.

    The failover policy needs that event, but the log does not.
    """
    harness = ControllerHarness()
    for text, state in (("1", "up"), ("2", "up"), ("3", "down"), ("4", "up"), ("5", "up")):
        harness.seq += 1
        message = build.event("a", "b", build.link("b", "overlay", state), seq=harness.seq)
        harness.receive("a", "event", msgspec.structs.replace(message, path="overlay", text=text))
    noted = [event for event in harness.outbox.events if event.startswith("link a--b/overlay")]
    assert noted == [f"link a--b/overlay: {text}" for text in "134"]


def test_overloaded_controller_waits_longer_before_declaring_a_node_down() -> None:
    def seconds_until_down(step_s: float) -> float:
        """Return the seconds until a controller that ticks every `step_s` declares a silent node down."""
        harness = ControllerHarness()
        harness.cut("overlay", "a--c", "b--c")
        harness.cut("backup", "a--c", "b--c")
        started_at = harness.now
        while EngineSnapshot(harness.engine, harness.now).node("c").liveness.state != "node down":
            assert harness.now - started_at < 60.0
            harness.now += step_s
            harness.report("a", "b")
            harness.engine.tick(harness.now)
        return harness.now - started_at

    assert seconds_until_down(4 * TICK_S) > 1.5 * seconds_until_down(TICK_S)


def test_k3s_etcd_on_tailscale_addresses_causes_a_warning() -> None:
    harness = ControllerHarness()
    assert harness.engine.links.timers == (0.1, 1.0)
    members = tuple(
        EtcdMember(id=f"id-{node}", name=f"{node}-3f2a91bc", peer_urls=(f"https://100.64.0.{number}:2380",))
        for number, node in enumerate(NODES)
    )
    for node in NODES:
        others = [peer for peer in NODES if peer != node]
        status = build.member(node, *others, members=members)
        harness.receive(node, "report", build.report(node, harness.seq + 1, links=harness.links(node), etcd=status))
    harness.engine.tick(harness.now)
    assert harness.engine.links.timers == (0.5, 5.0), "the default timers of k3s"
    facts = harness.engine.quorum_verdict.facts
    assert (facts.problems, facts.finding_leads) == (("unmoved",), True)
    assert facts.unmoved in summary(harness.engine, harness.now)[0]


@pytest.mark.parametrize(("tick_duration_s", "min_idle_share"), [(0.01, 0.97), (0.4, 0.74), (1.0, 0.59)])
def test_slow_ticks_are_spaced_out_to_leave_time_for_messages(tick_duration_s: float, min_idle_share: float) -> None:
    due = 0.0
    for _ in range(100):
        before, due = due, next_tick(due, due, due + tick_duration_s)
        assert TICK_S - 1e-9 <= due - before < 3.0, "a longer gap would count as a pause of the machine"
    assert 1 - 100 * tick_duration_s / due >= min_idle_share
