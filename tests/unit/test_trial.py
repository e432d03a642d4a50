"""Tests trials on the agent: traffic moves at once, is verified with real packets, and reverts unless confirmed."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import wording
from unit.agent_world import Word, World
from vagus_agent.failover.selector import State
from vagus_protocol.messages import EventKind, LinkState, ObservedState

UP, DOWN, DEGRADED, SUSPECT = LinkState.UP, LinkState.DOWN, LinkState.DEGRADED, LinkState.SUSPECT
TRIAL = Word("backup", True)


def test_trial_moves_immediately_and_stays_once_verified_and_confirmed() -> None:
    world = World(kernel_s=0.01, proof_s=0.1)
    world.say((1, 1), b=TRIAL)
    world.run(0.05)
    assert world.paths["b"] == "backup"
    assert world.verification("b").state == "pending"
    world.run(0.1)
    found = world.verification("b")
    assert (found.path, found.epoch, found.generation, found.state) == ("backup", 1, 1, "verified")
    assert found.reason == "came back"
    world.say((1, 2), b="backup")
    world.run(60)
    assert world.paths["b"] == "backup"
    assert world.observed.verifications == {}
    assert world.disk.assignments == {"b": "backup"}
    assert not world.said(EventKind.TRIAL)


def test_verification_starts_only_after_the_kernel_applies_the_route() -> None:
    world = World(kernel_s=1.0)
    world.say((1, 1), b=TRIAL)
    world.run(0.9)
    assert world.verified == []
    world.run(0.2)
    assert world.verified == [("b", "backup")]


def test_unconfirmed_trial_reverts_and_is_not_retried_on_redelivery() -> None:
    world = World()
    world.say((1, 1), b="overlay")
    world.say((1, 2), within_s=3.0, b=TRIAL)
    world.run(2.9)
    assert world.paths["b"] == "backup"
    world.run(0.2)
    assert world.paths["b"] == "overlay"
    assert world.verification("b").state == "reverted"
    assert world.verification("b").reason == "not confirmed within 3 s"
    assert world.said(EventKind.TRIAL) == ["b rolls back from backup to overlay: not confirmed within 3 s"]
    assert (world.observed.epoch, world.observed.generation) == (1, 2)
    assert world.observed.reflex == {}
    world.say((1, 2), within_s=3.0, b=TRIAL)
    assert world.observed.state is ObservedState.APPLIED
    assert world.paths["b"] == "overlay"
    world.restart()
    world.say((1, 2), within_s=3.0, b=TRIAL)
    assert world.observed.state is ObservedState.APPLIED, "a restart does not make it another desired"
    assert world.paths["b"] == "overlay"
    assert world.verification("b").state == "reverted"


def test_controller_rollback_ends_a_trial_before_its_deadline() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.run(1)
    world.say((1, 2), b="overlay")
    assert world.paths["b"] == "overlay"
    world.run(60)
    assert world.observed.verifications == {}
    assert not world.said(EventKind.TRIAL)


def test_failed_verification_is_reported_but_does_not_revert_early() -> None:
    world = World(silent={("b", "backup")})
    world.say((1, 1), b=TRIAL)
    world.run(1)
    assert world.verification("b").state == "failed"
    assert world.verification("b").reason == "none of 5 came back"
    assert world.said(EventKind.TRIAL) == [f"b via backup {wording.TRIAL_FAILED}: none of 5 came back"]
    assert world.paths["b"] == "backup", "whoever began it knows whether the old path is better"
    world.run(10)
    assert world.paths["b"] == "overlay"
    assert "none of 5 came back" in world.verification("b").reason


def test_trial_fails_with_the_kernel_error_when_route_is_refused() -> None:
    world = World()
    world.kernel_refuses["b"] = f"b is assigned to backup, {wording.ROUTE_IMPOSSIBLE}"
    world.say((1, 1), b=TRIAL)
    assert world.verification("b").state == "failed"
    assert wording.ROUTE_IMPOSSIBLE in world.verification("b").reason
    assert world.verified == []


def test_failed_service_checks_are_reported_alongside_a_verified_path() -> None:
    world = World(failing_checks=("db",))
    world.say((1, 1), c=TRIAL)
    world.run(1)
    found = world.verification("c")
    assert (found.state, found.failed_checks) == ("verified", ("db",))
    assert "db" in world.said(EventKind.TRIAL)[0]


def test_trial_stays_pending_until_its_service_checks_finish() -> None:
    world = World(silent={("c", "backup")})
    world.say((1, 1), c=TRIAL)
    conduct = world.conduct
    conduct.on_checks("c", "lte", ("db",))
    assert conduct.observed.verifications["c"].failed_checks == (), "another path's checks are none of it"
    world.silent.clear()
    # Stop the test driver from reporting check results.
    world.config = msgspec.structs.replace(world.config, checks=())
    world.run(1)
    assert world.verification("c").state == "pending"
    conduct.on_checks("c", "backup", ())
    world.follow()
    assert world.verification("c").state == "verified"


def test_trial_of_the_already_confirmed_path_never_reverts() -> None:
    world = World()
    world.say((1, 1), b="backup")
    world.say((1, 2), b=TRIAL)
    world.run(1)
    assert world.verification("b").state == "verified"
    world.run(60)
    assert world.paths["b"] == "backup"
    assert not world.said(EventKind.TRIAL)


def test_repeating_a_trial_in_new_generation_keeps_deadline_and_result() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.run(6)
    world.say((1, 2), b=TRIAL, c="backup")
    assert world.verified == [("b", "backup")]
    assert world.verification("b").generation == 1
    assert world.verification("b").state == "verified"
    world.run(3.9)
    assert world.paths == {"b": "backup", "c": "backup"}
    world.run(0.2)
    assert world.paths == {"b": "overlay", "c": "backup"}


def test_new_epoch_restarts_a_running_trial() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.run(6)
    world.say((2, 1), b=TRIAL)
    assert world.verification("b").state == "pending"
    assert world.verified == [("b", "backup")] * 2
    world.run(9.9)
    assert world.paths["b"] == "backup"
    assert (world.verification("b").epoch, world.verification("b").state) == (2, "verified")
    world.run(0.2)
    assert world.paths["b"] == "overlay"


def test_changing_the_trial_path_restarts_it_and_keeps_the_fallback() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.run(6)
    world.say((1, 2), b=Word("lte", True))
    world.run(9.9)
    assert world.paths["b"] == "lte"
    world.run(0.2)
    assert world.paths["b"] == "overlay"


def test_expired_trial_does_not_revert_to_a_dead_path() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.break_link("b", "overlay")
    world.run(11)
    assert world.paths["b"] == "backup"
    assert world.observed.reflex == {"b": "backup"}
    assert "overlay is down" in world.said(EventKind.TRIAL)[0]
    assert "staying on it" in world.verification("b").reason
    world.restart()
    assert world.observed.reflex == {"b": "backup"}
    world.say((1, 2), b="backup")
    assert world.observed.reflex == {}
    assert world.paths["b"] == "backup"


def test_expired_trial_kept_as_reflex_survives_a_repeated_assignment() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.break_link("b", "overlay")
    world.run(11)
    world.say((1, 2), b=TRIAL, c="backup")
    assert world.paths == {"b": "backup", "c": "backup"}
    assert world.observed.reflex == {"b": "backup"}
    world.say((2, 1), b=TRIAL)
    assert world.observed.reflex == {}, "a new epoch begins it anew"
    assert world.paths["b"] == "backup"


def test_agent_leaves_dead_trial_path_early_only_without_controller() -> None:
    world = World()
    world.say((1, 1), within_s=60.0, b=TRIAL)
    world.break_link("b", "backup")
    world.run(5)
    assert world.paths["b"] == "backup"
    world.led(False)
    world.run(10)
    assert world.paths["b"] == "overlay"
    assert world.verification("b").state == "reverted"
    assert world.observed.reflex == {}, "it is where it was confirmed"


def test_trial_onto_a_dead_path_does_not_end_a_working_reflex() -> None:
    world = World()
    world.led(False)
    world.break_link("b", "overlay")
    world.run(10)
    world.led(True)
    world.say((1, 1), b=Word("overlay", True))
    assert world.paths["b"] == "backup"
    assert world.observed.reflex == {"b": "backup"}
    assert world.verification("b").state == "failed"
    assert "overlay is down" in world.verification("b").reason


def test_agent_restart_resets_trial_deadline_and_verifies_again() -> None:
    world = World()
    world.say((1, 1), within_s=7.0, b=TRIAL)
    world.run(5)
    world.restart()
    assert world.paths["b"] == "backup"
    assert world.verified == [("b", "backup")] * 2
    world.run(6.9)
    assert world.paths["b"] == "backup"
    assert world.verification("b").state == "verified"
    world.run(0.2)
    assert world.paths["b"] == "overlay"


def test_failback_trial_survives_agent_restart_without_an_override_route() -> None:
    world = World()
    world.say((1, 1), b="backup")
    world.say((1, 2), b=Word("overlay", True))
    world.restart()
    assert world.paths["b"] == "overlay"
    world.run(11)
    assert world.paths["b"] == "backup"


def test_trial_ends_if_its_route_was_removed_while_agent_was_down() -> None:
    world = World()
    world.say((1, 1), b=TRIAL)
    world.kernel["b"] = "overlay"
    world.restart()
    assert world.paths["b"] == "overlay"
    assert world.verification("b").state == "reverted"


def test_state_file_from_an_older_release_is_still_read() -> None:
    old = b'{"epoch":3,"generation":4,"assignments":{"b":"backup"},"reflex":{}}'
    world = World(disk=msgspec.json.decode(old, type=State))
    assert world.conduct.term == (3, 4)
    assert world.paths["b"] == "backup"


def test_agent_state_with_a_trial_round_trips_through_json() -> None:
    world = World()
    world.say((1, 1), b=TRIAL, c="lte")
    world.run(11)
    assert msgspec.json.decode(msgspec.json.encode(world.disk), type=State) == world.disk


@pytest.mark.parametrize("within_s", [0.05, 1.0, 10.0])
@given(
    states=st.tuples(*[st.sampled_from([UP, DOWN, DEGRADED, SUSPECT])] * 2),
    moment=st.floats(0, 0.9),
    comes_back=st.booleans(),
    kernel=st.booleans(),
    restart=st.booleans(),
)
def test_unconfirmed_trial_reverts_unless_only_the_trial_path_works(
    within_s: float,
    states: tuple[LinkState, LinkState],
    moment: float,
    comes_back: bool,
    kernel: bool,
    restart: bool,
) -> None:
    world = World(silent=set() if comes_back else {("b", "backup")})
    world.kernel_refuses["b"] = "" if kernel else "no"
    world.say((1, 1), within_s=within_s, b=TRIAL)
    world.run(moment * within_s)
    for path, state in zip(("overlay", "backup"), states, strict=True):
        world.set_link("b", path, state)
    if restart:
        world.restart()
    world.run(within_s + 0.1)
    stays = states[0] is DOWN and states[1] in (UP, DEGRADED)
    assert world.conduct.overrides["b"] == ("backup" if stays else "overlay")
    assert world.observed.reflex == ({"b": "backup"} if stays else {})
    assert (world.verification("b").state == "reverted") is not stays
