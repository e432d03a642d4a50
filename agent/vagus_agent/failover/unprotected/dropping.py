"""Finds the peers for which one of this node's backups drops part of the traffic (`vagus_protocol/drops.py`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle
from vagus_protocol.drops import NodeFindings, find_drops


def find_peers(
    findings: NodeFindings,
    links: Mapping[str, Sequence[LinkMonitor]],
    obstacles: Callable[[LinkMonitor], Iterable[Obstacle]],
) -> Iterator[str]:
    """Yield the name of each such peer. `links` holds each peer's links, in order of preference."""
    for peer, own in links.items():
        codes = [{obstacle.code for obstacle in obstacles(link)} for link in own]
        for link, on_link in zip(own[1:], codes[1:], strict=True):
            if any(find_drops(findings, peer, link.path, on_link - codes[0])):
                yield peer
                break
