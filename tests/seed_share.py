"""Shortens randomised tests: each run tries only a third of their seeds, and the commit hash decides which third.

Table-driven tests always run in full. VAGUS_PART=1, 2 or 3 selects a third explicitly, and VAGUS_PART=all tries every
seed. pytest's header shows which third is in use.
"""

from __future__ import annotations

import math
import os
import subprocess
from pathlib import Path
from typing import Final

PARTS: Final = 3


def _commit_seed() -> int:
    git = ("git", "-C", str(Path(__file__).parent), "rev-parse", "HEAD")
    try:
        # scripts/unprivileged passes the commit in VAGUS_COMMIT, because its copy of the tree has no git history.
        commit = os.environ.get("VAGUS_COMMIT") or subprocess.check_output(git, stderr=subprocess.DEVNULL, text=True)
    except (OSError, subprocess.CalledProcessError):
        # There is no git history, as in an unpacked source archive.
        return 0
    return int(commit[:8], 16)


# The seed for property tests, so that the same commit always draws the same examples.
SEED: Final = _commit_seed()


def _chosen_part() -> int | None:
    """Return which third of the seeds to run (1 to 3), or None to run all seeds."""
    requested = os.environ.setdefault("VAGUS_PART", str(SEED % PARTS + 1))
    if requested == "all":
        return None
    if requested not in map(str, range(1, PARTS + 1)):
        raise SystemExit(f"VAGUS_PART={requested}: it is a number from 1 to {PARTS}, or all")
    return int(requested)


PART: Final = _chosen_part()


def share(seeds: range) -> range:
    return seeds if PART is None else seeds[PART - 1 :: PARTS]


def sixth(seeds: range) -> range:
    """Return a sixth of `seeds` (half of this run's third), for the slowest tests. VAGUS_PART=all returns them all."""
    return seeds if PART is None else share(seeds)[SEED // PARTS % 2 :: 2]


def examples(total: int) -> int:
    """Return how many examples Hypothesis should try: a third of `total`, or all of them with VAGUS_PART=all."""
    return total if PART is None else math.ceil(total / PARTS)
