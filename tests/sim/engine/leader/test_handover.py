"""Tests the handover from one leading controller to the next.

Plans (moves of several pairs, in stages) continue, pauses stay in effect, and drills are aborted. The plan tests crash
the controller in turn at each point where it publishes a message or saves its state.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from sim.engine.engine_harness import KEY, NODES, ControllerHarness, MemoryOutbox
from support import wording
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.leader.facts import RoleCause, RoleReason
from vagus_controller.core.leader.leadership import TAKEOVER_S
from vagus_controller.core.leader.orders import REFRESH_S, OrderLog, OrdersContent
from vagus_controller.core.moves import drills_text, plans_text
from vagus_controller.core.moves.interrupted import MAX_WAIT_S
from vagus_controller.core.moves.plans import OPEN
from vagus_controller.core.moves.transaction import RESUME_TIMEOUT_S
from vagus_controller.models.records import DrillRequest, LedgerEntry, PauseView, Refused, Severity
from vagus_controller.views.explain import explain_pair
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.messages import Orders, PlanOrder, StepOrder
from vagus_protocol.signing import open_orders, orders_key, seal_orders

PAIRS = ("a--b", "a--c", "b--c")
ORDERS = topics.orders("test", "brain")
MOVED_TO_BACKUP = plans_text.move_interrupted("backup", "")


class ControllerCrash(Exception):
    """Simulates a controller crash between two writes."""


class CrashingOutbox(MemoryOutbox):
    """Receives what the controller publishes and saves, and can crash the controller at one of these writes.

    The broker's `retained` messages and the `disk` survive the crash. `writes_left` is the number of writes before the
    crash; None means no crash.
    """

    def __init__(self) -> None:
        super().__init__()
        self.writes_left: int | None = None
        self.disk = b""
        # If true, outcomes do not reach the ledger before the crash. The real store writes them with a delay.
        self.loses_outcomes = False
        self.harness: HandoverHarness | None = None
        self.warnings: list[str] = []

    def _count_write(self) -> None:
        if self.writes_left is not None:
            self.writes_left -= 1
            if self.writes_left < 0:
                raise ControllerCrash

    def publish(self, topic: str, payload: bytes) -> None:
        self._count_write()
        super().publish(topic, payload)
        if self.harness is not None:
            self.harness.check_canary()

    def save(self) -> None:
        self._count_write()
        if self.harness is not None:
            self.disk = self.harness.engine.dump_state(self.harness.now)

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        if not self.loses_outcomes:
            super().outcome(entry, outcome)

    def warn(self, who: str, text: str) -> None:
        self.warnings.append(text)


class HandoverHarness(ControllerHarness):
    """A test fixture whose controller can be replaced by one with a new session, name or saved state."""

    outbox: CrashingOutbox

    def __init__(self, **failover: Any) -> None:
        # The pairs whose move to the backup both ends have verified.
        self.verified: set[str] = set()
        self.restarts = 0
        outbox = CrashingOutbox()
        super().__init__(outbox, **failover)
        outbox.harness = self
        outbox.save()
        self.answer()

    def check_canary(self) -> None:
        """Check after each publish that no other pair moves to the backup until the first pair's move is verified."""
        on_backup = {name for name in PAIRS if self.is_assigned(name, "backup")}
        assert len(on_backup) <= 1 or self.verified or self.dead, on_backup

    def is_assigned(self, name: str, path: str) -> bool:
        a, b = name.split("--")
        topics_ = {node: topics.node("test", node, "desired") for node in (a, b)}
        if not all(topic in self.outbox.retained for topic in topics_.values()):
            return False
        return path in (self.assignment(a, b).path, self.assignment(b, a).path)

    def answer(self, *nodes: str) -> None:
        for name in PAIRS:
            a, b = name.split("--")
            ends_state = [(self.assignment(*ends), self.trial_response[ends[0]]) for ends in ((a, b), (b, a))]
            if all(assignment.path == "backup" and response == "verified" for assignment, response in ends_state):
                self.verified.add(name)
        super().answer(*nodes)

    def replace_controller(self, takeover: str) -> None:
        """Replace the dead controller and run until its successor leads.

        `takeover` is "disk" for a restart with saved state, "bare" for a restart without it, or "standby" for a
        takeover by another controller.
        """
        self.outbox.writes_left, self.outbox.loses_outcomes = None, False
        self.restarts += 1
        left_open = [entry for entry in self.outbox.ledger.values() if entry.outcome in OPEN]
        will = self.engine.leader.presence(online=False)
        self.outbox.retained[will[0]] = will[1]
        self.now += 1.0
        if takeover == "standby":
            self.config = build.config(name=f"second{self.restarts}", failover=self.config.failover)
        disk = self.outbox.disk if takeover == "disk" else b""
        self.start(disk, session=f"s{self.restarts + 1}")
        if takeover == "disk":
            self.engine.interrupted.add(left_open)
        self.run(TAKEOVER_S + 1.5)
        assert self.engine.leadership.leads

    def orders(self) -> Orders:
        orders = open_orders(self.outbox.retained[topics.orders("test", self.config.name)], orders_key(KEY), "test")
        assert isinstance(orders, Orders)
        return orders

    def pause(self, scope: str = "fleet", target: str = "", for_s: float = 600.0) -> PauseView:
        return self.commands.pause(scope, target, self.now, who="eva", reason="work", for_s=for_s)

    def last_plan(self) -> LedgerEntry:
        return self.entries("plan")[-1]

    def plan_result(self) -> tuple[str, list[str]]:
        """Return the state of the latest plan, and the pairs that are assigned to the backup."""
        state = self.engine.plans.views(self.now)[0].state
        return state, [name for name in PAIRS if self.pair(name).assigned == "backup"]

    def is_settled(self, path: str, origin: str | None = None) -> bool:
        views = [self.pair(name) for name in PAIRS]
        assignments = [self.assignment(*ends) for name in PAIRS for ends in (name.split("--"), name.split("--")[::-1])]
        return all(view.assigned == path and origin in (None, view.origin) for view in views) and all(
            assignment.path == path and not assignment.trial for assignment in assignments
        )


