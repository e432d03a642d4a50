"""Decides whether a probe that is due is sent now, later or not at all, so that it fits the budget.

When a path fails for many peers at once, a server cannot always afford a whole burst for each. It does not need to: two
missed probes on each of three links are already more evidence than the five of one burst.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from vagus_agent.links import pace
from vagus_agent.links.budget import Priority, ProbeBudget
from vagus_agent.links.link import DOWN, SUSPECT, UNKNOWN, LinkMonitor
from vagus_agent.links.probe_schedule import COALESCE_S
from vagus_protocol.usability import ALIVE

_MIN_LINKS: Final = 3
# A link that went down more than this many seconds ago is no evidence of a new failure.
_RECENT_S: Final = 5.0


def pay_or_postpone(link: LinkMonitor, links: Sequence[LinkMonitor], budget: ProbeBudget, now: float) -> None:
    saves = link.is_mid_burst and (budget.is_tight(now) or _is_standby_in_outage(link, links, now))
    if saves and _save_burst_probe(link, links, now):
        return
    if link.schedule.claim_scheduled_probe(now):
        if link.schedule.calm_interval <= pace.BUSY_S:
            # Frequent probes are missed more often, and each miss needs a burst at once. Add a token to pay for that.
            budget.earn(now)
    elif budget.allows(priority := _priority(link, links, now), now):
        budget.spend(
            now, on_slight_loss=link.losses.slight_loss and link.schedule.idle_interval < link.schedule.calm_interval
        )
    else:
        link.postpone(budget.next_turn(priority, now), now)


def hurry_failover(carrier: LinkMonitor, pair: Iterable[LinkMonitor], gaps_s: Mapping[str, float], now: float) -> None:
    """If `carrier` seems to have failed, bring forward the probes that its traffic needs before it can move."""
    if not (_awaits_failover(carrier, now) or _peer_awaits_verdict(carrier)):
        return
    for link in pair:
        # A standby path must have answered more recently than the failed one.
        outdated = carrier.state is DOWN and (link.last_reply or 0.0) <= (carrier.last_reply or 0.0)
        undecided = link.state is SUSPECT and (link.burst.left or link is not carrier)
        if undecided or link.is_recovering or (outdated and link.state in ALIVE):
            link.hurry(gaps_s[link.path], now)


def _awaits_failover(link: LinkMonitor, now: float) -> bool:
    failing = link.carries and link.in_use and link.state in (SUSPECT, DOWN)
    return failing and (link.peer_state is DOWN or link.is_doubted(now))


def _peer_awaits_verdict(link: LinkMonitor) -> bool:
    # Even if this node has left the path, the peer may still use it, and cannot leave it while this node reports it up.
    return link.in_use and link.state is SUSPECT and link.peer_state is DOWN


def _priority(link: LinkMonitor, links: Sequence[LinkMonitor], now: float) -> Priority:
    if _peer_awaits_verdict(link):
        return Priority.URGENT
    if link.state is SUSPECT or link.is_recovering or (link.schedule.hurried and link.state in ALIVE):
        for carrier in (other for other in links if other.peer == link.peer and other.carries and other.in_use):
            if _awaits_failover(carrier, now) or _is_part_of_outage(carrier, links, 1, now):
                return Priority.URGENT
    return link.priority(now)


def _is_standby_in_outage(link: LinkMonitor, links: Sequence[LinkMonitor], now: float) -> bool:
    # In an outage all pairs test their standby paths at once, which fills a narrow line before any echo shows it.
    carriers = (other for other in links if other.carries and other.peer == link.peer)
    return not link.carries and any(_is_part_of_outage(carrier, links, 1, now) for carrier in carriers)


def _save_burst_probe(link: LinkMonitor, links: Sequence[LinkMonitor], now: float) -> bool:
    """Delay or cancel the next probe of a burst if it will probably not be needed, and return whether it was."""
    missed_at = link.schedule.last_sent + link.round_trip.timeout
    if now >= missed_at:
        if link.losses.is_recent(now) and not link.guards_traffic(now) and link.peer_state is not DOWN:
            link.burst.prolong()
        elif _is_part_of_outage(link, links, 2, now):
            link.shorten_burst(now)
    elif not link.guards_traffic(now) or _is_part_of_outage(link, links, 1, now):
        # The margin lets the probes that were sent together with the previous one time out first.
        link.postpone(missed_at + 2 * COALESCE_S, now)
    return not link.is_due(now, COALESCE_S)


def _is_part_of_outage(link: LinkMonitor, links: Sequence[LinkMonitor], misses: int, now: float) -> bool:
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
