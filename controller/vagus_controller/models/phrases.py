"""Formatting helpers that the controller's text modules share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.models.durations import seconds
from vagus_protocol.messages import Relay

# Agents of releases 0.1 and 0.2 report only the kind of relay, not its name. These labels are shown in place of the
# name.
UNNAMED_RELAY: Final = {Relay.DERP: "DERP", Relay.PEER_RELAY: "peer relay"}


def format_ms(value: float) -> str:
    """Format a duration given in seconds as milliseconds, or in larger units from about 10 s upward."""
    if value >= 9.95:
        return seconds(value)
    return f"{value * 1000:.0f} ms"


def limit_lines(lines: list[str], limit: int = 8) -> tuple[str, ...]:
    """Return at most `limit` lines, followed by "and N more" if any were left out."""
    if len(lines) <= limit:
        return tuple(lines)
    return (*lines[:limit], f"and {len(lines) - limit} more")


def join_limited(names: Iterable[str], limit: int = 3) -> str:
    """Join at most `limit` names with commas, followed by "and N more" if any were left out."""
    items = list(names)
    return ", ".join(items[:limit]) + (f" and {len(items) - limit} more" if len(items) > limit else "")


def rescued_packets(number: int) -> str:
    return f"copies carried {count(number, 'packet')} that would have been lost"


def count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