def crash_points(failing_node: str = "") -> Iterator[HandoverHarness]:
    """Yield one fixture for each publish or save at which the controller can crash during a fleet-wide plan.

    `failing_node` names a node that fails its verification; "" means that all nodes succeed.
    """
    for writes in range(100):
        harness = HandoverHarness()
        harness.trial_response[failing_node] = "failed" if failing_node else harness.trial_response["a"]
        harness.trial_response.pop("", None)
        harness.outbox.writes_left, harness.outbox.loses_outcomes = writes, True
        try:
            harness.plan("ann", path="backup", scope="fleet", reason="new overlay keys")
            harness.run(5)
        except ControllerCrash:
            yield harness
            continue
        assert writes > 5, "the test must cover several crash points"
        return
    raise AssertionError("the plan did not finish within 100 writes")


# --- Plans -----------------------------------------------------------------------------------------------------------


@pytest.mark.sampled
@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
def test_plan_completes_after_controller_crash_at_any_step(takeover: str) -> None:
    resumed = 0
    for harness in crash_points():
        started = any(harness.is_assigned(name, "backup") for name in PAIRS)
        in_orders = harness.orders().plan is not None
        assert in_orders or not started or harness.is_settled("backup"), "the plan was dropped before its confirmations"
        harness.replace_controller(takeover)
        harness.run(RESUME_TIMEOUT_S)
        if takeover == "disk" and started:
            assert {entry.outcome for entry in harness.entries("plan")} == {plans_text.finished(moved=3, pairs=3)}
            for entry in harness.entries("switchover"):
                assert entry.outcome == MOVED_TO_BACKUP or entry.outcome.startswith(wording.MOVE_DONE), entry
        if not in_orders and not started:
            assert harness.is_settled("overlay"), "the new leader never learned of the plan"
            continue
        if in_orders:
            resumed += 1
            assert "3 of 3 pairs moved" in harness.last_plan().outcome, harness.last_plan()
            assert harness.last_plan().who == "ann"
        assert harness.is_settled("backup", "operator"), [harness.pair(name) for name in PAIRS]
        assert harness.orders().plan is None
        harness.run(30)
        assert harness.is_settled("backup", "operator"), "an operator's switchover is not undone"
    assert resumed > 3


