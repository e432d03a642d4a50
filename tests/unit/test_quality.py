"""Tests moves for poor path quality: what counts as degraded, when another path is better, and what the controller
does.
"""

from __future__ import annotations

import collections
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

import wording
from unit.pair_world import BLIND, CONNECTED, DOWN, HEALTHY, PAIR, UP, World, policy
from vagus_controller.config import Failover as Settings
from vagus_controller.config import Quality
from vagus_controller.core.detect.link.reading import Reading
from vagus_controller.core.failover.policy import Decision, Situation
from vagus_lab.offline.messages import World as Many
from vagus_lab.offline.messages import link, presence
from vagus_protocol.messages import PathOffer, PeerOffer, Relay

AUTO = Quality(mode="auto", members="auto")
# Measurements of two similar healthy paths, followed by the ways in which a path can degrade.
WELL = {"rtt_s": 0.040, "jitter_s": 0.001, "loss_10s": 0.0, "loss_60s": 0.0}
OTHER = {"rtt_s": 0.045, "jitter_s": 0.001, "loss_10s": 0.0, "loss_60s": 0.0}
TROUBLE: dict[str, dict[str, object]] = {
    "loses": {"loss_10s": 0.2, "loss_60s": 0.15},
    "round trip": {"rtt_s": 0.160},
    "of jitter": {"jitter_s": 0.080},
    "relayed": {"relay": Relay.DERP, "rtt_s": 0.120},
}


def measured(quality: Quality = AUTO, **failover: object) -> World:
    """Return a pair on its overlay whose paths have been healthy long enough to have a baseline."""
    world = World(quality=quality, **failover)
    world.figures = {"overlay": dict(WELL), "backup": dict(OTHER)}
    world.pass_time(200)
    assert world.path == "overlay"
    return world


def kinds(decided: list[Decision]) -> list[str]:
    return [decision.kind for decision in decided]


@pytest.mark.parametrize("trouble", TROUBLE)
def test_degraded_path_is_left_only_after_the_configured_delay(trouble: str) -> None:
    world = measured()
    world.figures["overlay"] |= TROUBLE[trouble]
    assert kinds(world.pass_time(AUTO.for_s - 1)) == []
    (decision,) = world.pass_time(5)
    assert (decision.kind, decision.path, decision.degraded, decision.urgent) == ("failover", "backup", True, False)
    assert trouble in decision.reason
    assert wording.BETTER_PATH in decision.reason
    assert any(line.startswith("overlay: round trip") for line in decision.evidence)
    assert any("99 of 100 messages within" in line for line in decision.evidence)


@pytest.mark.parametrize("trouble", TROUBLE)
def test_pair_fails_back_after_primary_quality_recovers(trouble: str) -> None:
    world = measured(failback_hold_s=60.0)
    world.figures["overlay"] |= TROUBLE[trouble]
    world.pass_time(AUTO.for_s + 5)
    assert world.path == "backup"
    assert kinds(world.pass_time(300)) == []
    world.figures["overlay"] = dict(WELL, relay=Relay.DIRECT)
    assert kinds(world.pass_time(59)) == []
    assert kinds(world.pass_time(5)) == ["failback"]


@pytest.mark.parametrize("trouble", TROUBLE)
def test_short_bursts_of_poor_quality_cause_no_move(trouble: str) -> None:
    world = measured()
    for _ in range(10):
        world.figures["overlay"] = WELL | TROUBLE[trouble]
        assert kinds(world.pass_time(10)) == []
        world.figures["overlay"] = dict(WELL)
        assert kinds(world.pass_time(20)) == []


@pytest.mark.parametrize("trouble", TROUBLE)
def test_no_move_when_backup_is_equally_degraded(trouble: str) -> None:
    world = measured()
    for path, figures in (("overlay", WELL), ("backup", OTHER)):
        world.figures[path] = figures | TROUBLE[trouble]
    assert kinds(world.pass_time(300)) == []


def test_no_move_when_backup_is_only_slightly_better() -> None:
    world = measured()
    world.figures["overlay"] |= {"rtt_s": 0.090}
    world.figures["backup"] |= {"rtt_s": 0.075}
    assert kinds(world.pass_time(120)) == []


def test_no_move_from_relayed_overlay_to_lossy_backup() -> None:
    world = measured()
    world.figures["overlay"] |= {"rtt_s": 0.9, "relay": Relay.DERP}
    world.figures["backup"] |= {"loss_10s": 0.06, "loss_60s": 0.06}
    assert kinds(world.pass_time(120)) == []


