"""Measures in virtual time how long traffic stops when a link silently dies, even if machines stall meanwhile.

A failover may take the longest detection time of `links/prober.py`, plus the time to deliver and apply the decision. If
a machine stalls, twice the length of the stall is added: once for the stall itself, and once because the agent then
waits for the tunnel daemon to catch up.
"""

from __future__ import annotations

import random
import statistics
from functools import partial
from typing import Final

import pytest

from sim import links, settings
from sim.agent import SimAgent
from sim.controller import SimController
from sim.schedule import FaultSchedule
from sim.world import World
from support.seed_share import sixth
from vagus_agent.links.pace import PROTECTED_S

_FLEETS: Final = 20
# Seconds allowed for a failover: 0.385 to detect the failure with default settings, and 0.055 for the broker, the
# controller and the kernels.
_BOUND_S: Final = 0.385 + 0.055
_A, _B = settings.NODES[:2]
_OVERLAY, _BACKUP = settings.PATHS
_SETTLED_S: Final = 5.0
# By this time, a pair that packet copies protect is usually probed rarely.
_RELAXED_S: Final = 15.0
_TIMEOUT_S: Final = 3.0
_STALLS: Final = ((), ("a",), ("a", "b"), ("controller",), ("a", "b", "c", "controller"))


@pytest.fixture(autouse=True)
def traffic_on_all_pairs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "has_traffic", lambda *_: True)
    monkeypatch.setattr(links, "is_crowded", lambda *_: False)
    monkeypatch.setattr(links, "can_copy", lambda *_: False)


def _fleet(seed: int, reflex: str, trip_s: float) -> World:
    nodes, controllers = settings.NODES[:3], settings.CONTROLLERS[:1]
    world = World(FaultSchedule(seed, nodes, controllers, True, reflex, "healed", (), (), 0))
    for wire in world.network.wires.values():
        wire.delay = trip_s / 2
    for program in (*world.agents.values(), *world.controllers.values()):
        world.scheduler.after(world.rng.uniform(0.0, 0.5), program.start)
    return world


def _programs(world: World, stalled: tuple[str, ...]) -> list[SimAgent | SimController]:
    controller = world.controllers[settings.CONTROLLERS[0]]
    return [controller if name == "controller" else world.agents[name] for name in stalled]


def _stall(world: World, stalled: tuple[str, ...], lasts_s: float) -> None:
    for program in _programs(world, stalled):
        program.freeze()
        thaw = program.thaw if isinstance(program, SimAgent) else program.process.thaw
        world.scheduler.after(lasts_s, thaw)


def _both_use(world: World, path: str) -> bool:
    return all(world.agents[node].paths()[peer] == path for node, peer in ((_A, _B), (_B, _A)))


def _both_probe_rarely(world: World) -> bool:
    return all(
        world.agents[node]._links[peer][0].schedule.idle_interval == PROTECTED_S for node, peer in ((_A, _B), (_B, _A))
    )


def _failover_s(seed: int, reflex: str, stalled: tuple[str, ...], lasts_s: float, trip_s: float = 0.002) -> float:
    """Return the seconds from the cut until both ends use the backup. `trip_s` is the nodes' round-trip time."""
    world, rng = _fleet(seed, reflex, trip_s), random.Random(seed)
    cut_at = _SETTLED_S + rng.uniform(0.0, 3.0)
    world.scheduler.at(cut_at + rng.uniform(-0.1, 0.3), _stall, world, stalled, lasts_s)
    world.scheduler.run(cut_at)
    assert _both_use(world, _OVERLAY)
    world.cut_everywhere(_OVERLAY)
    world.scheduler.run(cut_at + _TIMEOUT_S, lambda: _both_use(world, _BACKUP))
    return world.scheduler.now - cut_at


@pytest.mark.sampled
@pytest.mark.parametrize("reflex", ["off", "always"])
@pytest.mark.parametrize("lasts_s", [0.05, 0.17, 0.3])
@pytest.mark.parametrize("stalled", _STALLS, ids="+".join)
def test_failover_meets_its_time_limit_even_if_machines_stall(
    stalled: tuple[str, ...], lasts_s: float, reflex: str
) -> None:
    seeds = sixth(range(round(1000 * lasts_s), round(1000 * lasts_s) + _FLEETS))
    worst, seed = max((_failover_s(seed, reflex, stalled, lasts_s), seed) for seed in seeds)
    assert worst <= _BOUND_S + (2 * lasts_s if stalled else 0.0), f"seed {seed}"


@pytest.mark.parametrize(("trip_s", "median_s", "worst_s"), [(0.16, 0.85, 1.0), (0.28, 1.35, 1.5)])
def test_distant_pair_fails_over_without_waiting_for_a_frozen_controller(trip_s, median_s, worst_s) -> None:
    gaps = [_failover_s(seed, "orphaned", ("controller",), 2.0, trip_s) for seed in range(_FLEETS // 2)]
    assert statistics.median(gaps) <= median_s
    assert max(gaps) <= worst_s


@pytest.mark.parametrize("reflex", ["off", "always"])
def test_failover_between_cities_takes_under_half_a_second(reflex: str) -> None:
    """The round-trip time between the nodes is 40 ms."""
    gaps = [_failover_s(seed, reflex, (), 0.0, 0.04) for seed in range(_FLEETS)]
    assert statistics.median(gaps) <= 0.4
    assert max(gaps) <= 0.5


@pytest.mark.sampled
@pytest.mark.parametrize("senders", [(_A, _B), (_A,), (_B,)], ids="+".join)
@pytest.mark.parametrize(("trip_s", "bound_s"), [(0.002, 0.5), (0.04, 0.6), (0.16, 1.0), (0.28, 1.5)])
def test_rarely_probed_pair_fails_over_when_the_kernel_reports_unanswered_traffic(
    monkeypatch: pytest.MonkeyPatch, trip_s: float, bound_s: float, senders: tuple[str, ...]
) -> None:
    """The overlay loses the packets that `senders` send to the other end of the pair."""
    monkeypatch.setattr(links, "can_copy", lambda *_: True)
    for seed in sixth(range(_FLEETS)):
        world = _fleet(seed, "orphaned", trip_s)
        world.scheduler.run(_RELAXED_S + random.Random(seed).uniform(0.0, PROTECTED_S))
        # Jitter can make a link suspect, which brings back the full rate for a few seconds.
        world.scheduler.run(4 * _RELAXED_S, partial(_both_probe_rarely, world))
        assert _both_probe_rarely(world), f"seed {seed}"
        cut_at = world.scheduler.now
        for sender in senders:
            world.network.change((sender, _B if sender == _A else _A, _OVERLAY), cut=True)
        world.scheduler.run(cut_at + _TIMEOUT_S, partial(_both_use, world, _BACKUP))
        assert world.scheduler.now - cut_at <= bound_s, f"seed {seed}"
