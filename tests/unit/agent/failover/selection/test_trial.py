"""Tests trial moves: traffic moves at once, is verified with real packets, and moves back unless confirmed."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from unit.agent.failover.selection.selector_harness import AssignmentSpec, SelectorHarness
from vagus_agent.links.assigned.state import SelectorState
from vagus_protocol.messages import EventKind, LinkState, ObservedState

UP, DOWN, DEGRADED, SUSPECT = LinkState.UP, LinkState.DOWN, LinkState.DEGRADED, LinkState.SUSPECT
TRIAL = AssignmentSpec("backup", True)


def test_traffic_moves_at_once_and_stays_when_the_move_is_confirmed() -> None:
    harness = SelectorHarness(kernel_s=0.01, proof_s=0.1)
    harness.assign((1, 1), b=TRIAL)
    harness.run(0.05)
    assert harness.paths["b"] == "backup"
    assert harness.verification("b").state == "pending"
    harness.run(0.1)
    verification = harness.verification("b")
    assert (verification.path, verification.epoch, verification.generation, verification.state) == (
        "backup",
        1,
        1,
        "verified",
    )
    assert verification.reason == "came back"
    harness.assign((1, 2), b="backup")
    harness.run(60)
    assert harness.paths["b"] == "backup"
    assert harness.observed.verifications == {}
    assert harness.disk.assignments == {"b": "backup"}
    assert not harness.note_texts(EventKind.TRIAL)


def test_verification_starts_only_after_the_kernel_applies_the_route() -> None:
    harness = SelectorHarness(kernel_s=1.0)
    harness.assign((1, 1), b=TRIAL)
    harness.run(0.9)
    assert harness.verified == []
    harness.run(0.2)
    assert harness.verified == [("b", "backup")]


def test_move_that_was_rolled_back_is_not_retried_when_its_message_arrives_again() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b="overlay")
    harness.assign((1, 2), within_s=3.0, b=TRIAL)
    harness.run(2.9)
    assert harness.paths["b"] == "backup"
    harness.run(0.2)
    assert harness.paths["b"] == "overlay"
    assert harness.verification("b").state == "reverted"
    assert harness.verification("b").reason == "the move was not confirmed within 3 s"
    [event] = [note for note in harness.notes if note.kind is EventKind.TRIAL]
    assert (event.peer, event.level) == ("b", "warning")
    assert event.text == "traffic to b moves back to the overlay: the move was not confirmed within 3 s"
    assert (harness.observed.epoch, harness.observed.generation) == (1, 2)
    assert harness.observed.reflex == {}
    harness.assign((1, 2), within_s=3.0, b=TRIAL)
    assert harness.observed.state is ObservedState.APPLIED
    assert harness.paths["b"] == "overlay"
    harness.restart()
    harness.assign((1, 2), within_s=3.0, b=TRIAL)
    assert harness.observed.state is ObservedState.APPLIED, "the same message must be accepted after a restart"
    assert harness.paths["b"] == "overlay"
    assert harness.verification("b").state == "reverted"


def test_controller_can_roll_a_move_back_before_its_deadline() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.run(1)
    harness.assign((1, 2), b="overlay")
    assert harness.paths["b"] == "overlay"
    harness.run(60)
    assert harness.observed.verifications == {}
    assert not harness.note_texts(EventKind.TRIAL)


def test_failed_verification_is_reported_but_the_rollback_waits_for_the_deadline() -> None:
    harness = SelectorHarness(failing_verifications={("b", "backup")})
    harness.assign((1, 1), b=TRIAL)
    harness.run(1)
    assert harness.verification("b").state == "failed"
    assert harness.verification("b").reason == "none of 5 came back"
    assert harness.note_texts(EventKind.TRIAL) == ["traffic to b could not move to the backup: none of 5 came back"]
    assert harness.paths["b"] == "backup", "the controller decides whether to return to the old path"
    harness.run(10)
    assert harness.paths["b"] == "overlay"
    assert "none of 5 came back" in harness.verification("b").reason


def test_move_fails_with_the_kernels_error_if_the_route_is_refused() -> None:
    harness = SelectorHarness()
    harness.kernel_errors["b"] = f"b is assigned to backup, {wording.ROUTE_IMPOSSIBLE}"
    harness.assign((1, 1), b=TRIAL)
    assert harness.verification("b").state == "failed"
    assert wording.ROUTE_IMPOSSIBLE in harness.verification("b").reason
    assert harness.verified == []


def test_failed_service_check_is_reported_even_if_the_path_itself_works() -> None:
    harness = SelectorHarness(failing_checks=("db",))
    harness.assign((1, 1), c=TRIAL)
    harness.run(1)
    verification = harness.verification("c")
    assert (verification.state, verification.failed_checks) == ("verified", ("db",))
    assert "db" in harness.note_texts(EventKind.TRIAL)[0]


def test_move_is_not_verified_until_its_service_checks_finish() -> None:
    harness = SelectorHarness(failing_verifications={("c", "backup")})
    harness.assign((1, 1), c=TRIAL)
    selector = harness.selector
    selector.on_checks("c", "lte", ("db",))
    assert selector.observed.verifications["c"].failed_checks == (), "checks over another path must be ignored"
    harness.failing_verifications.clear()
    # Keep the harness from reporting the results of the service checks, so that the test can report them later.
    harness.config = msgspec.structs.replace(harness.config, checks=())
    harness.run(1)
    assert harness.verification("c").state == "pending"
    selector.on_checks("c", "backup", ())
    harness.apply_actions()
    assert harness.verification("c").state == "verified"


def test_unconfirmed_move_to_the_path_already_in_use_is_never_rolled_back() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b="backup")
    harness.assign((1, 2), b=TRIAL)
    harness.run(1)
    assert harness.verification("b").state == "verified"
    harness.run(60)
    assert harness.paths["b"] == "backup"
    assert not harness.note_texts(EventKind.TRIAL)


def test_unconfirmed_move_keeps_its_deadline_when_a_later_decision_repeats_it() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.run(6)
    harness.assign((1, 2), b=TRIAL, c="backup")
    assert harness.verified == [("b", "backup")]
    assert harness.verification("b").generation == 1
    assert harness.verification("b").state == "verified"
    harness.run(3.9)
    assert harness.paths == {"b": "backup", "c": "backup"}
    harness.run(0.2)
    assert harness.paths == {"b": "overlay", "c": "backup"}


def test_unconfirmed_move_is_verified_again_when_a_new_controller_takes_over() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.run(6)
    harness.assign((2, 1), b=TRIAL)
    assert harness.verification("b").state == "pending"
    assert harness.verified == [("b", "backup")] * 2
    harness.run(9.9)
    assert harness.paths["b"] == "backup"
    assert (harness.verification("b").epoch, harness.verification("b").state) == (2, "verified")
    harness.run(0.2)
    assert harness.paths["b"] == "overlay"


def test_two_unconfirmed_moves_in_a_row_roll_back_to_the_original_path() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.run(6)
    harness.assign((1, 2), b=AssignmentSpec("lte", True))
    harness.run(9.9)
    assert harness.paths["b"] == "lte"
    harness.run(0.2)
    assert harness.paths["b"] == "overlay"


def test_unconfirmed_move_is_not_rolled_back_if_the_old_path_is_dead() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.break_link("b", "overlay")
    harness.run(11)
    assert harness.paths["b"] == "backup"
    assert harness.observed.reflex == {"b": "backup"}
    assert "overlay is down" in harness.note_texts(EventKind.TRIAL)[0]
    assert "but the overlay is down" in harness.verification("b").reason
    harness.restart()
    assert harness.observed.reflex == {"b": "backup"}
    harness.assign((1, 2), b="backup")
    assert harness.observed.reflex == {}
    assert harness.paths["b"] == "backup"


def test_repeated_move_request_does_not_send_traffic_back_to_the_dead_old_path() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.break_link("b", "overlay")
    harness.run(11)
    harness.assign((1, 2), b=TRIAL, c="backup")
    assert harness.paths == {"b": "backup", "c": "backup"}
    assert harness.observed.reflex == {"b": "backup"}
    harness.assign((2, 1), b=TRIAL)
    assert harness.observed.reflex == {}, "a new epoch must restart the trial"
    assert harness.paths["b"] == "backup"


def test_unconfirmed_move_to_a_dead_path_is_rolled_back_early_only_if_no_controller_leads() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), within_s=60.0, b=TRIAL)
    harness.break_link("b", "backup")
    harness.run(5)
    assert harness.paths["b"] == "backup"
    harness.set_leader(False)
    harness.run(10)
    assert harness.paths["b"] == "overlay"
    assert harness.verification("b").state == "reverted"
    assert harness.observed.reflex == {}, "the peer is back on its confirmed path"


def test_agent_refuses_to_move_back_to_a_dead_path_that_it_left_by_itself() -> None:
    harness = SelectorHarness()
    harness.set_leader(False)
    harness.break_link("b", "overlay")
    harness.run(10)
    harness.set_leader(True)
    harness.assign((1, 1), b=AssignmentSpec("overlay", True))
    assert harness.paths["b"] == "backup"
    assert harness.observed.reflex == {"b": "backup"}
    assert harness.verification("b").state == "failed"
    assert "overlay is down" in harness.verification("b").reason


def test_unconfirmed_move_is_verified_again_with_a_new_deadline_after_a_restart() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), within_s=7.0, b=TRIAL)
    harness.run(5)
    harness.restart()
    assert harness.paths["b"] == "backup"
    assert harness.verified == [("b", "backup")] * 2
    harness.run(6.9)
    assert harness.paths["b"] == "backup"
    assert harness.verification("b").state == "verified"
    harness.run(0.2)
    assert harness.paths["b"] == "overlay"


def test_unconfirmed_move_to_the_primary_path_survives_an_agent_restart() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b="backup")
    harness.assign((1, 2), b=AssignmentSpec("overlay", True))
    harness.restart()
    assert harness.paths["b"] == "overlay"
    harness.run(11)
    assert harness.paths["b"] == "backup"


def test_unconfirmed_move_ends_if_its_route_was_removed_while_the_agent_was_down() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL)
    harness.kernel["b"] = "overlay"
    harness.restart()
    assert harness.paths["b"] == "overlay"
    assert harness.verification("b").state == "reverted"


def test_state_file_from_an_older_release_is_still_read() -> None:
    old = b'{"epoch":3,"generation":4,"assignments":{"b":"backup"},"reflex":{}}'
    harness = SelectorHarness(disk=msgspec.json.decode(old, type=SelectorState))
    assert harness.selector.term == (3, 4)
    assert harness.paths["b"] == "backup"


def test_unconfirmed_move_is_saved_to_json_and_read_back() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=TRIAL, c="lte")
    harness.run(11)
    assert msgspec.json.decode(msgspec.json.encode(harness.disk), type=SelectorState) == harness.disk


@pytest.mark.parametrize("within_s", [0.05, 1.0, 10.0])
@given(
    states=st.tuples(*[st.sampled_from([UP, DOWN, DEGRADED, SUSPECT])] * 2),
    moment=st.floats(0, 0.9),
    comes_back=st.booleans(),
    kernel=st.booleans(),
    restart=st.booleans(),
)
def test_unconfirmed_move_is_rolled_back_unless_only_the_new_path_works(
    within_s: float,
    states: tuple[LinkState, LinkState],
    moment: float,
    comes_back: bool,
    kernel: bool,
    restart: bool,
) -> None:
    harness = SelectorHarness(failing_verifications=set() if comes_back else {("b", "backup")})
    harness.kernel_errors["b"] = "" if kernel else "no"
    harness.assign((1, 1), within_s=within_s, b=TRIAL)
    harness.run(moment * within_s)
    for path, state in zip(("overlay", "backup"), states, strict=True):
        harness.set_link("b", path, state)
    if restart:
        harness.restart()
    harness.run(within_s + 0.1)
    stays = states[0] is DOWN and states[1] in (UP, DEGRADED)
    assert harness.selector.overrides["b"] == ("backup" if stays else "overlay")
    assert harness.observed.reflex == ({"b": "backup"} if stays else {})
    assert (harness.verification("b").state == "reverted") is not stays
