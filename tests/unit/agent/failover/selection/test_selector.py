"""Tests an agent's path selection in virtual time: the controller's assignments, the agent's own moves, restarts.

Trials (moves that are not yet confirmed) are tested in test_trial.py.
"""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from support import wording
from support.seed_share import examples
from unit.agent.failover.selection.selector_harness import AGENT_CONFIG, AssignmentSpec, SelectorHarness
from vagus_agent.links.assigned.follower import SelectorEvent
from vagus_protocol.messages import ControllerPresence, EventKind, LinkState, ObservedState

UP, DOWN, SUSPECT = LinkState.UP, LinkState.DOWN, LinkState.SUSPECT


def test_new_agent_uses_and_reports_primary_path_for_every_peer() -> None:
    harness = SelectorHarness()
    assert harness.paths == {"b": "overlay", "c": "overlay"}
    assert harness.observed.paths == {"b": "overlay", "c": "overlay"}
    assert (harness.observed.epoch, harness.observed.generation) == (0, 0)


def test_confirmed_assignment_is_reported_only_after_kernel_applies_it() -> None:
    harness = SelectorHarness(kernel_s=0.05)
    harness.assign((1, 1), b="backup")
    assert harness.selector.overrides["b"] == "backup"
    assert harness.observed.generation == 0, "Observed must wait for the routes"
    harness.run(0.1)
    assert harness.observed.paths["b"] == "backup"
    assert (harness.observed.epoch, harness.observed.generation) == (1, 1)
    assert harness.note_texts(EventKind.STEERING) == ["traffic to b now uses the backup: because"]
    assert harness.disk.assignments == {"b": "backup"}


def test_peer_without_an_assignment_uses_its_primary_path() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b="backup")
    harness.assign((1, 2), c="backup")
    assert harness.paths == {"b": "overlay", "c": "backup"}


def test_agent_refuses_an_outdated_assignment_and_reports_the_refusal() -> None:
    harness = SelectorHarness()
    harness.assign((2, 2), b="backup")
    harness.assign((2, 1), b="overlay")
    assert harness.paths["b"] == "backup"
    assert harness.observed.state is ObservedState.REFUSED
    assert (harness.observed.refused_epoch, harness.observed.refused_generation) == (2, 1)
    assert "older" in harness.observed.reason
    assert len(harness.note_texts(EventKind.REFUSED)) == 1
    harness.assign((2, 1), b="overlay")
    assert len(harness.note_texts(EventKind.REFUSED)) == 1, "a repeated refusal must be rate-limited"
    harness.run(61)
    harness.assign((2, 1), b="overlay")
    assert len(harness.note_texts(EventKind.REFUSED)) == 2


def test_agent_stops_reporting_a_refusal_once_it_gets_a_valid_assignment() -> None:
    harness = SelectorHarness()
    harness.selector.on_rejected("a wrong signature", harness.now)
    harness.apply_actions()
    assert harness.observed.state is ObservedState.REFUSED
    harness.assign((1, 1), b="overlay")
    assert harness.observed.state is ObservedState.APPLIED


def test_route_change_refused_by_the_kernel_is_reported() -> None:
    harness = SelectorHarness()

    def node_wide_events() -> list[SelectorEvent]:
        return [note for note in harness.notes if note.kind is EventKind.STEERING and not note.peer]

    error = "the kernel has no wg0"
    harness.kernel_errors["b"] = error
    harness.assign((1, 1), b="backup")
    assert harness.observed.state is ObservedState.FAILED
    assert harness.observed.reason == error
    assert harness.observed.paths["b"] == "overlay"
    assert node_wide_events() == [SelectorEvent(EventKind.STEERING, error, "error")]
    harness.kernel_errors.clear()
    harness.assign((1, 2), b="overlay")
    assert [event.level for event in node_wide_events()] == ["error", "info"], "the recovery is reported once"


# --- without a controller --------------------------------------------------------------------------------------------


