"""How often each link is probed: often where traffic would notice a cut, seldom elsewhere.

| pair | the path that carries it | its other paths |
| --- | --- | --- |
| watched: the `MOST_WATCHED` in use with most at stake | `idle_interval_s` | `STANDBY_S` |
| busy: the others in use | `BUSY_S` | as a quiet pair's |
| quiet | `quiet_interval_s` | `QUIET_STANDBYS` times that |

Each end ranks for itself, and its echoes carry the interval that it wants. A pair that is only busy at one end is busy
at both, so its many workers do not each probe a server at full rate.

Where both ends watch a calm link, most probes are *beats*, which get no echo: as in BFD, each end notices that the
other's is overdue. That finds a cut as soon, with little more than half the packets.

What is down is probed as a watched pair's standby, so that its return is seen.

A standby needs proof, not speed: whoever suspects the path in use proves the others at that moment. And a few watched
links watch for all: when one of them finds its path down, every other link over that path is asked at once (`Prober`).
So a node's probes grow with its traffic, not with its fleet.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from vagus_agent.core.link import Link
from vagus_protocol.messages import LinkState

# Most pairs of one node that are probed at full rate.
MOST_WATCHED: Final = 4
# A pair takes the place of a watched one when it carries so many times as much.
_DISPLACES: Final = 2.0
# With both ends' probes interleaved, a cut is found within a second, also on a distant link.
BUSY_S: Final = 0.5
STANDBY_S: Final = 4.0
# A watched pair's standby is probed at full rate for its first so many probes, and while the path in use takes so many
# times and seconds longer or loses packets: its figures may decide which is better. On a LAN the factor alone is noise.
_LEARNS: Final = 32
_SLOWER, _SLOWER_S = 1.5, 0.01
# A quiet pair's standby is probed so many times less often than the path that carries it.
QUIET_STANDBYS: Final = 3
# A probe says its interval in 16 bits of milliseconds.
_MOST_S: Final = 60.0
# A pair counts as in use for so long after its last traffic was seen.
_REMEMBERED_S: Final = 60.0
# So many beats follow each answered probe, on a link that has been up for so long without a suspicion. Only answered
# probes measure round trip and loss.
BEATS: Final = 7
_BEATS_AFTER_S: Final = 10.0


def interval(usual: float, quiet: float, *, watched: bool, carries: bool, down: bool, busy: bool = False) -> float:
    """Seconds between probes of a link. `usual`: the path's `idle_interval_s`, which is never undercut; `quiet`:
    `probe.quiet_interval_s`."""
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
    """Each direction is watched by its receiver, so the peer must be as quick as we are."""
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
    """Which peers are `watched`, and which others are `busy`."""

    def __init__(self) -> None:
        self.watched: frozenset[str] = frozenset()
        self.busy: frozenset[str] = frozenset()
        # peer → until when it counts as in use
        self._until: dict[str, float] = {}

    def look(self, traffic: Mapping[str, float], members: Collection[str], peers: Collection[str], now: float) -> None:
        """`traffic`: the peers in use now, and their recent bytes. `members`: those that share an etcd cluster with
        this node. They come first, since two followers that say little now will need each other for an election."""
        self._until.update(dict.fromkeys((*traffic, *members), now + _REMEMBERED_S))
        self._until = {peer: until for peer, until in self._until.items() if until > now and peer in peers}

        def stake(peer: str) -> tuple[bool, float, bool]:
            stays = peer in self.watched
            return peer in members, traffic.get(peer, 0.0) * (_DISPLACES if stays else 1.0), stays

        ranked = sorted(self._until, key=stake, reverse=True)
        self.watched, self.busy = frozenset(ranked[:MOST_WATCHED]), frozenset(ranked[MOST_WATCHED:])
