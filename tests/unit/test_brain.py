"""Tests the controller's core with messages, ticks and commands from three scripted nodes, in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

import wording
from browser.incident_samples import brief, spike_of_last_week
from unit.brain_world import HOLD_S, KEY, NODES, Floor, Outbox
from vagus_controller.core.engine import TICK_S, Brain, next_tick
from vagus_controller.core.leader.leadership import TAKEOVER_S
from vagus_controller.core.moves.transaction import PATIENCE_S
from vagus_controller.models.records import CauseView, IncidentBrief, Refused, Severity
from vagus_controller.views.snapshot import Snapshot, summary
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


def test_failover_starts_without_a_tick_and_is_confirmed_by_both_ends() -> None:
    floor = Floor()
    floor.kill("overlay", "a--b")
    floor.event("a", "b")
    before = floor.outbox.published.copy()
    floor.event("b", "a")
    said = floor.outbox.published[len(before) :]
    assert said == [topics.node("test", node, "desired") for node in ("a", "b")]
    for node, peer in (("a", "b"), ("b", "a")):
        assert (floor.word(node, peer).path, floor.word(node, peer).trial) == ("backup", True)
        assert floor.word(node, peer).origin == "auto"
    assert not floor.word("a", "c").trial
    assert floor.pair("a--b").status == "moving"
    floor.now += 0.1
    floor.answer("a")
    assert floor.word("a", "b").trial
    floor.answer("b")
    floor.run(TICK_S)
    assert (floor.word("a", "b").path, floor.word("a", "b").trial) == ("backup", False)
    assert floor.pair("a--b").status == "settled"
    (entry,) = floor.entries("failover")
    assert entry.outcome == f"{wording.MOVE_DONE} after 100 ms"
    assert "overlay is down" in entry.reason


def test_failback_moves_one_canary_pair_before_the_others() -> None:
    floor = Floor()
    floor.kill()
    floor.report()
    floor.run(2)
    assert {floor.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"backup"}
    floor.mend()
    for _ in range(40):
        floor.run(TICK_S, answering=False)
        trials = [name for name in ("a--b", "a--c", "b--c") if floor.word(name[0], name[-1]).trial]
        if trials:
            break
    assert len(trials) == 1, "the first pair goes alone"
    floor.answer()
    assert [floor.word(*name.split("--")).trial for name in ("a--b", "a--c", "b--c") if name not in trials] == [
        True
    ] * 2
    floor.answer()
    floor.run(TICK_S)
    assert {floor.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"overlay"}
    assert len(floor.entries("failback")) == 3


def test_failed_canary_keeps_the_other_pairs_on_the_backup() -> None:
    floor = Floor()
    floor.kill()
    floor.report()
    floor.run(2)
    floor.mend()
    floor.manner = dict.fromkeys(NODES, "failed")
    floor.run(HOLD_S + 5)
    (entry,) = floor.entries("failback")
    assert floor.steps(entry.subject)[-1] == ("overlay", "rolled back")
    assert "no packet came back" in entry.outcome
    for name in ("a--b", "a--c", "b--c"):
        assert floor.pair(name).assigned == "backup"
    for node, peer in (("a", "b"), ("b", "c")):
        assert (floor.word(node, peer).path, floor.word(node, peer).trial) == ("backup", False)
    floor.run(10)
    assert len(floor.entries("failback")) == 2, "another canary, after a while"
    floor.manner = dict.fromkeys(NODES, "verified")
    floor.run(30)
    assert {floor.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"overlay"}


def test_trial_rolls_back_immediately_when_its_path_dies() -> None:
    floor = Floor()
    floor.run(2)
    floor.commands.switchover("a--b", "backup", floor.now, who="eva", reason="work")
    assert (floor.word("a", "b").path, floor.word("a", "b").trial) == ("backup", True)
    floor.dead.add(("a--b", "backup"))
    floor.event("a", "b")
    assert floor.word("a", "b").path == "backup", "one end alone does not decide"
    floor.event("b", "a")
    assert (floor.word("a", "b").path, floor.word("a", "b").trial) == ("overlay", False)
    assert floor.word("b", "a").path == "overlay"


def test_trial_on_dead_path_does_not_roll_back_to_another_dead_path() -> None:
    floor = Floor()
    floor.run(2)
    floor.dead.add(("a--b", "overlay"))
    floor.event("a", "b")
    floor.event("b", "a")
    assert (floor.word("a", "b").path, floor.word("a", "b").trial) == ("backup", True)
    floor.dead.add(("a--b", "backup"))
    floor.event("a", "b")
    floor.event("b", "a")
    assert floor.word("a", "b").path == "backup"


def test_failed_trial_rolls_back_and_cannot_be_retried_immediately() -> None:
    floor = Floor()
    floor.manner["b"] = "failed"
    floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
    assert floor.word("b", "a").trial
    floor.answer()
    assert (floor.word("a", "b").path, floor.word("a", "b").trial) == ("overlay", False)
    assert floor.pair("a--b").assigned == "overlay"
    (entry,) = floor.entries("switchover")
    assert "rolled back to overlay: b: no packet came back" in entry.outcome
    with pytest.raises(Refused, match=wording.TRIAL_FAILED):
        floor.commands.switchover("a--b", "backup", floor.now + 1, who="ann", reason="work")


def test_confirmation_is_published_before_the_next_trial_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the controller dies during the second trial, agents must roll back to the path confirmed last."""
    floor = Floor()
    told = []
    publish = floor.outbox.publish

    def listen(topic: str, payload: bytes) -> None:
        publish(topic, payload)
        if topic == topics.node("test", "a", "desired"):
            told.append((floor.word("a", "b").path, floor.word("a", "b").trial))

    monkeypatch.setattr(floor.outbox, "publish", listen)
    floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
    floor.answer()
    floor.commands.failback("a--b", floor.now, who="ann", reason="done")
    assert told == [("backup", True), ("backup", False), ("overlay", True)]


