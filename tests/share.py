"""The commit chooses which random seeds a run tries. Tables of cases always run whole.

VAGUS_PART=1, 2 or 3 chooses one; VAGUS_PART=all searches everything. A run shows in its first lines which it has.
"""

from __future__ import annotations

import math
import os
import subprocess
from pathlib import Path
from typing import Final

PARTS: Final = 3


def _commit() -> int:
    git = ("git", "-C", str(Path(__file__).parent), "rev-parse", "HEAD")
    try:
        # scripts/unprivileged names the commit: its copy has no history.
        commit = os.environ.get("VAGUS_COMMIT") or subprocess.check_output(git, stderr=subprocess.DEVNULL, text=True)
    except (OSError, subprocess.CalledProcessError):
        # An unpacked archive.
        return 0
    return int(commit[:8], 16)


# Of property tests: the same commit draws the same examples.
SEED: Final = _commit()


def _chosen() -> int | None:
    """None: everything."""
    asked = os.environ.setdefault("VAGUS_PART", str(SEED % PARTS + 1))
    if asked == "all":
        return None
    if asked not in map(str, range(1, PARTS + 1)):
        raise SystemExit(f"VAGUS_PART={asked}: it is a number from 1 to {PARTS}, or all")
    return int(asked)


PART: Final = _chosen()


def share(seeds: range) -> range:
    return seeds if PART is None else seeds[PART - 1 :: PARTS]


def sixth(seeds: range) -> range:
    """Of the costliest searches: the half of its third that the commit chooses."""
    return seeds if PART is None else share(seeds)[SEED // PARTS % 2 :: 2]


def examples(everything: int) -> int:
    """For `max_examples` of Hypothesis, which draws others for every commit."""
    return everything if PART is None else math.ceil(everything / PARTS)