def test_no_quality_move_to_an_unproven_backup() -> None:
    world = measured()
    world.figures["overlay"] |= TROUBLE["loses"]
    world.figures["backup"] |= {"proven_s": 30.0}
    assert kinds(world.pass_time(120)) == []


def test_quality_move_is_only_recommended_once_by_default() -> None:
    world = measured(Quality())
    world.figures["overlay"] |= TROUBLE["loses"]
    told = world.pass_time(120)
    assert kinds(told) == ["recommend"]
    assert world.path == "overlay"
    assert world.failover.stuck() == []  # A degraded path does not make the pair count as stuck.
    world.figures["overlay"] = dict(WELL)
    world.pass_time(60)
    assert world.failover.waiting(PAIR) is None


def test_failback_from_degraded_backup_needs_no_operator_approval() -> None:
    world = measured(Quality(), failback_hold_s=60.0)
    world.pass_time(5, overlay=DOWN)
    assert world.path == "backup"
    world.figures["backup"] |= TROUBLE["of jitter"]
    world.pass_time(65)
    assert world.path == "overlay"


@pytest.mark.parametrize(("lasts_s", "back_after_s"), [(10, 60), (50, 110)])
def test_only_trouble_that_lasts_restarts_the_hold_before_failback(lasts_s: int, back_after_s: int) -> None:
    world = measured(Quality(for_s=30.0), failback_hold_s=60.0)
    world.pass_time(5, overlay=DOWN)
    world.pass_time(2)
    world.figures["overlay"] |= TROUBLE["of jitter"]
    world.pass_time(lasts_s)
    world.figures["overlay"] = dict(WELL)
    assert kinds(world.pass_time(back_after_s - lasts_s - 5)) == []
    assert kinds(world.pass_time(10)) == ["failback"]


def test_quality_mode_off_ignores_degradation_but_not_outages() -> None:
    world = measured(Quality(mode="off", members="off"))
    world.figures["overlay"] |= TROUBLE["loses"] | TROUBLE["relayed"]
    assert kinds(world.pass_time(300)) == []
    world.both(DOWN)
    assert world.kinds() == ["failover"]


def test_poor_quality_does_not_undo_a_manual_switchover() -> None:
    world = measured()
    by_hand = Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason="works", was="overlay")
    world.failover.record(by_hand, world.now)
    world.failover.confirmed(PAIR, world.now)
    world.figures["backup"] |= TROUBLE["loses"]
    assert kinds(world.pass_time(300)) == []


def test_manual_failback_restarts_the_degradation_timer() -> None:
    world = measured()
    world.figures["overlay"] |= TROUBLE["loses"]
    world.pass_time(AUTO.for_s + 5)
    assert world.path == "backup"
    by_hand = Decision(kind="failback", pair=PAIR, path="overlay", origin="default", reason="mended", was="backup")
    world.failover.record(by_hand, world.now)
    world.failover.confirmed(PAIR, world.now)
    assert kinds(world.pass_time(AUTO.for_s - 1)) == []
    assert kinds(world.pass_time(5)) == ["failover"]


def test_etcd_members_leave_slow_path_sooner_by_default() -> None:
    world = World()
    world.members = frozenset(PAIR)
    world.figures = {"overlay": WELL | {"rtt_s": 0.120}, "backup": dict(OTHER)}
    assert kinds(world.pass_time(9)) == []
    (decision,) = world.pass_time(5)
    assert decision.kind == "failover"
    assert "etcd members, whose timers tolerate 100 ms" in decision.reason


@pytest.mark.parametrize(
    ("heartbeat_s", "election_s", "moves"), [(0.1, 1.0, True), (0.3, 3.0, False), (0.05, 3.0, True)]
)
def test_latency_limit_between_members_follows_etcd_timers(heartbeat_s: float, election_s: float, moves: bool) -> None:
    world = World(quality=Quality(etcd_heartbeat_s=heartbeat_s, etcd_election_s=election_s))
    world.members = frozenset(PAIR)
    world.figures = {"overlay": WELL | {"rtt_s": 0.120}, "backup": dict(OTHER)}
    assert bool(world.pass_time(60)) == moves