def test_agent_without_a_controller_fails_over_by_itself_after_a_timeout() -> None:
    harness = SelectorHarness()
    harness.set_leader(False)
    harness.break_link("b", "overlay")
    harness.run(AGENT_CONFIG.orphaned_after_s - 0.4)
    assert harness.paths["b"] == "overlay"
    harness.run(0.2)
    assert harness.paths == {"b": "backup", "c": "overlay"}
    assert harness.observed.reflex == {"b": "backup"}
    assert harness.disk.reflex == {"b": "backup"}
    assert wording.ORPHANED in harness.note_texts(EventKind.REFLEX)[0]


def test_retained_message_does_not_prove_that_a_controller_is_running() -> None:
    """If the controller and the broker died together, no last will was published.

    The broker's retained message then still says that the controller is online.
    """
    harness = SelectorHarness()
    leader = ControllerPresence(v=1, controller="x", session="1", online=True, leader=True)
    harness.selector.on_session(False, harness.now)
    harness.run(1)
    harness.selector.on_session(True, harness.now)
    harness.selector.on_controller("x", leader, harness.now, retained=True)
    harness.run(AGENT_CONFIG.orphaned_after_s - 0.1)
    assert not harness.selector.is_orphaned(harness.now), "the leader still has time to announce itself"
    harness.run(0.2)
    assert harness.selector.is_orphaned(harness.now)
    harness.selector.on_controller("x", leader, harness.now)
    harness.run(100)
    assert not harness.selector.is_orphaned(harness.now)
    harness.selector.on_controller("x", leader, harness.now, retained=True)
    harness.run(100)
    assert not harness.selector.is_orphaned(harness.now), "the leader has announced itself in this session"
    harness.selector.on_session(False, harness.now)
    harness.selector.on_session(True, harness.now)
    harness.selector.on_controller("x", leader, harness.now, retained=True)
    harness.run(AGENT_CONFIG.orphaned_after_s + 0.1)
    assert harness.selector.is_orphaned(harness.now), "the leader has not announced itself in the new session"


def test_agent_with_a_controller_does_not_fail_over_without_its_permission() -> None:
    harness = SelectorHarness()
    harness.break_link("b", "overlay")
    harness.run(60)
    assert harness.paths["b"] == "overlay"


def test_agent_that_lost_its_broker_acts_alone_until_it_hears_a_controller() -> None:
    harness = SelectorHarness()
    harness.selector.on_session(False, harness.now)
    harness.apply_actions()
    harness.run(AGENT_CONFIG.orphaned_after_s)
    assert harness.selector.is_orphaned(harness.now)
    harness.selector.on_session(True, harness.now)
    harness.apply_actions()
    assert harness.selector.is_orphaned(harness.now), "a session alone does not prove that a leader runs"


def test_agents_own_move_becomes_an_assignment_when_the_controller_agrees() -> None:
    harness = SelectorHarness()
    harness.set_leader(False)
    harness.break_link("b", "overlay")
    harness.run(10)
    harness.set_leader(True)
    harness.assign((1, 1), b="overlay")
    assert harness.paths["b"] == "backup", "traffic must not move to a dead path"
    harness.assign((1, 2), b="backup")
    assert harness.observed.reflex == {}
    assert harness.paths["b"] == "backup"


def test_agent_returns_to_a_healthy_primary_by_itself_when_the_backup_dies() -> None:
    harness = SelectorHarness()
    harness.set_leader(False)
    harness.break_link("b", "overlay")
    harness.run(10)
    harness.restore_link("b", "overlay")
    assert harness.paths["b"] == "backup"
    harness.break_link("b", "backup")
    assert harness.paths["b"] == "overlay"
    assert harness.observed.reflex == {}


# --- invariants ------------------------------------------------------------------------------------------------------

