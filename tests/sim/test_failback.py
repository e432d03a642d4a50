"""Checks in virtual time that all 153 pairs of 18 nodes return to the overlay soon after a short outage."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from typing import Final

import pytest

from sim import links, scheduler, settings
from sim.controller import SimController
from sim.schedule import FaultSchedule
from sim.world import World
from vagus_controller.config import FailoverConfig

_NODES: Final = tuple(f"n{number:02}" for number in range(18))
_PAIRS: Final = frozenset(combinations(_NODES, 2))
_OVERLAY: Final = settings.PATHS[0]
_CONTROLLER: Final = settings.CONTROLLERS[0]
_BACK_WITHIN_S: Final = 120.0
_STALL_S: Final = 6.0


class _NoInvariants:
    """Replaces the invariant checks, which assume the faults of a schedule and are slow with this many pairs."""

    def __init__(self, _world: World) -> None: ...

    def __getattr__(self, _name: str) -> Callable[..., None]:
        return lambda *_, **__: None


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """A fleet with real probers and the shipped hold time, just after an outage that moved every pair."""
    monkeypatch.setattr(settings, "NODES", _NODES)
    monkeypatch.setattr(settings, "FAILBACK_HOLD_S", FailoverConfig().failback_hold_s)
    monkeypatch.setattr(settings, "controller_config", settings.controller_config.__wrapped__)
    monkeypatch.setattr(scheduler, "_MAX_EVENTS", 3_000_000)
    # The controller never restarts here, and encoding its state takes time.
    monkeypatch.setattr(SimController, "save", lambda _: None)
    monkeypatch.setattr("sim.world.Invariants", _NoInvariants)
    monkeypatch.setattr(links, "has_traffic", lambda a, b, _: _NODES[0] in (a, b))
    monkeypatch.setattr(links, "can_copy", lambda *_: True)
    world = World(FaultSchedule(1, _NODES, (_CONTROLLER,), True, "orphaned", "healed", (), (), 0))
    for program in (*world.agents.values(), *world.controllers.values()):
        world.scheduler.after(world.rng.uniform(0.0, 0.5), program.start)
    _run(world, 15.0)
    world.cut_everywhere(_OVERLAY)
    _run(world, 60.0, lambda: _away(world) == _PAIRS)
    assert _away(world) == _PAIRS
    world.restore_everywhere(_OVERLAY)
    return world


def _run(world: World, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
    deadline = world.scheduler.now + seconds
    while world.scheduler.now < deadline and not until():
        world.scheduler.run(min(world.scheduler.now + 0.5, deadline), lambda: False)


def _away(world: World) -> set[tuple[str, str]]:
    """Return the pairs that do not use the overlay at both ends, or whose return is not confirmed yet."""
    paths = {node: agent.paths() for node, agent in world.agents.items()}
    return {(a, b) for a, b in _PAIRS if {paths[a][b], paths[b][a]} != {_OVERLAY}} | set(_on_trial(world))


def _on_trial(world: World) -> list[tuple[str, str]]:
    return [pair for run in world.controllers[_CONTROLLER].engine.plans.executor.running for pair in run.trials]


def _stall(world: World, node: str) -> None:
    world.agent_freezes(node)
    _run(world, _STALL_S)
    world.agent_thaws(node)


def test_all_pairs_are_back_within_two_minutes_although_agents_stall(world: World) -> None:
    """One agent stalls while the pairs wait, another as a batch moves back, and a third during a later attempt."""
    deadline = world.scheduler.now + _BACK_WITHIN_S
    _run(world, 50.0)
    _stall(world, _NODES[0])
    assert _away(world) == _PAIRS, "the hold time still applies"

    world.scheduler.run(deadline, lambda: len(_on_trial(world)) > 1)
    batch = _on_trial(world)
    stalled = batch[-1][1]
    _stall(world, stalled)
    assert _away(world) & set(batch) == {pair for pair in batch if stalled in pair}

    world.scheduler.run(deadline, lambda: bool(_on_trial(world)))
    _stall(world, next(node for node in _on_trial(world)[0] if node != stalled))
    _run(world, deadline - world.scheduler.now, lambda: not _away(world))
    assert not _away(world)
