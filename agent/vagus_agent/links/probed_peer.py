"""Tracks what a peer's packets say about its agent and its links."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from vagus_agent.links.lag import LAG_CAP_S, AnswerDelay
from vagus_agent.links.link import DOWN, SUSPECT, UNKNOWN, LinkMonitor
from vagus_protocol.probe import (
    Packet,
    Views,
)

# A probe from the peer causes a probe of a link that is down only if the last one is this many seconds old.
_DOWN_REPROBE_S: Final = 1.0

# For this many seconds after a burst has succeeded, the peer's verdict on the same suspicion starts no other.
_TESTED_WITHIN_S: Final = 1.0


class ProbedPeer(Struct):
    name: str
    hash: int
    links: dict[str, LinkMonitor]
    # The random ID of the peer's agent process. The ID is taken only from echoes. An echo must match a probe that this
    # node has just sent, so it cannot be a replay.
    boot: int | None = None
    # For each path, the `boot` in its last echo, and when that probe was sent.
    echoes: dict[str, tuple[int, float]] = {}
    last_seq: int | None = None
    views: Views = ()
    # True once a probe has arrived from the peer.
    answers_wide: bool = False
    delay: AnswerDelay = msgspec.field(default_factory=AnswerDelay)

    @property
    def primary(self) -> LinkMonitor:
        return next(iter(self.links.values()))

    def set_boot(self, boot: int) -> None:
        self.boot, self.last_seq = boot, None
        for link in self.links.values():
            link.heard_seq = None

    def on_link_probe(self, link: LinkMonitor, packet: Packet, gap_s: float, now: float) -> bool:
        """Count a probe with which the peer monitors `link`, and return whether the link's schedule has changed."""
        # The peer's sequence numbers start over when its agent restarts, so they are compared only within one `boot`.
        same_boot = packet.boot == self.boot
        late = same_boot and not is_newer(packet.seq, link.heard_seq)
        link.on_peer_probe(late=late, seq=packet.seq if same_boot else link.heard_seq)
        link.heard_at = now
        if same_boot and not late:
            link.schedule.peer_every_s = packet.interval_ms / 1000
        if link.state in (DOWN, UNKNOWN):
            # If only this direction works, each of the peer's probes arrives here. Do not match its rate.
            if due := link.state is UNKNOWN or now - link.schedule.last_sent >= _DOWN_REPROBE_S:
                link.probe_soon(now)
            return due
        if not same_boot:
            # The peer has restarted, or now announces something else about copies. Its probes are ignored until an echo
            # confirms the new `boot`, so do not wait for the next routine probe.
            link.probe_after(gap_s, now)
        return not same_boot

    def apply_views(self, packet: Packet, path_names: Mapping[int, str], now: float) -> bool:
        """Record the link states that the peer reports in `packet`, and return whether any has changed.

        If the peer newly reports a link as suspect or down, this node starts a burst of probes on that link.
        """
        lag = min(packet.lag_ms / 1000, LAG_CAP_S)
        for link in self.links.values():
            link.round_trip.peer_lag = lag
        if packet.views == self.views:
            return False
        self.views, changed = packet.views, False
        for digest, state in packet.views:
            viewed_link = self.links.get(path_names.get(digest, ""))
            if viewed_link is None or viewed_link.peer_state is state:
                continue
            # The peer may have recovered from its last suspicion unheard, so "down" can be about a new failure.
            is_untested = state is DOWN and now - viewed_link.since > _TESTED_WITHIN_S
            if is_untested or (state in (SUSPECT, DOWN) and viewed_link.peer_state not in (SUSPECT, DOWN)):
                viewed_link.on_alarm(now)
            viewed_link.peer_state, changed = state, True
        return changed


def is_newer(seq: int, last: int | None) -> bool:
    """Return whether `seq` comes after `last` in 32-bit serial arithmetic (RFC 1982)."""
    return last is None or 0 < (seq - last) & 0xFFFFFFFF < 2**31
