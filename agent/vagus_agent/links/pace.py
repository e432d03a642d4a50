"""Chooses each link's probe interval: short where an outage would affect traffic, and long elsewhere.

| pair | current path | other paths |
| --- | --- | --- |
| watched: the `MOST_WATCHED` most important pairs in use | `idle_interval_s` | `STANDBY_S` |
| busy: the other pairs in use | `BUSY_S` | as for a quiet pair |
| quiet | `quiet_interval_s` | `QUIET_STANDBYS` times that |

Each end ranks its own pairs, and its echoes carry the interval that it wants. If one end ranks a pair only as busy,
both ends treat it as busy, so that many workers do not each probe a server at full rate.

If both ends watch a stable link, most probes are *beats*, which get no echo. As in BFD, each end notices when the
other's beat is overdue. This detects a failure just as fast, with little more than half the packets.

A link that is down is probed like a watched pair's standby, so that its recovery is noticed.

Standby paths need no fast probes, because a node that suspects the current path probes the others at once. Also, when a
watched link goes down, `Prober` immediately probes every other link over that path. A node's probe rate therefore grows
with its traffic, not with the size of the fleet.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from vagus_agent.links.link import Link
from vagus_protocol.messages import LinkState

# The maximum number of pairs that one node probes at full rate.
MOST_WATCHED: Final = 4
# A pair replaces a watched pair when it carries this many times as much traffic.
_DISPLACES: Final = 2.0
# Seconds between probes of a busy pair. With both ends alternating, a failure is detected within a second, even on a
# distant link.
BUSY_S: Final = 0.5
STANDBY_S: Final = 4.0
# A watched pair's standby is probed at full rate for its first `_LEARNS` probes, and while the current path loses
# packets or is slower by both the factor `_SLOWER` and `_SLOWER_S` seconds. Its measurements may then decide which path
# is better. On a LAN, the factor alone would be noise.
_LEARNS: Final = 32
_SLOWER, _SLOWER_S = 1.5, 0.01
# A quiet pair's standby is probed this many times less often than its current path.
QUIET_STANDBYS: Final = 3
# The longest probe interval in seconds. The packet's interval field holds 16 bits of milliseconds.
_MOST_S: Final = 60.0
# A pair counts as in use for this many seconds after its last traffic.
_REMEMBERED_S: Final = 60.0
# The number of beats (probes without an echo) after each answered probe, once a link has been up for `_BEATS_AFTER_S`
# without a suspicion. Only answered probes measure round trip and loss.
BEATS: Final = 7
_BEATS_AFTER_S: Final = 10.0


def interval(usual: float, quiet: float, *, watched: bool, carries: bool, down: bool, busy: bool = False) -> float:
    """Return the seconds between probes of a link.

    `usual` is the path's `idle_interval_s`, which is also the minimum. `quiet` is `probe.quiet_interval_s`.
    """
    if watched and carries:
        return usual
    if busy and carries:
        return max(usual, min(BUSY_S, quiet))
    if watched or down:
        return max(usual, min(STANDBY_S, quiet))
    return max(usual, quiet if carries or quiet < STANDBY_S else min(QUIET_STANDBYS * quiet, _MOST_S))


def is_busy_at_peer(carrier: Link, usual: float, quiet: float) -> bool:
    busy = interval(usual, quiet, watched=False, carries=True, down=False, busy=True)
    return carrier.peer_wants_s == round(busy, 3)


def may_beat(link: Link, now: float) -> bool:
    """Return whether the link may use beats instead of answered probes.

    Each direction is monitored by its receiver, so the peer must probe at the same rate as this node.
    """
    return (
        link.idle_interval <= BUSY_S
        and link.peer_every_s == round(link.idle_interval, 3)
        and link.state is link.peer_state is LinkState.UP
        and now - link.since >= _BEATS_AFTER_S
    )


def is_compared(standby: Link, carrier: Link) -> bool:
    if standby.sent < _LEARNS or carrier.state is LinkState.DEGRADED:
        return True
    if standby.rtt is None or carrier.rtt is None:
        return False
    return carrier.rtt > max(_SLOWER * standby.rtt, standby.rtt + _SLOWER_S)


class Watch:
    """Ranks the peers in use: the top ones are `watched` (probed at full rate) and the rest are `busy`."""

    def __init__(self) -> None:
        self.watched: frozenset[str] = frozenset()
        self.busy: frozenset[str] = frozenset()
        # Maps each peer to the time until which it counts as in use.
        self._until: dict[str, float] = {}

    def look(self, traffic: Mapping[str, float], members: Collection[str], peers: Collection[str], now: float) -> None:
        """Update the ranking. `traffic` maps the peers in use to their recent byte counts.

        `members` are the peers in this node's etcd cluster. They rank first, because two followers that exchange little
        traffic now will need each other in an election.
        """
        self._until.update(dict.fromkeys((*traffic, *members), now + _REMEMBERED_S))
        self._until = {peer: until for peer, until in self._until.items() if until > now and peer in peers}

        def stake(peer: str) -> tuple[bool, float, bool]:
            stays = peer in self.watched
            return peer in members, traffic.get(peer, 0.0) * (_DISPLACES if stays else 1.0), stays

        ranked = sorted(self._until, key=stake, reverse=True)
        self.watched, self.busy = frozenset(ranked[:MOST_WATCHED]), frozenset(ranked[MOST_WATCHED:])
