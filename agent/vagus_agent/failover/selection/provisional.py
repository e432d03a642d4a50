"""Decides when traffic takes a standby path while the primary link is overdue.

Such a *provisional* move is no verdict on the link, so the controller does not count it. It ends in one of two ways:

- The link answers, and the traffic returns at once.
- The link goes down, and the move becomes an ordinary failover (`reflex.py`).

A move of one end alone would not help, because the replies would still wait. Each end therefore moves only if the other
has offered the same. `links/traffic_wait.py` has the timing.
"""

from __future__ import annotations

from collections.abc import Sequence

from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.sleep import SleepState
from vagus_protocol.path_names import path_name
from vagus_protocol.usability import ALIVE, Usability


def choose_path(links: Sequence[LinkMonitor], held: str | None) -> str | None:
    """Return the path that the traffic should take provisionally, or None. `held` is the last result."""
    primary, standbys = links[0], links[1:]
    if _has_answered(primary) or primary.hidden:
        return None
    if held is not None:
        return next((held for link in standbys if link.path == held and not link.usability.unusable), None)
    if (wait := primary.wait) is None or not (wait.is_overdue and wait.offers_move and primary.awaits_first_answer):
        return None
    offered = (link for link in standbys if link.path in wait.offered_on)
    return next((link.path for link in offered if link.usability is Usability.PROVEN), None)


def describe_start(primary: LinkMonitor) -> str:
    if primary.sleep.state is SleepState.AWAKE:
        return f"{path_name(primary.path)} does not answer"
    return f"the pair was asleep, and {path_name(primary.path)} has not answered yet"


def describe_end(primary: LinkMonitor, held: str) -> str:
    """Return why the traffic returns to the primary path from the path `held`."""
    if _has_answered(primary):
        return f"{path_name(primary.path)} has answered"
    return f"{path_name(primary.path)} does not list the peer" if primary.hidden else f"{path_name(held)} failed"


def _has_answered(primary: LinkMonitor) -> bool:
    # An agent that has restarted during the move has no `wait`, and a link whose state is unknown.
    return primary.wait is None and primary.state in ALIVE