@pytest.mark.sampled
@pytest.mark.parametrize("takeover", ["standby", "disk", "bare"])
def test_failing_plan_is_fully_rolled_back_after_a_controller_crash_at_any_step(takeover: str) -> None:
    for harness in crash_points(failing_node="b"):
        in_orders = harness.orders().plan is not None
        harness.replace_controller(takeover)
        harness.run(RESUME_TIMEOUT_S)
        assert harness.is_settled("overlay"), [harness.pair(name) for name in PAIRS]
        assert harness.orders().plan is None
        if in_orders:
            assert "b could not verify the backup: no packet came back" in harness.last_plan().outcome
            assert "0 of 3 pairs moved" in harness.last_plan().outcome


def test_plan_keeps_author_and_reason_across_two_takeovers() -> None:
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="new overlay keys")
    harness.trial_response = dict.fromkeys(NODES, "silent")
    harness.replace_controller("standby")
    harness.replace_controller("standby")
    harness.trial_response = dict.fromkeys(NODES, "verified")
    harness.run(RESUME_TIMEOUT_S)
    line = harness.last_plan()
    assert (line.who, line.subject) == ("ann", "fleet")
    assert "new overlay keys" in line.reason
    assert "resumed after the controller stopped" in line.reason
    assert line.outcome == plans_text.finished(moved=3, pairs=3)
    view = harness.engine.plans.views(harness.now)[0]
    assert (view.state, view.who) == ("done", "ann")
    assert harness.is_settled("backup", "operator")


def test_resumed_plan_stops_if_the_target_path_no_longer_works() -> None:
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.cut("backup", "b--c")
    harness.replace_controller("standby")
    harness.run(5)
    view = harness.engine.plans.views(harness.now)[0]
    assert view.state == "under way", "the plan waits, because the nodes may only be late"
    with pytest.raises(Refused, match=wording.PLAN_UNDER_WAY):
        harness.plan("bob", path="backup", pairs=("a--c",), reason="more")
    harness.run(RESUME_TIMEOUT_S)
    assert f"at b ↔ c, because the backup {wording.NOT_PROVEN}" in harness.last_plan().outcome
    assert "1 of 3 pairs moved" in harness.last_plan().outcome
    assert harness.plan_result() == ("stopped", ["a--b"])


def test_failover_takes_priority_over_a_resumed_plan() -> None:
    """While no controller leads, the overlay dies for a pair that is still queued in the plan.

    The new leader fails that pair over at once and takes it out of the plan.
    """
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.cut("overlay", "b--c")
    harness.replace_controller("standby")
    harness.run(RESUME_TIMEOUT_S)
    assert {harness.pair(name).assigned for name in PAIRS} == {"backup"}
    assert harness.engine.plans.views(harness.now)[0].state in ("done", "stopped")
    assert harness.orders().plan is None


def test_automatic_failback_plan_resumes_after_takeover() -> None:
    harness = HandoverHarness()
    harness.cut()
    harness.report()
    harness.run(2)
    harness.restore_links()
    for _ in range(60):
        harness.run(TICK_S, answering=False)
        if harness.orders().plan is not None:
            break
    plan = harness.orders().plan
    assert plan is not None
    assert plan.automatic
    harness.replace_controller("standby")
    harness.run(RESUME_TIMEOUT_S)
    assert harness.is_settled("overlay", "default")
    assert "of 3 pairs moved" in harness.last_plan().outcome


def test_forced_plan_stays_forced_after_takeover() -> None:
    harness = HandoverHarness()
    harness.cut("backup", "b--c")
    harness.run(1)
    harness.plan("ann", path="backup", scope="fleet", reason="I know", force=True)
    harness.replace_controller("standby")
    harness.run(RESUME_TIMEOUT_S)
    assert harness.engine.plans.views(harness.now)[0].state == "done"
    assert harness.last_plan().outcome == plans_text.finished(moved=3, pairs=3)


