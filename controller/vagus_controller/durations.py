"""How long something lasts, in words: for the core's reasons, the API and vagusctl. The page follows the same rules in
`api/static/format.js`."""

from __future__ import annotations

import math
from typing import Final

_DAY_S: Final = 86_400


def seconds(value: float) -> str:
    """In words such as "0.3 s", "12 s", "4 min", "3 h 12 min", "12 d 4 h": never far off, whichever unit it takes."""
    if value == math.inf:
        return "an unlimited time"
    if value < 9.95:
        return f"{value:.1f} s"
    if value < 119.5:
        return f"{value:.0f} s"
    if value < 59.5 * 60:
        return f"{value / 60:.0f} min"
    if value < _DAY_S - 30:
        return _two(round(value / 60), 60, "h", "min")
    return _two(round(value / 3600), 24, "d", "h")


def duration(value: float) -> str:
    """The same, with what is shorter than a second in milliseconds."""
    return f"{value * 1000:.0f} ms" if value < 0.9995 else seconds(value)


def _two(count: int, per: int, large: str, small: str) -> str:
    whole, rest = divmod(count, per)
    return f"{whole} {large} {rest} {small}" if rest else f"{whole} {large}"
