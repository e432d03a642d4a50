"""Decides when traffic takes a standby path while the primary link of a waking pair is overdue.

Such a *provisional* move is no verdict on the link, so the controller does not count it. It ends in one of two ways:

- The link answers, and the traffic returns at once.
- The link goes down, and the move becomes an ordinary failover (`reflex.py`).

A move of one end alone would not help, because the replies would still wait. Each end therefore moves only if the other
has offered the same. `links/traffic_wait.py` has the timing.
"""

from __future__ import annotations

from collections.abc import Sequence

from vagus_agent.links.link import LinkMonitor
from vagus_protocol.usability import Usability


def choose_path(links: Sequence[LinkMonitor], held: str | None) -> str | None:
    """Return the path that the traffic should take provisionally, or None. `held` is the last result."""
    primary, standbys = links[0], links[1:]
    if (wait := primary.wait) is None:
        return None
    if held is not None:
        return next((held for link in standbys if link.path == held and not link.usability.unusable), None)
    if not (wait.is_overdue and wait.offers_move and primary.sleep.has_slept):
        return None
    offered = (link for link in standbys if link.path in wait.offered_on)
    return next((link.path for link in offered if link.usability is Usability.PROVEN), None)
