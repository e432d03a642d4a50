"""Tests that a failover made by the agents is recorded the same way, in whichever order their messages arrive."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import permutations
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import ControllerHarness, MemoryOutbox
from vagus_controller.config import Channel, NotifyConfig
from vagus_controller.core.engine import TICK_S
from vagus_controller.history.availability import AvailabilityMeter
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Event, Link, LinkState, Observed, Report

Message = Event | Observed | Report
LEAF = {Event: "event", Observed: "observed", Report: "report"}
NOTIFY = NotifyConfig(channel=(Channel(name="pager", url="json://127.0.0.1", wait_s=0),))
PEER = {"a": "b", "b": "a"}


class FailoverRecord(NamedTuple):
    ledger: tuple[tuple[str, str, str], ...]
    assigned: tuple[str, str]
    events: tuple[str, ...]
    pairs_moved: int
    notifications: tuple[tuple[str, str], ...]


class MessageOrderHarness:
    """A controller for the nodes a, b and c, and the messages that a and b send when the overlay between them fails."""

    def __init__(self, **settings: Any) -> None:
        self.outbox = MemoryOutbox()
        self.controller = ControllerHarness(self.outbox, failback_hold_s=60.0, **settings)
        self.controller.engine.incidents.policy.reconfigure(NOTIFY)
        self.outbox.events.clear()
        self.meter = AvailabilityMeter()
        self.meter.sample(self.controller.engine, self.controller.now)

    def links(self, node: str, state: str, **overlay: Any) -> tuple[Link, ...]:
        return build.link(PEER[node], "overlay", state, **overlay), build.link(PEER[node], "backup")

    def moved(self, node: str) -> Observed:
        desired, moved = self.controller.desired(node), {PEER[node]: "backup"}
        return build.observed(
            node, epoch=desired.epoch, generation=desired.generation, paths={"c": "overlay"} | moved, reflex=moved
        )

    def event(self, node: str, state: str, **overlay: Any) -> Event:
        self.controller.seq += 1
        event = build.event(node, PEER[node], *self.links(node, state, **overlay), seq=self.controller.seq)
        return replace(event, path="overlay")

    def report(self, node: str, state: str) -> Report:
        self.controller.seq += 1
        links = (*self.links(node, state), *build.links("c"))
        return build.report(node, self.controller.seq, links=links, event_seq=self.controller.seq)

    def deliver(self, messages: Sequence[Message], *, gap_s: float = 0.0) -> None:
        """Deliver the messages. If `gap_s` is not 0, advance by that many seconds and tick after each one."""
        for message in messages:
            self.controller.receive(message.node, LEAF[type(message)], message)
            if gap_s:
                self.controller.now += gap_s
                self.controller.engine.tick(self.controller.now)

    def actions(self) -> list[str]:
        return [entry.action for entry in self.outbox.ledger.values()]

    def record(self, seconds: int) -> FailoverRecord:
        """Run the fleet for `seconds`, and return everything that users can see of the failover."""
        controller, engine = self.controller, self.controller.engine
        moved = 0
        for _ in range(round(seconds / TICK_S)):
            controller.run(TICK_S)
            moved += self.meter.sample(engine, controller.now).pairs_moved
        return FailoverRecord(
            ledger=tuple((entry.action, entry.subject, entry.reason) for entry in self.outbox.ledger.values()),
            assigned=(controller.assignment("b", "a").path, controller.assignment("b", "a").origin),
            events=tuple(sorted(re.sub(r"\d+ ms", "N ms", event) for event in self.outbox.events)),
            pairs_moved=moved,
            notifications=tuple((notification.what, notification.title) for notification in self.outbox.notifications),
        )


def outage(harness: MessageOrderHarness) -> dict[str, Message]:
    """Return the messages of a lasting outage. Node a moves while b still only suspects the link."""
    harness.controller.cut("overlay", "a--b")
    return {
        "a's report from before the cut": harness.report("a", "up"),
        "a's event": harness.event("a", "down", peer_state=LinkState.SUSPECT),
        "a's move": harness.moved("a"),
        "a's report": harness.report("a", "down"),
        "b's event": harness.event("b", "down", peer_state=LinkState.DOWN),
        "b's move": harness.moved("b"),
    }


def record_for_order(order: Sequence[str], gap_s: float, **settings: Any) -> FailoverRecord:
    harness = MessageOrderHarness(**settings)
    messages = outage(harness)
    harness.deliver([messages[name] for name in order], gap_s=gap_s)
    return harness.record(6)


@pytest.mark.parametrize(
    ("others", "gap_s"),
    [
        pytest.param(("a's report from before the cut", "a's report"), 0.1, id="reports, with ticks between"),
        pytest.param(("b's move",), 0.0, id="both ends move"),
    ],
)
@pytest.mark.slow
def test_failover_record_is_the_same_for_every_message_order(others: tuple[str, ...], gap_s: float) -> None:
    names = ("a's event", "b's event", "a's move", *others)
    expected = record_for_order(names, gap_s)
    assert [entry[:2] for entry in expected.ledger] == [("failover", "a--b")]
    assert expected.assigned == ("backup", "auto")
    assert expected.pairs_moved == 1
    assert expected.notifications
    for order in permutations(names):
        assert record_for_order(order, gap_s) == expected, order


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"adopt_reflex": False}, {"max_moves": 2}], ids=str)
def test_failover_by_the_agents_is_recorded_even_if_settings_restrict_moves(settings: dict[str, Any]) -> None:
    for order in permutations(["a's move", "a's event", "b's event"]):
        record = record_for_order(order, 0.0, **settings)
        assert [entry[0] for entry in record.ledger] == ["failover"], order


@pytest.mark.slow
def test_move_during_a_short_outage_seen_by_one_end_is_recorded_as_a_failover() -> None:
    for order in permutations(range(4)):
        harness = MessageOrderHarness()
        messages = [
            harness.moved("a"),
            harness.event("a", "down", peer_state=LinkState.SUSPECT),
            harness.event("a", "up"),
            harness.report("a", "up"),
        ]
        harness.deliver([messages[index] for index in order])
        harness.controller.run(3, answering=False)
        assert harness.actions() == ["failover"], order
        assert harness.controller.assignment("b", "a").origin == "auto"


def test_move_off_a_path_that_drops_large_packets_is_recorded_as_a_failover() -> None:
    for order in permutations(range(2)):
        harness = MessageOrderHarness()
        messages = [harness.moved("a"), harness.event("a", "up", large_lost_s=6.0)]
        harness.deliver([messages[index] for index in order])
        assert harness.actions() == ["failover"], order


def test_move_is_a_failover_even_if_link_events_arrive_late() -> None:
    harness = MessageOrderHarness()
    harness.deliver([harness.moved("a")], gap_s=2.5)
    harness.deliver([harness.event("a", "down"), harness.event("b", "down")])
    assert harness.actions() == ["failover"]


def test_move_by_an_agent_is_accepted_after_a_short_wait_if_no_outage_is_reported() -> None:
    harness = MessageOrderHarness()
    harness.deliver([harness.moved("a")])
    harness.controller.run(1.5, answering=False)
    assert harness.actions() == []
    harness.controller.run(TICK_S, answering=False)
    assert harness.actions() == ["adopt"]


def test_move_is_not_attributed_to_an_outage_that_happened_long_before() -> None:
    harness = MessageOrderHarness()
    harness.deliver([harness.event("a", "down"), harness.event("a", "up")])
    harness.controller.run(15)
    harness.deliver([harness.moved("a")])
    harness.controller.run(2, answering=False)
    assert harness.actions() == ["adopt"]


def test_agent_move_is_accepted_when_the_node_goes_silent_afterwards() -> None:
    harness = MessageOrderHarness()
    harness.deliver([harness.moved("a")])
    for _ in range(11):
        vouching = tuple(replace(link, peer_state=LinkState.UP) for link in build.links("a", "c"))
        harness.controller.report("c")
        harness.deliver([replace(harness.report("b", "up"), links=vouching)], gap_s=1.0)
    assert harness.actions() == ["adopt"]