def test_etcd_members_tolerate_only_half_the_packet_loss() -> None:
    for members in (True, False):
        world = measured()
        world.members = frozenset(PAIR) if members else frozenset()
        world.figures["overlay"] |= {"loss_10s": 0.03, "loss_60s": 0.03}
        assert bool(world.pass_time(120)) == members


def test_loss_difference_needs_enough_probes_before_a_move() -> None:
    """A loss difference of 4.6 points is significant after a minute of probes, but not after half a minute."""
    world = World(quality=AUTO)
    world.figures = {"overlay": WELL | {"loss_10s": 0.05, "loss_60s": 0.056}, "backup": OTHER | {"loss_60s": 0.01}}
    assert kinds(world.pass_time(AUTO.for_s + 5)) == []
    assert kinds(world.pass_time(60)) == ["failover"]


def test_absurdly_small_probe_interval_does_not_crash_evaluation() -> None:
    world = Many("a", "b")
    for node, peer in (PAIR, PAIR[::-1]):
        offers = tuple(PathOffer(name=path, idle_interval_s=5e-324) for path in ("overlay", "backup"))
        world.tell(presence(node, peer, paths=offers))
    failover = policy(Settings(quality=AUTO))
    for _ in range(3):
        world.pass_time(2.0)
        for node, peer in (PAIR, PAIR[::-1]):
            world.report(node, links=tuple(link(peer, path, rtt_s=0.01) for path in ("overlay", "backup")))
        failover.evaluate(world.fleet, calm_situation(), world.now, [PAIR])
    assert failover.links.judge(world.fleet, PAIR, "overlay", world.now).figures.reading is not None


def test_equal_random_loss_on_both_paths_never_causes_a_move() -> None:
    """Two etcd members lose 5% each way on both paths for two hours, so their loss windows differ by chance."""
    world = measured()
    world.members = frozenset(PAIR)
    dice = random.Random(1)
    fates: dict[str, collections.deque[bool]] = {path: collections.deque(maxlen=300) for path in ("overlay", "backup")}
    moves = []
    for _ in range(3600):
        for path, window in fates.items():
            window.extend(dice.random() < 1 - 0.95**2 for _ in range(10))
            loss_10s = sum(list(window)[-50:]) / 50
            world.figures[path] |= {"loss_10s": loss_10s, "loss_60s": sum(window) / len(window)}
        moves += world.pass_time(2)
    assert moves == []


def test_path_that_was_always_slow_is_not_degraded() -> None:
    world = World(quality=AUTO)
    world.figures = {"overlay": WELL | {"rtt_s": 0.180}, "backup": dict(OTHER)}
    assert kinds(world.pass_time(600)) == []


def test_higher_latency_becomes_the_baseline_only_after_hours() -> None:
    world = measured()
    world.figures["backup"] |= {"rtt_s": 0.100}
    world.figures["overlay"] |= {"rtt_s": 0.100}
    quality = world.failover.quality
    world.pass_time(60)
    assert quality.troubles(PAIR, "overlay")
    world.pass_time(3600)
    assert quality.troubles(PAIR, "overlay")
    world.pass_time(6 * 3600)
    assert quality.troubles(PAIR, "overlay") == ()


def test_no_failback_to_relayed_primary_while_backup_is_better() -> None:
    world = measured(failback_hold_s=10.0)
    world.pass_time(5, DOWN)
    assert world.path == "backup"
    world.figures["overlay"] |= TROUBLE["relayed"]
    assert kinds(world.pass_time(120)) == []
    world.figures["backup"] |= {"rtt_s": 0.3}
    assert kinds(world.pass_time(30)) == ["failback"]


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
    one: float, other: float, rtt_s: float, jitter_s: float
) -> None:
    less, more = sorted((one, other))
    low = Reading(rtt_s, jitter_s, less, less, relayed=False)
    high = low._replace(loss_60s=more)
    assert 0 < low.reach_s <= high.reach_s <= math.inf
    assert high._replace(rtt_s=rtt_s * 2).reach_s >= high.reach_s


# --- Many degraded pairs at once -------------------------------------------------------------------------------------


def calm_situation() -> Situation:
    return Situation(
        controller=CONNECTED,
        quorum=HEALTHY,
        quorum_lost_since=None,
        members=frozenset(),
        paused=lambda node: None,
    )


