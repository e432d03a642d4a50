"""Random searches and large tables of cases run in parts: another commit, another part, and a few hold everything.

VAGUS_PART=1, 2 or 3 chooses one; VAGUS_PART=all searches everything. A run shows in its first lines which it has.
"""

from __future__ import annotations

import math
import os
import subprocess
from collections.abc import Iterable, Sequence
from itertools import product
from pathlib import Path
from typing import Any, Final, TypeVar

PARTS: Final = 3
T = TypeVar("T")


def _commit() -> int:
    git = ("git", "-C", str(Path(__file__).parent), "rev-parse", "HEAD")
    try:
        commit = subprocess.run(git, capture_output=True, text=True, check=True).stdout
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


def share(items: Sequence[T]) -> Sequence[T]:
    return items if PART is None else items[PART - 1 :: PARTS]


def either(first: T, second: T) -> list[T]:
    """Of two costly variants of a test, the one of this part."""
    return [first, second] if PART is None else [(second, first)[PART % 2]]


def sixth(items: Sequence[T]) -> Sequence[T]:
    """Of the costliest searches: the half of its third that the commit chooses."""
    return items if PART is None else share(items)[SEED // PARTS % 2 :: 2]


def matrix(*axes: Iterable[Any], part: int | None = PART) -> list[tuple[Any, ...]]:
    """The combinations of the axes' values that this run does. With three values or more, each axis has all or nearly
    all of them in every part: neighbours are in different ones."""
    cases = product(*(enumerate(axis) for axis in axes))
    return [
        tuple(value for _, value in case)
        for case in cases
        if part is None or sum(index for index, _ in case) % PARTS == part - 1
    ]


def examples(everything: int) -> int:
    """For `max_examples` of Hypothesis, which draws others for every commit."""
    return everything if PART is None else math.ceil(everything / PARTS)
