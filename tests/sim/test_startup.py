"""Checks in virtual time that a node which stalls as it starts fails over only if its overlay is really dead."""

from __future__ import annotations

import math
import random

import pytest

from sim import links, settings
from sim.schedule import FaultSchedule
from sim.world import World
from support.seed_share import share

_OVERLAY, _BACKUP = settings.PATHS
_SEEDS = share(range(12))
# After a stall, the overlay resumes this many seconds later than the backup.
_SKEW_S = 0.02
# When each stall starts and ends, in seconds since boot. A new link is declared down after 12 s (the short wait) if
# the peer answers on another path, and otherwise after 25 s (the long wait).
_STALLS = {"through-the-short-wait": (2.0, 14.0), "through-the-long-wait": (2.0, 33.0), "from-boot": (0.0, 33.0)}


@pytest.fixture(autouse=True, params=[True, False], ids=["busy", "idle"])
def traffic(request, monkeypatch):
    monkeypatch.setattr(links, "has_traffic", lambda *_: request.param)
    monkeypatch.setattr(links, "is_crowded", lambda *_: False)


def _after_stall(seed, stall, kind, overlay_from_s):
    """Start two agents, stall both paths between them, and return the simulation at the end of the stall.

    `kind` says whether packets are "held" or "dropped". "frozen" holds them and also freezes one agent. The overlay
    loses all packets before `overlay_from_s`, like a tunnel that has not finished its handshake.
    """
    nodes, controllers = settings.NODES[:2], settings.CONTROLLERS[:1]
    world = World(FaultSchedule(seed, nodes, controllers, True, "orphaned", "healed", (), (), 0))
    scheduler, network, usual_delay = world.scheduler, world.network, world.network.delay
    start, end = _STALLS[stall]
    end += random.Random(seed).uniform(0.0, 4.0)

    def held_s(path):
        return max(end + _SKEW_S * (path == _OVERLAY) - scheduler.now, 0.0) if scheduler.now >= start else 0.0

    def passes(_sender, _receiver, path):
        return not (kind == "dropped" and held_s(path)) and (path == _BACKUP or scheduler.now >= overlay_from_s)

    network.delay = lambda sender, receiver, path: usual_delay(sender, receiver, path) + held_s(path)
    network.passes = passes
    for program in (*world.agents.values(), *world.controllers.values()):
        scheduler.after(world.rng.uniform(0.0, 0.5), program.start)
    # Also record the stall as cuts, or the simulation would reject the resulting incidents as false alarms. The cuts
    # drop no probes, because `network.passes` was replaced above.
    scheduler.at(0.0, world.cut_everywhere, _OVERLAY)
    scheduler.at(start, world.cut_everywhere, _BACKUP)
    for path in (_BACKUP,) if overlay_from_s > end else settings.PATHS:
        scheduler.at(end, world.restore_everywhere, path)
    if kind == "frozen":
        scheduler.at(start + 0.5, world.agent_freezes, nodes[0])
        scheduler.at(end, world.agent_thaws, nodes[0])
    scheduler.run(end)
    return world


def _ends_on_backup(world):
    return sum(_BACKUP in agent.paths().values() for agent in world.agents.values())


def _moves_within(world, seconds, ends):
    world.scheduler.run(world.scheduler.now + seconds, lambda: _ends_on_backup(world) >= ends)
    return _ends_on_backup(world) >= ends


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["held", "dropped", "frozen"])
@pytest.mark.parametrize("stall", _STALLS)
def test_stall_before_the_overlay_is_up_causes_no_failover(stall, kind):
    assert [seed for seed in _SEEDS if _moves_within(_after_stall(seed, stall, kind, 5.3), 10.0, ends=1)] == []


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["held", "dropped", "frozen"])
@pytest.mark.parametrize("stall", _STALLS)
def test_dead_overlay_is_left_after_the_stall(stall, kind):
    """Allow 13 s: the 12 s after which a new link is declared down, and 1 s for the move."""
    assert [seed for seed in _SEEDS if not _moves_within(_after_stall(seed, stall, kind, math.inf), 13.0, ends=2)] == []
