"""Tests moves away from a path that still works but is lossy or slow.

Covers what counts as degraded, when another path counts as better, and what the controller does then.
"""

from __future__ import annotations

import collections
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from unit.controller.core.failover.policy_harness import (
    BLIND,
    CONNECTED,
    DOWN,
    HEALTHY,
    PAIR,
    UP,
    PolicyHarness,
    make_policy,
)
from vagus_controller.config import FailoverConfig, QualityConfig
from vagus_controller.core.detect.link.reading import Reading
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.failover.policy import Decision, Situation
from vagus_lab.offline.messages import FleetHarness, link, presence
from vagus_protocol.messages import PathOffer, PeerOffer, Relay

AUTO = QualityConfig(mode="auto", members="auto")
# Measurements of two similar healthy paths, followed by the ways in which a path can degrade.
HEALTHY_OVERLAY = {"rtt_s": 0.040, "jitter_s": 0.001, "loss_10s": 0.0, "loss_60s": 0.0}
HEALTHY_BACKUP = {"rtt_s": 0.045, "jitter_s": 0.001, "loss_10s": 0.0, "loss_60s": 0.0}
DEGRADATIONS: dict[str, dict[str, object]] = {
    "lost": {"loss_10s": 0.2, "loss_60s": 0.15},
    "round trip": {"rtt_s": 0.160},
    "of jitter": {"jitter_s": 0.080},
    "relayed": {"relay": Relay.DERP, "rtt_s": 0.120},
}
LIGHT_LOSS = {"loss_10s": 0.09, "loss_60s": 0.09}


def harness_with_baseline(quality: QualityConfig = AUTO, **failover: object) -> PolicyHarness:
    """Return a pair on its overlay. Both paths have been healthy long enough for their usual latency to be known."""
    harness = PolicyHarness(quality=quality, **failover)
    harness.link_fields = {"overlay": dict(HEALTHY_OVERLAY), "backup": dict(HEALTHY_BACKUP)}
    harness.run(200)
    assert harness.path == "overlay"
    return harness


def kinds(decisions: list[Decision]) -> list[str]:
    return [decision.kind for decision in decisions]


@pytest.mark.parametrize("degradation", DEGRADATIONS)
def test_degraded_path_is_left_only_after_the_configured_delay(degradation: str) -> None:
    harness = harness_with_baseline()
    harness.link_fields["overlay"] |= DEGRADATIONS[degradation]
    assert kinds(harness.run(AUTO.for_s - 1)) == []
    (decision,) = harness.run(5)
    assert (decision.kind, decision.path, decision.degraded, decision.urgent) == ("failover", "backup", True, False)
    assert degradation in decision.reason
    assert wording.BETTER_PATH in decision.reason
    assert any(line.startswith("overlay: round trip") for line in decision.evidence)
    assert any("99% of messages within" in line for line in decision.evidence)


@pytest.mark.slow
@pytest.mark.parametrize("degradation", DEGRADATIONS)
def test_pair_fails_back_after_primary_quality_recovers(degradation: str) -> None:
    harness = harness_with_baseline(failback_hold_s=60.0)
    harness.link_fields["overlay"] |= DEGRADATIONS[degradation]
    harness.run(AUTO.for_s + 5)
    assert harness.path == "backup"
    assert kinds(harness.run(300)) == []
    harness.link_fields["overlay"] = dict(HEALTHY_OVERLAY, relay=Relay.DIRECT)
    assert kinds(harness.run(59)) == []
    assert kinds(harness.run(5)) == ["failback"]


@pytest.mark.slow
@pytest.mark.parametrize("degradation", DEGRADATIONS)
def test_short_bursts_of_poor_quality_cause_no_move(degradation: str) -> None:
    harness = harness_with_baseline()
    for _ in range(10):
        harness.link_fields["overlay"] = HEALTHY_OVERLAY | DEGRADATIONS[degradation]
        assert kinds(harness.run(10)) == []
        harness.link_fields["overlay"] = dict(HEALTHY_OVERLAY)
        assert kinds(harness.run(20)) == []


@pytest.mark.slow
@pytest.mark.parametrize("degradation", DEGRADATIONS)
def test_no_move_when_backup_is_equally_degraded(degradation: str) -> None:
    harness = harness_with_baseline()
    for path, measurements in (("overlay", HEALTHY_OVERLAY), ("backup", HEALTHY_BACKUP)):
        harness.link_fields[path] = measurements | DEGRADATIONS[degradation]
    assert kinds(harness.run(300)) == []