def test_plan_too_large_to_hand_over_is_reported_as_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = HandoverHarness()
    monkeypatch.setattr("vagus_controller.core.leader.orders.MAX_ORDERS", 200)
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    assert harness.orders().plan is not None
    harness.replace_controller("bare")
    line = harness.last_plan()
    assert "aborted because the controller stopped: it had too many pairs" in line.outcome
    assert "of 3 pairs moved" in line.outcome
    view = harness.engine.plans.views(harness.now)[0]
    assert (view.state, view.what) == ("stopped", "switchover of 3 pairs to the backup")
    harness.run(RESUME_TIMEOUT_S)
    assert harness.pair("a--c").assigned == harness.pair("b--c").assigned == "overlay"
    assert any("aborted because the controller stopped" in event for event in harness.outbox.events)


def test_resumed_plan_skips_and_reports_a_removed_path() -> None:
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    order = harness.orders()
    assert order.plan is not None
    steps = tuple(msgspec.structs.replace(step, path="lte") for step in order.plan.steps)
    newer = msgspec.structs.replace(
        order, generation=order.generation + 1, plan=msgspec.structs.replace(order.plan, steps=steps)
    )
    harness.outbox.retained[ORDERS] = seal_orders(newer, orders_key(KEY))
    harness.replace_controller("bare")
    assert "a ↔ b no longer has lte" in harness.last_plan().outcome
    harness.run(RESUME_TIMEOUT_S)
    assert harness.pair("b--c").assigned == "overlay"


def test_pause_stops_running_plan_before_its_next_stage() -> None:
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.pause("node", "c")
    harness.run(5)
    assert harness.plan_result() == ("stopped", ["a--b"]), "only the running trial finishes"
    assert "eva paused automatic moves for node c. Request the remaining moves again" in harness.last_plan().outcome
    assert "1 of 3 pairs moved" in harness.last_plan().outcome
    harness.plan("ann", path="backup", scope="fleet", reason="I know of the pause")
    harness.run(5)
    assert harness.is_settled("backup"), "a plan requested during the pause runs"


@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
def test_resumed_plan_starts_no_new_moves_during_a_pause(takeover: str) -> None:
    harness = HandoverHarness()
    harness.pause()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.replace_controller(takeover)
    harness.run(RESUME_TIMEOUT_S)
    assert harness.plan_result() == ("stopped", ["a--b"]), "only the running trial finishes"
    assert (
        "eva paused automatic moves for the fleet (reason: work). Request the remaining moves again"
        in harness.last_plan().outcome
    )


# --- Pauses ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
@pytest.mark.parametrize(("scope", "target"), [("fleet", ""), ("site", "a"), ("node", "a")])
def test_pause_survives_takeover_and_expires_on_time(takeover: str, scope: str, target: str) -> None:
    harness = HandoverHarness()
    harness.pause(scope, target, for_s=60.0)
    started_at = harness.now
    harness.cut("overlay", "a--b")
    harness.replace_controller(takeover)
    [pause] = EngineSnapshot(harness.engine, harness.now).full_view().pauses
    assert (pause.scope, pause.target, pause.who, pause.reason) == (scope, target, "eva", "work")
    assert all(entry.reason.startswith("work") for entry in harness.entries("pause"))
    while harness.now < started_at + 59:
        harness.run(TICK_S)
        assert harness.pair("a--b").assigned == "overlay"
    assert harness.engine.failover.waiting(("a", "b")).guard == GuardName.PAUSE
    assert "paused" in harness.pair("a--b").reason
    harness.run(5)
    assert harness.pair("a--b").assigned == "backup"
    assert harness.entries("resume")[-1].reason == "the pause expired"


def test_pause_ended_by_operator_does_not_return_after_takeover() -> None:
    for takeover in ("disk", "bare", "standby"):
        harness = HandoverHarness()
        pause = harness.pause()
        harness.commands.resume(pause.id, harness.now, who="eva")
        harness.replace_controller(takeover)
        assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()


