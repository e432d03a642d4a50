"""Tests how the controller rejects outdated state, in virtual time.

The cases are two controllers with the same name, replayed `Desired` messages (which assign paths to a node), and agents
that lost their saved state.
"""

from __future__ import annotations

from typing import Any

from sim.engine.engine_harness import KEY, NODES, ControllerHarness, MemoryOutbox
from vagus_controller.core.engine import TICK_S, Engine
from vagus_controller.core.leader.leadership import TAKEOVER_S, Leadership
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import ControllerPresence, Observed, ObservedState


def presence(session: str, epoch: int, *, leader: bool = True, online: bool = True) -> ControllerPresence:
    return ControllerPresence(v=1, controller="c", session=session, online=online, leader=leader, epoch=epoch)


def observed(harness: ControllerHarness, node: str, *, session: str = "s", **fields: Any) -> Observed:
    desired = harness.desired(node)
    term = {"epoch": desired.epoch, "generation": desired.generation}
    paths = {peer: assignment.path for peer, assignment in desired.assignments.items()}
    values: dict[str, Any] = term | {"paths": paths} | fields
    return Observed(v=1, node=node, session=session, state=ObservedState.APPLIED, **values)


# --- Two controllers with the same name ------------------------------------------------------------------------------


def test_restarted_controller_does_not_wait_for_its_previous_session() -> None:
    successor = Leadership("c", "s2")
    successor.on_presence(presence("s1", 5), fresh=False)
    change = successor.tick(0.0, True)
    assert change is not None
    assert change.epoch == 6
    restarted = Leadership("c", "s2")
    restarted.on_presence(presence("s1", 5), fresh=False)
    restarted.on_presence(presence("s1", 5, online=False))
    assert restarted.tick(0.0, True) is not None, "the previous session's last will arrived late"


def test_duplicate_controller_stays_on_standby_until_leader_goes_offline() -> None:
    leader_a, leader_b = Leadership("c", "s1"), Leadership("c", "s2")
    leader_a.tick(0.0, True)
    leader_b.on_presence(presence("s1", leader_a.epoch), fresh=False)
    leader_b.tick(1.0, True)
    change = leader_a.on_presence(presence("s2", leader_b.epoch))
    assert change is not None
    assert not change.leads
    leader_b.on_presence(presence("s1", leader_a.epoch, leader=False))
    for second in range(100):
        assert leader_a.tick(float(second), True) is None
        assert leader_b.tick(float(second), True) is None
    assert (leader_a.leads, leader_b.leads) == (False, True)
    leader_a.on_presence(presence("s2", leader_b.epoch, online=False))
    first = next(second for second in range(200, 300) if leader_a.tick(float(second), True) is not None)
    assert first - 200 <= TAKEOVER_S
    assert leader_a.epoch > leader_b.epoch


class WarningOutbox(MemoryOutbox):
    def __init__(self) -> None:
        super().__init__()
        self.warnings: list[str] = []

    def warn(self, who: str, text: str) -> None:
        self.warnings.append(f"{who}: {text}")


def test_leader_warns_about_a_second_controller_with_its_name() -> None:
    outbox = WarningOutbox()
    harness = ControllerHarness(outbox)
    topic = topics.controller("test", harness.config.name)
    twin = Engine(harness.config, KEY, "s0", MemoryOutbox(), harness.now)
    own_presence = outbox.retained[topic]
    outbox.retained[topic] = twin.leader.presence(online=True)[1]
    harness.engine.on_message(topic, outbox.retained[topic], harness.now)
    assert outbox.retained[topic] == own_presence, "otherwise agents conclude that no controller leads"
    [warning] = outbox.warnings
    assert "is also named" in warning
    assert "s0" in warning
    assert harness.engine.leadership.leads


def test_standby_still_takes_over_after_its_own_old_announcement_is_replayed() -> None:
    outbox = WarningOutbox()
    harness = ControllerHarness(outbox)
    own, other = topics.controller("test", harness.config.name), topics.controller("test", "other")

    def receive_presence(topic: str, **values: Any) -> None:
        message = ControllerPresence(v=1, controller=topic.rsplit("/", 1)[1], **values)
        outbox.retained[topic] = encode(message)
        harness.engine.on_message(topic, outbox.retained[topic], harness.now)

    receive_presence(other, session="s9", online=True, leader=True, epoch=50)
    assert not harness.engine.leadership.leads
    receive_presence(own, session="s0", online=True, leader=True, epoch=49)
    receive_presence(other, session="s9", online=False)
    harness.run(TICK_S)
    assert outbox.retained[own] == harness.engine.leader.presence(online=True)[1], (
        "otherwise agents follow a dead leader"
    )
    harness.run(TAKEOVER_S + 2 * TICK_S)
    assert harness.engine.leadership.leads


