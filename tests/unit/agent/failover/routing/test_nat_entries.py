"""Tests which NAT entries become stale after a move, and when a peer counts as moved."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from vagus_agent.base.kernel.entries import NatEntry
from vagus_agent.failover.routing.nat_entries import MovedPeer, MoveTracker, find_stale_peer

# In these tests, traffic to the peers has moved from the overlay, where this node is 100.64.0.1 and fd7a::1, to the
# backup, where it is 10.88.0.1 and fd88::1. These are the source addresses that still work after the move. This node's
# LAN is 192.168.1.0/24.
VALID_SOURCES = frozenset(map(ip_address, ("127.0.0.1", "10.99.0.1", "fd99::1", "192.168.1.5", "10.88.0.1", "fd88::1")))
MOVED = (
    MovedPeer("austin", (ip_network("10.99.0.2/32"), ip_network("fd99::2/128")), VALID_SOURCES),
    MovedPeer(
        "berlin", (ip_network("10.99.0.3/32"), ip_network("192.168.30.0/24"), ip_network("fd30::/48")), VALID_SOURCES
    ),
)


@pytest.mark.parametrize(
    ("source", "translated", "target", "expected"),
    [
        ("192.168.1.9", "100.64.0.1", "10.99.0.2", "austin"),
        ("192.168.1.9", "100.64.0.1", "192.168.30.7", "berlin"),
        ("fd01::9", "fd7a::1", "fd99::2", "austin"),
        ("fd01::9", "fd7a::1", "fd30::7", "berlin"),
        # The translated address disappeared together with its interface.
        ("192.168.1.9", "100.64.0.99", "10.99.0.3", "berlin"),
        # The target belongs to no peer that moved.
        ("192.168.1.9", "100.64.0.1", "10.99.0.4", ""),
        ("192.168.1.9", "203.0.113.7", "1.1.1.1", ""),
        # NAT changed only the port, not the source address.
        ("100.64.0.1", "100.64.0.1", "10.99.0.2", ""),
        # The node's service address and LAN address stay valid on every path.
        ("192.168.1.9", "10.99.0.1", "10.99.0.2", ""),
        ("192.168.1.9", "192.168.1.5", "192.168.30.7", ""),
        # The connection was opened on the new path.
        ("192.168.1.9", "10.88.0.1", "10.99.0.2", ""),
        # The connection goes from the peer into this node's LAN, so its target has not moved.
        ("10.99.0.2", "192.168.1.5", "192.168.1.9", ""),
    ],
)
def test_nat_entry_is_stale_only_if_it_uses_an_address_of_the_old_path(
    source: str, translated: str, target: str, expected: str
) -> None:
    entry = NatEntry(ip_address(source), ip_address(translated), ip_address(target))
    assert find_stale_peer(entry, MOVED) == expected


def test_each_path_change_is_reported_as_a_move_once() -> None:
    tracker = MoveTracker()
    paths = {"austin": "overlay", "berlin": "overlay"}
    assert tracker.update(paths, ()) == {}, "the first update is not a move"
    assert tracker.update(paths, ()) == {}
    assert tracker.update({**paths, "austin": "backup"}, ()) == {"austin": "backup"}
    assert tracker.update({**paths, "austin": "backup"}, ()) == {}, "each move is reported once"
    assert tracker.update(paths, ()) == {"austin": "overlay"}


def test_nat_entries_are_flushed_only_after_a_move_is_confirmed_or_rolled_back() -> None:
    tracker = MoveTracker()
    tracker.update({"austin": "overlay"}, ())
    assert tracker.update({"austin": "backup"}, {"austin"}) == {}
    assert tracker.update({"austin": "overlay"}, ()) == {"austin": "overlay"}, "the trial may have left entries"
    assert tracker.update({"austin": "backup"}, {"austin"}) == {}
    assert tracker.update({"austin": "backup"}, ()) == {"austin": "backup"}


def test_temporarily_missing_route_does_not_count_as_a_move() -> None:
    tracker = MoveTracker()
    tracker.update({"austin": "overlay"}, ())
    assert tracker.update({"austin": ""}, ()) == {}
    assert tracker.update({"austin": "overlay"}, ()) == {}
    assert tracker.update({"austin": ""}, ()) == {}
    assert tracker.update({"austin": "backup"}, ()) == {"austin": "backup"}
