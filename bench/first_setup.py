"""Measure the two slow steps of the first `scripts/set-up-controller`, for this clone and for release 0.5.

Each round builds a release for both 64-bit platforms with empty caches, and installs it in a temporary folder. The two
versions take turns, so that both meet the same network. Nothing on this machine is changed.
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
_RELEASE_0_5: Final = "69275031a091"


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
    parser.add_argument("--rounds", type=int, default=3, help="how often to measure each version (default 3)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    with tempfile.TemporaryDirectory(prefix="vagus-first-setup-") as old:
        _run("git", "clone", "--quiet", "--no-checkout", _REPOSITORY, old)
        _run("git", "-C", old, "checkout", "--quiet", _RELEASE_0_5)
        sources = {"release 0.5": Path(old), "this clone": _REPOSITORY}
        rounds = [{name: _measure(source) for name, source in sources.items()} for _ in range(options.rounds)]
    medians = {
        name: Timing(*map(statistics.median, zip(*(each[name] for each in rounds), strict=True))) for name in sources
    }
    ratios = [new / old for old, new in zip(*medians.values(), strict=True)]
    rows = [[name, *(f"{seconds:.1f} s" for seconds in timing)] for name, timing in medians.items()]
    table.show(
        f"first setup, median of {options.rounds}",
        ["version", "build", "install", "both", "CPU time"],
        [*rows, ["ratio", *(f"{ratio:.2f}" for ratio in ratios)]],
    )
    table.write(options.json, {name: [each[name]._asdict() for each in rounds] for name in sources})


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