def test_no_move_when_backup_is_only_slightly_better() -> None:
    harness = harness_with_baseline()
    harness.link_fields["overlay"] |= {"rtt_s": 0.090}
    harness.link_fields["backup"] |= {"rtt_s": 0.075}
    assert kinds(harness.run(120)) == []


def test_no_move_from_relayed_overlay_to_lossy_backup() -> None:
    harness = harness_with_baseline()
    harness.link_fields["overlay"] |= {"rtt_s": 0.9, "relay": Relay.DERP}
    harness.link_fields["backup"] |= {"loss_10s": 0.06, "loss_60s": 0.06}
    assert kinds(harness.run(120)) == []


def test_pair_does_not_leave_a_degraded_path_for_a_backup_that_is_not_known_to_work() -> None:
    harness = harness_with_baseline()
    harness.link_fields["overlay"] |= DEGRADATIONS["lost"]
    harness.link_fields["backup"] |= {"proven_s": 30.0}
    assert kinds(harness.run(120)) == []


def test_by_default_a_move_off_a_degraded_path_is_only_recommended() -> None:
    harness = harness_with_baseline(QualityConfig())
    harness.link_fields["overlay"] |= LIGHT_LOSS
    decisions = harness.run(120)
    assert kinds(decisions) == ["recommend"]
    assert harness.path == "overlay"
    assert harness.failover.stuck() == []  # The overlay still carries traffic, so the pair is not stuck.
    harness.link_fields["overlay"] = dict(HEALTHY_OVERLAY)
    harness.run(60)
    assert harness.failover.waiting(PAIR) is None


def test_failback_from_degraded_backup_needs_no_operator_approval() -> None:
    harness = harness_with_baseline(QualityConfig(), failback_hold_s=60.0)
    harness.run(5, overlay=DOWN)
    assert harness.path == "backup"
    harness.link_fields["backup"] |= DEGRADATIONS["of jitter"]
    harness.run(65)
    assert harness.path == "overlay"


@pytest.mark.parametrize(("duration_s", "failback_after_s"), [(10, 60), (50, 110)])
def test_only_lasting_degradation_restarts_the_wait_before_failback(duration_s: int, failback_after_s: int) -> None:
    harness = harness_with_baseline(QualityConfig(for_s=30.0), failback_hold_s=60.0)
    harness.run(5, overlay=DOWN)
    harness.run(2)
    harness.link_fields["overlay"] |= DEGRADATIONS["of jitter"]
    harness.run(duration_s)
    harness.link_fields["overlay"] = dict(HEALTHY_OVERLAY)
    assert kinds(harness.run(failback_after_s - duration_s - 5)) == []
    assert kinds(harness.run(10)) == ["failback"]


def test_pair_leaves_only_dead_paths_when_quality_mode_is_off() -> None:
    harness = harness_with_baseline(QualityConfig(mode="off", members="off"))
    harness.link_fields["overlay"] |= DEGRADATIONS["lost"] | DEGRADATIONS["relayed"]
    assert kinds(harness.run(300)) == []
    harness.report_both(DOWN)
    assert harness.decision_kinds() == ["failover"]


def test_poor_quality_does_not_undo_a_manual_switchover() -> None:
    harness = harness_with_baseline()
    manual_move = Decision(
        kind="switchover", pair=PAIR, path="backup", origin="operator", reason="works", was="overlay"
    )
    harness.failover.record(manual_move, harness.now)
    harness.failover.confirm(PAIR, harness.now)
    harness.link_fields["backup"] |= DEGRADATIONS["lost"]
    assert kinds(harness.run(300)) == []


def test_pair_moved_back_by_an_operator_waits_again_before_leaving_a_degraded_path() -> None:
    harness = harness_with_baseline()
    harness.link_fields["overlay"] |= DEGRADATIONS["lost"]
    harness.run(AUTO.for_s + 5)
    assert harness.path == "backup"
    manual_move = Decision(kind="failback", pair=PAIR, path="overlay", origin="default", reason="mended", was="backup")
    harness.failover.record(manual_move, harness.now)
    harness.failover.confirm(PAIR, harness.now)
    assert kinds(harness.run(AUTO.for_s - 1)) == []
    assert kinds(harness.run(5)) == ["failover"]