def test_standby_announces_itself_rarely_while_a_leader_has_the_same_name() -> None:
    """The leader answers every announcement made under its name.

    To avoid a rapid back and forth, the standby announces itself at most once every ten seconds.
    """
    harness = ControllerHarness()
    topic = topics.controller("test", harness.config.name)
    twin = ControllerPresence(v=1, controller=harness.config.name, session="s9", online=True, leader=True, epoch=50)
    harness.engine.on_message(topic, encode(twin), harness.now)
    initial_count = harness.outbox.published.count(topic)
    for _ in range(100):
        before = len(harness.outbox.published)
        harness.run(TICK_S)
        if topic in harness.outbox.published[before:]:
            harness.engine.on_message(topic, encode(twin), harness.now)
        assert not harness.engine.leadership.leads
    assert 2 <= harness.outbox.published.count(topic) - initial_count <= 6, "about one message every ten seconds"


# --- Replayed `Desired` messages -------------------------------------------------------------------------------------


def test_controller_without_saved_state_ignores_replayed_path_assignments() -> None:
    harness = ControllerHarness()
    desireds = [topics.node("test", node, "desired") for node in NODES]
    harness.commands.switchover("a--b", "backup", harness.now, who="ann", reason="work")
    harness.answer()
    harness.run(1)
    old = {topic: harness.outbox.retained[topic] for topic in desireds}
    harness.commands.failback("a--b", harness.now, who="ann", reason="done")
    harness.answer()
    harness.run(1)
    assert harness.assignment("a", "b").path == "overlay"
    for node in NODES:
        harness.outbox.retained[topics.node("test", node, "observed")] = encode(observed(harness, node))
    harness.outbox.retained |= old
    harness.start(session="s2")
    harness.run(TICK_S)
    assert harness.desired("a").controller == harness.config.name
    assert (harness.assignment("a", "b").path, harness.assignment("b", "a").path) == ("overlay", "overlay")
    assert harness.pair("a--b").assigned == "overlay"


# --- Agents that lost their saved state ------------------------------------------------------------------------------


def test_agent_with_lost_or_outdated_saved_state_is_reported() -> None:
    harness = ControllerHarness()
    term = harness.desired("a").epoch, harness.desired("a").generation
    harness.receive("a", "observed", observed(harness, "a", session="one"))
    harness.receive("a", "observed", observed(harness, "a", session="two"))
    assert not [event for event in harness.outbox.events if event.startswith("fencing")]
    harness.receive("a", "observed", observed(harness, "a", session="three", epoch=0, generation=0))
    harness.receive("a", "observed", observed(harness, "a", session="three"))
    harness.receive("a", "observed", observed(harness, "a", session="four", epoch=term[0] - 1, generation=7))
    lost, older = [event for event in harness.outbox.events if event.startswith("fencing")]
    assert lost.startswith("fencing a: its saved state is lost")
    assert older.startswith("fencing a: its saved state is older")


def test_move_made_by_an_agent_is_ignored_if_the_agent_follows_an_earlier_leader() -> None:
    harness = ControllerHarness()
    harness.run(1)
    desired = harness.desired("a")
    reflex_move: dict[str, Any] = {"paths": {"b": "backup", "c": "overlay"}, "reflex": {"b": "backup"}}
    old = observed(harness, "a", epoch=desired.epoch - 1, generation=99, **reflex_move)
    harness.receive("a", "observed", old)
    harness.report()
    harness.engine.tick(harness.now)
    assert not harness.entries("adopt")
    assert harness.assignment("a", "b").path == "overlay"
    harness.receive("a", "observed", observed(harness, "a", **reflex_move))
    assert harness.entries("adopt"), "the agent keeps its move in the current epoch"
    assert harness.assignment("a", "b").path == "backup"
