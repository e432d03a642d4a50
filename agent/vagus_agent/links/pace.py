"""Chooses how often each link is probed: often where an outage would affect traffic, and rarely elsewhere.

A *pair* is this node and one peer. Each node sorts its pairs into three groups:

  - *Watched* pairs are the `MAX_WATCHED` most important pairs that have traffic. Their current path is probed at full
    rate, every `idle_interval_s`. Their standby paths are probed every `STANDBY_S`.
  - *Busy* pairs are the other pairs that have traffic. Their current path is probed every `BUSY_S`. So are their
    standby paths while the current one has heavy loss.
  - *Quiet* pairs have no traffic. Their current path is probed every `quiet_interval_s`.

The standby paths of busy and quiet pairs are probed every `QUIET_STANDBY_FACTOR` × `quiet_interval_s`. A link that is
down is probed every `STANDBY_S` instead, so that its recovery is noticed. No link is probed more often than its path's
`idle_interval_s` allows.

A *monitored* pair cannot fail over, so frequent probes would save none of its traffic. It is never watched. It is
probed every `MONITORED_BUSY_S` while it has traffic, and like a quiet pair otherwise. `LossSurvey` adds the probes
that it needs to measure loss.

The two ends of a pair may choose different groups, so each echo carries the interval that its sender wants. If one end
watches the pair and the other end finds it only busy, both ends treat the pair as busy. This keeps many workers from
all probing one server at full rate.

These are the *plain* intervals. A pair is *protected* if the kernel copies its packets to a standby path whenever the
current path does not answer (see `failover/copies`). Little is lost while such a failure is being detected, and the
kernel tells the agent when to probe. The links of a protected pair are therefore probed only every `PROTECTED_S`. They
return to the plain intervals while they are not steady, because measuring loss and delay takes many probes. Each end
decides this by itself, and its echoes always carry the plain interval. An end that sends no copies thus keeps probing
quickly, and warns the other end of a failure.

One end of a quiet pair mostly listens to the other end's probes on the current path, or on the standby paths while the
pair sleeps; see `LinkMonitor.listen`.

The node's budget (see `budget.py`) pays for the faster probes of a link that is not steady, and may slow them down.

Slow probing does little harm, because a failure triggers extra probes. A node that suspects the current path probes the
peer's standby paths at once. When a link goes down, `Prober` also probes all other peers on that path at once. A node's
probe rate therefore grows only with its traffic, and not with the size of the fleet.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from vagus_agent.config import IDLE_INTERVAL_S, Config, Peer, ProbeConfig
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.messages import LinkState

# The maximum number of pairs that one node probes at full rate.
MAX_WATCHED: Final = 4
# When all `MAX_WATCHED` places are taken, a peer replaces another only if it has this many times as much traffic. This
# keeps peers with similar traffic from swapping places all the time.
_DISPLACE_FACTOR: Final = 2.0
# Seconds between probes of a peer that has traffic, but is not one of the `MAX_WATCHED` most important peers.
BUSY_S: Final = 0.5
STANDBY_S: Final = 4.0
PROTECTED_S: Final = 4.0
# Seconds between probes of a monitored pair with traffic. Both ends probe, so a cut is noticed after 2 s on average.
MONITORED_BUSY_S: Final = 6.0
# After this many seconds, a monitored link that is down returns to the quiet interval. The peer is probably switched
# off, and its own probes will announce its return.
LONG_OUTAGE_S: Final = 300.0
# A standby path is normally probed rarely. For the `MAX_WATCHED` most important peers, it is probed at full rate in two
# cases, so that it can be compared with the current path. The first case is during its first `_WARMUP_PROBES` probes.
# The second case is while the current path loses packets or is much slower. Much slower means by the factor
# `_SLOWER_FACTOR` and also by `_SLOWER_S` seconds, because on a LAN even noise exceeds the factor.
_WARMUP_PROBES: Final = 32
_SLOWER_FACTOR, _SLOWER_S = 1.5, 0.01
# For a pair without traffic, the standby path's probe interval is this many times that of the current path.
QUIET_STANDBY_FACTOR: Final = 3
# The longest probe interval in seconds. The packet's interval field holds 16 bits of milliseconds.
_MAX_INTERVAL_S: Final = 60.0
# A pair counts as in use for this many seconds after its last traffic.
IN_USE_S: Final = 60.0
# If the user has set a shorter `quiet_interval_s` than the default, both ends of a quiet pair send all their probes.
LISTENS_FROM_S: Final = ProbeConfig().quiet_interval_s


def can_fail_over(config: Config, peer: Peer) -> bool:
    """Return whether the pair has a path to move to. A peer that is only monitored offers a single path."""
    return config.steering.enabled and len(config.paths_to(peer)) > 1


def monitored_interval(base_s: float, quiet_s: float, *, busy: bool, down_s: float | None) -> float:
    """Return the seconds between probes of a monitored pair's current path, which has been down for `down_s`."""
    if down_s is not None:
        return probe_interval(base_s, quiet_s, watched=False, carries=True, down=down_s < LONG_OUTAGE_S)
    return max(base_s, min(MONITORED_BUSY_S, quiet_s) if busy else quiet_s)