def test_node_that_connects_while_leader_is_offline_gets_its_assignments() -> None:
    """The restarted leader knows none of the node's paths, and misses its arrival while disconnected."""
    floor = Floor()
    birth = encode(build.presence("c", "a", "b"))
    floor.outbox.retained.clear()
    floor.brain = Brain(floor.config, KEY, "s2", floor.outbox, floor.now)
    floor.brain.on_session(True, "", floor.now)
    for node in ("a", "b"):
        floor.say(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))
    floor.brain.settled(floor.now)
    floor.brain.tick(floor.now)
    assert floor.brain.leadership.leads
    assert topics.node("test", "c", "desired") not in floor.outbox.retained
    floor.brain.on_session(False, "cut off", floor.now)
    floor.brain.on_session(True, "", floor.now)
    floor.brain.on_message(topics.node("test", "c", "presence"), birth, floor.now)
    floor.brain.settled(floor.now)
    assert floor.desired("c").epoch == floor.brain.leadership.epoch


def test_stalled_controller_waits_for_fresh_reports_before_deciding() -> None:
    """Messages that queued up during the stall may be outdated."""
    floor = Floor()
    floor.kill("overlay", "a--b")
    floor.now += 17.0
    floor.event("a", "b")
    floor.event("b", "a")
    floor.brain.tick(floor.now)
    assert floor.word("a", "b").path == "overlay"
    assert any("stalled for 17 s" in line for line in floor.outbox.events)
    assert "after stalling" in Snapshot(floor.brain, floor.now).whole().observer.reason
    floor.run(3)
    assert floor.word("a", "b").path == "backup", "it is still so"


