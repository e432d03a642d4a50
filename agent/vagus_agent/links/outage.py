"""Recognizes that a path has failed for many peers at once.

A server cannot always afford a whole burst for each of its peers, and in such an outage it does not need to. Two missed
probes on each of three links are already more evidence than the five of one burst.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_agent.links.link import DOWN, UNKNOWN, LinkMonitor

_MIN_LINKS: Final = 3
# A link that went down more than this many seconds ago is no evidence of a new failure.
_RECENT_S: Final = 5.0


def is_part_of_outage(link: LinkMonitor, links: Iterable[LinkMonitor], misses: int, now: float) -> bool:
    """Return whether `link`, and most links of busy pairs on its path, have each missed `misses` probes in a row."""
    if link.misses < misses:
        return False
    silent = [
        other.misses >= misses
        for other in links
        if other.path == link.path and other.in_use and other.state is not UNKNOWN
        if other.state is not DOWN or now - other.since < _RECENT_S
    ]
    return sum(silent) >= max(_MIN_LINKS, len(silent) // 2 + 1)
