"""Tests that no simulated schedule violates an invariant, and that the simulation is deterministic."""

from __future__ import annotations

import os
import random
import secrets
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import pytest

from sim import run, schedule
from sim.faults import Faults
from sim.regressions import REGRESSIONS
from sim.world import World
from support.seed_share import sixth

_SCHEDULES: Final = 900
# The number of seeds that are run twice and compared. Each is another chance to catch code that uses a real clock or
# unseeded randomness.
_REPLAYED: Final = 5


def test_no_random_sequence_of_faults_breaks_an_invariant(
    request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str], jobs: int
) -> None:
    # Give each option a default here. When pytest runs all of tests/, it does not register this directory's options.
    option = request.config.getoption
    seed, count = option("--seed", None), option("--schedules", None)
    probed, only = option("probed", True), option("--only", "")
    first = 1 if seed is None else seed
    if only or option("--show-trace", False):
        text, violation = run.trace(first, run.parse_fault_numbers(only), probed)
        with capsys.disabled():
            print(f"\n{text}")
        assert violation is None, violation
        return
    seeds = range(first, first + (count or _SCHEDULES))
    if seed is None and count is None:
        seeds = sixth(seeds)
    failures: list[run.SeedFailure] = []
    done = 0
    for batch in run.run_seeds(seeds, jobs, probed):
        done += batch.schedules
        failures += batch.failures
    assert done == len(seeds)
    explanations = "\n".join(run.explain(failure, probed) for failure in failures[:5])
    assert not failures, f"{len(failures)} of {done} schedules broke an invariant:\n{explanations}"


@pytest.mark.parametrize("name", REGRESSIONS)
def test_faults_that_once_exposed_a_bug_break_no_invariant(name: str) -> None:
    violation = World(REGRESSIONS[name]).run()
    assert violation is None, violation


@pytest.mark.parametrize("probed", [False, True])
def test_same_seed_gives_the_same_simulation_trace(probed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulation must not depend on the machine's clocks or on unseeded randomness."""
    first = [run.trace(seed, None, probed) for seed in range(_REPLAYED)]
    jump = iter(range(10**9))

    def forbidden(*_: object) -> float:
        raise AssertionError("the simulation used a real clock or unseeded randomness, so it cannot be replayed")

    monkeypatch.setattr(time, "time", lambda: next(jump) * 1e5)
    monkeypatch.setattr(time, "monotonic", forbidden)
    for name in ("random", "uniform", "choice", "getrandbits"):
        monkeypatch.setattr(random, name, forbidden)
    monkeypatch.setattr(secrets, "token_hex", forbidden)
    again = [run.trace(seed, None, probed) for seed in range(_REPLAYED)]
    assert [text for text, _ in again] == [text for text, _ in first]


def test_simulation_trace_does_not_depend_on_python_hash_seed() -> None:
    """Sets iterate in a different order in each process, which must not change the trace."""
    command = [sys.executable, "-m", "sim", "--seed", "0", "--show-trace"]
    path = str(Path(__file__).parents[1])
    first, again = (
        subprocess.run(
            command,
            env={**os.environ, "PYTHONPATH": path, "PYTHONHASHSEED": hashes},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hashes in "12"
    )
    assert first == again


def test_random_schedules_cover_every_kind_of_fault() -> None:
    drawn = [schedule.draw(seed) for seed in range(2000)]
    kinds = {fault.kind for plan in drawn for fault in plan.faults}
    offered = {name for name, value in vars(Faults).items() if callable(value) and not name.startswith("_")}
    assert offered == kinds
    assert {plan.end_state for plan in drawn} == set(schedule.END_STATES)
    assert {plan.calm for plan in drawn} == {False, True}


def test_failing_list_of_faults_is_shrunk_to_the_one_that_matters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(World, "forge", lambda self, node: 1 / 0)
    failure = next(
        failure
        for batch in run.run_seeds(range(1, 501), 1, chunk=1)
        for failure in batch.failures
        if len(schedule.draw(failure.seed).faults) > 3
    )
    assert failure.invariant == "no-exception"
    fault_numbers = run.shrink(failure.seed, failure.invariant)
    assert [fault.kind for fault in schedule.draw(failure.seed, only=fault_numbers).faults] == ["forge"]
    assert f"--seed {failure.seed} --only {fault_numbers[0]} --show-trace" in run.explain(failure)
