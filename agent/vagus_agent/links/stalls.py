"""Counts stalls: moments when the network delayed the packets on all paths to a peer at once, as Wi-Fi does."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import Final

from vagus_agent.links.link import DOWN, UNKNOWN, LinkMonitor
from vagus_protocol.messages import Stalls

# A reply that arrives this many seconds later than usual counts as delayed. Anything less is ordinary jitter.
_DELAYED_S: Final = 0.1
_STALL_WINDOW_S: Final = 60.0


class StallLog:
    def __init__(self) -> None:
        # Each stall's end time, peer and duration.
        self._stalls: deque[tuple[float, str, float]] = deque()
        # For each peer, the start and the end of the last period in which it answered on none of its paths.
        self._silences: dict[str, tuple[float, float]] = {}

    def on_echo(
        self, link: LinkMonitor, siblings: Iterable[LinkMonitor], rtt: float, peer_lag: float, now: float
    ) -> None:
        """Record the stall that delayed this echo, if any. Call this before the link learns of the echo.

        Nothing is recorded if this node or the peer was running late, because the network is then not to blame.
        """
        delay = rtt - (link.round_trip.smoothed or rtt)
        if link.all_silent:
            self._silences[link.peer] = link.since, now
        # When the network stops holding packets back, several delayed replies arrive together. Check all of them,
        # because the first one may answer a recent probe and show hardly any delay.
        started, ended = self._silences.get(link.peer, (-inf, -inf))
        if delay < _DELAYED_S or now - ended > _DELAYED_S or link.round_trip.own_lag or peer_lag:
            return
        if all(other is link or other.state in (DOWN, UNKNOWN) for other in siblings):
            return
        # A probe that was sent in the middle of the outage was delayed for only part of it. Use the time for which the
        # peer was silent, if that is longer than the probe's delay.
        delay = max(delay, now - started)
        # Record each stall only once, however many replies it delayed.
        if not any(name == link.peer and ended_at > now - delay for ended_at, name, _ in self._stalls):
            self._stalls.append((now, link.peer, delay))

    def recent(self, now: float) -> tuple[Stalls, ...]:
        """Return how often in the last minute all paths to each peer were delayed at once, and the longest delay."""
        while self._stalls and self._stalls[0][0] < now - _STALL_WINDOW_S:
            self._stalls.popleft()
        delays_by_peer: dict[str, list[float]] = {}
        for _, peer, seconds in self._stalls:
            delays_by_peer.setdefault(peer, []).append(seconds)
        return tuple(
            Stalls(peer=peer, count=len(delays), longest_s=max(delays)) for peer, delays in delays_by_peer.items()
        )
