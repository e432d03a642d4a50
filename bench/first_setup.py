"""Measure the two slow steps of the first `scripts/set-up-controller`.

Each round builds a release for both 64-bit platforms with empty caches, and installs it in a temporary folder. Nothing
on this machine is changed.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final, NamedTuple

import table

_REPOSITORY: Final = Path(__file__).parents[1]


class Timing(NamedTuple):
    """All in seconds. `cpu` covers both steps, and predicts the time on a Pi better than the others."""

    build: float
    install: float
    total: float
    cpu: float


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="bench/first-setup", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="how often to measure (default 3)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    rounds = [_measure(_REPOSITORY) for _ in range(options.rounds)]
    medians = [f"{statistics.median(seconds):.1f} s" for seconds in zip(*rounds, strict=True)]
    table.show(f"first setup, median of {options.rounds}", ["build", "install", "both", "CPU time"], [medians])
    table.write(options.json, {"rounds": [each._asdict() for each in rounds]})


def _measure(source: Path) -> Timing:
    with tempfile.TemporaryDirectory(prefix="vagus-first-setup-") as folder:
        os.environ["PIP_CACHE_DIR"] = f"{folder}/pip"
        cpu_before, started_at = _cpu_seconds(), time.monotonic()
        release = _run(
            *(sys.executable, "-B", source / "packaging/release/build_release.py"),
            *("--cache", f"{folder}/cache", "--prune-cache", "--out", f"{folder}/build"),
            *("--platform", "aarch64", "--platform", "x86_64"),
        )
        built_at = time.monotonic()
        _run(
            *(sys.executable, f"{release}/install-release", "--release", release),
            *("--root", f"{folder}/opt", "--parts", "agent,etcd,controller"),
        )
        now = time.monotonic()
        return Timing(built_at - started_at, now - built_at, now - started_at, _cpu_seconds() - cpu_before)


def _cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise SystemExit(f"{' '.join(map(str, command))} failed:\n{result.stderr.strip()}")
    return result.stdout.strip()


if __name__ == "__main__":
    main()