def test_settling_after_reconnect_ends_on_time_even_between_ticks() -> None:
    floor = Floor()
    floor.brain.on_session(False, "cut off", floor.now)
    floor.connect()
    floor.kill("overlay", "a--b")
    floor.now += 1.9
    floor.brain.tick(floor.now)
    assert Snapshot(floor.brain, floor.now).whole().observer.state == "settling"
    floor.now += 0.2
    floor.event("a", "b")
    floor.event("b", "a")
    assert floor.word("a", "b").path == "backup"


def test_demoted_controller_forgets_its_waiting_and_stuck_pairs() -> None:
    """A standby does not evaluate pairs, so a waiting pair would otherwise remain an incident forever."""
    floor = Floor()
    floor.kill("overlay", "a--b")
    floor.kill("backup", "a--b")
    floor.report()
    floor.run(3)
    assert floor.brain.failover.stuck() == [("a", "b")]
    rival = ControllerPresence(v=1, controller="zz", session="zz", online=True, leader=True, epoch=99)
    floor.brain.on_message(topics.controller("test", "zz"), encode(rival), floor.now)
    floor.run(1)
    assert not floor.brain.leadership.leads
    assert floor.brain.failover.stuck() == []
    assert floor.brain.failover.waiting(("a", "b")) is None


def test_stalled_controller_reads_trial_results_before_timing_out_the_trial() -> None:
    floor = Floor()
    floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
    floor.now += 7.0
    floor.brain.tick(floor.now)
    assert floor.word("a", "b").path == "backup", "their answers wait to be read"
    floor.answer()
    floor.run(1)
    word = floor.word("a", "b")
    assert (word.path, word.trial) == ("backup", False)


def test_old_agent_that_cannot_verify_is_not_rolled_back_to_dead_path() -> None:
    floor = Floor()
    floor.manner = dict.fromkeys(NODES, "old")
    floor.kill("overlay", "a--b")
    floor.report()
    floor.run(PATIENCE_S + 2)
    assert floor.pair("a--b").assigned == "backup"
    (entry,) = floor.entries("failover")
    assert wording.NOT_VERIFIED in entry.outcome
    floor.mend()
    floor.run(HOLD_S + PATIENCE_S + 2)
    (back,) = floor.entries("failback")
    assert floor.steps(back.subject)[-1] == ("overlay", "rolled back")
    assert wording.NOT_VERIFIED in back.outcome


def test_restarted_controller_resumes_a_trial_under_its_new_epoch() -> None:
    floor = Floor()
    floor.kill("overlay", "a--b")
    floor.report()
    floor.run(TICK_S, answering=False)
    before = floor.desired("a")
    assert before.assignments["b"].trial
    saved = floor.brain.saved(floor.now)
    floor.now += 2
    floor.start(saved, session="s2")
    after = floor.desired("a")
    assert after.epoch > before.epoch
    assert (after.assignments["b"].path, after.assignments["b"].trial) == ("backup", True)
    floor.answer()
    floor.run(TICK_S)
    assert not floor.word("a", "b").trial
    assert wording.MOVE_DONE in floor.entries("failover")[-1].outcome
    assert "resuming" in floor.entries("failover")[-1].reason


def test_controller_without_database_recovers_its_state_from_retained_messages() -> None:
    floor = Floor()
    floor.commands.switchover("a--c", "backup", floor.now, who="ann", reason="work")
    floor.answer()
    floor.run(1)
    floor.kill("overlay", "b--c")
    floor.report()
    floor.run(TICK_S, answering=False)
    assert floor.word("b", "c").trial
    other = Floor.__new__(Floor)
    other.__dict__ = {**floor.__dict__, "config": build.config(name="second", failover=floor.config.failover)}
    other.start(session="t1")
    assert not other.brain.leadership.leads
    other.now += TAKEOVER_S + 1
    floor.brain.goodbye(floor.now)
    for topic, payload in floor.outbox.retained.items():
        other.brain.on_message(topic, payload, other.now)
    other.report()
    other.brain.tick(other.now)
    other.now += TAKEOVER_S + 1
    other.report()
    other.brain.tick(other.now)
    assert other.brain.leadership.leads
    assert other.desired("a").controller == "second"
    assert (other.word("a", "c").path, other.word("a", "c").origin) == ("backup", "operator")
    assert (other.word("c", "b").path, other.word("c", "b").trial) == ("backup", True)
    assert other.word("a", "b") == Assignment(path="overlay", permit=True)
    other.answer()
    other.run(1)
    assert (other.word("c", "b").path, other.word("c", "b").trial) == ("backup", False)
    other.mend()
    other.run(HOLD_S + 3)
    assert other.pair("b--c").assigned == "overlay"
    assert other.pair("a--c").assigned == "backup", "what a person decided stays"


