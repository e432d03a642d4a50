"""Formatting helpers that the controller's text modules share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.models.durations import seconds
from vagus_protocol.messages import Relay

# Fallback relay names, for agents of releases 0.1 and 0.2, which report only the kind of relay.
UNNAMED_RELAY: Final = {Relay.DERP: "DERP", Relay.PEER_RELAY: "peer relay"}


def ms(value: float) -> str:
    """Format a duration given in seconds as milliseconds, or in larger units from about 10 s upward."""
    if value >= 9.95:
        return seconds(value)
    return f"{value * 1000:.0f} ms"


def some(lines: list[str], most: int = 8) -> tuple[str, ...]:
    """Return at most `most` lines, followed by "and N more" if any were left out."""
    if len(lines) <= most:
        return tuple(lines)
    return (*lines[:most], f"and {len(lines) - most} more")


def some_of(names: Iterable[str], most: int = 3) -> str:
    """Join at most `most` names with commas, followed by "and N more" if any were left out."""
    every = list(names)
    return ", ".join(every[:most]) + (f" and {len(every) - most} more" if len(every) > most else "")


def count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
