"""Finds the conntrack entries that still use the source address of the old path after a move.

Conntrack stores no routes, so a connection without NAT simply follows a move. With NAT, the kernel chooses the
translated source address once, when the connection starts. If that address belongs to the old path, the packets still
carry the address on the new path. The peer drops these packets, because the address is not in WireGuard's AllowedIPs.

The connection recovers only after its conntrack entry is deleted. The kernel then translates the next packet again.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from vagus_agent.base.kernel.entries import NatEntry
from vagus_agent.config import Address, Network


class MovedPeer(NamedTuple):
    """A peer whose traffic has moved to another path.

    `valid_sources` holds the source addresses that work on the new path. These are all addresses of this machine,
    except the addresses on the interfaces of the other paths.
    """

    peer: str
    destinations: tuple[Network, ...]
    valid_sources: frozenset[Address]


def find_stale_peer(connection: NatEntry, moved: Iterable[MovedPeer]) -> str:
    """Return the name of the moved peer if `connection` leads to that peer and uses another path's source address.

    Return "" if the connection is not stale.
    """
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

        `paths` holds the path that the kernel reports for each peer, or "" if the route is not on a vagus path.
        `on_trial` holds the peers whose move the controller has not confirmed yet. Such a move does not count yet,
        because it may still be rolled back. The rollback counts, because connections may have started during the trial.
        """
        moved: dict[str, str] = {}
        for peer, path in paths.items():
            if not path or self._confirmed.setdefault(peer, path) == path:
                continue
            if peer in on_trial:
                self._confirmed[peer] = ""
            else:
                self._confirmed[peer] = moved[peer] = path
        return moved
