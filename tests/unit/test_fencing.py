"""Tests how the controller rejects stale state, in virtual time.

The cases are two controllers with the same name, replayed `Desired` messages, and agents that lost their saved state.
"""

from __future__ import annotations

from typing import Any

from unit.brain_world import KEY, NODES, Floor, Outbox
from vagus_controller.core.engine import TICK_S, Brain
from vagus_controller.core.leader.leadership import TAKEOVER_S, Leadership
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import ControllerPresence, Observed, ObservedState


def presence(session: str, epoch: int, *, leader: bool = True, online: bool = True) -> ControllerPresence:
    return ControllerPresence(v=1, controller="c", session=session, online=online, leader=leader, epoch=epoch)


def observed(floor: Floor, node: str, *, session: str = "s", **fields: Any) -> Observed:
    desired = floor.desired(node)
    term = {"epoch": desired.epoch, "generation": desired.generation}
    paths = {peer: word.path for peer, word in desired.assignments.items()}
    said: dict[str, Any] = term | {"paths": paths} | fields
    return Observed(v=1, node=node, session=session, state=ObservedState.APPLIED, **said)


# --- Two controllers with the same name ------------------------------------------------------------------------------


def test_restarted_controller_does_not_wait_for_its_previous_session() -> None:
    again = Leadership("c", "s2")
    again.saw_presence(presence("s1", 5), fresh=False)
    change = again.tick(0.0, True)
    assert change is not None
    assert change.epoch == 6
    restarted = Leadership("c", "s2")
    restarted.saw_presence(presence("s1", 5), fresh=False)
    restarted.saw_presence(presence("s1", 5, online=False))
    assert restarted.tick(0.0, True) is not None, "its last will came late"


def test_duplicate_controller_stays_on_standby_until_leader_goes_offline() -> None:
    one, two = Leadership("c", "s1"), Leadership("c", "s2")
    one.tick(0.0, True)
    two.saw_presence(presence("s1", one.epoch), fresh=False)
    two.tick(1.0, True)
    change = one.saw_presence(presence("s2", two.epoch))
    assert change is not None
    assert not change.leads
    two.saw_presence(presence("s1", one.epoch, leader=False))
    for second in range(100):
        assert one.tick(float(second), True) is None
        assert two.tick(float(second), True) is None
    assert (one.leads, two.leads) == (False, True)
    one.saw_presence(presence("s2", two.epoch, online=False))
    first = next(second for second in range(200, 300) if one.tick(float(second), True) is not None)
    assert first - 200 <= TAKEOVER_S
    assert one.epoch > two.epoch


class Complaints(Outbox):
    def __init__(self) -> None:
        super().__init__()
        self.complaints: list[str] = []

    def complain(self, who: str, text: str) -> None:
        self.complaints.append(f"{who}: {text}")


def test_leader_republishes_presence_and_warns_about_duplicate_controller() -> None:
    outbox = Complaints()
    floor = Floor(outbox)
    topic = topics.controller("test", floor.config.name)
    twin = Brain(floor.config, KEY, "s0", Outbox(), floor.now)
    mine = outbox.retained[topic]
    outbox.retained[topic] = twin.presence(online=True)[1]
    floor.brain.on_message(topic, outbox.retained[topic], floor.now)
    assert outbox.retained[topic] == mine, "agents would take the fleet for orphaned"
    [complaint] = outbox.complaints
    assert "is also named" in complaint
    assert "s0" in complaint
    assert floor.brain.leadership.leads


def test_replayed_own_presence_is_corrected_and_does_not_block_takeover() -> None:
    outbox = Complaints()
    floor = Floor(outbox)
    own, other = topics.controller("test", floor.config.name), topics.controller("test", "other")

    def hear(topic: str, **said: Any) -> None:
        message = ControllerPresence(v=1, controller=topic.rsplit("/", 1)[1], **said)
        outbox.retained[topic] = encode(message)
        floor.brain.on_message(topic, outbox.retained[topic], floor.now)

    hear(other, session="s9", online=True, leader=True, epoch=50)
    assert not floor.brain.leadership.leads
    hear(own, session="s0", online=True, leader=True, epoch=49)
    hear(other, session="s9", online=False)
    floor.run(TICK_S)
    assert outbox.retained[own] == floor.brain.presence(online=True)[1], "agents would take the dead for their leader"
    floor.run(TAKEOVER_S + 2 * TICK_S)
    assert floor.brain.leadership.leads