def test_etcd_members_leave_slow_path_sooner_by_default() -> None:
    harness = PolicyHarness()
    harness.members = frozenset(PAIR)
    harness.link_fields = {"overlay": HEALTHY_OVERLAY | {"rtt_s": 0.120}, "backup": dict(HEALTHY_BACKUP)}
    assert kinds(harness.run(9)) == []
    (decision,) = harness.run(5)
    assert decision.kind == "failover"
    overlay = harness.failover.links.status(harness.fleet, PAIR, "overlay", harness.now)
    assert (decision.degraded, overlay.figures.etcd_limit_s) == (True, 0.1)
    assert "etcd's timers tolerate 100 ms" in decision.reason


@pytest.mark.parametrize(
    ("heartbeat_s", "election_s", "moves"), [(0.1, 1.0, True), (0.3, 3.0, False), (0.05, 3.0, True)]
)
def test_latency_tolerated_between_etcd_members_depends_on_the_etcd_timers(
    heartbeat_s: float, election_s: float, moves: bool
) -> None:
    harness = PolicyHarness(quality=QualityConfig(etcd_heartbeat_s=heartbeat_s, etcd_election_s=election_s))
    harness.members = frozenset(PAIR)
    harness.link_fields = {"overlay": HEALTHY_OVERLAY | {"rtt_s": 0.120}, "backup": dict(HEALTHY_BACKUP)}
    assert bool(harness.run(60)) == moves


def test_etcd_members_tolerate_half_as_much_packet_loss_as_other_pairs() -> None:
    for members in (True, False):
        harness = harness_with_baseline()
        harness.members = frozenset(PAIR) if members else frozenset()
        harness.link_fields["overlay"] |= {"loss_10s": 0.03, "loss_60s": 0.03}
        assert bool(harness.run(120)) == members


def test_pair_leaves_a_lossy_path_only_after_enough_probes_were_sent() -> None:
    """The overlay loses 5.6% of the probes and the backup 1%.

    That difference is statistically significant after a minute of probes, but not after half a minute.
    """
    harness = PolicyHarness(quality=AUTO)
    harness.link_fields = {
        "overlay": HEALTHY_OVERLAY | {"loss_10s": 0.05, "loss_60s": 0.056},
        "backup": HEALTHY_BACKUP | {"loss_60s": 0.01},
    }
    assert kinds(harness.run(AUTO.for_s + 5)) == []
    assert kinds(harness.run(60)) == ["failover"]


def test_absurdly_small_probe_interval_does_not_crash_evaluation() -> None:
    harness = FleetHarness("a", "b")
    for node, peer in (PAIR, PAIR[::-1]):
        offers = tuple(PathOffer(name=path, idle_interval_s=5e-324) for path in ("overlay", "backup"))
        harness.deliver(presence(node, peer, paths=offers))
    failover = make_policy(FailoverConfig(quality=AUTO))
    for _ in range(3):
        harness.advance(2.0)
        for node, peer in (PAIR, PAIR[::-1]):
            harness.report(node, links=tuple(link(peer, path, rtt_s=0.01) for path in ("overlay", "backup")))
        failover.evaluate(harness.fleet, healthy_situation(), harness.now, [PAIR])
    assert failover.links.status(harness.fleet, PAIR, "overlay", harness.now).figures.reading is not None


@pytest.mark.slow
def test_equal_random_loss_on_both_paths_never_causes_a_move() -> None:
    """Both paths between two etcd members lose 5% each way for two hours, so their measured loss differs by chance."""
    harness = harness_with_baseline()
    harness.members = frozenset(PAIR)
    rng = random.Random(1)
    loss_windows: dict[str, collections.deque[bool]] = {
        path: collections.deque(maxlen=300) for path in ("overlay", "backup")
    }
    moves = []
    for _ in range(3600):
        for path, window in loss_windows.items():
            window.extend(rng.random() < 1 - 0.95**2 for _ in range(10))
            loss_10s = sum(list(window)[-50:]) / 50
            harness.link_fields[path] |= {"loss_10s": loss_10s, "loss_60s": sum(window) / len(window)}
        moves += harness.run(2)
    assert moves == []