def test_standby_shows_the_pauses_of_the_leader_but_refuses_to_change_them() -> None:
    harness = HandoverHarness()
    leader, outbox = harness.engine, harness.outbox
    harness.pause(for_s=600.0)
    harness.config = build.config(name="second", failover=harness.config.failover)
    harness.outbox = CrashingOutbox()
    harness.outbox.retained = dict(outbox.retained)
    harness.start(session="t1")
    harness.engine.on_message(*leader.leader.presence(online=True), harness.now)
    assert not harness.engine.leadership.leads
    [pause] = EngineSnapshot(harness.engine, harness.now).full_view().pauses
    with pytest.raises(Refused, match=rf"{wording.NOT_LEADER} .*{wording.ASK_THE_LEADER}"):
        harness.pause()
    with pytest.raises(Refused, match=wording.NOT_LEADER):
        harness.commands.resume(pause.id, harness.now, who="eva")
    first = explain_pair(harness.engine, "a--b", harness.now)[0]
    assert (first.what, first.result) == ("leadership", "block")
    assert "on standby" in first.text
    assert explain_pair(leader, "a--b", harness.now)[0].what != "leadership"


def test_fleet_view_of_a_standby_controller_names_the_leader() -> None:
    harness = HandoverHarness()
    leader, outbox = harness.engine, harness.outbox
    assert EngineSnapshot(leader, harness.now).full_view().leads
    harness.config = build.config(name="second", failover=harness.config.failover)
    harness.outbox = CrashingOutbox()
    harness.outbox.retained = dict(outbox.retained)
    harness.start(session="t1")
    harness.engine.on_message(*leader.leader.presence(online=True), harness.now)
    harness.run(1)
    shown = EngineSnapshot(harness.engine, harness.now).full_view()
    assert harness.engine.leadership.grounds == RoleReason(RoleCause.OTHER_LEADS, "brain", leader.leadership.epoch)
    assert (shown.leads, shown.standing) == (False, f"brain {wording.LEADER} {leader.leadership.epoch}")


def test_active_pause_is_republished_with_its_remaining_time() -> None:
    harness = HandoverHarness()
    harness.run(REFRESH_S * 2)
    quiet = harness.outbox.published.count(ORDERS)
    harness.run(REFRESH_S * 4)
    assert harness.outbox.published.count(ORDERS) == quiet, "empty orders are not republished"
    harness.pause(for_s=600.0)
    harness.run(300.0)
    assert harness.outbox.published.count(ORDERS) - quiet == 1 + 300 / REFRESH_S
    [pause] = harness.orders().pauses
    assert 300.0 <= pause.left_s <= 300.0 + REFRESH_S


@pytest.mark.parametrize("controller_name", ["brain", "mallory"])
def test_pause_with_forged_signature_does_not_block_failover(controller_name: str) -> None:
    harness = HandoverHarness()
    forged = OrderLog("test", controller_name, "x", b"?" * 32)
    forged.start_epoch(2**40)
    pause = Pause(1, "fleet", "", "because", "mallory", harness.now + 86400.0)
    payload = forged.renew(OrdersContent((pause,)), harness.now)
    assert payload is not None
    harness.outbox.retained[topics.orders("test", controller_name)] = payload
    harness.replace_controller("standby")
    assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()
    assert any("were not signed by a controller of this fleet" in text for text in harness.outbox.warnings)
    assert harness.engine.leadership.epoch < 1000
    harness.cut("overlay", "a--b")
    harness.report()
    harness.run(2)
    assert harness.pair("a--b").assigned == "backup"


def test_handed_over_state_is_rejected_if_it_arrives_on_another_controllers_mqtt_topic() -> None:
    harness = HandoverHarness()
    harness.pause()
    payload = harness.outbox.retained.pop(ORDERS)
    harness.outbox.retained[topics.orders("test", "other")] = payload
    harness.replace_controller("standby")
    assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()
    assert any("issued by brain, not by other" in text for text in harness.outbox.warnings)


