"""Tests that a cache survives two processes that fill it at once, and a build that fails or is killed."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from build_cache import cached
from install_release import Refused
from vagus_lab.polling import until
from wheelhouse import Wheelhouse, run

# Builds the entry in two steps, and waits for a line on its standard input between them.
_BUILDER = """
import sys
from pathlib import Path
from build_cache import cached

def build(folder):
    folder.mkdir()
    (folder / "first").touch()
    print("building", flush=True)
    sys.stdin.readline()
    (folder / "second").touch()

print(*sorted(file.name for file in cached(Path(sys.argv[1]), build).iterdir()))
"""

StartBuilder = Callable[[], subprocess.Popen[str]]


@pytest.fixture
def entry(tmp_path: Path) -> Path:
    return tmp_path / "cache/entry"


@pytest.fixture
def start_builder(entry: Path) -> Iterator[StartBuilder]:
    with ExitStack() as stack:

        def start() -> subprocess.Popen[str]:
            argv = [sys.executable, "-c", _BUILDER, str(entry)]
            process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def until_building(builder: subprocess.Popen[str]) -> None:
    assert builder.stdout is not None
    assert builder.stdout.readline() == "building\n"


def until_waiting_for_a_lock(pid: int) -> None:
    def is_waiting() -> bool:
        return any("->" in line and f" {pid} " in line for line in Path("/proc/locks").read_text().splitlines())

    until(is_waiting, f"process {pid} waits for a lock")


def test_second_process_waits_for_the_first_and_does_not_build_again(start_builder: StartBuilder, entry: Path) -> None:
    first = start_builder()
    until_building(first)
    second = start_builder()
    until_waiting_for_a_lock(second.pid)
    assert not entry.exists()

    assert first.communicate("\n", timeout=60)[0] == "first second\n"
    assert second.communicate("\n", timeout=60)[0] == "first second\n"


def test_waiting_process_builds_the_entry_if_the_first_is_killed(start_builder: StartBuilder, entry: Path) -> None:
    first = start_builder()
    until_building(first)
    second = start_builder()
    until_waiting_for_a_lock(second.pid)
    first.kill()

    assert second.communicate("\n", timeout=60)[0] == "building\nfirst second\n"
    assert {path.name for path in entry.parent.iterdir()} == {"entry", "entry.lock"}


def test_failed_build_shows_its_output_and_leaves_no_entry(entry: Path) -> None:
    script = 'echo half >"$0"; echo on stdout; echo on stderr >&2; exit 3'
    with pytest.raises(Refused, match="building failed:\non stdout\non stderr"):
        cached(entry, lambda file: run(["sh", "-c", script, file], "building"))
    assert [path.name for path in entry.parent.iterdir()] == ["entry.lock"]
    assert cached(entry, lambda file: file.write_text("whole")).read_text() == "whole"


def test_pruning_waits_until_no_build_uses_the_wheelhouse(tmp_path: Path) -> None:
    (tmp_path / "wheel").write_text("wheel")
    building = Wheelhouse(tmp_path / "cache", print)
    with ThreadPoolExecutor() as pool:
        with building.in_use():
            sha256 = building.store(tmp_path / "wheel")
            pruning = pool.submit(Wheelhouse(tmp_path / "cache", print).prune)
            until_waiting_for_a_lock(os.getpid())
            assert building.path(sha256) is not None
        pruning.result(60)
    assert building.path(sha256) is None


def test_empty_record_of_a_built_wheel_counts_as_missing(tmp_path: Path) -> None:
    (tmp_path / "wheel").write_text("wheel")
    wheelhouse = Wheelhouse(tmp_path / "cache", print)
    wheelhouse.record_build("inputs", tmp_path / "wheel")
    (tmp_path / "cache/built/inputs").write_text("")
    assert wheelhouse.built_wheel("inputs") is None