def test_path_that_was_always_slow_is_not_degraded() -> None:
    harness = PolicyHarness(quality=AUTO)
    harness.link_fields = {"overlay": HEALTHY_OVERLAY | {"rtt_s": 0.180}, "backup": dict(HEALTHY_BACKUP)}
    assert kinds(harness.run(600)) == []


@pytest.mark.slow
def test_higher_latency_becomes_the_baseline_only_after_hours() -> None:
    harness = harness_with_baseline()
    harness.link_fields["backup"] |= {"rtt_s": 0.100}
    harness.link_fields["overlay"] |= {"rtt_s": 0.100}
    quality = harness.failover.quality
    harness.run(60)
    assert quality.troubles(PAIR, "overlay")
    harness.run(3600)
    assert quality.troubles(PAIR, "overlay")
    harness.run(6 * 3600)
    assert quality.troubles(PAIR, "overlay") == ()


def test_no_failback_to_relayed_primary_while_backup_is_better() -> None:
    harness = harness_with_baseline(failback_hold_s=10.0)
    harness.run(5, DOWN)
    assert harness.path == "backup"
    harness.link_fields["overlay"] |= DEGRADATIONS["relayed"]
    assert kinds(harness.run(120)) == []
    harness.link_fields["backup"] |= {"rtt_s": 0.3}
    assert kinds(harness.run(30)) == ["failback"]


@pytest.mark.parametrize("loss", [0.0, 0.01, 0.02, 0.05, 0.1, 0.3, 0.9])
def test_delivery_time_is_round_trip_plus_retransmission_waits(loss: float) -> None:
    reading = Reading(rtt_s=0.05, jitter_s=0.0, loss_10s=loss, loss_60s=loss, relayed=False)
    if loss <= 0.01:
        assert reading.reach_s == 0.05
    elif loss == 0.1:
        assert reading.reach_s == pytest.approx(0.05 + 0.2)  # Sending twice costs one retransmission timeout.
    else:
        assert reading.reach_s > 0.05


@given(st.floats(0, 1), st.floats(0, 1), st.floats(1e-4, 10), st.floats(0, 5))
def test_delivery_time_never_decreases_with_more_loss_or_latency(
    loss_a: float, loss_b: float, rtt_s: float, jitter_s: float
) -> None:
    less, more = sorted((loss_a, loss_b))
    low = Reading(rtt_s, jitter_s, less, less, relayed=False)
    high = low._replace(loss_60s=more)
    assert 0 < low.reach_s <= high.reach_s <= math.inf
    assert high._replace(rtt_s=rtt_s * 2).reach_s >= high.reach_s


# --- Many degraded pairs at once -------------------------------------------------------------------------------------


def healthy_situation() -> Situation:
    return Situation(
        controller=CONNECTED,
        quorum=HEALTHY,
        quorum_lost_since=None,
        members=frozenset(),
        paused=lambda node: None,
    )


def run_degraded_fleet(share: float, count: int = 9) -> tuple[list[Decision], int]:
    """Let `share` of the pairs lose packets on the overlay for two minutes.

    Return all decisions, and the number of pairs in the fleet.
    """
    harness = FleetHarness(*(f"n{index}" for index in range(count)))
    failover = make_policy(FailoverConfig(quality=AUTO, max_moves=10_000))
    pairs = [(a, b) for a in harness.names for b in harness.names if a < b]
    degraded_pairs = set(pairs[: round(share * len(pairs))])
    situation = healthy_situation()
    decisions = []
    for second in range(0, 320, 2):
        for name in harness.names:
            links = []
            for peer in harness.peers(name):
                overrides = LIGHT_LOSS if second > 200 and tuple(sorted((name, peer))) in degraded_pairs else {}
                links += [
                    link(peer, "overlay", **(HEALTHY_OVERLAY | overrides)),
                    link(peer, "backup", **HEALTHY_BACKUP),
                ]
            harness.report(name, links=tuple(links))
        now = harness.advance(2.0)
        for decision in failover.evaluate(harness.fleet, situation, now, failover.due(harness.fleet)):
            decisions.append(decision)
            if decision.moves:
                failover.record(decision, now)
                failover.confirm(decision.pair, now)
    return decisions, len(pairs)