def test_controller_adopts_an_agents_reflex_move_through_a_trial() -> None:
    floor = Floor()
    before = floor.desired("a").epoch
    floor.outbox.retained = {
        topic: payload for topic, payload in floor.outbox.retained.items() if "desired" not in topic
    }
    floor.kill("overlay", "a--b")
    alone = Observed(
        v=1,
        node="a",
        session="a-s1",
        epoch=before,
        generation=9,
        state=ObservedState.APPLIED,
        paths={"b": "backup", "c": "overlay"},
        reflex={"b": "backup"},
    )
    floor.outbox.retained[topics.node("test", "a", "observed")] = encode(alone)
    floor.start(session="s2")
    floor.run(TICK_S, answering=False)
    assert (floor.word("a", "b").path, floor.word("a", "b").trial) == ("backup", True)
    assert floor.word("a", "b").origin == "reflex"
    floor.answer()
    floor.run(TICK_S)
    assert (floor.word("b", "a").path, floor.word("b", "a").trial) == ("backup", False)
    (entry,) = floor.entries("adopt")
    assert wording.ADOPTED in entry.reason
    assert entry.outcome.startswith(wording.MOVE_DONE)


def test_trial_does_not_time_out_while_controller_is_disconnected() -> None:
    floor = Floor()
    floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
    floor.brain.on_session(False, "gone", floor.now)
    for _ in range(40):
        floor.now += TICK_S
        floor.brain.tick(floor.now)
    assert floor.pair("a--b").assigned == "backup"
    floor.connect()
    floor.run(1)
    assert floor.pair("a--b").assigned == "backup"
    assert floor.entries("switchover")[0].outcome.startswith(wording.MOVE_DONE)


def test_fleet_plan_runs_in_the_stages_that_its_dry_run_shows() -> None:
    floor = Floor()
    dry = floor.plan("ann", path="backup", scope="fleet", reason="work", dry_run=True)
    assert dry.state == "dry run"
    assert [[step.pair for step in stage.steps] for stage in dry.stages] == [["a--b"], ["a--c", "b--c"]]
    assert not floor.entries("plan")
    assert not any(floor.word("a", peer).trial for peer in ("b", "c"))
    made = floor.plan("ann", path="backup", scope="fleet", reason="work")
    assert [[step.pair for step in stage.steps] for stage in made.stages] == [["a--b"], ["a--c", "b--c"]]
    assert [step.state for stage in made.stages for step in stage.steps] == ["on trial", "waits", "waits"]
    with pytest.raises(Refused, match=wording.PLAN_UNDER_WAY):
        floor.plan("bob", path="backup", pairs=("b--c", "a--c"), reason="")
    floor.run(2)
    (view,) = floor.brain.plans.views(floor.now)
    assert view.state == "done"
    assert {floor.pair(name).origin for name in ("a--b", "a--c", "b--c")} == {"operator"}
    (entry,) = floor.entries("plan")
    assert entry.outcome == "done: 3 of 3 pairs moved"
    assert [each.outcome[:17] for each in floor.entries("switchover")] == [wording.MOVE_DONE] * 3
    home = floor.plan("ann", path="", scope="node", target="a", reason="over")
    assert {step.pair for stage in home.stages for step in stage.steps} == {"a--b", "a--c"}
    floor.run(2)
    assert floor.pair("a--b").assigned == floor.pair("a--c").assigned == "overlay"
    assert floor.pair("b--c").assigned == "backup"


