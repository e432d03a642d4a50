"""Decides when to ask a peer about traffic that would not survive a move, and remembers the queries and answers.

Suppose that node A sends traffic to node B. Each node lacks one fact for its checks, so A sends a query and B answers.

The query lists B's prefixes, which are the networks that A reaches through B. These prefixes are configured only on B's
peers, so B learns them from the query.

The answer lists the ports that B's tailscaled serves itself. B's kernel has no sockets for connections to these ports.
Only A can see whether such a connection is open. The answer also lists the prefixes that B would not forward, so that A
does not adopt them.

A query also says whether A has found that the backup drops part of the pair's traffic. Without a controller, B needs
this to return to the primary path together with A.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from math import inf
from typing import Final

from vagus_agent.config import Network
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, Unprotected, UnprotectedCode
from vagus_protocol.ports import MAX_PREFIXES, MAX_UNFORWARDED, TrafficAnswer, TrafficQuery

# Seconds between queries to a peer. `_REPEAT_PREFIXES_S` applies if the peer has prefixes. `_REPEAT_PORTS_S` applies if
# the peer has none, but this node has open connections to the peer. The first interval is shorter, because a peer
# forgets its prefixes when it restarts, and learns them again from the next query.
_REPEAT_PREFIXES_S, _REPEAT_PORTS_S = 60.0, 300.0
# Seconds between queries while the pair is on a backup that drops traffic, in case the peer has restarted meanwhile.
_REPEAT_DROPS_S: Final = 5.0
# An unanswered query is sent at most this many times in a row. A lossy path needs many attempts, and the answer
# decides whether the pair may leave that path.
_ATTEMPTS: Final = 10
# If a peer sends no query for this many seconds, this node forgets the prefixes from the peer's last query. The time is
# long, so that a short link outage does not erase the prefixes.
_FORGET_S: Final = 3600.0
_NOT_FORWARDED: Final = (UnprotectedCode.FORWARDING_BLOCKED, UnprotectedCode.FORWARDING_OFF)


@dataclass(slots=True)
class PeerExchange:
    """Tracks the `TrafficQuery` messages that this node exchanges with one peer, and their answers."""

    # These fields describe the last query to the peer: the prefixes in the query, the peer's ports that this node was
    # connected to, and the time of sending.
    _prefixes: tuple[Network, ...] = ()
    _ports: frozenset[int] = frozenset()
    _sent_at: float = -inf
    _unanswered: int = 0
    _drops: bool = False
    _answer: TrafficAnswer | None = None
    # The prefixes to which `_answer` applies.
    _answered: tuple[Network, ...] = ()
    # The prefixes in the peer's last query, and when that query arrived.
    _own_prefixes: tuple[Network, ...] = ()
    _queried_at: float = -inf
    _peer_drops: bool = False
    # The last answer to the peer, or None if the peer's prefixes have changed since.
    sent_answer: TrafficAnswer | None = None

    def next_query(
        self,
        prefixes: Sequence[Network],
        ports: frozenset[int],
        now: float,
        *,
        drops: bool = False,
        moved: bool = False,
    ) -> TrafficQuery | None:
        """Return the query to send now, or None if no query is due.

        `prefixes` are the networks behind the peer. `ports` are the peer's ports to which this node has open
        connections. `drops` is passed on to the peer, and `moved` is True if the pair is on a backup.
        """
        changed = tuple(prefixes) != self._prefixes or not ports <= self._ports or drops != self._drops
        interval = _REPEAT_PREFIXES_S if prefixes else _REPEAT_PORTS_S if ports else inf
        if drops and moved:
            interval = _REPEAT_DROPS_S
        expired = interval < inf and now - self._sent_at >= interval
        if not (changed or expired or 0 < self._unanswered < _ATTEMPTS):
            return None
        self._unanswered = 1 if changed or expired else self._unanswered + 1
        self._ports = ports if expired else self._ports | ports
        self._prefixes, self._drops, self._sent_at = tuple(prefixes), drops, now
        return TrafficQuery(prefixes=tuple(map(str, prefixes[:MAX_PREFIXES])), drops=drops)

    def on_answer(self, answer: TrafficAnswer) -> bool:
        """Record the peer's answer, and return whether it changes a result of `forwards`."""
        before = self._answered, self._answer.unforwarded if self._answer is not None else ()
        self._answer, self._answered, self._unanswered = answer, self._prefixes, 0
        return before != (self._answered, answer.unforwarded)

    def forwards(self, subnet: str) -> bool | None:
        """Return whether the peer would forward `subnet` on the backup, or None if it has not answered that yet."""
        if self._answer is None or ip_network(subnet) not in self._answered:
            return None
        return subnet not in self._answer.unforwarded

    def on_query(self, query: TrafficQuery, now: float) -> None:
        with suppress(ValueError):
            prefixes = tuple(map(ip_network, query.prefixes))
            if prefixes != self.own_prefixes(now):
                self.sent_answer = None
            self._own_prefixes, self._peer_drops, self._queried_at = prefixes, query.drops, now

    def peer_drops(self, now: float) -> bool:
        """Return whether the peer has found that a backup drops part of the pair's traffic."""
        return self._peer_drops and now - self._queried_at < _FORGET_S

    def own_prefixes(self, now: float) -> tuple[Network, ...]:
        """Return the networks that the peer reaches through this node, according to the peer's last query."""
        return self._own_prefixes if now - self._queried_at < _FORGET_S else ()

    def findings(self, peer: str, prefixes: Sequence[Network], ports: frozenset[int]) -> Iterator[Unprotected]:
        if unchecked := [prefix for prefix in prefixes if prefix not in self._answered[:MAX_PREFIXES]]:
            networks = tuple(map(str, unchecked[:MAX_UNPROTECTED_ITEMS]))
            yield Unprotected(code=UnprotectedCode.FORWARDING_UNCHECKED, peer=peer, networks=networks)
        if self._answer is not None and (sessions := sorted(ports.intersection(self._answer.tailscale_ports))):
            yield Unprotected(
                code=UnprotectedCode.TAILSCALE_SESSION, peer=peer, ports=tuple(sessions[:MAX_UNPROTECTED_ITEMS])
            )


def unforwarded(prefixes: Sequence[Network], backups: Collection[str], found: Sequence[Unprotected]) -> tuple[str, ...]:
    """Return the `prefixes` that this node would forward on none of the paths `backups`, according to its findings."""

    def is_dropped(prefix: str, path: str) -> bool:
        return any(
            each.code in _NOT_FORWARDED and each.path in ("", path) and prefix in each.networks for each in found
        )

    dropped = [prefix for prefix in map(str, prefixes) if backups and all(is_dropped(prefix, path) for path in backups)]
    return tuple(dropped[:MAX_UNFORWARDED])
