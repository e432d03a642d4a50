"""Finds the conntrack entries whose NAT still refers to a path that their traffic has left.

Conntrack stores no route, so an untranslated connection follows its peer from path to path. A translation, however, is
fixed when the connection starts. A connection whose source was translated to one path's address keeps that address on
every other path, where the remote AllowedIPs drop it. It recovers only when its entry is deleted and its next packet is
translated again.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from vagus_agent.config import Address, Network
from vagus_agent.kernel.entries import NatEntry


class MovedPeer(NamedTuple):
    """A peer whose traffic has moved to another path.

    `valid_sources` holds this machine's addresses, except those on the other paths' interfaces.
    """

    peer: str
    destinations: tuple[Network, ...]
    valid_sources: frozenset[Address]


def find_stale_peer(connection: NatEntry, moved: Iterable[MovedPeer]) -> str:
    """Return the peer whose move left `connection` with another path's source address, or "" if it is fine."""
    if connection.translated == connection.source:
        return ""  # only the port was translated
    for peer, destinations, valid_sources in moved:
        if connection.translated not in valid_sources and any(connection.target in network for network in destinations):
            return peer
    return ""


class MoveTracker:
    """Tracks each peer's last confirmed path, in order to detect moves."""

    def __init__(self) -> None:
        self._confirmed: dict[str, str] = {}

    def update(self, paths: Mapping[str, str], on_trial: Container[str]) -> dict[str, str]:
        """Return the new path of each peer that has moved since the last call.

        `paths` holds the path that the kernel reports for each peer, or "" if that is not a vagus path. A move counts
        only once the controller has confirmed it, because until then it may be rolled back.
        """
        moved: dict[str, str] = {}
        for peer, path in paths.items():
            if path and peer not in on_trial and self._confirmed.setdefault(peer, path) != path:
                self._confirmed[peer] = moved[peer] = path
        return moved