def fleet_in_trouble(share: float, count: int = 9) -> tuple[list[Decision], int]:
    """Let `share` of the pairs lose packets on the overlay for two minutes.

    Return all decisions, and the number of pairs in the fleet.
    """
    many = Many(*(f"n{index}" for index in range(count)))
    failover = policy(Settings(quality=AUTO, max_moves=10_000))
    pairs = [(a, b) for a in many.names for b in many.names if a < b]
    bad = set(pairs[: round(share * len(pairs))])
    situation = calm_situation()
    decided = []
    for second in range(0, 320, 2):
        for name in many.names:
            told = []
            for peer in many.peers(name):
                worse = TROUBLE["loses"] if second > 200 and tuple(sorted((name, peer))) in bad else {}
                told += [link(peer, "overlay", **(WELL | worse)), link(peer, "backup", **OTHER)]
            many.report(name, links=tuple(told))
        now = many.pass_time(2.0)
        for decision in failover.evaluate(many.fleet, situation, now, failover.due(many.fleet)):
            decided.append(decision)
            if decision.moves:
                failover.record(decision, now)
                failover.confirmed(decision.pair, now)
    return decided, len(pairs)


def test_small_share_of_degraded_pairs_fails_over() -> None:
    decided, pairs = fleet_in_trouble(0.2)
    assert kinds(decided) == ["failover"] * round(0.2 * pairs)


def test_quality_moves_are_held_when_too_many_pairs_are_degraded() -> None:
    decided, pairs = fleet_in_trouble(0.6)
    assert {decision.kind for decision in decided} == {"hold"}
    assert f"of {pairs} pairs moved or would move for poor quality alone" in decided[-1].reason
    assert decided[-1].guard == "degraded share"


def test_one_degraded_pair_may_move_even_in_a_tiny_fleet() -> None:
    decided, _ = fleet_in_trouble(0.4, count=3)
    assert kinds(decided) == ["failover"]


# --- Random measurement sequences ------------------------------------------------------------------------------------

FIGURES = st.fixed_dictionaries(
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
    st.lists(st.tuples(FIGURES, FIGURES, STATES, STATES, st.integers(1, 90)), max_size=30),
    st.booleans(),
    st.sampled_from(["", "blind", "paused"]),
)
def test_quality_moves_are_limited_and_only_target_working_paths(
    story: list[tuple[dict[str, object], dict[str, object], object, object, int]], members: bool, forbidden: str
) -> None:
    world = World(quality=Quality(mode="auto", for_s=5.0), failback_hold_s=0.0)
    world.members = frozenset(PAIR) if members else frozenset()
    world.controller = BLIND if forbidden == "blind" else CONNECTED
    world.paused = forbidden if forbidden == "paused" else ""
    calm = []
    for overlay, backup, overlay_is, backup_is, lasts in story:
        world.figures = {"overlay": overlay, "backup": backup}
        for _ in range(lasts):
            world.now += 1
            world.both(overlay_is, backup_is)  # type: ignore[arg-type]
            for decision in world.decide():
                if decision.moves:
                    assert not forbidden
                    assert (overlay_is, backup_is)[decision.path == "backup"] is UP
                    if not decision.urgent:
                        calm.append(world.now)
    # The sequence lasts less than an hour; test_damping.py explains this bound.
    assert len(calm) <= 21


def test_quality_move_picks_the_best_proven_path() -> None:
    paths = ("overlay", "backup", "lte", "fibre")
    figures = {
        "overlay": WELL | TROUBLE["loses"],
        "backup": OTHER | {"rtt_s": 0.2},
        "lte": OTHER | {"rtt_s": 0.1},
        "fibre": OTHER | {"rtt_s": 0.01, "proven_s": 40.0},
    }
    many = Many("a", "b")
    for node, peer in (PAIR, PAIR[::-1]):
        offers = (PeerOffer(name=peer, addresses=(), paths=paths),)
        many.tell(presence(node, peers=offers, paths=tuple(PathOffer(name=path) for path in paths), site="x"))
    failover = policy(Settings(quality=AUTO))
    situation = calm_situation()
    decided = []
    for _ in range(40):
        for node, peer in (PAIR, PAIR[::-1]):
            many.report(node, links=tuple(link(peer, path, **figures[path]) for path in paths))
        now = many.pass_time(2.0)
        decided += failover.evaluate(many.fleet, situation, now, [PAIR])
        if decided:
            break
    assert [(decision.kind, decision.path) for decision in decided] == [("failover", "lte")]
