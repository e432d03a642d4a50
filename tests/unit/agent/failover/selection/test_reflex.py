"""Tests which of the controller's decisions the agent accepts, and when it moves traffic by itself (a reflex)."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, ProbeConfig
from vagus_agent.failover.selection.reflex import ReflexMove, decide, remaining_moves
from vagus_agent.links.assigned.fencing import AcceptedDesired, Refusal, evaluate
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.messages import Assignment, Desired, LinkState

UP, DOWN, SUSPECT, DEGRADED = LinkState.UP, LinkState.DOWN, LinkState.SUSPECT, LinkState.DEGRADED
UNKNOWN = LinkState.UNKNOWN

CONFIG = Config(
    fleet="t",
    node="a",
    addresses=(),
    paths=(PathConfig(name="overlay", interface="o"), PathConfig(name="backup", interface="b")),
    mqtt=MqttConfig(brokers=()),
    keys_file="",
    peers=(Peer(name="b", addresses=()), Peer(name="c", addresses=(), paths=("overlay",))),
)


def desired(epoch: int, generation: int, **paths: str) -> Desired:
    assignments = {peer: Assignment(path=path) for peer, path in paths.items()}
    return Desired(
        v=1, fleet="t", node="a", controller="x", epoch=epoch, generation=generation, assignments=assignments
    )


@given(st.tuples(st.integers(0, 5), st.integers(0, 5)), st.tuples(st.integers(0, 5), st.integers(0, 5)))
def test_agent_accepts_only_decisions_newer_than_its_last_one(last: tuple[int, int], new: tuple[int, int]) -> None:
    accepted = AcceptedDesired(*last, {"b": "overlay"})
    result = evaluate(desired(*new, b="backup"), accepted, CONFIG)
    if new > last:
        assert result == AcceptedDesired(*new, {"b": "backup"})
    else:
        assert isinstance(result, Refusal)


def test_agent_refuses_a_second_controller_that_uses_the_same_epoch() -> None:
    """Each new leader picks a higher epoch number, but two may pick the same if they and the broker lost their state.

    The agent must not mix the decisions of the two.
    """
    first = evaluate(msgspec.structs.replace(desired(1, 1, b="backup"), session="s1"), AcceptedDesired(), CONFIG)
    assert isinstance(first, AcceptedDesired)
    for session in ("s2", ""):
        other = msgspec.structs.replace(desired(1, 2, b="overlay"), session=session)
        result = evaluate(other, first, CONFIG)
        assert isinstance(result, Refusal)
        assert ": a new leader needs a higher epoch" in result.reason
    same = evaluate(msgspec.structs.replace(desired(1, 1, b="backup"), session="s2"), first, CONFIG)
    assert isinstance(same, Refusal), "a second controller must not reuse the epoch"
    next_generation = msgspec.structs.replace(desired(1, 2, b="overlay"), session="s1")
    assert evaluate(next_generation, first, CONFIG) == AcceptedDesired(1, 2, {"b": "overlay"})
    higher_epoch = msgspec.structs.replace(desired(2, 1, b="overlay"), session="s2")
    assert evaluate(higher_epoch, first, CONFIG) == AcceptedDesired(2, 1, {"b": "overlay"})
    assert evaluate(next_generation, AcceptedDesired(1, 1, {"b": "backup"}), CONFIG) == AcceptedDesired(
        1, 2, {"b": "overlay"}
    ), "an older state file"


def test_receiving_the_same_decision_twice_changes_nothing() -> None:
    accepted = AcceptedDesired(1, 1, {"b": "backup"})
    assert evaluate(desired(1, 1, b="backup"), accepted, CONFIG) is accepted


@pytest.mark.parametrize(
    ("message", "expected_reason"),
    [
        (desired(2, 1, z="backup"), "peer 'z' is not in this node's configuration"),
        (desired(2, 1, b="carrier-pigeon"), "available: overlay, backup"),
        (desired(2, 1, c="backup"), "available: overlay"),
        (desired(1, 1, b="overlay"), "two controllers"),
        (desired(1, 0, b="overlay"), "older"),
    ],
)
def test_agent_explains_why_it_refuses_a_decision(message: Desired, expected_reason: str) -> None:
    result = evaluate(message, AcceptedDesired(1, 1, {"b": "backup"}), CONFIG)
    assert isinstance(result, Refusal)
    assert expected_reason in result.reason


def on_trial(epoch: int, generation: int, **paths: str) -> Desired:
    message = desired(epoch, generation, **paths)
    assignments = {
        peer: Assignment(path=assignment.path, trial=peer == "b") for peer, assignment in message.assignments.items()
    }
    return msgspec.structs.replace(message, assignments=assignments)


def test_agent_remembers_the_confirmed_path_while_it_tries_a_new_one() -> None:
    accepted = AcceptedDesired(1, 1, {"b": "overlay", "c": "overlay"})
    with_trial = evaluate(on_trial(1, 2, b="backup"), accepted, CONFIG)
    assert with_trial == AcceptedDesired(1, 2, {"b": "overlay"}, {"b": "backup"})
    assert evaluate(on_trial(1, 2, b="backup"), with_trial, CONFIG) is with_trial
    for other in (desired(1, 2, b="backup"), desired(1, 2, b="overlay"), on_trial(1, 2, b="overlay"), desired(1, 2)):
        assert isinstance(evaluate(other, with_trial, CONFIG), Refusal), "the same term with different content"
    assert evaluate(desired(1, 3, b="backup"), with_trial, CONFIG) == AcceptedDesired(1, 3, {"b": "backup"})
    refused = evaluate(on_trial(1, 3, b="carrier-pigeon"), with_trial, CONFIG)
    assert isinstance(refused, Refusal)
    assert "available: overlay, backup" in refused.reason


def link(
    path: str, state: LinkState, last_reply: float | None = 10.0, peer_state: LinkState | None = DOWN
) -> LinkMonitor:
    result = LinkMonitor("b", path, 0.2, ProbeConfig(), 0.0, [])
    result.state, result.last_reply, result.peer_state, result.reason = state, last_reply, peer_state, "because"
    return result


DEAD = (link("overlay", DOWN, 5.0), link("backup", UP, 10.0))


def test_agent_without_a_controller_leaves_a_dead_path_and_explains_why() -> None:
    step = decide("orphaned", True, "b", DEAD, "overlay", None)
    assert step == ReflexMove("b", "backup", f"the overlay is down, the backup answers, and {wording.ORPHANED}")


@pytest.mark.parametrize(
    ("mode", "orphaned", "acts"),
    [("orphaned", False, False), ("off", True, False), ("always", False, True), ("always", True, True)],
)
def test_configuration_decides_when_the_agent_may_move_traffic_by_itself(mode: str, orphaned: bool, acts: bool) -> None:
    assert (decide(mode, orphaned, "b", DEAD, "overlay", None) is not None) is acts  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "links",
    [
        (link("overlay", SUSPECT, 5.0), link("backup", UP)),
        (link("overlay", UP, 10.0), link("backup", UP)),
        (link("overlay", DOWN, 5.0), link("backup", DOWN, 5.0)),
        (link("overlay", DOWN, 5.0), link("backup", SUSPECT)),
        # The backup's last reply is older than the overlay's, so the peer itself may be down.
        (link("overlay", DOWN, 5.0), link("backup", UP, 4.0)),
        # The peer reports the link as up.
        (link("overlay", DOWN, 5.0, UP), link("backup", UP)),
        # The peer has just started and has no link state yet, so its restart may explain the lost probes.
        (link("overlay", DOWN, 5.0, UNKNOWN), link("backup", UP)),
        (link("overlay", DOWN, 5.0),),
    ],
)
def test_agent_does_not_move_by_itself_unless_the_path_is_dead_and_the_backup_works(
    links: tuple[LinkMonitor, ...],
) -> None:
    assert decide("always", True, "b", links, "overlay", None) is None


def test_agent_undoes_its_own_move_when_the_backup_dies_and_primary_is_up() -> None:
    links = (link("overlay", UP), link("backup", DOWN, 5.0))
    step = decide("orphaned", False, "b", links, "overlay", "backup")
    assert step is not None
    assert step.path is None


def test_controller_can_undo_an_agents_own_move_but_not_onto_a_dead_path() -> None:
    alive = {"b": (link("overlay", UP), link("backup", UP))}
    dead = {"b": DEAD}
    assert remaining_moves({"b": "overlay"}, {"b": "backup"}, alive) == {}
    assert remaining_moves({"b": "backup"}, {"b": "backup"}, dead) == {}
    assert remaining_moves({"b": "overlay"}, {"b": "backup"}, dead) == {"b": "backup"}
    assert remaining_moves({}, {"b": "backup"}, alive) == {"b": "backup"}


def test_late_reply_on_the_backup_does_not_let_an_old_assignment_return_traffic_to_a_dead_path() -> None:
    links = {"b": (link("overlay", DOWN), link("backup", LinkState.SUSPECT))}
    assert remaining_moves({"b": "overlay"}, {"b": "backup"}, links) == {"b": "backup"}
