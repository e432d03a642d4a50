"""Notices a node whose session on the broker is taken over by another login, which is possible before release 0.8.

The broker discards the other machine's messages, so the only sign is that the node keeps reconnecting.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.core.fleet.fleet import Fleet
from vagus_protocol.messages import Event, EventKind
from vagus_protocol.upgrades import is_older

# Two clients with the same ID end each other's sessions, and each reconnects at least every 10 s. A bad line needs
# longer to break this many sessions.
_LOGINS, _WITHIN_S = 10, 100.0
_FIRST_PROTECTED_RELEASE: Final = "0.8"


class DisplacedSessions:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        # The times of each node's latest logins, oldest first.
        self._logins: dict[str, list[float]] = {}

    def on_event(self, event: Event, now: float) -> None:
        if event.kind is EventKind.UPLINK and event.node in self._fleet.nodes:
            self._logins[event.node] = [*self._logins.get(event.node, ()), now - event.age_s][-_LOGINS:]

    def includes(self, node: str, now: float) -> bool:
        logins = self._logins.get(node, [])
        if len(logins) < _LOGINS:
            return False
        state = self._fleet.nodes[node]
        # A broker or an agent that keeps restarting causes logins too, and so does a clone with the same login.
        since = max(now - _WITHIN_S, self._fleet.session_at or 0.0, state.session_at)
        if logins[0] < since or (state.duplicates is not None and state.duplicates.seen_at >= since):
            return False
        return state.presence is not None and is_older(state.presence.version, _FIRST_PROTECTED_RELEASE)
