"""Tests scripts/find-flaky-tests on a small test suite with a flaky test."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.sources import REPOSITORY

_TESTS = """
from pathlib import Path
import pytest

@pytest.mark.parametrize("letter", "abcdefgh")
def test_steady(letter):
    with open("order", "a") as file:
        file.write(letter)

def test_flaky():
    if not Path("failed").exists():
        Path("failed").touch()
        raise TimeoutError("lost the race")
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name in ("scripts", "tests/support"):
        shutil.copytree(REPOSITORY / name, tmp_path / name)
    (tmp_path / "tests/unit").mkdir(parents=True)
    (tmp_path / "tests/unit/test_it.py").write_text(_TESTS)
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(REPOSITORY / name, tmp_path / name)
    # Reuse the running environment instead of installing another.
    with (tmp_path / "scripts/lib").open("a") as lib:
        lib.write(f"need_packages() {{ :; }}\nmake_venv() {{ :; }}\nPYTHON={shlex.quote(sys.executable)}\n")
    return tmp_path


def find_flaky_tests(project: Path, arguments: str) -> subprocess.CompletedProcess[str]:
    command = [str(project / "scripts/find-flaky-tests"), *arguments.split()]
    env = os.environ | {"PYTHONPATH": str(REPOSITORY / "tests")}
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=600, check=False)


def test_failure_in_an_early_round_is_listed_with_the_seed_that_repeats_its_order(project: Path) -> None:
    result = find_flaky_tests(project, "--rounds 2 --load 1 --seed 7 unit -- -q")
    assert result.returncode == 1
    assert result.stdout.splitlines()[-4:-1] == [
        "##### 1 of 2 rounds passed",
        "FAILED tests/unit/test_it.py::test_flaky",
        "    seed 7: TimeoutError: lost the race",
    ]

    assert find_flaky_tests(project, "--rounds 1 --load 0 --seed 7 unit -- -q").returncode == 0
    order = (project / "order").read_text()
    assert order[:8] == order[16:] != order[8:16]


@pytest.mark.parametrize("arguments", ["", "--rounds 0 unit", "--load many unit", "units", "--load 0 unit -- -k typo"])
def test_run_without_any_test_does_not_pass(project: Path, arguments: str) -> None:
    result = find_flaky_tests(project, arguments)
    assert result.returncode != 0
    assert "rounds passed" not in result.stdout
