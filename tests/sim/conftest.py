"""Command-line options of the simulation, as in `scripts/test sim -- --schedules 1000000 --jobs 2`.

Without `--schedules` and `--seed`, each run covers one sixth of the first 6,000 seeds.
"""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sim", "the simulation")
    group.addoption("--schedules", type=int, help="how many schedules; without it, a sixth of 6,000")
    group.addoption("--seed", type=int, help="of the first one")
    group.addoption("--jobs", type=int, default=2, help="processes")
    group.addoption("--probed", action="store_const", const=True, help="real probers in every schedule")
    group.addoption("--only", default="", help="one seed, with these of its faults alone (numbers, or none)")
    group.addoption("--tell", action="store_true", help="one seed, told event by event")