def test_plan_moves_pairs_on_a_dead_path_before_the_canary() -> None:
    floor = Floor(mode="recommend")
    floor.kill("overlay", "a--c")
    floor.report()
    floor.run(1)
    ask = {"path": "backup", "scope": "fleet", "reason": "the overlay dies piece by piece"}
    stages = floor.plan("ann", **ask, dry_run=True).stages
    assert [[step.pair for step in stage.steps] for stage in stages] == [["a--c"], ["a--b"], ["b--c"]]
    floor.plan("ann", **ask)
    floor.run(3)
    assert floor.entries("plan")[0].outcome == "done: 3 of 3 pairs moved"
    floor = Floor(mode="recommend")
    floor.kill()
    floor.report()
    floor.run(1)
    assert len(floor.plan("ann", **ask, dry_run=True).stages) == 1


def test_plan_stops_without_moving_others_when_its_canary_fails() -> None:
    floor = Floor()
    floor.manner["b"] = "failed"
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    floor.run(2)
    (entry,) = floor.entries("plan")
    assert entry.outcome.startswith("stopped in stage 1: a--b: b: no packet came back")
    assert "0 of 3 pairs moved" in entry.outcome
    assert {floor.pair(name).assigned for name in ("a--b", "a--c", "b--c")} == {"overlay"}


def test_urgent_failover_takes_its_pair_out_of_a_running_plan() -> None:
    floor = Floor()
    floor.manner = dict.fromkeys(NODES, "silent")
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    floor.kill("overlay", "b--c")
    floor.event("b", "c")
    floor.event("c", "b")
    assert floor.word("b", "c").trial
    assert floor.word("b", "c").origin == "auto"
    (view,) = [each for each in floor.brain.plans.views(floor.now) if each.who == "ann"]
    assert {step.pair: step.state for stage in view.stages for step in stage.steps}["b--c"] == "taken out"


def test_invalid_plans_are_refused_with_a_helpful_message() -> None:
    floor = Floor()
    with pytest.raises(Refused, match="available: overlay, backup"):
        floor.plan("ann", path="satellite", pairs=("a--b",))
    with pytest.raises(Refused, match="available: overlay, backup"):
        floor.plan("ann", path="satellite", scope="fleet")
    with pytest.raises(KeyError):
        floor.plan("ann", path="backup", pairs=("a--z",))
    with pytest.raises(KeyError):
        floor.plan("ann", path="backup", scope="node", target="z")
    with pytest.raises(Refused, match=wording.NAME_THE_PAIRS):
        floor.plan(
            "ann",
            path="backup",
        )
    with pytest.raises(Refused, match="already"):
        floor.plan("ann", path="overlay", scope="fleet")
    assert not floor.outbox.ledger


def test_move_to_unproven_path_requires_force_and_a_reason() -> None:
    floor = Floor()
    floor.kill("backup", "a--c")
    floor.run(1)
    with pytest.raises(Refused, match=f"1 of 3 pairs should not move: a--c: backup {wording.NOT_PROVEN}"):
        floor.plan("ann", path="backup", scope="fleet", reason="work")
    dry = floor.plan("ann", path="backup", scope="fleet", reason="work", dry_run=True)
    assert wording.DRY_RUN_REFUSED in dry.stops[0]
    assert {step.pair: step.state for stage in dry.stages for step in stage.steps}["a--c"] == "refused"
    for reason in ("", " "):
        with pytest.raises(Refused, match="requires a reason"):
            floor.plan("ann", path="backup", scope="fleet", reason=reason, force=True)
        # Forcing needs a reason even for a proven path, which may become unproven before the command arrives.
        for pair in ("a--c", "a--b"):
            with pytest.raises(Refused, match="requires a reason"):
                floor.commands.switchover(pair, "backup", floor.now, who="ann", reason=reason, force=True)
    entry = floor.commands.switchover("a--c", "backup", floor.now, who="ann", reason="I know", force=True)
    assert entry.who == "ann"
    assert f"I know (forced although backup {wording.NOT_PROVEN}" in entry.reason