def test_replayed_old_pause_is_ignored_and_overwritten() -> None:
    harness = HandoverHarness()
    pause = harness.pause()
    old = harness.outbox.retained[ORDERS]
    harness.commands.resume(pause.id, harness.now, who="eva")
    harness.engine.on_message(ORDERS, old, harness.now)
    harness.outbox.retained[ORDERS] = old
    assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()
    harness.run(TICK_S)
    assert harness.orders().pauses == ()
    for garbage in (b"", b"{}", b"\xff" * 100):
        harness.outbox.retained[ORDERS] = garbage
        harness.engine.on_message(ORDERS, garbage, harness.now)
        harness.run(TICK_S)
        assert harness.orders().pauses == ()


def test_handed_over_state_is_rejected_if_it_is_not_from_the_latest_leader() -> None:
    """Another controller has led in between, but the state that it should have handed over is missing.

    This happens if that controller ran an older release, or if someone with broker access deleted the message.
    """
    harness = HandoverHarness()
    harness.pause()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    old = harness.outbox.retained[ORDERS]
    harness.replace_controller("standby")
    second = topics.orders("test", harness.config.name)
    harness.run(RESUME_TIMEOUT_S)
    del harness.outbox.retained[second]
    harness.outbox.retained[ORDERS] = old
    harness.replace_controller("standby")
    assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()
    events = [event for event in harness.outbox.events if "was not adopted: brain set it in epoch" in event]
    assert len(events) == 1
    assert harness.outbox.severities[events[0]] is Severity.WARNING
    assert "nodes have received newer orders since" in harness.last_plan().outcome


@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
def test_replayed_message_does_not_bring_back_a_pause_that_has_ended(takeover: str) -> None:
    harness = HandoverHarness()
    pause = harness.pause()
    old = harness.outbox.retained[ORDERS]
    harness.commands.resume(pause.id, harness.now, who="eva")
    harness.run(TICK_S)
    harness.outbox.retained[ORDERS] = old
    harness.replace_controller(takeover)
    assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()
    assert any("was not adopted" in event for event in harness.outbox.events) == (takeover != "disk")
    assert harness.orders().pauses == ()


@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
@pytest.mark.parametrize("ending", ["done", "failed", "paused"])
def test_finished_plan_is_not_restarted_by_replayed_message(takeover: str, ending: str) -> None:
    harness = HandoverHarness()
    if ending == "failed":
        harness.trial_response["b"] = "failed"
    harness.plan("ann", path="backup", scope="fleet", reason="work", force=ending == "failed")
    old = harness.outbox.retained[ORDERS]
    if ending == "paused":
        pause = harness.pause()
        harness.run(3)
        harness.commands.resume(pause.id, harness.now, who="eva")
    harness.run(3)
    harness.trial_response["b"] = "verified"
    before = [harness.pair(name).assigned for name in PAIRS]
    harness.outbox.retained[ORDERS] = old
    harness.replace_controller(takeover)
    harness.run(RESUME_TIMEOUT_S + 5)
    assert [harness.pair(name).assigned for name in PAIRS] == before
    if takeover != "disk":
        assert "nodes have received newer orders since" in harness.last_plan().outcome
        assert harness.last_plan().who == "ann"


def test_leader_that_steps_down_replaces_its_pauses_with_those_of_the_new_leader() -> None:
    harness = HandoverHarness()
    harness.pause()
    rival = OrderLog("test", "zz", "zz", KEY)
    rival.start_epoch(harness.engine.leadership.epoch + 5)
    rival_pause = Pause(7, "node", "c", "theirs", "bob", harness.now + 100.0)
    payload = rival.renew(OrdersContent((rival_pause,)), harness.now)
    assert payload is not None
    harness.engine.on_message(topics.orders("test", "zz"), payload, harness.now)
    assert [pause.who for pause in EngineSnapshot(harness.engine, harness.now).full_view().pauses] == ["eva"], (
        "a leader keeps its own pauses"
    )
    leader = msgspec.json.encode(
        {"v": 1, "controller": "zz", "session": "zz", "online": True, "leader": True, "epoch": rival.term[0]}
    )
    harness.engine.on_message(topics.controller("test", "zz"), leader, harness.now)
    assert not harness.engine.leadership.leads
    assert [pause.who for pause in EngineSnapshot(harness.engine, harness.now).full_view().pauses] == ["bob"]
    assert any(
        "by eva no longer applies: the leader, zz, has no such pause" in event for event in harness.outbox.events
    )


