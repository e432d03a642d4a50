"""Tests assignments, the controller's decisions about which path a node uses for each peer.

Covers how assignments are published, and how a new leader inherits them. Also covers the reason that is shown for a
pair that cannot move.
"""

from __future__ import annotations

from functools import partial

import pytest

from unit.controller.core.failover.policy_harness import DOWN, PAIR, UP, PolicyHarness
from vagus_controller.config import ReportConfig
from vagus_controller.core.failover.policy import Decision, Intent
from vagus_controller.core.leader.predecessor import Predecessor
from vagus_controller.core.moves.assignments import Assignments
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Assignment, Desired, Origin, PeerOffer, RestartOrder
from vagus_protocol.signing import node_key, open_sealed

KEY = b"f" * 32


def open_desired(payload: bytes) -> Desired:
    desired = open_sealed(payload, node_key(KEY, "a"), "t", "a")
    assert isinstance(desired, Desired)
    return desired


def test_assignments_are_republished_only_when_they_change() -> None:
    harness = PolicyHarness()
    assignments = Assignments("t", "c", KEY)
    first = assignments.renew("a", harness.fleet, harness.failover, 3)
    assert first is not None
    message, changed = first
    assert changed
    desired = open_desired(message.payload)
    assert (desired.epoch, desired.generation) == message.term == (3, 1)
    assert desired.assignments == {"b": Assignment(path="overlay")}
    assert assignments.renew("a", harness.fleet, harness.failover, 3) == (message, False)
    assert assignments.renew("nobody", harness.fleet, harness.failover, 3) is None


def test_peer_without_any_path_gets_no_assignment() -> None:
    harness = PolicyHarness()
    offers = (
        PeerOffer(name="b", addresses=(), paths=()),
        PeerOffer(name="c", addresses=(), paths=("backup",)),
    )
    harness.fleet.on_presence(build.presence("a", session="s", boot_id="1", peers=offers), harness.now)
    renewed = Assignments("t", "c", KEY).renew("a", harness.fleet, harness.failover, 3)
    assert renewed is not None
    assert open_desired(renewed[0].payload).assignments == {"c": Assignment(path="backup")}


def test_node_without_peers_gets_a_restart_order_and_its_withdrawal_but_nothing_else() -> None:
    harness, assignments = PolicyHarness(), Assignments("t", "c", KEY)
    harness.fleet.on_presence(build.presence("a", session="s", boot_id="1"), harness.now)
    renew = partial(assignments.renew, "a", harness.fleet, harness.failover, 3)
    assert renew() is None
    for restart, order in (("r1", RestartOrder(id="r1")), ("", None)):
        renewed = renew(restart=restart)
        assert renewed is not None
        assert (open_desired(renewed[0].payload).restart_tailscaled, renewed[1]) == (order, True)
    assert renew() is None


def test_node_without_peers_gets_the_report_settings_and_their_removal() -> None:
    harness, assignments = PolicyHarness(), Assignments("t", "c", KEY)
    harness.fleet.on_presence(build.presence("a", session="s", boot_id="1"), harness.now)
    for mounts in (("/mnt/usb",), None):
        assignments.set_report(ReportConfig(mounts=mounts) if mounts else ReportConfig())
        renewed = assignments.renew("a", harness.fleet, harness.failover, 3)
        assert renewed is not None
        report = open_desired(renewed[0].payload).report
        assert (report and report.mounts) == mounts


def test_move_is_published_first_as_a_trial_and_then_as_confirmed() -> None:
    harness = PolicyHarness()
    assignments = Assignments("t", "c", KEY)
    assignments.renew("a", harness.fleet, harness.failover, 3)
    move = Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason="r", was="overlay")
    harness.failover.record(move, harness.now)
    on_trial = assignments.renew("a", harness.fleet, harness.failover, 3)
    assert on_trial is not None
    trial = Assignment(path="backup", reason="r", origin="operator", trial=True)
    assert open_desired(on_trial[0].payload).assignments == {"b": trial}
    harness.failover.confirm(PAIR, harness.now)
    confirmed = assignments.renew("a", harness.fleet, harness.failover, 3)
    assert confirmed is not None
    assert confirmed[1]
    assert open_desired(confirmed[0].payload).assignments == {
        "b": Assignment(path="backup", reason="r", origin="operator")
    }
    assert confirmed[0].term > on_trial[0].term