def test_recommended_failover_runs_only_after_operator_approval() -> None:
    floor = Floor(mode="recommend")
    with pytest.raises(Refused, match="nothing is recommended"):
        floor.commands.approve("a--b", floor.now, who="ann", reason="")
    floor.kill("overlay", "a--b")
    floor.report()
    floor.run(1)
    assert floor.pair("a--b").status == "recommended"
    assert floor.word("a", "b").path == "overlay"
    entry = floor.commands.approve("a--b", floor.now, who="ann", reason="yes")
    assert (entry.action, entry.who) == ("failover", "ann")
    assert "approved (yes)" in entry.reason
    floor.run(1)
    assert floor.pair("a--b").assigned == "backup"
    assert floor.pair("a--b").origin == "auto"


def test_leader_raises_its_epoch_when_agents_show_it_was_used() -> None:
    """If broker and controller both lost their state, only the agents' reports reveal a reused epoch."""
    floor = Floor()
    epoch = floor.desired("a").epoch
    told = floor.desired("a").generation
    seen = Observed(v=1, node="a", session="a-s1", epoch=epoch, generation=told, state=ObservedState.APPLIED)
    floor.say("a", "observed", seen)
    assert floor.brain.leadership.epoch == epoch
    floor.say("a", "observed", msgspec.structs.replace(seen, generation=told + 50))
    assert floor.brain.leadership.epoch == floor.desired("a").epoch == epoch + 1
    refused = msgspec.structs.replace(
        seen,
        epoch=epoch + 1,
        generation=1,
        state=ObservedState.REFUSED,
        refused_epoch=epoch + 1,
        refused_generation=floor.desired("a").generation,
    )
    floor.say("a", "observed", refused)
    assert floor.desired("a").epoch == epoch + 2


class Narrow(Floor):
    """A fleet whose backup links lose full-size packets."""

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(
            msgspec.structs.replace(link, large_lost_s=30.0) if link.path == "backup" else link
            for link in super().links(node)
        )


def test_path_that_drops_large_packets_is_unproven_but_beats_a_dead_one() -> None:
    floor = Narrow()
    paths = {path.path: path for path in Snapshot(floor.brain, floor.now).pair(("a", "b")).paths}
    assert paths["overlay"].proven
    assert not paths["backup"].proven
    assert "lower the MTU" in paths["backup"].unproven
    floor.dead.add(("a--b", "overlay"))
    floor.run(5)
    assert floor.word("a", "b").path == "backup"


class Riding(Floor):
    """A fleet in which Tailscale has moved its own tunnel onto the backup network."""

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(
            msgspec.structs.replace(link, relay=Relay.RIDING_BACKUP) if link.path == "overlay" else link
            for link in super().links(node)
        )


def test_summary_calls_pairs_unprotected_when_tailscale_uses_the_backup() -> None:
    floor = Riding()
    head = Snapshot(floor.brain, floor.now).head
    assert head.summary == "Tailscale uses the backup network for the whole fleet; 3 pairs are not protected"
    assert head.severity is Severity.WARNING


