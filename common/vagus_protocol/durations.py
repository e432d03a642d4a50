"""Formats durations for messages, the API, vagusctl and the doctor.

The web page follows the same rules in the controller's `api/static/format.js`.
"""

from __future__ import annotations

import math
from typing import Final

_DAY_S: Final = 86_400


def seconds(value: float) -> str:
    """Format a number of seconds in suitable units, such as "0.3 s", "4 min" or "3 h 12 min"."""
    if value == math.inf:
        return "an unlimited time"
    if value < 9.95:
        return f"{value:.1f} s"
    if value < 119.5:
        return f"{value:.0f} s"
    if value < 59.5 * 60:
        return f"{value / 60:.0f} min"
    if value < _DAY_S - 30:
        return _format_two_units(round(value / 60), 60, "h", "min")
    return _format_two_units(round(value / 3600), 24, "d", "h")


def duration(value: float) -> str:
    """Format a duration like `seconds`, but use milliseconds below one second."""
    return f"{value * 1000:.0f} ms" if value < 0.9995 else seconds(value)


def _format_two_units(count: int, per: int, large: str, small: str) -> str:
    whole, rest = divmod(count, per)
    return f"{whole} {large} {rest} {small}" if rest else f"{whole} {large}"
