"""Tests the line that `systemctl status` shows for the agent."""

from __future__ import annotations

from vagus_agent.config import ProbeConfig
from vagus_agent.diagnostics.systemd import status_line
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.messages import LinkState


def test_status_line_counts_working_links_and_names_moved_peers() -> None:
    links = [LinkMonitor(peer, "overlay", 0.2, ProbeConfig(), 0.0, []) for peer in "bcd"]
    for link, state in zip(links, (LinkState.UP, LinkState.DEGRADED, LinkState.DOWN), strict=True):
        link.state = state
    assert status_line(links, "", ()) == "2 of 3 links up; not connected to a broker"
    assert status_line(links, "hub:1883", ("c", "d")) == "2 of 3 links up; broker hub:1883; on another path: c and d"
