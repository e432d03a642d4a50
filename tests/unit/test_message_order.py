"""Tests that a failover by permit is recorded the same way, in whichever order the messages of its two ends arrive."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import permutations
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from unit.brain_world import Floor, Outbox
from vagus_controller.config import Channel, Notify
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.notifications import Notices
from vagus_controller.history.availability import Meter
from vagus_controller.models.records import LedgerEntry
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Event, Link, LinkState, Observed, Report

Message = Event | Observed | Report
LEAF = {Event: "event", Observed: "observed", Report: "report"}
NOTIFY = Notify(channel=(Channel(name="pager", url="json://127.0.0.1"),))
PEER = {"a": "b", "b": "a"}


class IncidentOutbox(Outbox):
    """Passes verdicts and ledger entries on to the incidents, as the daemon does."""

    def __init__(self) -> None:
        super().__init__()
        self.news: list[Verdict] = []
        self.actions: list[LedgerEntry] = []

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        self.news += verdicts

    def decision(self, *args: Any, **kwargs: Any) -> LedgerEntry:
        self.actions.append(super().decision(*args, **kwargs))
        return self.actions[-1]


class Record(NamedTuple):
    ledger: tuple[tuple[str, str, str], ...]
    assigned: tuple[str, str]
    events: tuple[str, ...]
    pairs_moved: int
    notifications: tuple[tuple[str, str], ...]


class Scene:
    """A controller that leads a, b and c, and the messages that a and b send when their overlay fails."""

    def __init__(self, **settings: Any) -> None:
        self.outbox = IncidentOutbox()
        self.floor = Floor(self.outbox, failback_hold_s=60.0, **settings)
        self.outbox.events.clear()
        self.meter = Meter()
        self.meter.sample(self.floor.brain, self.floor.now)

    def links(self, node: str, state: str, **overlay: Any) -> tuple[Link, ...]:
        return build.link(PEER[node], "overlay", state, **overlay), build.link(PEER[node], "backup")

    def moved(self, node: str) -> Observed:
        desired, moved = self.floor.desired(node), {PEER[node]: "backup"}
        return build.observed(
            node, epoch=desired.epoch, generation=desired.generation, paths={"c": "overlay"} | moved, reflex=moved
        )

    def event(self, node: str, state: str, **overlay: Any) -> Event:
        self.floor.seq += 1
        event = build.event(node, PEER[node], *self.links(node, state, **overlay), seq=self.floor.seq)
        return replace(event, path="overlay")

    def report(self, node: str, state: str) -> Report:
        self.floor.seq += 1
        links = (*self.links(node, state), *build.links("c"))
        return build.report(node, self.floor.seq, links=links, event_seq=self.floor.seq)

    def deliver(self, messages: Sequence[Message], *, gap_s: float = 0.0) -> None:
        """Deliver the messages. If `gap_s` is not 0, advance by that many seconds and tick after each one."""
        for message in messages:
            self.floor.say(message.node, LEAF[type(message)], message)
            if gap_s:
                self.floor.now += gap_s
                self.floor.brain.tick(self.floor.now)

    def actions(self) -> list[str]:
        return [entry.action for entry in self.outbox.ledger.values()]

    def record(self, seconds: int) -> Record:
        """Run the fleet for `seconds`, and return everything that users can see of the failover."""
        floor, brain = self.floor, self.floor.brain
        incidents = Incidents(
            brain.fleet, brain.failover, brain.members, lambda last: last + 1, brain.drills.unfit, brain.quorum.missing
        )
        notices = Notices(NOTIFY, brain.failover.windows, lambda _: "", "test", "")
        moved, sent = 0, []
        for _ in range(round(seconds / TICK_S)):
            floor.run(TICK_S)
            moved += self.meter.sample(brain, floor.now).pairs_moved
            incidents.verdicts(self.outbox.news)
            for entry in self.outbox.actions:
                incidents.acted(entry, floor.now)
            self.outbox.news, self.outbox.actions = [], []
            sent += notices.tick(incidents.tick(floor.now, floor.now), floor.now, floor.now, leads=True, epoch=1)
        return Record(
            ledger=tuple((entry.action, entry.subject, entry.reason) for entry in self.outbox.ledger.values()),
            assigned=(floor.word("b", "a").path, floor.word("b", "a").origin),
            events=tuple(sorted(re.sub(r"\d+ ms", "N ms", event) for event in self.outbox.events)),
            pairs_moved=moved,
            notifications=tuple((notice.what, notice.title) for notice in sent),
        )


def outage(scene: Scene) -> dict[str, Message]:
    """Return the messages of a lasting outage. Node a moves while b still only suspects the link."""
    scene.floor.kill("overlay", "a--b")
    return {
        "a's report from before the cut": scene.report("a", "up"),
        "a's event": scene.event("a", "down", peer_state=LinkState.SUSPECT),
        "a's move": scene.moved("a"),
        "a's report": scene.report("a", "down"),
        "b's event": scene.event("b", "down", peer_state=LinkState.DOWN),
        "b's move": scene.moved("b"),
    }


def record_of(order: Sequence[str], gap_s: float, **settings: Any) -> Record:
    scene = Scene(**settings)
    messages = outage(scene)
    scene.deliver([messages[name] for name in order], gap_s=gap_s)
    return scene.record(6)


@pytest.mark.parametrize(
    ("others", "gap_s"),
    [
        pytest.param(("a's report from before the cut", "a's report"), 0.1, id="reports, with ticks between"),
        pytest.param(("b's move",), 0.0, id="both ends move"),
    ],
)
def test_failover_record_is_the_same_for_every_message_order(others: tuple[str, ...], gap_s: float) -> None:
    names = ("a's event", "b's event", "a's move", *others)
    expected = record_of(names, gap_s)
    assert [entry[:2] for entry in expected.ledger] == [("failover", "a--b")]
    assert expected.assigned == ("backup", "auto")
    assert expected.pairs_moved == 1
    assert expected.notifications
    for order in permutations(names):
        assert record_of(order, gap_s) == expected, order


@pytest.mark.parametrize("settings", [{"adopt_reflex": False}, {"max_moves": 2}], ids=str)
def test_failover_is_recorded_in_any_order_with_restrictive_settings(settings: dict[str, Any]) -> None:
    for order in permutations(["a's move", "a's event", "b's event"]):
        record = record_of(order, 0.0, **settings)
        assert [entry[0] for entry in record.ledger] == ["failover"], order


def test_short_unconfirmed_outage_is_a_failover_in_any_message_order() -> None:
    for order in permutations(range(4)):
        scene = Scene()
        messages = [
            scene.moved("a"),
            scene.event("a", "down", peer_state=LinkState.SUSPECT),
            scene.event("a", "up"),
            scene.report("a", "up"),
        ]
        scene.deliver([messages[index] for index in order])
        scene.floor.run(3, answering=False)
        assert scene.actions() == ["failover"], order
        assert scene.floor.word("b", "a").origin == "auto"


def test_move_off_black_hole_is_a_failover_in_any_message_order() -> None:
    for order in permutations(range(2)):
        scene = Scene()
        messages = [scene.moved("a"), scene.event("a", "up", large_lost_s=6.0)]
        scene.deliver([messages[index] for index in order])
        assert scene.actions() == ["failover"], order


def test_move_is_a_failover_even_if_link_events_arrive_late() -> None:
    scene = Scene()
    scene.deliver([scene.moved("a")], gap_s=2.5)
    scene.deliver([scene.event("a", "down"), scene.event("b", "down")])
    assert scene.actions() == ["failover"]


def test_a_move_is_adopted_once_a_later_report_shows_no_outage() -> None:
    scene = Scene()
    scene.deliver([scene.moved("a")])
    scene.floor.run(1.5, answering=False)
    assert scene.actions() == []
    scene.floor.run(TICK_S, answering=False)
    assert scene.actions() == ["adopt"]


def test_outage_long_before_a_move_is_not_its_cause() -> None:
    scene = Scene()
    scene.deliver([scene.event("a", "down"), scene.event("a", "up")])
    scene.floor.run(15)
    scene.deliver([scene.moved("a")])
    scene.floor.run(2, answering=False)
    assert scene.actions() == ["adopt"]


def test_move_is_adopted_when_the_node_goes_silent_afterwards() -> None:
    scene = Scene()
    scene.deliver([scene.moved("a")])
    for _ in range(11):
        vouching = tuple(replace(link, peer_state=LinkState.UP) for link in build.links("a", "c"))
        scene.floor.report("c")
        scene.deliver([replace(scene.report("b", "up"), links=vouching)], gap_s=1.0)
    assert scene.actions() == ["adopt"]
