"""Checks periodically that ordinary traffic reaches each peer.

A link's probes are *pinned*: they are forced through the path's interface. A wrong routing rule can therefore misdirect
ordinary traffic while the link still looks fine. To detect this, the agent occasionally sends an *unpinned* probe,
which the kernel routes like ordinary traffic.

If the unpinned probe gets no answer, the agent repeats it. Each repeat is sent together with a pinned probe for
comparison, called its *twin*. The route counts as broken once `_TWINS` twins have been answered while no unpinned probe
has.

Packet loss, a stall or a dead path affects both kinds of probe equally. A working route is therefore reported as broken
at most once in 2 ** `_TWINS` checks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from vagus_agent.links.link import LinkMonitor

_TWINS: Final = 24
_RETRY_S: Final = 0.25
# An unanswered check is normally retried every `_RETRY_S`. The retries slow down to one every `_SLOW_RETRY_S` after
# `_FAST_ATTEMPTS` attempts, or once the route counts as broken.
_FAST_ATTEMPTS, _SLOW_RETRY_S = 40, 2.0
# The time between route checks is `_PROBES_PER_CHECK` times the link's `plain_interval`, but stays between
# `_MIN_INTERVAL_S` and `_MAX_INTERVAL_S`.
_PROBES_PER_CHECK, _MIN_INTERVAL_S, _MAX_INTERVAL_S = 40, 10.0, 300.0


def check_interval(probe_interval_s: float) -> float:
    return min(max(_PROBES_PER_CHECK * probe_interval_s, _MIN_INTERVAL_S), _MAX_INTERVAL_S)


class RouteProbe(NamedTuple):
    """A route check probe to send. `family` is 4 or 6, or 0 for the family of the link's own probes."""

    link: LinkMonitor
    pinned: bool
    family: int = 0


@dataclass(slots=True)
class _RouteCheckState:
    family: int = 0
    sent_at: float = -inf
    path: str = ""
    # `attempts` counts the normally routed probes that went unanswered in a row. Each retry is sent together with a
    # comparison probe that is forced through the path's interface. `twins` counts the answered comparison probes, which
    # show that the link works and the route does not. An answer to a normally routed probe resets both counts.
    attempts: int = 0
    twins: int = 0
    # Maps the (seq, sent_us) of each unanswered probe to whether it was forced through the path's interface.
    waiting: dict[tuple[int, int], bool] = field(default_factory=dict)

    @property
    def lost(self) -> bool:
        return self.twins >= _TWINS

    def due(self, link: LinkMonitor) -> float:
        if not self.attempts:
            return self.sent_at + check_interval(link.schedule.plain_interval)
        return self.sent_at + (_SLOW_RETRY_S if self.lost or self.attempts > _FAST_ATTEMPTS else _RETRY_S)


class RouteChecks:
    def __init__(self) -> None:
        self._routes: dict[str, _RouteCheckState] = {}
        self.deadline = inf

    @property
    def lost(self) -> dict[str, str]:
        """Return the peers whose route counts as broken, each with the path that should carry the peer's traffic."""
        return {peer: route.path for peer, route in self._routes.items() if route.lost}

    def request(self, peer: str, family: int) -> None:
        """Check the route to `peer` at the next poll. This and all later checks use the IP version `family`."""
        route = self._routes.setdefault(peer, _RouteCheckState())
        route.family, route.sent_at = family, -inf

    def poll(self, carriers: Mapping[str, LinkMonitor], now: float) -> Iterator[RouteProbe]:
        """Yield the probes that are due. Pass each one to `record_sent` after sending it.

        `carriers` maps each peer to the link that should carry its traffic, if that link is alive.
        """
        self._routes = {peer: self._routes.get(peer) or _RouteCheckState() for peer in carriers}
        self.deadline = inf
        for peer, link in carriers.items():
            route = self._routes[peer]
            route.path = link.path
            if link.sleep.is_resting(now) and not route.attempts:
                continue
            if now >= route.due(link):
                # Send the normally routed probe first, and the probe that is forced through the interface second. A
                # full queue drops the later packet. In the opposite order, a full queue would make the route look
                # broken.
                yield RouteProbe(link, False, route.family)
                if route.attempts and not route.lost:
                    yield RouteProbe(link, True)
                route.attempts, route.sent_at = route.attempts + 1, now
            self.deadline = min(self.deadline, route.due(link))

    def record_sent(self, check: RouteProbe, token: tuple[int, int]) -> None:
        waiting = self._routes[check.link.peer].waiting
        waiting[token] = check.pinned
        if len(waiting) > 2 * _TWINS:
            del waiting[next(iter(waiting))]

    def record_echo(self, peer: str, token: tuple[int, int]) -> bool:
        """Record an echo, and return whether it belongs to a route check.

        The echo may arrive on any path, because traffic may be moving.
        """
        route = self._routes.get(peer)
        if route is None or token not in route.waiting:
            return False
        if route.waiting.pop(token):
            route.twins += 1
        else:
            self._routes[peer] = _RouteCheckState(route.family, route.sent_at)
        return True