def test_pause_is_reported_as_dropped_when_a_controller_with_the_same_name_takes_over() -> None:
    harness = HandoverHarness()
    harness.pause()
    twin = OrderLog("test", harness.engine.config.name, "zz", KEY)
    twin.start_epoch(harness.engine.leadership.epoch + 5)
    payload = twin.renew(OrdersContent(), harness.now)
    assert payload is not None
    controller_name = harness.engine.config.name
    harness.engine.on_message(topics.orders("test", controller_name), payload, harness.now)
    leader = msgspec.json.encode(
        {"v": 1, "controller": controller_name, "session": "zz", "online": True, "leader": True, "epoch": twin.term[0]}
    )
    harness.engine.on_message(topics.controller("test", controller_name), leader, harness.now)
    assert EngineSnapshot(harness.engine, harness.now).full_view().pauses == ()
    assert any(
        f"by eva no longer applies: the leader, another {controller_name}, has no such pause" in event
        for event in harness.outbox.events
    )


def test_pause_made_while_disconnected_is_published_on_reconnect() -> None:
    harness = HandoverHarness()
    harness.engine.on_session(False, "gone", harness.now)
    before = harness.outbox.retained[ORDERS]
    harness.pause()
    harness.outbox.retained[ORDERS] = before
    harness.connect()
    assert len(harness.orders().pauses) == 1


# --- Manual switchovers ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
def test_manual_switchover_survives_a_change_of_leader(takeover: str) -> None:
    for confirmed in (True, False):
        harness = HandoverHarness()
        harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
        if confirmed:
            harness.run(2)
        harness.replace_controller(takeover)
        harness.run(90)
        assert (harness.pair("a--b").assigned, harness.pair("a--b").status) == ("backup", "held")


# --- Drills ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("takeover", ["disk", "bare", "standby"])
@pytest.mark.parametrize("after_s", [0.0, 2.0, 5.5, 7.0])
def test_drill_is_aborted_and_reported_when_controller_stops(takeover: str, after_s: float) -> None:
    harness = HandoverHarness()
    harness.commands.drill(DrillRequest(scope="fleet", reason="to know"), harness.now, who="ops")
    harness.run(after_s)
    assert harness.orders().drill is not None
    harness.replace_controller(takeover)
    harness.run(1)
    assert harness.is_settled("overlay")
    drill = harness.pair("a--b").drill
    assert drill is not None
    assert not drill.ok
    assert wording.DRILL_ABORTED in drill.words
    lines = harness.entries("drill")
    assert (lines[-1].subject, lines[-1].who) == ("fleet", "ops")
    assert lines[-1].outcome == "aborted: the controller stopped. 0 of 3 pairs drilled"
    assert [line.outcome for line in lines if line.subject == "a--b"][-1] == "aborted"
    shown = harness.engine.drills.views(harness.now)[0]
    assert (shown.state, shown.who, [pair.state for pair in shown.pairs]) == ("stopped", "ops", ["aborted"])
    harness.run(60)
    assert harness.is_settled("overlay"), "the drill leaves no pair on the backup"
    assert harness.orders().drill is None


# --- Ledger entries that a crash left open ---------------------------------------------------------------------------


@pytest.mark.parametrize(("response", "path"), [("verified", "backup"), ("failed", "overlay")])
@pytest.mark.parametrize("ended", [False, True], ids=["on trial", "ended"])
def test_interrupted_move_names_the_path_that_the_pair_ends_up_on(response: str, path: str, ended: bool) -> None:
    harness = HandoverHarness()
    harness.trial_response["b"] = response
    harness.outbox.loses_outcomes = True
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    if ended:
        harness.run(1)
    harness.replace_controller("disk")
    assert harness.entries("switchover")[0].outcome == plans_text.move_interrupted(path, "")