@pytest.mark.slow
def test_degraded_pairs_fail_over_if_they_are_a_small_part_of_the_fleet() -> None:
    decisions, pairs = run_degraded_fleet(0.2)
    assert kinds(decisions) == ["failover"] * round(0.2 * pairs)


@pytest.mark.slow
def test_degraded_pairs_do_not_move_when_there_are_too_many_of_them() -> None:
    decisions, pairs = run_degraded_fleet(0.6)
    assert {decision.kind for decision in decisions} == {"hold"}
    assert {decision.guard for decision in decisions} == {GuardName.SHARE}
    assert f"of {pairs} pairs" in decisions[-1].reason


def test_single_degraded_pair_fails_over_even_in_a_fleet_of_three_nodes() -> None:
    decisions, _ = run_degraded_fleet(0.4, count=3)
    assert kinds(decisions) == ["failover"]


# --- Random measurement sequences ------------------------------------------------------------------------------------

MEASUREMENTS = st.fixed_dictionaries(
    {
        "rtt_s": st.sampled_from([None, 0.001, 0.04, 0.09, 0.4, 3.0]),
        "jitter_s": st.sampled_from([None, 0.0, 0.02, 0.2]),
        "loss_10s": st.sampled_from([None, 0.0, 0.1, 1.0]),
        "loss_60s": st.sampled_from([None, 0.0, 0.03, 0.3, 1.0]),
        "relay": st.sampled_from([None, *Relay]),
    }
)
STATES = st.sampled_from([UP, UP, UP, DOWN])


@given(
    st.lists(st.tuples(MEASUREMENTS, MEASUREMENTS, STATES, STATES, st.integers(1, 90)), max_size=30),
    st.booleans(),
    st.sampled_from(["", "blind", "paused"]),
)
@pytest.mark.slow
def test_pair_only_ever_leaves_a_degraded_path_for_one_that_is_up(
    steps: list[tuple[dict[str, object], dict[str, object], object, object, int]], members: bool, forbidden: str
) -> None:
    harness = PolicyHarness(quality=QualityConfig(mode="auto", for_s=5.0), failback_hold_s=0.0)
    harness.members = frozenset(PAIR) if members else frozenset()
    harness.controller = BLIND if forbidden == "blind" else CONNECTED
    harness.paused = forbidden if forbidden == "paused" else ""
    non_urgent_moves = []
    for overlay, backup, overlay_state, backup_state, duration_s in steps:
        harness.link_fields = {"overlay": overlay, "backup": backup}
        for _ in range(duration_s):
            harness.now += 1
            harness.report_both(overlay_state, backup_state)  # type: ignore[arg-type]
            for decision in harness.decide():
                if decision.moves:
                    assert not forbidden
                    assert (overlay_state, backup_state)[decision.path == "backup"] is UP
                    if not decision.urgent:
                        non_urgent_moves.append(harness.now)
    # The sequence lasts less than an hour, in which flap damping allows at most 21 moves (see test_damping.py).
    assert len(non_urgent_moves) <= 21


def test_pair_leaves_a_degraded_path_for_the_best_working_one() -> None:
    paths = ("overlay", "backup", "lte", "fibre")
    measurements = {
        "overlay": HEALTHY_OVERLAY | DEGRADATIONS["lost"],
        "backup": HEALTHY_BACKUP | {"rtt_s": 0.2},
        "lte": HEALTHY_BACKUP | {"rtt_s": 0.1},
        "fibre": HEALTHY_BACKUP | {"rtt_s": 0.01, "proven_s": 40.0},
    }
    harness = FleetHarness("a", "b")
    for node, peer in (PAIR, PAIR[::-1]):
        offers = (PeerOffer(name=peer, addresses=(), paths=paths),)
        harness.deliver(presence(node, peers=offers, paths=tuple(PathOffer(name=path) for path in paths), site="x"))
    failover = make_policy(FailoverConfig(quality=AUTO))
    situation = healthy_situation()
    decisions = []
    for _ in range(40):
        for node, peer in (PAIR, PAIR[::-1]):
            harness.report(node, links=tuple(link(peer, path, **measurements[path]) for path in paths))
        now = harness.advance(2.0)
        decisions += failover.evaluate(harness.fleet, situation, now, [PAIR])
        if decisions:
            break
    assert [(decision.kind, decision.path) for decision in decisions] == [("failover", "lte")]
