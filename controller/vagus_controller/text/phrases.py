"""Parts that many sentences share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.durations import seconds
from vagus_protocol.messages import Relay

# Agents of releases 0.1 and 0.2 report only the kind of a relay.
UNNAMED_RELAY: Final = {Relay.DERP: "DERP", Relay.PEER_RELAY: "peer relay"}


def ms(value: float) -> str:
    """A short time in words, in seconds where it is none."""
    if value >= 9.95:
        return seconds(value)
    return f"{value * 1000:.0f} ms"


def some(lines: list[str], most: int = 8) -> tuple[str, ...]:
    """The first lines as evidence, and how many more there are."""
    if len(lines) <= most:
        return tuple(lines)
    return (*lines[:most], f"and {len(lines) - most} more")


def some_of(names: Iterable[str], most: int = 3) -> str:
    """The first names as a part of a sentence, and how many more there are."""
    every = list(names)
    return ", ".join(every[:most]) + (f" and {len(every) - most} more" if len(every) > most else "")


def count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