def test_fleet_summary_shows_an_ongoing_incident_instead_of_all_is_well() -> None:
    floor = Floor()
    lasts = msgspec.structs.replace(
        brief(spike_of_last_week()), title="overlay between a and b is degraded", troubles=1
    )
    quiet = msgspec.structs.replace(lasts, troubles=0)

    def head(*incidents: IncidentBrief) -> tuple[str, Severity]:
        shown = Snapshot(floor.brain, floor.now, incidents=incidents).head
        return shown.summary, shown.severity

    assert head(quiet)[0].startswith("All is well")
    assert head(lasts, quiet) == ("Overlay between a and b is degraded", lasts.severity)
    # If the summary already describes a fault, its incident neither repeats it nor raises the severity.
    floor.kill("overlay", "a--b")
    floor.run(5)
    dead = msgspec.structs.replace(
        lasts,
        title="overlay between a and b is dead",
        severity=Severity.CRITICAL,
        cause=CauseView(kind="link", scope="pair", target="a--b", path="overlay", state="down"),
    )
    assert head(dead) == ("The overlay of a ↔ b is down; traffic moved to the backup", Severity.WARNING)


def test_load_fault_clears_when_the_agent_shuts_down() -> None:
    floor = Floor()
    for _ in range(10):
        floor.now += 2.0
        floor.report("b", "c")
        floor.seq += 1
        floor.say("a", "report", build.report("a", floor.seq, links=floor.links("a"), system=build.system(runnable=25)))
        floor.brain.tick(floor.now)
    assert [(each.kind, each.nodes) for each in Snapshot(floor.brain, floor.now).head.faults] == [("load", ("a",))]
    floor.say("a", "presence", build.goodbye("a"))
    floor.brain.tick(floor.now)
    assert "load" not in [each.kind for each in Snapshot(floor.brain, floor.now).head.faults]


def test_leader_republishes_presence_when_an_agent_or_standby_connects() -> None:
    floor = Floor()
    topic, _ = floor.brain.presence(online=True)
    said = floor.outbox.published.count(topic)
    floor.run(5)
    assert floor.outbox.published.count(topic) == said
    floor.say("a", "presence", build.presence("a", "b", "c", session="a-s2"))
    floor.say("b", "presence", build.presence("b", "a", "c", session="b-s2"))
    floor.run(TICK_S)
    assert floor.outbox.published.count(topic) == said + 1
    standby = Brain(build.config(name="other"), KEY, "s9", Outbox(), floor.now)
    floor.brain.on_message(*standby.presence(online=True), floor.now)
    floor.run(TICK_S)
    assert floor.outbox.published.count(topic) == said + 2


def test_reconnected_leader_republishes_presence_for_a_limited_time() -> None:
    """A node may have published its presence before the leader subscribed, yet missed the leader's presence."""
    floor = Floor()
    topic, _ = floor.brain.presence(online=True)
    floor.run(5)
    floor.brain.on_session(False, "gone", floor.now)
    floor.brain.on_session(True, "", floor.now)
    floor.brain.settled(floor.now)
    said = floor.outbox.published.count(topic)
    floor.run(TICK_S)
    assert floor.outbox.published.count(topic) == said + 1
    floor.run(10)
    greeted = floor.outbox.published.count(topic)
    floor.run(10)
    assert floor.outbox.published.count(topic) == greeted, "it does not go on for ever"


def test_demoted_controller_does_not_finish_its_running_trial() -> None:
    floor = Floor()
    floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
    epoch = floor.desired("a").epoch
    stronger = build.config(name="zz")
    rival = Brain(stronger, KEY, "zz", Outbox(), floor.now)
    rival.leadership.saw_epoch(epoch + 5)
    rival.on_session(True, "", floor.now)
    rival.settled(floor.now)
    topic, payload = rival.presence(online=True)
    floor.brain.on_message(topic, payload, floor.now)
    assert not floor.brain.leadership.leads
    published = len(floor.outbox.published)
    floor.run(PATIENCE_S + 1, answering=False)
    assert not [each for each in floor.outbox.published[published:] if each.endswith("desired")]
    assert "on trial" in floor.entries("switchover")[0].outcome
    with pytest.raises(Refused, match=wording.NOT_LEADER):
        floor.commands.switchover("a--c", "backup", floor.now, who="ann", reason="")


