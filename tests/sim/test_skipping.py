"""Tests that skipping what has not changed (`core/skipping.py`) changes nothing that the controller does.

Each schedule runs twice, once with everything evaluated every time. Both runs must give the same messages, events,
decisions, verdicts and notifications, at the same times. A mutant that forgets an input or a timer must be noticed.

PYTHONPATH=tests .venv/bin/python -m sim.test_skipping 1 500     compares these seeds, and prints those that differ
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable
from functools import cache
from types import ModuleType
from typing import Any

import pytest
from msgspec.structs import replace

from sim.controller import SimController, SimOutbox
from sim.schedule import FaultSchedule, ScheduledFault, draw
from sim.world import World
from vagus_controller.core import engine as engine_module
from vagus_controller.core.assessment import conditions, traffic
from vagus_controller.core.detect.link import detector, evaluation
from vagus_controller.core.detect.quorum import detector as quorum
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import Engine
from vagus_controller.core.failover import policy
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.skipping import Results

Record = list[tuple[object, ...]]
Mutant = Callable[[pytest.MonkeyPatch], None]

_SEEDS = (3, 6, 9, 12)


def _scenario(*steps: tuple[Any, ...], **options: Any) -> FaultSchedule:
    faults = tuple(ScheduledFault(at, kind, tuple(args)) for at, kind, *args in steps)
    numbers = tuple(range(len(faults)))
    return FaultSchedule(
        1, ("a", "b", "c"), ("north",), False, "off", "healed", faults, numbers, len(faults), **options
    )


SCENARIOS: dict[str, FaultSchedule] = {
    "flaps, a pause and a pin": _scenario(
        (7.0, "reload", 2.7, 5.0),
        *((8.0 + 7 * n + s, kind, "a", "b", "overlay") for n in range(3) for s, kind in ((0, "cut"), (2, "restore"))),
        (30.0, "command", "pause", "c"),
        (31.0, "cut", "b", "c", "overlay"),
        (42.0, "command", "switchover", "a--c", "backup", "ask"),
        (46.0, "restore", "b", "c", "overlay"),
        (50.0, "command", "failback", "a--c"),
    ),
    "stale nodes, a reload and a restart": _scenario(
        (7.0, "reload", 4.0, 9.0),
        (8.0, "cut_everywhere", "overlay"),
        (14.0, "cut_broker", "b", "c"),
        (22.0, "reload", 4.0, 3.0),
        (26.0, "restore_broker", "b", "c"),
        (34.0, "isolate", "c"),
        (46.0, "controller_crashes", "north"),
        (47.0, "controller_starts", "north", "kept"),
        (54.0, "cut_broker", "a", "b"),
        (68.0, "nothing"),
    ),
    "approvals and a lost quorum": _scenario(
        (8.0, "cut", "a", "b", "overlay"),
        (13.3, "command", "approve"),
        (16.0, "restore", "a", "b", "overlay"),
        (24.3, "command", "approve"),
        (26.0, "relayed", "a", "c", True),
        (30.0, "etcd_stops", "b"),
        (45.0, "command", "approve"),
        mode="recommend",
        etcd=True,
    ),
    "faults that end a rest": _scenario(
        *((at + s, kind, "b") for at in (8.0, 18.0) for s, kind in ((0, "etcd_stops"), (3, "etcd_starts"))),
        (27.0, "cut_broker", "a", "b", "c"),
        (36.0, "restore_broker", "a", "b", "c"),
        *((50.0 + n, "drift", "a", "table") for n in range(5)),
        etcd=True,
    ),
}


class ReloadingWorld(World):
    def reload(self, failback_hold_s: float, silent_intervals: float) -> None:
        for controller in self.controllers.values():
            if (engine := controller.engine) is not None:
                failover = replace(engine.config.failover, failback_hold_s=failback_hold_s)
                liveness = replace(engine.config.liveness, silent_intervals=silent_intervals)
                engine.reconfigure(replace(engine.config, failover=failover, liveness=liveness))


def _state(engine: Engine, now: float) -> tuple[object, ...]:
    """Return the conclusions that the page shows, and on which later decisions depend."""
    fleet, failover = engine.fleet, engine.failover
    paths = [
        (
            engine.links.status(fleet, pair, path, now).figures,
            failover.good_for_s(pair, path, now),
            failover.quality.troubles(pair, path),
            failover.waiting(pair),
        )
        for pair in fleet.pairs()
        for path in fleet.paths_of(pair)
    ]
    etcd = engine.quorum_verdict, engine.quorum.findings
    return engine.assessment, engine.links.dead(), engine.links.hindered(), paths, etcd


def run(plan: FaultSchedule, change: Mutant = lambda _: None) -> Record:
    """Run a schedule of the simulation, and return all that the controllers did."""
    record: Record = []
    latest: dict[object, Verdict] = {}
    world = ReloadingWorld(plan, lambda *line: record.append(line))
    publish, tick = SimController.publish, Engine.tick

    def note(*what: object) -> None:
        record.append((world.scheduler.now, *what))

    def noting_publish(self: SimController, topic: str, payload: bytes) -> None:
        note(topic, payload)
        publish(self, topic, payload)

    def noting_verdicts(outbox: SimOutbox, verdicts: Iterable[Verdict]) -> None:
        for verdict in verdicts:
            # A resting controller does not repeat its verdicts.
            if latest.get((outbox, verdict.key)) != verdict:
                latest[outbox, verdict.key] = verdict
                note(verdict)

    def noting_tick(self: Engine, now: float, wall: float | None = None) -> None:
        tick(self, now, wall)
        note(*_state(self, now))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SimController, "publish", noting_publish)
        patch.setattr(SimOutbox, "verdicts", noting_verdicts)
        patch.setattr(SimOutbox, "event", _noting(SimOutbox.event, note))
        patch.setattr(SimOutbox, "decision", _noting(SimOutbox.decision, note))
        patch.setattr(Engine, "tick", noting_tick)
        change(patch)
        violation = world.run()
    assert violation is None or violation.name != "no-exception", violation
    return record


def _noting(method: Callable[..., object], note: Callable[..., None]) -> Callable[..., object]:
    def noted(self: object, *arguments: object, **options: object) -> object:
        note(*arguments, options)
        return method(self, *arguments, **options)

    return noted


@cache
def run_without_skipping(plan: FaultSchedule) -> Record:
    return run(plan, lambda patch: patch.setattr(Results, "get", lambda *_: None))


def first_difference(plan: FaultSchedule, change: Mutant = lambda _: None) -> str:
    expected, actual = run_without_skipping(plan), run(plan, change)
    for without, skipping in zip([*expected, "the end"], [*actual, "the end"], strict=False):
        if without != skipping:
            return f"seed {plan.seed}\nwithout skipping: {without}\nwith skipping: {skipping}"
    return ""


def _ignores_input(module: ModuleType, position: int) -> Mutant:
    class Forgetful(Results[Any, Any]):
        def get(self, subject: Any, inputs: tuple[object, ...], now: float) -> Any:
            return super().get(subject, inputs[:position] + inputs[position + 1 :], now)

        def keep(self, subject: Any, inputs: tuple[object, ...], until: float, result: Any) -> None:
            super().keep(subject, inputs[:position] + inputs[position + 1 :], until, result)

    return lambda patch: patch.setattr(module, "Results", Forgetful)


def _ignores_timer(owner: object, name: str) -> Mutant:
    return lambda patch: patch.setattr(owner, name, lambda *_: math.inf)


# Each mutant with the position of the scenario that is tried first, because it is known to expose the mutant.
MUTANTS: dict[str, tuple[Mutant, int]] = {
    "links: messages": (_ignores_input(detector, 0), 1),
    "links: all timers": (_ignores_timer(evaluation.LinkEvaluator, "steady_until"), 1),
    "policy: messages": (_ignores_input(policy, 0), 1),
    "policy: all timers": (_ignores_timer(policy.FailoverPolicy, "_rests_until"), 0),
    "traffic: verdicts": (_ignores_input(traffic, 1), 1),
    "quorum: members' reports": (_ignores_input(quorum, 1), 3),
    "quorum: all timers": (_ignores_timer(quorum.QuorumDetector, "_steady_until"), 3),
    "conditions: nodes' states": (_ignores_input(conditions, 0), 3),
    "assessment: the quorum's verdict": (_ignores_input(engine_module, 1), 3),
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_runs_the_same_with_and_without_skipping(name: str) -> None:
    assert not first_difference(SCENARIOS[name])


@pytest.mark.parametrize("seed", _SEEDS)
def test_random_faults_run_the_same_with_and_without_skipping(seed: int) -> None:
    assert not first_difference(draw(seed, probed=False))


def test_healthy_fleet_with_etcd_rests_between_reports() -> None:
    resting: list[bool] = []
    evaluated: list[float] = []
    tick, evaluate = Engine.tick, quorum.QuorumDetector._evaluate

    def counting_tick(self: Engine, now: float, wall: float | None = None) -> None:
        tick(self, now, wall)
        resting.append(self.is_resting)

    def counting_evaluate(self: quorum.QuorumDetector, fleet: Fleet, now: float) -> tuple[Verdict, float]:
        evaluated.append(now)
        return evaluate(self, fleet, now)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Engine, "tick", counting_tick)
        patch.setattr(quorum.QuorumDetector, "_evaluate", counting_evaluate)
        assert World(_scenario((60.0, "nothing"), etcd=True, calm=True), lambda *_: None).run() is None
    assert sum(resting) > 0.8 * len(resting)
    assert len(evaluated) < 0.5 * len(resting)


@pytest.mark.parametrize("name", MUTANTS)
def test_forgotten_input_or_timer_changes_a_scenario(name: str) -> None:
    mutant, first = MUTANTS[name]
    plans = list(SCENARIOS.values())
    assert any(first_difference(plan, mutant) for plan in (*plans[first:], *plans[:first]))


if __name__ == "__main__":
    for number in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        if difference := first_difference(draw(number)):
            print(difference, flush=True)
        run_without_skipping.cache_clear()
