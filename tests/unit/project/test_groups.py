"""Tests how the tests are divided between plain `scripts/test` and `scripts/test --rest`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.groups import FAILOVER, LONGEST_CONTRACTS, group_of
from support.sources import REPOSITORY


@pytest.mark.parametrize(
    ("test_id", "group"),
    [
        ("tests/unit/test_new.py::test_it", "quick"),
        ("tests/sim/engine/test_new.py::test_it", "rest"),
        ("tests/contract/test_new.py::test_it", "rest"),
        (FAILOVER, "quick"),
        ("tests/lab/test_new.py::test_it", "rest"),
    ],
)
def test_every_test_gets_a_group(test_id: str, group: str) -> None:
    assert group_of(test_id) == group


def test_slow_marker_moves_a_test_to_the_rest() -> None:
    assert group_of("tests/unit/test_new.py::test_it", slow=True) == "rest"


def test_groups_name_only_existing_tests() -> None:
    assert [name for name in LONGEST_CONTRACTS if not (REPOSITORY / "tests/contract" / name).exists()] == []
    file, function = FAILOVER.split("::")
    assert f"\ndef {function}(" in (REPOSITORY / file).read_text()


@pytest.mark.slow
def test_plain_pytest_selects_the_quick_tests_and_a_named_file_runs_whole(tmp_path: Path) -> None:
    failover_file, failover = FAILOVER.split("::")
    unit, contract, on_demand = (f"tests/{tier}/test_it.py" for tier in ("unit", "contract", "kernel"))
    files = (unit, contract, on_demand, failover_file)
    for file in files:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text(f"import pytest\ndef {failover}(): ...\n@pytest.mark.slow\ndef test_slow(): ...")
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path / "tests")
    shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)

    def selected(*arguments: str) -> set[str]:
        argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", *arguments]
        env = os.environ | {"PYTHONPATH": str(REPOSITORY / "tests"), "VAGUS_PART": "1"}
        output = subprocess.check_output(argv, cwd=tmp_path, env=env, text=True, timeout=300)
        return {line for line in output.splitlines() if "::" in line}

    quick_files = (unit, failover_file) if os.geteuid() == 0 else (unit,)
    assert selected() == selected(".") == {f"{file}::{failover}" for file in quick_files}
    assert selected(*files) == {f"{file}::{test}" for file in files for test in (failover, "test_slow")}

    (tmp_path / contract).write_text(
        "import pytest\n@pytest.mark.sampled\n@pytest.mark.parametrize('case', range(6))\ndef test_it(case): ..."
    )
    assert (len(selected(contract)), len(selected(contract, "--group=rest"))) == (6, 2)