peers = st.sampled_from(["b", "c"])
paths = st.sampled_from(["overlay", "backup", "lte"])
assignment_specs = st.dictionaries(peers, st.builds(AssignmentSpec, paths, st.booleans()))
terms = st.tuples(st.integers(1, 3), st.integers(1, 4))
steps = st.lists(
    st.one_of(
        st.tuples(st.just("say"), terms, assignment_specs),
        st.tuples(st.just("run"), st.sampled_from([0.1, 1.0, 4.0, 11.0])),
        st.tuples(st.just("link"), peers, paths, st.sampled_from([UP, DOWN, SUSPECT])),
        st.tuples(st.just("led"), st.booleans()),
        st.tuples(st.just("kernel"), peers, st.sampled_from(["", "no"])),
        st.tuples(st.just("restart")),
    ),
    max_size=15,
)


def replay(harness: SelectorHarness, history: list[tuple[object, ...]]) -> None:
    for kind, *arguments in history:
        match kind, arguments:
            case "say", [term, specs]:
                harness.assign(term, **specs)  # type: ignore[arg-type]
            case "run", [seconds]:
                harness.run(seconds)  # type: ignore[arg-type]
            case "link", [peer, path, state]:
                harness.set_link(peer, path, state)  # type: ignore[arg-type]
            case "led", [present]:
                harness.set_leader(bool(present))
            case "kernel", [peer, error]:
                harness.kernel_errors[str(peer)] = str(error)
            case "restart", _:
                harness.restart()


@given(steps, terms, assignment_specs)
def test_agent_never_accepts_a_decision_older_than_its_last_one(
    history: list[tuple[object, ...]], term: tuple[int, int], specs: dict[str, AssignmentSpec]
) -> None:
    harness = SelectorHarness()
    replay(harness, history)
    before, overrides = harness.selector.term, harness.selector.overrides
    harness.assign(term, **specs)
    assert harness.selector.term == max(before, term)
    if term < before:
        assert harness.selector.overrides == overrides


@given(steps)
def test_receiving_the_same_decision_twice_changes_nothing(history: list[tuple[object, ...]]) -> None:
    harness = SelectorHarness()
    replay(
        harness, [*history, ("say", (4, 1), {"b": AssignmentSpec("backup", True), "c": AssignmentSpec("lte", False)})]
    )
    harness.run(20)
    before = (harness.selector.overrides, harness.selector.state, harness.observed, len(harness.notes))
    harness.assign((4, 1), b=AssignmentSpec("backup", True), c=AssignmentSpec("lte", False))
    assert (harness.selector.overrides, harness.selector.state, harness.observed, len(harness.notes)) == before


@given(steps)
def test_agent_restart_moves_no_traffic(history: list[tuple[object, ...]]) -> None:
    harness = SelectorHarness()
    replay(harness, history)
    before = harness.selector.overrides
    harness.restart()
    assert harness.selector.overrides == before
    assert harness.moves_since_restart == []


@given(steps)
def test_agent_restores_its_paths_after_a_reboot(history: list[tuple[object, ...]]) -> None:
    harness = SelectorHarness()
    replay(harness, history)
    before = harness.selector.overrides
    harness.restart(kernel_is_empty=True)
    assert harness.selector.overrides == before


@settings(max_examples=examples(50))
@given(steps)
def test_agent_always_uses_a_configured_path_for_each_peer_and_reports_that_path(
    history: list[tuple[object, ...]],
) -> None:
    harness = SelectorHarness()
    replay(harness, history)
    harness.run(0.1)
    assert set(harness.selector.overrides) == {"b", "c"}
    assert harness.observed == harness.selector.observed
    for peer, path in harness.selector.overrides.items():
        assert path in ("overlay", "backup", "lte")
        # Skip peers for which the kernel refused a route. The agent reports their true path only after it has next
        # checked its routes.
        if peer not in harness.kernel_errors:
            assert harness.observed.paths[peer] == path


@pytest.mark.parametrize("absence", ["nobody", "offline", "standby"])
def test_agent_acts_alone_when_no_controller_is_leading(absence: str) -> None:
    harness = SelectorHarness()
    harness.set_leader(False, absence=absence)
    harness.run(AGENT_CONFIG.orphaned_after_s)
    assert harness.selector.is_orphaned(harness.now)