def test_standby_rate_limits_presence_when_duplicate_controller_leads() -> None:
    """The leading duplicate answers every presence message, so the standby sends at most one every ten seconds."""
    floor = Floor()
    topic = topics.controller("test", floor.config.name)
    twin = ControllerPresence(v=1, controller=floor.config.name, session="s9", online=True, leader=True, epoch=50)
    floor.brain.on_message(topic, encode(twin), floor.now)
    at_first = floor.outbox.published.count(topic)
    for _ in range(100):
        before = len(floor.outbox.published)
        floor.run(TICK_S)
        if topic in floor.outbox.published[before:]:
            floor.brain.on_message(topic, encode(twin), floor.now)
        assert not floor.brain.leadership.leads
    assert 2 <= floor.outbox.published.count(topic) - at_first <= 6, "in 50 seconds"


# --- Replayed `Desired` messages -------------------------------------------------------------------------------------


def test_controller_without_saved_state_ignores_replayed_desired_messages() -> None:
    floor = Floor()
    desireds = [topics.node("test", node, "desired") for node in NODES]
    floor.commands.switchover("a--b", "backup", floor.now, who="ann", reason="work")
    floor.answer()
    floor.run(1)
    old = {topic: floor.outbox.retained[topic] for topic in desireds}
    floor.commands.failback("a--b", floor.now, who="ann", reason="done")
    floor.answer()
    floor.run(1)
    assert floor.word("a", "b").path == "overlay"
    for node in NODES:
        floor.outbox.retained[topics.node("test", node, "observed")] = encode(observed(floor, node))
    floor.outbox.retained |= old
    floor.start(session="s2")
    floor.run(TICK_S)
    assert floor.desired("a").controller == floor.config.name
    assert (floor.word("a", "b").path, floor.word("b", "a").path) == ("overlay", "overlay")
    assert floor.pair("a--b").assigned == "overlay"


# --- Agents that lost their saved state ------------------------------------------------------------------------------


def test_agent_with_lost_or_stale_state_raises_fencing_event() -> None:
    floor = Floor()
    term = floor.desired("a").epoch, floor.desired("a").generation
    floor.say("a", "observed", observed(floor, "a", session="one"))
    floor.say("a", "observed", observed(floor, "a", session="two"))
    assert not [event for event in floor.outbox.events if event.startswith("fencing")]
    floor.say("a", "observed", observed(floor, "a", session="three", epoch=0, generation=0))
    floor.say("a", "observed", observed(floor, "a", session="three"))
    floor.say("a", "observed", observed(floor, "a", session="four", epoch=term[0] - 1, generation=7))
    lost, older = [event for event in floor.outbox.events if event.startswith("fencing")]
    assert lost.startswith("fencing a: its saved state is lost")
    assert older.startswith("fencing a: its saved state is older")


def test_reflex_move_is_adopted_only_from_the_current_epoch() -> None:
    floor = Floor()
    floor.run(1)
    desired = floor.desired("a")
    alone: dict[str, Any] = {"paths": {"b": "backup", "c": "overlay"}, "reflex": {"b": "backup"}}
    old = observed(floor, "a", epoch=desired.epoch - 1, generation=99, **alone)
    floor.say("a", "observed", old)
    floor.report()
    floor.brain.tick(floor.now)
    assert not floor.entries("adopt")
    assert floor.word("a", "b").path == "overlay"
    floor.say("a", "observed", observed(floor, "a", **alone))
    assert floor.entries("adopt"), "it heard us, and stays"
    assert floor.word("a", "b").path == "backup"
