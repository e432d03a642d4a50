"""Decides when to ask a peer about its traffic, and remembers the queries and the answers.

A node's prefixes are configured on its peers, so the node learns them from the peers' queries. Its answer lists the
ports that its tailscaled serves, because only the client's kernel has sockets for connections to those ports.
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

# Seconds between queries to a peer: the first value if there are prefixes behind the peer, the second if this node only
# has connections to it. Prefixes are repeated more often, because the peer learns them from these queries and forgets
# them when it restarts.
_REPEAT_PREFIXES_S, _REPEAT_PORTS_S = 60.0, 300.0
# An unanswered query is sent at most this many times in a row. Agents of release 0.3 never answer.
_ATTEMPTS: Final = 3
# This node forgets the prefixes that a peer routes to it after this many seconds without a query from that peer. The
# time is long so that a temporary link outage does not erase them.
_FORGET_S: Final = 3600.0


@dataclass(slots=True)
class PeerExchange:
    """The state of the traffic queries exchanged with one peer."""

    # The last query: its prefixes, the ports that were in use, and when it was sent.
    _prefixes: tuple[Network, ...] = ()
    _ports: frozenset[int] = frozenset()
    _sent_at: float = -inf
    _unanswered: int = 0
    _answer: TrafficAnswer | None = None
    # The prefixes in the peer's last query, and when that query arrived.
    _own_prefixes: tuple[Network, ...] = ()
    _queried_at: float = -inf

    def next_query(self, prefixes: Sequence[Network], ports: frozenset[int], now: float) -> TrafficQuery | None:
        """Return the query to send now, or None. `prefixes` lie behind the peer, and `ports` are in use on it."""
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
        """Return the prefixes that the peer routes to this node."""
        return self._own_prefixes if now - self._queried_at < _FORGET_S else ()

    def findings(self, peer: str, prefixes: Sequence[Network], ports: frozenset[int]) -> Iterator[Unprotected]:
        if unchecked := prefixes if self._answer is None else prefixes[MAX_PREFIXES:]:
            networks = tuple(map(str, unchecked[:MAX_UNPROTECTED_ITEMS]))
            yield Unprotected(code=UnprotectedCode.FORWARDING_UNCHECKED, peer=peer, networks=networks)
        if self._answer is not None and (sessions := sorted(ports.intersection(self._answer.tailscale_ports))):
            yield Unprotected(
                code=UnprotectedCode.TAILSCALE_SESSION, peer=peer, ports=tuple(sessions[:MAX_UNPROTECTED_ITEMS])
            )
