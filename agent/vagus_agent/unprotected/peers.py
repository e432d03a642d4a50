"""Decides when to ask a peer about traffic that would not survive a move, and remembers the queries and answers.

Suppose that node A sends traffic to node B. Each node lacks one fact for its checks, so A sends a query and B answers.

The query lists B's prefixes, which are the networks that A reaches through B. These prefixes are configured only on B's
peers, so B learns them from the query.

The answer lists the ports that B's tailscaled serves itself. B's kernel has no sockets for connections to these ports.
Only A can see whether such a connection is open.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from math import inf
from typing import Final

from vagus_agent.config import Network
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, Unprotected, UnprotectedCode
from vagus_protocol.ports import MAX_PREFIXES, TrafficAnswer, TrafficQuery

# Seconds between queries to a peer. `_REPEAT_PREFIXES_S` applies if the peer has prefixes. `_REPEAT_PORTS_S` applies if
# the peer has none, but this node has open connections to the peer. The first interval is shorter, because a peer
# forgets its prefixes when it restarts, and learns them again from the next query.
_REPEAT_PREFIXES_S, _REPEAT_PORTS_S = 60.0, 300.0
# An unanswered query is sent at most this many times in a row. Agents of release 0.3 never answer.
_ATTEMPTS: Final = 3
# If a peer sends no query for this many seconds, this node forgets the prefixes from the peer's last query. The time is
# long, so that a short link outage does not erase the prefixes.
_FORGET_S: Final = 3600.0


@dataclass(slots=True)
class PeerExchange:
    """Tracks the `TrafficQuery` messages that this node exchanges with one peer, and their answers."""

    # These fields describe the last query to the peer: the prefixes in the query, the peer's ports that this node was
    # connected to, and the time of sending.
    _prefixes: tuple[Network, ...] = ()
    _ports: frozenset[int] = frozenset()
    _sent_at: float = -inf
    _unanswered: int = 0
    _answer: TrafficAnswer | None = None
    # The prefixes in the peer's last query, and when that query arrived.
    _own_prefixes: tuple[Network, ...] = ()
    _queried_at: float = -inf

    def next_query(self, prefixes: Sequence[Network], ports: frozenset[int], now: float) -> TrafficQuery | None:
        """Return the query to send now, or None if no query is due.

        `prefixes` are the networks behind the peer. `ports` are the peer's ports to which this node has open
        connections.
        """
        changed = tuple(prefixes) != self._prefixes or not ports <= self._ports
        interval = _REPEAT_PREFIXES_S if prefixes else _REPEAT_PORTS_S if ports else inf
        expired = interval < inf and now - self._sent_at >= interval
        if not (changed or expired or 0 < self._unanswered < _ATTEMPTS):
            return None
        self._unanswered = 1 if changed or expired else self._unanswered + 1
        self._ports = ports if expired else self._ports | ports
        self._prefixes, self._sent_at = tuple(prefixes), now
        return TrafficQuery(prefixes=tuple(map(str, prefixes[:MAX_PREFIXES])))

    def on_answer(self, answer: TrafficAnswer) -> None:
        self._answer, self._unanswered = answer, 0

    def on_query(self, query: TrafficQuery, now: float) -> None:
        with suppress(ValueError):
            self._own_prefixes, self._queried_at = tuple(map(ip_network, query.prefixes)), now

    def own_prefixes(self, now: float) -> tuple[Network, ...]:
        """Return the networks that the peer reaches through this node, according to the peer's last query."""
        return self._own_prefixes if now - self._queried_at < _FORGET_S else ()

    def findings(self, peer: str, prefixes: Sequence[Network], ports: frozenset[int]) -> Iterator[Unprotected]:
        if unchecked := prefixes if self._answer is None else prefixes[MAX_PREFIXES:]:
            networks = tuple(map(str, unchecked[:MAX_UNPROTECTED_ITEMS]))
            yield Unprotected(code=UnprotectedCode.FORWARDING_UNCHECKED, peer=peer, networks=networks)
        if self._answer is not None and (sessions := sorted(ports.intersection(self._answer.tailscale_ports))):
            yield Unprotected(
                code=UnprotectedCode.TAILSCALE_SESSION, peer=peer, ports=tuple(sessions[:MAX_UNPROTECTED_ITEMS])
            )