def test_pair_view_shows_slower_ends_probe_interval_and_metered_flag() -> None:
    floor = Floor()
    lte = PathOffer(name="backup", metered=True, idle_interval_s=5.0)
    overlay = PathOffer(name="overlay", idle_interval_s=0.25)
    floor.say("a", "presence", build.presence("a", "b", "c", paths=(overlay, lte)))
    paths = {path.path: (path.metered, path.idle_interval_s) for path in floor.pair("a--b").paths}
    assert paths == {"overlay": (False, 0.25), "backup": (True, 5.0)}
    assert [path.metered for path in floor.pair("b--c").paths] == [False, False]


def test_agent_event_flagged_as_warning_is_logged_as_warning() -> None:
    floor = Floor()
    kinds = (EventKind.STEERING, EventKind.SERVICE, EventKind.DRIFT)
    for warning, expected in ((True, Severity.WARNING), (False, Severity.INFO)):
        for kind in kinds:
            floor.seq += 1
            told = Event(v=1, node="a", session="a-s1", seq=floor.seq, kind=kind, text="words", warning=warning)
            floor.say("a", "event", told)
        assert [floor.outbox.severities[f"{kind} a: words"] for kind in kinds] == [expected] * 3


def test_link_event_without_a_state_change_is_not_logged() -> None:
    """An agent also reports "up" after a false suspicion, but only the failover policy needs that event."""
    floor = Floor()
    for text, state in (("1", "up"), ("2", "up"), ("3", "down"), ("4", "up"), ("5", "up")):
        floor.seq += 1
        told = build.event("a", "b", build.link("b", "overlay", state), seq=floor.seq)
        floor.say("a", "event", msgspec.structs.replace(told, path="overlay", text=text))
    noted = [event for event in floor.outbox.events if event.startswith("link a--b/overlay")]
    assert noted == [f"link a--b/overlay: {text}" for text in "134"]


def test_overloaded_controller_waits_longer_before_declaring_a_node_down() -> None:
    def silent_for(step_s: float) -> float:
        """Return the seconds until a controller that ticks every `step_s` declares a silent node down."""
        floor = Floor()
        floor.kill("overlay", "a--c", "b--c")
        floor.kill("backup", "a--c", "b--c")
        began = floor.now
        while Snapshot(floor.brain, floor.now).node("c").liveness.state != "node down":
            assert floor.now - began < 60.0
            floor.now += step_s
            floor.report("a", "b")
            floor.brain.tick(floor.now)
        return floor.now - began

    assert silent_for(4 * TICK_S) > 1.5 * silent_for(TICK_S)


def test_k3s_etcd_gets_k3s_timers_and_warning_about_tailscale_addresses() -> None:
    floor = Floor()
    assert floor.brain.links.timers == (0.1, 1.0)
    listed = tuple(
        EtcdMember(id=f"id-{node}", name=f"{node}-3f2a91bc", peer_urls=(f"https://100.64.0.{number}:2380",))
        for number, node in enumerate(NODES)
    )
    for node in NODES:
        others = [peer for peer in NODES if peer != node]
        told = build.member(node, *others, members=listed)
        floor.say(node, "report", build.report(node, floor.seq + 1, links=floor.links(node), etcd=told))
    floor.brain.tick(floor.now)
    assert floor.brain.links.timers == (0.5, 5.0), "k3s' own"
    assert summary(floor.brain, floor.now)[0].startswith("etcd needs attention: its members use Tailscale addresses")


@pytest.mark.parametrize(("takes_s", "least_reading"), [(0.01, 0.97), (0.4, 0.74), (1.0, 0.59)])
def test_slow_ticks_are_spaced_out_to_leave_time_for_messages(takes_s: float, least_reading: float) -> None:
    due = 0.0
    for _ in range(100):
        before, due = due, next_tick(due, due, due + takes_s)
        assert TICK_S - 1e-9 <= due - before < 3.0, "a longer gap would count as a pause of the machine"
    assert 1 - 100 * takes_s / due >= least_reading