def probe_interval(
    base_s: float, quiet_s: float, *, watched: bool, carries: bool, down: bool, busy: bool = False
) -> float:
    """Return the seconds between probes of a link.

    `base_s` is the path's `idle_interval_s`, which is also the minimum. `quiet_s` is `probe.quiet_interval_s`.
    """
    if watched and carries:
        return base_s
    if busy and carries:
        return max(base_s, min(BUSY_S, quiet_s))
    if watched or down:
        return max(base_s, min(STANDBY_S, quiet_s))
    return max(
        base_s, quiet_s if carries or quiet_s < STANDBY_S else min(QUIET_STANDBY_FACTOR * quiet_s, _MAX_INTERVAL_S)
    )


def protected_interval(plain_s: float, quiet_s: float) -> float:
    """Return the seconds between probes of a steady link of a protected pair. `plain_s` is from `probe_interval`.

    An interval below the default is kept, because the user has then asked for especially fast detection.
    """
    return plain_s if plain_s < IDLE_INTERVAL_S else max(plain_s, min(PROTECTED_S, quiet_s))


def is_listener(own_hash: int, peer_hash: int) -> bool:
    """Return whether this node is the end that listens while the pair is quiet. It is for about half of its peers."""
    return (own_hash > peer_hash) == bool((own_hash ^ peer_hash) & 1)


def is_busy_at_peer(carrier: LinkMonitor, base_s: float, quiet_s: float) -> bool:
    busy = probe_interval(base_s, quiet_s, watched=False, carries=True, down=False, busy=True)
    return carrier.schedule.peer_wants_s == round(busy, 3)


def needs_comparison(standby: LinkMonitor, carrier: LinkMonitor) -> bool:
    if standby.sent < _WARMUP_PROBES or carrier.state is LinkState.DEGRADED:
        return True
    if standby.round_trip.smoothed is None or carrier.round_trip.smoothed is None:
        return False
    return carrier.round_trip.smoothed > max(
        _SLOWER_FACTOR * standby.round_trip.smoothed, standby.round_trip.smoothed + _SLOWER_S
    )


class PeerRanking:
    """Ranks the peers by their traffic. The top peers are `watched` (probed at full rate).

    The other peers with traffic are `busy`, and are probed less often.
    """

    def __init__(self) -> None:
        self.watched: frozenset[str] = frozenset()
        self.busy: frozenset[str] = frozenset()
        # Maps each peer to the time until which it counts as having traffic. New traffic extends that time.
        self._in_use_until: dict[str, float] = {}

    def update(
        self,
        traffic: Mapping[str, float],
        members: Collection[str],
        peers: Collection[str],
        now: float,
        monitored: Collection[str] = (),
    ) -> None:
        """Update the ranking. `traffic` maps each peer that has traffic to its recent byte count.

        `members` are the peers in this node's etcd cluster, and they always rank first. Two etcd followers exchange
        little traffic, but they need each other as soon as there is an election.

        The `monitored` peers can only be busy, and take no place from a peer that can fail over.
        """
        self._in_use_until.update(dict.fromkeys((*traffic, *members), now + IN_USE_S))
        self._in_use_until = {
            peer: until for peer, until in self._in_use_until.items() if until > now and peer in peers
        }

        def rank_key(peer: str) -> tuple[bool, float, bool]:
            is_watched = peer in self.watched
            return peer in members, traffic.get(peer, 0.0) * (_DISPLACE_FACTOR if is_watched else 1.0), is_watched

        ranked = sorted((peer for peer in self._in_use_until if peer not in monitored), key=rank_key, reverse=True)
        self.watched = frozenset(ranked[:MAX_WATCHED])
        self.busy = frozenset(self._in_use_until) - self.watched
