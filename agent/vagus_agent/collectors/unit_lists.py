"""Fits the names of broken units into a report, so that a flood of them hides as little as possible."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

# The bytes of a report that one list of names may use.
_MAX_BYTES: Final = 4000
_MAX_PATTERNS: Final = 8


def fit(names: Collection[str], before: Sequence[str]) -> tuple[tuple[str, ...], set[str]]:
    """Return the names that fit, and patterns for the others. `before` is the previous result.

    The instances of a template take turns with all other units, so that thousands of them cannot displace one service.
    Names keep their order.
    """
    places = {name: place for place, name in enumerate(before)}
    ordered = sorted(names, key=lambda name: (places.get(name, len(places)), "@" in name, name))
    instances: Counter[str] = Counter()
    turns = {}
    for name in ordered:
        turns[name] = instances[_pattern(name)]
        instances[_pattern(name)] += "@" in name
    size, omitted = 0, set()
    for name in sorted(ordered, key=turns.__getitem__):
        if (size := size + len(name) + 3) > _MAX_BYTES:
            omitted.add(name)
    patterns = set(map(_pattern, omitted))
    return tuple(name for name in ordered if name not in omitted), patterns if len(patterns) <= _MAX_PATTERNS else {"*"}


def _pattern(name: str) -> str:
    template, at, _ = name.partition("@")
    return f"{template}@*.{name.rpartition('.')[2]}" if at else "*"
