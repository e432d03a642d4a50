"""Decides when to ping a peer whose agent answers on no path; see `links/pings.py`. A healthy fleet sends no pings."""

from __future__ import annotations

from collections.abc import Sequence

from vagus_agent.links.link import DOWN, SUSPECT, UNKNOWN, LinkMonitor
from vagus_agent.links.pings import INTERVAL_S, PingRecord
from vagus_agent.links.table import LinkTable


def silent_links(table: LinkTable) -> list[LinkMonitor]:
    """Return the links of the peers whose agent answers on no path, and forget the pings of all others."""
    silent = []
    for links in table.by_peer.values():
        if all(link.state in (SUSPECT, DOWN, UNKNOWN) for link in links):
            silent += links
        else:
            for link in links:
                link.pings = PingRecord()
    return silent


def next_ping(link: LinkMonitor) -> float:
    """Return when the next ping to a silent peer is due. A new link first gets time for its first probes."""
    due = link.pings.monitored_due if link.is_monitored else link.pings.due
    return max(due, link.since + INTERVAL_S) if link.state is UNKNOWN else due


def needs_tunnel_ping(link: LinkMonitor, links: Sequence[LinkMonitor], current_path: str) -> bool:
    """Return whether only Tailscale's own ping can show that a peer should return to `link`, or may stay there."""
    is_wanted = link.path != current_path or link.pings.tunnel_answers
    return link is links[0] and is_wanted and all(each.pings.has_failed for each in links)
