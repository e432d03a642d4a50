"""Command-line options of the simulation, as in `scripts/test sim -- --schedules 1000000 --jobs 2`.

A schedule is a random list of timed faults, generated from a seed. Without `--schedules` and `--seed`, each run covers
one sixth of the first 900 seeds.
"""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sim", "the simulation")
    group.addoption("--schedules", type=int, help="the number of schedules (default: a sixth of 900)")
    group.addoption("--seed", type=int, help="the seed of the first schedule")
    group.addoption("--jobs", type=int, default=2, help="the number of processes")
    group.addoption("--coarse", dest="probed", action="store_false", help="model the links instead of probing")
    group.addoption("--only", default="", help="run one seed with only these faults (their numbers, or none)")
    group.addoption("--show-trace", action="store_true", help="run one seed and print every event")


@pytest.fixture
def jobs(request: pytest.FixtureRequest) -> int:
    """The number of processes to fork. A worker of xdist has threads, and so must not fork."""
    return 1 if hasattr(request.config, "workerinput") else request.config.getoption("--jobs", 2)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """A replay runs only the test that plays its schedule."""
    if config.getoption("--only", "") or config.getoption("--show-trace", False):
        items[:] = [item for item in items if item.name == "test_no_random_sequence_of_faults_breaks_an_invariant"]
