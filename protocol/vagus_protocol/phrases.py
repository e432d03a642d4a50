"""Formatting helpers that the messages of the agent and the controller share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

_MAX_NAMES: Final = 3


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
