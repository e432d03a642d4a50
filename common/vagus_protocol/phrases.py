"""Formatting helpers that the messages of the agent and the controller share."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

_MAX_NAMES: Final = 3
# Control characters, line and paragraph separators, marks that change the direction of text, and lone surrogates.
_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def join_and(names: Iterable[str]) -> str:
    """Join names as in "a, b and c"."""
    items = list(names)
    return " and ".join(filter(None, (", ".join(items[:-1]), *items[-1:])))


def join_names(names: Iterable[str]) -> str:
    """Join names as in "a, b and c", and cut a long list short: "a, b, c and 14 more"."""
    items = list(names)
    hidden = len(items) - _MAX_NAMES
    return join_and([*items[:_MAX_NAMES], f"{hidden} more"] if hidden > 1 else items)


def printable(text: str) -> str:
    """Escape control characters, line separators and text direction marks. Escaping twice is harmless."""
    return _UNPRINTABLE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def join_limited(names: Iterable[str], limit: int = 3) -> str:
    """Join `limit` names with commas, followed by "and N more" for the rest. A single extra name is not hidden."""
    items = list(names)
    if len(items) == limit + 1:
        return join_and(items)
    return ", ".join(items[:limit]) + (f" and {len(items) - limit} more" if len(items) > limit else "")


def size(value: float) -> str:
    """Format a number of bytes, such as "412 MiB" or "1.2 GiB"."""
    units = ["B", "KiB", "MiB", "GiB", "TiB"]
    while value >= 1024 and len(units) > 1:
        value /= 1024
        del units[0]
    return f"{value:.{1 if value < 9.95 and units[0] != 'B' else 0}f} {units[0]}"
