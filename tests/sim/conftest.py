"""Command-line options of the simulation, as in `scripts/test sim -- --schedules 1000000 --jobs 2`.

A schedule is a random list of timed faults, generated from a seed. Without `--schedules` and `--seed`, each run covers
one sixth of the first 1,800 seeds.
"""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sim", "the simulation")
    group.addoption("--schedules", type=int, help="the number of schedules (default: a sixth of 1,800)")
    group.addoption("--seed", type=int, help="the seed of the first schedule")
    group.addoption("--jobs", type=int, default=2, help="the number of processes")
    group.addoption("--coarse", dest="probed", action="store_false", help="model the links instead of probing")
    group.addoption("--only", default="", help="run one seed with only these faults (their numbers, or none)")
    group.addoption("--show-trace", action="store_true", help="run one seed and print every event")
