"""Tests the summary that scripts/test prints, with real pytest runs."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.run_summary import list_slow_files, summarize
from support.sources import REPOSITORY

_TESTS = """
import subprocess

def test_passes():
    pass

def test_fails():
    subprocess.run("echo the-re''ason >&2; exit 3", shell=True, capture_output=True, check=True)
"""


@pytest.mark.slow
def test_summary_adds_up_all_runs_and_names_every_failure(tmp_path: Path) -> None:
    for tier, source in (("unit", _TESTS), ("lab", "import no_such_module")):
        (tmp_path / "tests" / tier).mkdir(parents=True)
        (tmp_path / "tests" / tier / "test_it.py").write_text(source)
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path / "tests")
    shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)

    outputs = {}
    with (tmp_path / "results").open("a+") as results:
        for tier in ("unit", "lab"):
            outputs[tier] = subprocess.run(
                [sys.executable, "-m", "pytest", f"--results-fd={results.fileno()}", f"tests/{tier}"],
                cwd=tmp_path,
                env=os.environ | {"PYTHONPATH": str(REPOSITORY / "tests")},
                pass_fds=[results.fileno()],
                capture_output=True,
                text=True,
                timeout=300,
                check=False,
            ).stdout
        results.seek(0)
        summary = summarize(results, 125).splitlines()

    assert summary[2].split() == ["total", "1", "passed", "2", "failed", "2", "min", "05", "s"]
    assert summary[3::2] == ["FAILED tests/unit/test_it.py::test_fails", "FAILED tests/lab/test_it.py"]
    assert "no_such_module" in summary[6]
    assert "the-reason" in outputs["unit"], "the output of a failed subprocess is shown"


def test_slow_files_are_added_up_across_runs_and_listed_slowest_first() -> None:
    runs = [json.dumps({"lab": {"file_seconds": files}}) for files in ({"a": 40, "b": 25, "c": 1}, {"b": 25})]
    assert list_slow_files(runs).split()[2:] == ["50", "s", "b", "40", "s", "a"]
    assert list_slow_files(runs[1:]) == ""


@pytest.mark.slow
def test_shuffling_works_with_parallel_workers(tmp_path):
    (tmp_path / "test_it.py").write_text("".join(f"def test_{number}(): pass\n" for number in range(10)))
    shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)
    options = ["-p", "random_order.plugin", "--random-order-seed=1", "--numprocesses=1", "-v", "test_it.py"]
    output = subprocess.check_output([sys.executable, "-m", "pytest", *options], cwd=tmp_path, text=True, timeout=300)
    order = re.findall(r"PASSED test_it.py::test_(\d)", output)
    assert order != sorted(order) == list("0123456789")