@pytest.mark.parametrize("failing_node", ["a", "c"], ids=["first stage", "second stage"])
def test_plan_that_stopped_just_before_a_crash_keeps_its_outcome(failing_node: str) -> None:
    outcomes = []
    for crashes in (False, True):
        harness = HandoverHarness()
        harness.trial_response[failing_node] = "failed"
        harness.outbox.loses_outcomes = crashes
        harness.plan("ann", path="backup", scope="fleet", reason="work")
        harness.run(2)
        if crashes:
            harness.replace_controller("disk")
        outcomes.append(harness.last_plan().outcome)
    assert outcomes[0] == outcomes[1] not in OPEN


def test_interrupted_plan_counts_the_pairs_that_moved_even_after_a_second_crash() -> None:
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    harness.cut("backup", "b--c")
    for _ in range(2):
        harness.replace_controller("disk")
        assert harness.entries("plan")[0].outcome in OPEN, "the resumed plan is still waiting for b--c"
    harness.run(RESUME_TIMEOUT_S)
    outcomes = [entry.outcome for entry in harness.entries("plan")[:2]]
    assert outcomes == 2 * [plans_text.plan_interrupted(moved=1, pairs=3, successor="")]


@pytest.mark.parametrize("failed_back", [False, True])
def test_restarted_controller_closes_the_entries_of_a_plan_that_the_standby_finished(failed_back: bool) -> None:
    harness = HandoverHarness()
    harness.plan("ann", path="backup", scope="fleet", reason="work")
    config, disk, left_open = harness.config, harness.outbox.disk, list(harness.outbox.ledger.values())
    harness.replace_controller("standby")
    if failed_back:
        harness.plan("ann", path="overlay", scope="fleet", reason="finished")
        harness.run(2)
    harness.config = config
    harness.start(disk, session="s3")
    harness.engine.interrupted.add(left_open)
    harness.run(TICK_S, answering=False)
    assert not harness.engine.leadership.leads
    plan, move = (harness.outbox.ledger[entry.id].outcome for entry in left_open)
    assert plan == (plans_text.plan_interrupted(0, 3, "second1") if failed_back else plans_text.finished(3, 3))
    assert move == plans_text.move_interrupted("overlay" if failed_back else "backup", "second1")


def test_interrupted_drill_entries_are_closed_as_aborted() -> None:
    harness = HandoverHarness()
    harness.commands.drill(DrillRequest(scope="fleet"), harness.now, who="ann")
    harness.replace_controller("disk")
    assert [entry.outcome for entry in harness.entries("drill")[:2]] == 2 * [drills_text.CONTROLLER_ENDED]


def test_result_is_unknown_only_for_a_pair_that_never_reappears_or_a_plan_without_a_record() -> None:
    harness = HandoverHarness()
    harness.outbox.decision("ann", "switchover", "a--gone", "work", outcome=plans_text.ON_TRIAL)
    harness.outbox.decision("ann", "plan", "fleet", "written by release 0.4", outcome="under way")
    harness.replace_controller("disk")
    assert harness.last_plan().outcome == plans_text.RESULT_UNKNOWN
    assert harness.entries("switchover")[0].outcome in OPEN
    harness.run(MAX_WAIT_S)
    assert harness.entries("switchover")[0].outcome == plans_text.RESULT_UNKNOWN


# --- Size of the handover message ------------------------------------------------------------------------------------


def test_plan_with_15_000_pairs_fits_in_the_handover_message() -> None:
    steps = tuple(
        StepOrder(f"amsterdam-{n % 200:03}", f"singapore-{n // 200:03}", "backup", "operator") for n in range(15_000)
    )
    plan = PlanOrder(who="ann", what="w", count=len(steps), steps=steps)
    order_log = OrderLog("test", "brain", "s", KEY)
    order_log.start_epoch(1)
    payload = order_log.renew(OrdersContent((), plan), 0.0)
    assert payload is not None
    orders = order_log.open("brain", payload)
    assert isinstance(orders, Orders)
    assert orders.plan == plan
