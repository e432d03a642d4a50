"""Phrases that several of the agent's messages share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_MAX_NAMES: Final = 4


def join_names(names: Sequence[str]) -> str:
    """Return "a", "a and b" or "a, b and c". A long list is cut short: "a, b, c and 14 more"."""
    if len(names) > _MAX_NAMES:
        return f"{', '.join(names[: _MAX_NAMES - 1])} and {len(names) - _MAX_NAMES + 1} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def path_name(path: str) -> str:
    return f"the {path}" if path in ("overlay", "backup") else f"path {path}"
