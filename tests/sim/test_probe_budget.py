"""Checks that the probes of 18 nodes cannot make a network's trouble worse.

Three servers have traffic with each other and with 14 workers, and packet copies protect these 45 pairs. No
controller runs, because it would take most of the test's time. The agents fail over by themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from typing import Final

import pytest
from msgspec.structs import replace

from sim import agent, links, scheduler, settings
from sim.invariants import Invariants
from sim.schedule import FaultSchedule
from sim.world import World

_NODES: Final = tuple(f"n{number:02}" for number in range(18))
_PAIRS: Final = frozenset(combinations(_NODES, 2))
_BUSY: Final = frozenset((a, b) for a, b in _PAIRS if a in _NODES[:3] and b != _NODES[-1])
_OVERLAY: Final = settings.PATHS[0]
_QUEUE_S: Final = 0.3
# The packets that test the routes share the line with the probes.
_ROUTE_CHECKS_PER_S: Final = 12


class MeteredFleet(World):
    """A fleet with round trips of about 80 ms, whose probes and echoes all pass one line and are counted there."""

    def __init__(self, seed: int = 1) -> None:
        plan = FaultSchedule(seed, _NODES, settings.CONTROLLERS[:1], True, "always", "healed", (), (), 0)
        super().__init__(plan)
        self.network._distance_s = 0.035
        self.packets, self.line_per_s, self._line_free_at = 0, float("inf"), 0.0
        passes, delay = self.network.passes, self.network.delay
        self.network.passes = lambda *wire: self._enqueue(passes(*wire))
        self.network.delay = lambda *wire: delay(*wire) + max(self._line_free_at - self.scheduler.now, 0.0)
        for program in self.agents.values():
            self.scheduler.after(self.rng.uniform(0.0, 0.5), program.start)
        self.packets_per_s(40)
        self.calm_per_s = self.packets_per_s(36)

    def _enqueue(self, passes: bool) -> bool:
        self.packets += 1
        if not passes or self._line_free_at - self.scheduler.now > _QUEUE_S:
            return False
        self._line_free_at = max(self._line_free_at, self.scheduler.now) + 1 / self.line_per_s
        return True

    def packets_per_s(self, seconds: float) -> float:
        before = self.packets
        self.scheduler.run(self.scheduler.now + seconds)
        return (self.packets - before) / seconds

    def seconds_until(self, condition: Callable[[], bool], limit_s: float) -> float:
        began = self.scheduler.now
        while not condition() and self.scheduler.now - began <= limit_s:
            self.scheduler.run(self.scheduler.now + 0.05)
        return self.scheduler.now - began

    def lose(self, share: float) -> None:
        for wire in self.network.wires:
            self.network.change(wire, loss=share)

    def moved(self) -> set[tuple[str, str]]:
        paths = {node: program.paths() for node, program in self.agents.items()}
        return {(a, b) for a, b in _PAIRS if _OVERLAY not in (paths[a][b], paths[b][a])}


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> MeteredFleet:
    monkeypatch.setattr(settings, "NODES", _NODES)
    agent_config = settings.agent_config
    monkeypatch.setattr(settings, "agent_config", lambda *args: replace(agent_config(*args), checks=()))
    monkeypatch.setattr(scheduler, "_MAX_EVENTS", 3_000_000)
    monkeypatch.setattr(agent.SimAgent, "may_copy", lambda *_: True)
    monkeypatch.setattr(agent.SimAgent, "_report", lambda *_: None)
    monkeypatch.setattr(links, "has_traffic", lambda a, b, _: (a, b) in _BUSY)
    monkeypatch.setattr(links, "is_crowded", lambda *_: False)
    monkeypatch.setattr(links, "can_copy", lambda *_: True)
    # The invariants cannot explain moves that a full line or loss on every wire causes. The tests count the moves.
    monkeypatch.setattr(Invariants, "fail", lambda *_: None)
    return MeteredFleet()


def test_two_percent_loss_at_most_doubles_the_packet_rate_and_does_not_delay_a_failover(fleet: MeteredFleet) -> None:
    assert fleet.calm_per_s - _ROUTE_CHECKS_PER_S < 90
    fleet.lose(0.02)
    assert fleet.packets_per_s(72) <= 2 * fleet.calm_per_s
    assert not fleet.moved()
    fleet.lose(0.0)
    fleet.cut_everywhere(_OVERLAY)
    assert fleet.seconds_until(lambda: fleet.moved() >= _BUSY, 5) < 0.7
    assert fleet.seconds_until(lambda: fleet.moved() == _PAIRS, 5) < 3


def test_busy_pairs_move_within_two_seconds_after_heavy_loss_has_drained_the_budget(fleet: MeteredFleet) -> None:
    fleet.lose(0.2)
    fleet.packets_per_s(40)
    assert not fleet.moved()
    fleet.lose(0.0)
    fleet.cut_everywhere(_OVERLAY)
    assert fleet.seconds_until(lambda: fleet.moved() >= _BUSY, 5) < 2


def test_fleet_behind_a_narrow_line_moves_within_two_seconds_and_is_calm_a_minute_later(fleet: MeteredFleet) -> None:
    fleet.line_per_s = 600
    assert fleet.packets_per_s(18) <= 1.25 * fleet.calm_per_s
    assert not fleet.moved()
    fleet.cut_everywhere(_OVERLAY)
    assert fleet.seconds_until(lambda: fleet.moved() >= _BUSY, 20) < 2
    fleet.restore_everywhere(_OVERLAY)
    fleet.packets_per_s(60)
    assert fleet.packets_per_s(54) <= 1.25 * fleet.calm_per_s
