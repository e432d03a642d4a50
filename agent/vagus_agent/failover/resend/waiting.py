"""Keeps the latest unanswered requests to one peer, until both ends have left the path that lost them.

The peer must have moved too, or the answer would be lost.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import Final

from vagus_agent.failover.copies.plan import UNANSWERED_BURST, UnansweredRequest

# Seconds after which a program repeats its SYN or its query by itself.
_SYN_RETRY_S, _QUERY_RETRY_S = 1.0, 5.0
# The kernel's timer and a busy agent can delay a report by this many seconds.
_LATE_S: Final = 0.1


@dataclass(slots=True)
class WaitingRequests:
    # The path of this node's traffic and when it took that path, and the path of the peer's traffic.
    path: str
    moved_at: float = -inf
    peer_path: str = ""
    # Each request with the earliest time at which it may have been sent.
    _requests: deque[tuple[float, UnansweredRequest]] = field(default_factory=lambda: deque(maxlen=UNANSWERED_BURST))

    def add(self, request: UnansweredRequest, now: float) -> None:
        sent_at = now - request.age_s
        # A request that took another path long after the move is bound to that path.
        if request.path == self.path or sent_at - _LATE_S <= self.moved_at:
            self._requests.append((sent_at, request))

    def pop_due(self, now: float) -> list[UnansweredRequest]:
        """Return the requests to send again now."""
        if self.path != self.peer_path:
            return []
        due = [(sent_at, request) for sent_at, request in self._requests if request.path != self.path]
        for each in due:
            self._requests.remove(each)
        return [request for sent_at, request in due if now - sent_at < _replaced_after_s(request)]


def _replaced_after_s(request: UnansweredRequest) -> float:
    """Return when the program's own retry is reported, unless that is answered or the program has given up."""
    return (_SYN_RETRY_S if request.is_syn else _QUERY_RETRY_S) + request.age_s
