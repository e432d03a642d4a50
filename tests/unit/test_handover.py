"""Tests the handover from one leading controller to the next.

Plans continue, pauses stay in effect and drills are aborted. The plan tests crash the controller at every publish and
save.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

import wording
from unit.brain_world import KEY, NODES, Floor, Outbox
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.leader.leadership import TAKEOVER_S
from vagus_controller.core.leader.orders import REFRESH_S, Book, Standing
from vagus_controller.core.moves.plans import OPEN
from vagus_controller.core.moves.transaction import TAKE_UP_S
from vagus_controller.models.records import DrillAsk, LedgerEntry, PauseView, Refused, Severity
from vagus_controller.views.explain import explain_pair
from vagus_controller.views.snapshot import Snapshot
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.messages import Orders, PlanOrder, StepOrder, WindowOrder
from vagus_protocol.signing import open_orders, orders_key, seal_orders

PAIRS = ("a--b", "a--c", "b--c")
ORDERS = topics.orders("test", "brain")


class Died(Exception):
    """Simulates a controller crash between two writes."""


class Mortal(Outbox):
    """An outbox that can crash the controller, and holds the state that survives the crash.

    The broker's `retained` messages and the `disk` survive. `left` is the number of publishes and saves before the
    crash; None means no crash.
    """

    def __init__(self) -> None:
        super().__init__()
        self.left: int | None = None
        self.disk = b""
        self.floor: Ground | None = None
        self.complaints: list[str] = []

    def _word(self) -> None:
        if self.left is not None:
            self.left -= 1
            if self.left < 0:
                raise Died

    def publish(self, topic: str, payload: bytes) -> None:
        self._word()
        super().publish(topic, payload)
        if self.floor is not None:
            self.floor.watch()

    def save(self) -> None:
        self._word()
        if self.floor is not None:
            self.disk = self.floor.brain.saved(self.floor.now)

    def complain(self, who: str, text: str) -> None:
        self.complaints.append(text)


class Ground(Floor):
    """A test fixture whose controller can be replaced by one with a new session, name or saved state."""

    outbox: Mortal

    def __init__(self, **failover: Any) -> None:
        # The pairs whose move to the backup both ends have verified.
        self.verified: set[str] = set()
        self.lives = 0
        outbox = Mortal()
        super().__init__(outbox, **failover)
        outbox.floor = self
        outbox.save()
        self.answer()

    def watch(self) -> None:
        """Check, after each publish, that only the canary pair is assigned the backup until its move is verified."""
        told = {name for name in PAIRS if self.told(name, "backup")}
        assert len(told) <= 1 or self.verified or self.dead, told

    def told(self, name: str, path: str) -> bool:
        a, b = name.split("--")
        topics_ = {node: topics.node("test", node, "desired") for node in (a, b)}
        if not all(topic in self.outbox.retained for topic in topics_.values()):
            return False
        return path in (self.word(a, b).path, self.word(b, a).path)

    def answer(self, *nodes: str) -> None:
        for name in PAIRS:
            a, b = name.split("--")
            words = [(self.word(*ends), self.manner[ends[0]]) for ends in ((a, b), (b, a))]
            if all(word.path == "backup" and manner == "verified" for word, manner in words):
                self.verified.add(name)
        super().answer(*nodes)

    def next_life(self, how: str) -> None:
        """Replace the dead controller and run until its successor leads.

        `how` is "disk" for a restart with saved state, "bare" for a restart without it, or "standby" for a takeover by
        another controller.
        """
        self.outbox.left = None
        self.lives += 1
        for entry in list(self.outbox.ledger.values()):
            if entry.outcome in OPEN:
                # The real store marks unfinished ledger entries in the same way when it is opened.
                self.outbox.outcome(entry, "left open")
        will = self.brain.presence(online=False)
        self.outbox.retained[will[0]] = will[1]
        self.now += 1.0
        if how == "standby":
            self.config = build.config(name=f"second{self.lives}", failover=self.config.failover)
        disk = self.outbox.disk if how == "disk" else b""
        self.start(disk, session=f"s{self.lives + 1}")
        self.run(TAKEOVER_S + 1.5)
        assert self.brain.leadership.leads

    def orders(self) -> Orders:
        told = open_orders(self.outbox.retained[topics.orders("test", self.config.name)], orders_key(KEY), "test")
        assert isinstance(told, Orders)
        return told

    def pause(self, scope: str = "fleet", target: str = "", for_s: float = 600.0) -> PauseView:
        return self.commands.pause(scope, target, self.now, who="eva", reason="work", for_s=for_s)

    def last_plan(self) -> LedgerEntry:
        return self.entries("plan")[-1]

    def settled(self, path: str, origin: str | None = None) -> bool:
        views = [self.pair(name) for name in PAIRS]
        words = [self.word(*ends) for name in PAIRS for ends in (name.split("--"), name.split("--")[::-1])]
        return all(view.assigned == path and origin in (None, view.origin) for view in views) and all(
            word.path == path and not word.trial for word in words
        )


def deaths(until: str = "") -> Iterator[Ground]:
    """Yield one fixture for each publish or save at which the controller can crash during a fleet-wide plan.

    `until` names a node that fails its verification; "" means that all nodes succeed.
    """
    for words in range(100):
        floor = Ground()
        floor.manner[until] = "failed" if until else floor.manner["a"]
        floor.manner.pop("", None)
        floor.outbox.left = words
        try:
            floor.plan("ann", path="backup", scope="fleet", reason="new overlay keys")
            floor.run(5)
        except Died:
            yield floor
            continue
        assert words > 5, "it has died often enough"
        return
    raise AssertionError("it never ends")


# --- Plans -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
def test_plan_completes_after_controller_crash_at_any_step(how: str) -> None:
    taken_up = 0
    for floor in deaths():
        begun = any(floor.told(name, "backup") for name in PAIRS)
        named = floor.orders().plan is not None
        floor.next_life(how)
        floor.run(TAKE_UP_S)
        if not named and not begun:
            assert floor.settled("overlay"), "it was never asked of this one"
            continue
        if named:
            taken_up += 1
            assert "3 of 3 pairs moved" in floor.last_plan().outcome, floor.last_plan()
            assert floor.last_plan().who == "ann"
        assert floor.settled("backup", "operator"), [floor.pair(name) for name in PAIRS]
        assert floor.orders().plan is None
        floor.run(30)
        assert floor.settled("backup", "operator"), "what a person decided stays"
    assert taken_up > 3


@pytest.mark.parametrize("how", ["standby", "disk", "bare"])
def test_failing_plan_leaves_no_open_trial_after_controller_crash(how: str) -> None:
    for floor in deaths(until="b"):
        named = floor.orders().plan is not None
        floor.next_life(how)
        floor.run(TAKE_UP_S)
        assert floor.settled("overlay"), [floor.pair(name) for name in PAIRS]
        assert floor.orders().plan is None
        if named:
            assert "b: no packet came back" in floor.last_plan().outcome
            assert "0 of 3 pairs moved" in floor.last_plan().outcome


def test_plan_keeps_author_and_reason_across_two_takeovers() -> None:
    floor = Ground()
    floor.plan("ann", path="backup", scope="fleet", reason="new overlay keys")
    floor.manner = dict.fromkeys(NODES, "silent")
    floor.next_life("standby")
    floor.next_life("standby")
    floor.manner = dict.fromkeys(NODES, "verified")
    floor.run(TAKE_UP_S)
    line = floor.last_plan()
    assert (line.who, line.subject) == ("ann", "fleet")
    assert "new overlay keys" in line.reason
    assert "resumed after the controller stopped" in line.reason
    assert line.outcome == "done: 3 of 3 pairs moved"
    view = floor.brain.plans.views(floor.now)[0]
    assert (view.state, view.who) == ("done", "ann")
    assert floor.settled("backup", "operator")


def test_resumed_plan_stops_and_reports_unproven_target_path() -> None:
    floor = Ground()
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    floor.kill("backup", "b--c")
    floor.next_life("standby")
    floor.run(5)
    view = floor.brain.plans.views(floor.now)[0]
    assert view.state == "under way", "it waits a while: nodes may only be late"
    with pytest.raises(Refused, match=wording.PLAN_UNDER_WAY):
        floor.plan("bob", path="backup", pairs=("a--c",), reason="more")
    floor.run(TAKE_UP_S)
    assert f"b--c: backup {wording.NOT_PROVEN}" in floor.last_plan().outcome
    assert "1 of 3 pairs moved" in floor.last_plan().outcome
    assert floor.brain.plans.views(floor.now)[0].state == "stopped"
    assert floor.pair("a--b").assigned == "backup"
    assert floor.pair("a--c").assigned == "overlay"


def test_failover_takes_priority_over_a_resumed_plan() -> None:
    """A waiting pair loses its overlay while no controller leads, so it fails over at once and leaves the plan."""
    floor = Ground()
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    floor.kill("overlay", "b--c")
    floor.next_life("standby")
    floor.run(TAKE_UP_S)
    assert {floor.pair(name).assigned for name in PAIRS} == {"backup"}
    assert floor.brain.plans.views(floor.now)[0].state in ("done", "stopped")
    assert floor.orders().plan is None


def test_automatic_failback_plan_resumes_after_takeover() -> None:
    floor = Ground()
    floor.kill()
    floor.report()
    floor.run(2)
    floor.mend()
    for _ in range(60):
        floor.run(TICK_S, answering=False)
        if floor.orders().plan is not None:
            break
    plan = floor.orders().plan
    assert plan is not None
    assert plan.automatic
    floor.next_life("standby")
    floor.run(TAKE_UP_S)
    assert floor.settled("overlay", "default")
    assert "of 3 pairs moved" in floor.last_plan().outcome


def test_forced_plan_stays_forced_after_takeover() -> None:
    floor = Ground()
    floor.kill("backup", "b--c")
    floor.run(1)
    floor.plan("ann", path="backup", scope="fleet", reason="I know", force=True)
    floor.next_life("standby")
    floor.run(TAKE_UP_S)
    assert floor.last_plan().outcome == "done: 3 of 3 pairs moved"


def test_plan_too_large_to_hand_over_is_reported_as_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    floor = Ground()
    monkeypatch.setattr("vagus_controller.core.leader.orders.MAX_ORDERS", 200)
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    assert floor.orders().plan is not None
    floor.next_life("bare")
    line = floor.last_plan()
    assert "aborted because the controller stopped: it had too many pairs" in line.outcome
    assert "of 3 pairs moved" in line.outcome
    view = floor.brain.plans.views(floor.now)[0]
    assert (view.state, view.what) == ("stopped", "switchover of 3 pairs to backup")
    floor.run(TAKE_UP_S)
    assert floor.pair("a--c").assigned == floor.pair("b--c").assigned == "overlay"
    assert any("aborted because the controller stopped" in event for event in floor.outbox.events)


def test_resumed_plan_skips_and_reports_a_removed_path() -> None:
    floor = Ground()
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    order = floor.orders()
    assert order.plan is not None
    steps = tuple(msgspec.structs.replace(each, path="lte") for each in order.plan.steps)
    newer = msgspec.structs.replace(
        order, generation=order.generation + 1, plan=msgspec.structs.replace(order.plan, steps=steps)
    )
    floor.outbox.retained[ORDERS] = seal_orders(newer, orders_key(KEY))
    floor.next_life("bare")
    assert "a--b no longer has lte" in floor.last_plan().outcome
    floor.run(TAKE_UP_S)
    assert floor.pair("b--c").assigned == "overlay"


def test_pause_stops_running_plan_before_its_next_stage() -> None:
    floor = Ground()
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    floor.pause("node", "c")
    floor.run(5)
    assert floor.pair("a--b").assigned == "backup", "what was on trial is brought to its end"
    assert floor.pair("a--c").assigned == floor.pair("b--c").assigned == "overlay"
    assert "eva paused node c: request the remaining moves again" in floor.last_plan().outcome
    assert "1 of 3 pairs moved" in floor.last_plan().outcome
    floor.plan("ann", path="backup", scope="fleet", reason="I know of the pause")
    floor.run(5)
    assert floor.settled("backup"), "what a person asks for after it is done"


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
def test_resumed_plan_starts_no_new_moves_during_a_pause(how: str) -> None:
    floor = Ground()
    floor.pause()
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    floor.next_life(how)
    floor.run(TAKE_UP_S)
    assert floor.pair("a--b").assigned == "backup", "the trial was brought to its end"
    assert floor.pair("a--c").assigned == floor.pair("b--c").assigned == "overlay"
    assert "the fleet paused by eva: work: request the remaining moves again" in floor.last_plan().outcome


# --- Pauses ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
@pytest.mark.parametrize(("scope", "target"), [("fleet", ""), ("site", "a"), ("node", "a")])
def test_pause_survives_takeover_and_expires_on_time(how: str, scope: str, target: str) -> None:
    floor = Ground()
    floor.pause(scope, target, for_s=60.0)
    begun = floor.now
    floor.kill("overlay", "a--b")
    floor.next_life(how)
    [pause] = Snapshot(floor.brain, floor.now).whole().pauses
    assert (pause.scope, pause.target, pause.who, pause.reason) == (scope, target, "eva", "work")
    [line] = [entry for entry in floor.entries("pause") if "still active" in entry.reason]
    assert line.who == "eva"
    while floor.now < begun + 59:
        floor.run(TICK_S)
        assert floor.pair("a--b").assigned == "overlay"
    assert "paused" in floor.pair("a--b").reason
    floor.run(5)
    assert floor.pair("a--b").assigned == "backup"
    assert floor.entries("resume")[-1].reason == "the pause expired"


def test_pause_ended_by_operator_does_not_return_after_takeover() -> None:
    for how in ("disk", "bare", "standby"):
        floor = Ground()
        pause = floor.pause()
        floor.commands.resume(pause.id, floor.now, who="eva")
        floor.next_life(how)
        assert Snapshot(floor.brain, floor.now).whole().pauses == ()


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
def test_maintenance_windows_set_on_web_page_pass_to_next_leader(how: str) -> None:
    floor = Ground()
    window = WindowOrder(id=3, at="* 00:00-24:00", reason="works")
    floor.brain.handover.windows = (window,)
    floor.run(2)
    assert floor.orders().windows == (window,)
    floor.next_life(how)
    assert floor.brain.handover.take_windows() == ("brain", (window,))
    assert floor.brain.handover.take_windows() is None


def test_standby_shows_leader_pauses_and_refuses_pause_commands() -> None:
    floor = Ground()
    leader, outbox = floor.brain, floor.outbox
    floor.pause(for_s=600.0)
    floor.config = build.config(name="second", failover=floor.config.failover)
    floor.outbox = Mortal()
    floor.outbox.retained = dict(outbox.retained)
    floor.start(session="t1")
    floor.brain.on_message(*leader.presence(online=True), floor.now)
    assert not floor.brain.leadership.leads
    [pause] = Snapshot(floor.brain, floor.now).whole().pauses
    with pytest.raises(Refused, match=rf"{wording.NOT_LEADER} .*{wording.ASK_THE_LEADER}"):
        floor.pause()
    with pytest.raises(Refused, match=wording.NOT_LEADER):
        floor.commands.resume(pause.id, floor.now, who="eva")
    first = explain_pair(floor.brain, "a--b", floor.now)[0]
    assert (first.what, first.result) == ("leadership", "block")
    assert "on standby" in first.text
    assert explain_pair(leader, "a--b", floor.now)[0].what != "leadership"


def test_standby_snapshot_names_the_leader() -> None:
    floor = Ground()
    leader, outbox = floor.brain, floor.outbox
    assert Snapshot(leader, floor.now).whole().leads
    floor.config = build.config(name="second", failover=floor.config.failover)
    floor.outbox = Mortal()
    floor.outbox.retained = dict(outbox.retained)
    floor.start(session="t1")
    floor.brain.on_message(*leader.presence(online=True), floor.now)
    floor.run(1)
    shown = Snapshot(floor.brain, floor.now).whole()
    assert (shown.leads, shown.standing) == (False, f"brain {wording.LEADER} {leader.leadership.epoch}")


def test_active_pause_is_republished_with_its_remaining_time() -> None:
    floor = Ground()
    floor.run(REFRESH_S * 2)
    quiet = floor.outbox.published.count(ORDERS)
    floor.run(REFRESH_S * 4)
    assert floor.outbox.published.count(ORDERS) == quiet, "nothing stands, and nothing is said again"
    floor.pause(for_s=600.0)
    floor.run(300.0)
    assert floor.outbox.published.count(ORDERS) - quiet == 1 + 300 / REFRESH_S
    [pause] = floor.orders().pauses
    assert 300.0 <= pause.left_s <= 300.0 + REFRESH_S


@pytest.mark.parametrize("where", ["brain", "mallory"])
def test_pause_with_forged_signature_does_not_block_failover(where: str) -> None:
    floor = Ground()
    forged = Book("test", where, "x", b"?" * 32)
    forged.begin_epoch(2**40)
    pause = Pause(1, "fleet", "", "because", "mallory", floor.now + 86400.0)
    payload = forged.renew(Standing((pause,)), floor.now)
    assert payload is not None
    floor.outbox.retained[topics.orders("test", where)] = payload
    floor.next_life("standby")
    assert Snapshot(floor.brain, floor.now).whole().pauses == ()
    assert any("were not signed by a controller of this fleet" in text for text in floor.outbox.complaints)
    assert floor.brain.leadership.epoch < 1000
    floor.kill("overlay", "a--b")
    floor.report()
    floor.run(2)
    assert floor.pair("a--b").assigned == "backup"


def test_orders_published_under_another_controllers_topic_are_rejected() -> None:
    floor = Ground()
    floor.pause()
    payload = floor.outbox.retained.pop(ORDERS)
    floor.outbox.retained[topics.orders("test", "other")] = payload
    floor.next_life("standby")
    assert Snapshot(floor.brain, floor.now).whole().pauses == ()
    assert any("issued by brain, not by other" in text for text in floor.outbox.complaints)


def test_replayed_old_pause_is_ignored_and_overwritten() -> None:
    floor = Ground()
    pause = floor.pause()
    old = floor.outbox.retained[ORDERS]
    floor.commands.resume(pause.id, floor.now, who="eva")
    floor.brain.on_message(ORDERS, old, floor.now)
    floor.outbox.retained[ORDERS] = old
    assert Snapshot(floor.brain, floor.now).whole().pauses == ()
    floor.run(TICK_S)
    assert floor.orders().pauses == ()
    for rubbish in (b"", b"{}", b"\xff" * 100):
        floor.outbox.retained[ORDERS] = rubbish
        floor.brain.on_message(ORDERS, rubbish, floor.now)
        floor.run(TICK_S)
        assert floor.orders().pauses == ()


def test_orders_from_an_outdated_epoch_are_rejected_with_a_warning() -> None:
    """Another controller has led in between, but its orders are missing.

    This happens if that controller ran an older release, or if someone with broker access deleted them.
    """
    floor = Ground()
    floor.pause()
    floor.plan("ann", path="backup", scope="fleet", reason="work")
    old = floor.outbox.retained[ORDERS]
    floor.next_life("standby")
    second = topics.orders("test", floor.config.name)
    floor.run(TAKE_UP_S)
    del floor.outbox.retained[second]
    floor.outbox.retained[ORDERS] = old
    floor.next_life("standby")
    assert Snapshot(floor.brain, floor.now).whole().pauses == ()
    told = [event for event in floor.outbox.events if "was not adopted: brain set it in epoch" in event]
    assert len(told) == 1
    assert floor.outbox.severities[told[0]] is Severity.WARNING
    assert "nodes have received newer orders since" in floor.last_plan().outcome


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
def test_new_leader_does_not_revive_ended_pause_from_replayed_message(how: str) -> None:
    floor = Ground()
    pause = floor.pause()
    old = floor.outbox.retained[ORDERS]
    floor.commands.resume(pause.id, floor.now, who="eva")
    floor.run(TICK_S)
    floor.outbox.retained[ORDERS] = old
    floor.next_life(how)
    assert Snapshot(floor.brain, floor.now).whole().pauses == ()
    assert any("was not adopted" in event for event in floor.outbox.events) == (how != "disk")
    assert floor.orders().pauses == ()


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
@pytest.mark.parametrize("ending", ["done", "failed", "paused"])
def test_finished_plan_is_not_restarted_by_replayed_message(how: str, ending: str) -> None:
    floor = Ground()
    if ending == "failed":
        floor.manner["b"] = "failed"
    floor.plan("ann", path="backup", scope="fleet", reason="work", force=ending == "failed")
    old = floor.outbox.retained[ORDERS]
    if ending == "paused":
        pause = floor.pause()
        floor.run(3)
        floor.commands.resume(pause.id, floor.now, who="eva")
    floor.run(3)
    floor.manner["b"] = "verified"
    before = [floor.pair(name).assigned for name in PAIRS]
    floor.outbox.retained[ORDERS] = old
    floor.next_life(how)
    floor.run(TAKE_UP_S + 5)
    assert [floor.pair(name).assigned for name in PAIRS] == before
    if how != "disk":
        assert "nodes have received newer orders since" in floor.last_plan().outcome
        assert floor.last_plan().who == "ann"


def test_deposed_leader_adopts_new_pauses_and_reports_its_lost_ones() -> None:
    floor = Ground()
    floor.pause()
    rival = Book("test", "zz", "zz", KEY)
    rival.begin_epoch(floor.brain.leadership.epoch + 5)
    theirs = Pause(7, "node", "c", "theirs", "bob", floor.now + 100.0)
    payload = rival.renew(Standing((theirs,)), floor.now)
    assert payload is not None
    floor.brain.on_message(topics.orders("test", "zz"), payload, floor.now)
    assert [each.who for each in Snapshot(floor.brain, floor.now).whole().pauses] == ["eva"], (
        "while we lead, ours stand"
    )
    leader = msgspec.json.encode(
        {"v": 1, "controller": "zz", "session": "zz", "online": True, "leader": True, "epoch": rival.term[0]}
    )
    floor.brain.on_message(topics.controller("test", "zz"), leader, floor.now)
    assert not floor.brain.leadership.leads
    assert [each.who for each in Snapshot(floor.brain, floor.now).whole().pauses] == ["bob"]
    assert any("by eva no longer applies: the leader, zz, has no such pause" in event for event in floor.outbox.events)


def test_pause_lost_to_controller_with_same_name_is_reported() -> None:
    floor = Ground()
    floor.pause()
    twin = Book("test", floor.brain.config.name, "zz", KEY)
    twin.begin_epoch(floor.brain.leadership.epoch + 5)
    payload = twin.renew(Standing(), floor.now)
    assert payload is not None
    where = floor.brain.config.name
    floor.brain.on_message(topics.orders("test", where), payload, floor.now)
    leader = msgspec.json.encode(
        {"v": 1, "controller": where, "session": "zz", "online": True, "leader": True, "epoch": twin.term[0]}
    )
    floor.brain.on_message(topics.controller("test", where), leader, floor.now)
    assert Snapshot(floor.brain, floor.now).whole().pauses == ()
    assert any(
        f"by eva no longer applies: the leader, another {where}, has no such pause" in event
        for event in floor.outbox.events
    )


def test_pause_made_while_disconnected_is_published_on_reconnect() -> None:
    floor = Ground()
    floor.brain.on_session(False, "gone", floor.now)
    before = floor.outbox.retained[ORDERS]
    floor.pause()
    floor.outbox.retained[ORDERS] = before
    floor.connect()
    assert len(floor.orders().pauses) == 1


# --- Manual switchovers ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
def test_manual_switchover_survives_takeover_before_and_after_confirmation(how: str) -> None:
    for confirmed in (True, False):
        floor = Ground()
        floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
        if confirmed:
            floor.run(2)
        floor.next_life(how)
        floor.run(90)
        assert (floor.pair("a--b").assigned, floor.pair("a--b").status) == ("backup", "held")


# --- Drills ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["disk", "bare", "standby"])
@pytest.mark.parametrize("after_s", [0.0, 2.0, 5.5, 7.0])
def test_drill_is_aborted_and_reported_when_controller_stops(how: str, after_s: float) -> None:
    floor = Ground()
    floor.commands.drill(DrillAsk(scope="fleet", reason="to know"), floor.now, who="ops")
    floor.run(after_s)
    assert floor.orders().drill is not None
    floor.next_life(how)
    floor.run(1)
    assert floor.settled("overlay")
    drill = floor.pair("a--b").drill
    assert drill is not None
    assert not drill.ok
    assert wording.DRILL_ABORTED in drill.words
    lines = floor.entries("drill")
    assert (lines[-1].subject, lines[-1].who) == ("fleet", "ops")
    assert lines[-1].outcome == "aborted: the controller stopped; 0 of 3 pairs drilled"
    assert [line.outcome for line in lines if line.subject == "a--b"][-1] == "aborted"
    shown = floor.brain.drills.views(floor.now)[0]
    assert (shown.state, shown.who, [pair.state for pair in shown.pairs]) == ("stopped", "ops", ["aborted"])
    floor.run(60)
    assert floor.settled("overlay"), "nothing of it is left"
    assert floor.orders().drill is None


def test_plan_with_15_000_pairs_fits_in_orders_message() -> None:
    steps = tuple(
        StepOrder(f"amsterdam-{n % 200:03}", f"singapore-{n // 200:03}", "backup", "operator") for n in range(15_000)
    )
    plan = PlanOrder(who="ann", what="w", count=len(steps), steps=steps)
    book = Book("test", "brain", "s", KEY)
    book.begin_epoch(1)
    payload = book.renew(Standing((), plan), 0.0)
    assert payload is not None
    told = book.open("brain", payload)
    assert isinstance(told, Orders)
    assert told.plan == plan
