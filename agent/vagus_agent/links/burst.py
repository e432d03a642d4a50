"""Decides when an unanswered burst of probes means that a link is down.

Two situations change how long this node waits before it declares a link down:

All paths to the peer may go silent together. Then no single path is at fault: a radio or a busy machine is delaying all
packets, or the peer is gone. An unanswered burst therefore counts only if the peer has answered on another path in the
meantime. Otherwise the link stays `suspect`, and goes down after `_SILENCE_S`. When the peer answers again on any path,
the link returns to `suspect` and is tested again.

A link that has never answered may still be starting. Its tunnel needs an endpoint and a handshake, and the peer's agent
must be running and know this node. The link therefore stays `unknown` for `_STARTUP_S`. The wait is shorter if a
failover depends on the link's state. The shorter wait counts only if the peer still answers on another path near its
end, because a machine that is booting can stall for the whole wait.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final

from vagus_agent.links.early_burst import EarlyBurst
from vagus_agent.links.round_trip import FIRST_WAIT_S, INITIAL_TIMEOUT_S, MAX_RISE_S, RoundTrip
from vagus_protocol.messages import LinkState

# Seconds that a new link may stay unanswered before it is declared down. The wait starts again when the peer first
# answers on another path. A relayed tunnel needs two WireGuard handshakes, one with the relay and one with the peer.
# This value allows two retries of each handshake. The drawback is that a backup path that never works is reported only
# after this wait.
_STARTUP_S: Final = 25.0
# This many seconds before a new link would be declared down, the agent probes the other paths to check that the peer
# is still reachable. Starting this early leaves time for the reply, so the check does not delay a failover.
_RECHECK_S: Final = 2.5
# If all paths to a peer go silent together, they count as down after this many seconds. The wait is long because Wi-Fi
# can delay packets by up to 2 s.
_SILENCE_S: Final = 3.0
# A lossy link loses a whole burst by chance now and then, so its burst may get this many more probes.
_MAX_EXTRA: Final = 3


@dataclass(slots=True)
class Burst:
    _round_trip: RoundTrip
    started_at: float
    early: EarlyBurst = field(default_factory=EarlyBurst)
    running: bool = False
    # The probes that are still to be sent, and how many `rationing.py` has added or, if negative, cancelled.
    left: int = 0
    extra: int = 0
    # True if the link last became suspect because of the peer's report.
    alarmed: bool = False
    # The link cannot go down for missing replies before this time. The value is None until the peer has answered on
    # another path, which shows that this link has failed and not the peer.
    counts_from: float | None = None
    # For a link that has never answered: the send time of the first probe that the peer answered on another path, and
    # how many attempts at a WireGuard handshake a failover waits for.
    peer_seen: float | None = None
    handshakes: int = 1
    _deadline: float = inf

    def start(self, probes: int, now: float) -> None:
        self.running, self.left, self.extra, self.started_at, self.counts_from = True, probes, 0, now, None

    def prolong(self) -> None:
        if self.left == 1 and self.extra < _MAX_EXTRA:
            self.left, self.extra = 2, self.extra + 1

    def on_sent(self, now: float) -> None:
        self.left -= 1
        self._deadline = max(self._confirm_deadline, now + self._round_trip.last_wait - self._head_start)

    def verdict_at(self, state: LinkState, since: float, peer_state: LinkState | None, carries: bool) -> float:
        """Return the time at which the link goes down without a reply. All probes must have been sent."""
        deadline = self._deadline
        if state is LinkState.SUSPECT:
            deadline = max(deadline, since + _SILENCE_S if self.counts_from is None else self.counts_from)
            deadline = min(deadline, max(self.early.lost_at, self.early.last_sent + self._round_trip.last_wait, since))
        elif state is LinkState.UNKNOWN and self.counts_from is not None:
            deadline = max(self._short_wait_end(peer_state), self.counts_from)
        elif state is LinkState.UNKNOWN and (peer_state is not LinkState.DOWN or self.delays_failover(carries)):
            deadline = max(deadline, (since if self.peer_seen is None else self.peer_seen) + _STARTUP_S)
        return deadline + self._round_trip.lag_allowance

    def delays_failover(self, carries: bool) -> bool:
        """Return whether a failover has to wait until the state of a link that has never answered is known."""
        return carries and self.peer_seen is not None

    def needs_recheck(self, peer_state: LinkState | None, now: float) -> bool:
        """Return whether it is time to check that the peer is still reachable on another path; see `_RECHECK_S`."""
        undecided = self.running and not self.left and self.counts_from is None
        return undecided and now >= self._short_wait_end(peer_state) - _RECHECK_S

    def confirm_new(self, now: float) -> None:
        """Record that the peer answered on another path. The new link may go down after one more probe timeout."""
        self.counts_from = now + INITIAL_TIMEOUT_S

    def confirm(self, sent: float, now: float, late_s: float) -> None:
        """Let the burst count, because the peer has answered on another path."""
        # If the other path's packets were delayed, allow this path's replies to be a little later too. The peer's head
        # start then counts for less, because the same stall may have held up the peer's probes.
        extra_s = min(now - sent + late_s, self._round_trip.confirm_wait) - max(self._head_start - late_s, 0.0)
        self.counts_from = max(now + extra_s, self._confirm_deadline)

    def confirm_early(self, sent: float, now: float, late_s: float) -> None:
        """Do the same as `confirm` for the early burst."""
        rtt = self._round_trip.smoothed or 0.0
        own_wait = self.early.started_at + rtt + min(rtt, MAX_RISE_S)
        other_wait = now + min(now - sent, self._round_trip.confirm_wait)
        self.early.lost_at = max(own_wait, other_wait) - max(self.early.head_start - late_s, 0.0)

    def _short_wait_end(self, peer_state: LinkState | None) -> float:
        if peer_state is LinkState.DOWN or self.peer_seen is None:
            return self._deadline
        return max(self._deadline, self.peer_seen + INITIAL_TIMEOUT_S + self.handshakes * FIRST_WAIT_S)

    @property
    def _confirm_deadline(self) -> float:
        return self.started_at + self._round_trip.confirm_wait - self._head_start

    @property
    def _head_start(self) -> float:
        """Return how many seconds earlier the peer began to confirm this link's failure, or 0 if this node began first.

        This node shortens its own wait by that time, so that both ends declare the link down together. A failover needs
        both ends to agree.
        """
        return (self._round_trip.smoothed or 0.0) / 2 if self.alarmed else 0.0