@pytest.mark.parametrize(
    ("observed", "has_answered", "is_contested"),
    [
        ({"epoch": 2, "generation": 9}, False, False),
        ({"epoch": 3, "generation": 0}, False, False),
        ({"epoch": 3, "generation": 1}, True, False),
        ({"epoch": 3, "generation": 2}, True, True),
        ({"epoch": 3, "generation": 0, "refused_epoch": 3, "refused_generation": 1}, True, True),
    ],
)
def test_answer_shows_whether_the_node_follows_another_controller_of_the_same_epoch(
    observed: dict[str, int], has_answered: bool, is_contested: bool
) -> None:
    harness, assignments = PolicyHarness(), Assignments("t", "c", KEY)
    assignments.renew("a", harness.fleet, harness.failover, 3)
    answer = build.observed("a", session="s", paths={}, **observed)
    assert (assignments.has_answered(answer), assignments.is_contested(answer, 3)) == (has_answered, is_contested)


def predecessor_with(*entries: tuple[str, int, Assignment]) -> Predecessor:
    """Return a record of the previous leader's assignments, with one message per (node, generation, assignment)."""
    predecessor = Predecessor()
    for node, generation, assignment in entries:
        peer = "b" if node == "a" else "a"
        predecessor.record(
            Desired(
                v=1,
                fleet="t",
                node=node,
                controller="c",
                epoch=5,
                generation=generation,
                assignments={peer: assignment},
            )
        )
    return predecessor


@pytest.mark.parametrize("origin", ["operator", "reflex", "auto"])
def test_new_leader_learns_who_chose_each_path(origin: Origin) -> None:
    harness = PolicyHarness()
    assignment = Assignment(path="backup", origin=origin, reason="r")
    assert predecessor_with(("a", 1, assignment), ("b", 2, assignment)).inherit(
        harness.fleet, harness.failover, harness.now
    ) == {PAIR}
    assert harness.failover.intents[PAIR] == Intent(path="backup", origin=origin, reason="r", since=harness.now)


def test_new_leader_inherits_the_newest_assignment_even_if_it_is_unconfirmed() -> None:
    harness = PolicyHarness()
    trial = Assignment(path="backup", origin="auto", trial=True)
    predecessor = predecessor_with(("a", 7, trial), ("b", 3, Assignment(path="overlay")))
    predecessor.inherit(harness.fleet, harness.failover, harness.now)
    intent = harness.failover.intents[PAIR]
    assert (intent.path, intent.trial_from, intent.trial_from_origin) == ("backup", "overlay", "default")
    predecessor = predecessor_with(("a", 8, Assignment(path="backup", origin="auto")))
    predecessor.inherit(harness.fleet, harness.failover, harness.now)
    assert harness.failover.intents[PAIR].trial_from == ""


def test_new_leader_prefers_the_previous_leaders_failback_to_its_own_saved_failover() -> None:
    harness = PolicyHarness()
    harness.failover.intents[PAIR] = Intent(path="backup", origin="auto")
    predecessor_with(("a", 1, Assignment(path="overlay"))).inherit(harness.fleet, harness.failover, harness.now)
    assert harness.failover.intent(harness.fleet, PAIR) == Intent(path="overlay")


def test_inherited_assignment_does_not_override_a_later_move_by_an_agent() -> None:
    harness = PolicyHarness()
    harness.fleet.on_observed(
        build.observed("a", session="s", paths={"b": "backup"}, reflex={"b": "backup"}), harness.now
    )
    predecessor = predecessor_with(("a", 1, Assignment(path="overlay")))
    assert predecessor.inherit(harness.fleet, harness.failover, harness.now) == set()


def test_assignment_to_an_unknown_path_is_not_inherited() -> None:
    harness = PolicyHarness()
    assert (
        predecessor_with(("a", 1, Assignment(path="gone"))).inherit(harness.fleet, harness.failover, harness.now)
        == set()
    )


def test_pair_that_cannot_move_shows_a_short_reason_until_it_recovers() -> None:
    harness = PolicyHarness()
    harness.report_both(DOWN, DOWN)
    harness.decide()
    waiting = harness.failover.waiting(PAIR)
    assert waiting is not None
    assert waiting.brief == "the overlay is down and no other path is proven"
    harness.report_both(UP, UP)
    harness.decide()
    assert harness.failover.waiting(PAIR) is None
