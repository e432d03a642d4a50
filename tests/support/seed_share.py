"""Chooses the seeds of randomised tests, so that the same code always gets the same tests.

Each run tries a third of a test's seeds, and the release's seed in seeds.toml decides which third. VAGUS_PART=1, 2 or 3
selects a third explicitly, and VAGUS_PART=all tries them all. `scripts/test --explore` sets VAGUS_EXPLORE to a number
that replaces the release's seed, and is added to each test's own seeds. Table-driven tests run in full, except
that `scripts/test --rest` runs a third of the cases of those that are marked `sampled`.
"""

from __future__ import annotations

import math
import os
import random
import tomllib
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

PARTS: Final = 3
RELEASE_SEEDS: Final[dict[str, int]] = tomllib.loads(Path(__file__).with_name("seeds.toml").read_text())
EXPLORED: Final = int(os.environ.get("VAGUS_EXPLORE") or 0)
# Also the seed of the property tests.
SEED: Final = EXPLORED or list(RELEASE_SEEDS.values())[-1]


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
    """Return this run's third of `seeds`, or as many new seeds when exploring."""
    seeds = range(seeds.start + EXPLORED, seeds.stop + EXPLORED, seeds.step)
    return seeds if PART is None else seeds[PART - 1 :: PARTS]


def sixth(seeds: range) -> range:
    """Return a sixth of `seeds` (half of this run's third), for the slowest tests. VAGUS_PART=all returns them all."""
    return share(seeds) if PART is None else share(seeds)[SEED // PARTS % 2 :: 2]


def examples(total: int) -> int:
    """Return how many examples Hypothesis should try: a third of `total`, or all of them with VAGUS_PART=all."""
    return total if PART is None else math.ceil(total / PARTS)


def unsampled(test_ids: Iterable[str]) -> set[str]:
    """Return the cases that are outside this run's third. Each test keeps at least one of its cases."""
    if PART is None:
        return set()
    tests: defaultdict[str, list[str]] = defaultdict(list)
    for test_id in test_ids:
        tests[test_id.partition("[")[0]].append(test_id)
    left_out = set()
    for test, cases in tests.items():
        # Every third case of a product could have the same value in one dimension.
        random.Random(test).shuffle(cases)
        step = min(PARTS, len(cases))
        left_out |= set(cases) - set(cases[(PART - 1) % step :: step])
    return left_out
