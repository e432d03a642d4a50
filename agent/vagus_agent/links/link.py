"""Decides from probe results whether a link works. A link is one path to one peer.

This module uses four terms:

  - A *routine* probe (`idle` in the code) is sent at the link's regular interval.
  - A *burst* is a quick series of probes that checks whether the link has really failed.
  - An *alarm* is a probe that reports a suspect link to the peer. It travels over the other paths.
  - A *wide* probe is a full-size packet. It checks that large packets pass.

A link starts as `unknown`, and is `up` after several replies in a row. It is `degraded` while it loses too many probes.
When a probe is missed or an alarm arrives, the link becomes `suspect` and this node sends a burst. Any reply restores
the previous state. Without a reply, the link goes `down` until several probes in a row are answered again.
`TRANSITIONS` lists all state changes.

Two situations change how long this node waits before it declares a link down:

All paths to the peer may go silent together. Then no single path is at fault: a radio or a busy machine is delaying all
packets, or the peer is gone. An unanswered burst therefore counts only if the peer has answered on another path in the
meantime. Otherwise the link stays `suspect`, and goes down after `_SILENCE_S`. When the peer answers again on any path,
the link returns to `suspect` and is tested again.

A link that has never answered may still be starting. Its tunnel needs an endpoint and a handshake, and the peer's agent
must be running and know this node. The link therefore stays `unknown` for `_STARTUP_S`. The wait is shorter if a
failover depends on the link's state.
"""

from __future__ import annotations

from enum import StrEnum
from math import inf
from typing import Final

from msgspec import Struct

from vagus_agent.config import ProbeConfig
from vagus_agent.links.budget import Priority
from vagus_agent.links.early_burst import MIN_RTT_S, EarlyBurst
from vagus_agent.links.pings import PingRecord
from vagus_agent.overlay.peer_list import Listing
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE, Usability, ceiling, is_black_hole

UNKNOWN, UP, DEGRADED, SUSPECT, DOWN = LinkState


class LinkSignal(StrEnum):
    STREAK = "streak"  # several probes in a row were answered
    REPLY = "reply"  # a single probe was answered
    MISS = "miss"  # a probe was not answered in time
    ALARM = "alarm"  # the peer reports this link as suspect
    LOST = "burst lost"  # no probe of the burst was answered
    SILENCE = "silence"  # no path to the peer has answered for a long time
    BACK = "back"  # the peer answers again on some path
    LOSSY = "lossy"
    CLEAN = "clean"
    UNSENDABLE = "unsendable"  # the kernel refuses to send on this path


# On REPLY, a SUSPECT link returns to its previous state (UP or DEGRADED); see `LinkMonitor._apply`.
TRANSITIONS: Final[dict[tuple[LinkState, LinkSignal], LinkState]] = {
    (UNKNOWN, LinkSignal.STREAK): UP,
    (UNKNOWN, LinkSignal.LOST): DOWN,
    (UNKNOWN, LinkSignal.UNSENDABLE): DOWN,
    (UP, LinkSignal.MISS): SUSPECT,
    (UP, LinkSignal.ALARM): SUSPECT,
    (UP, LinkSignal.LOSSY): DEGRADED,
    (UP, LinkSignal.UNSENDABLE): DOWN,
    (DEGRADED, LinkSignal.MISS): SUSPECT,
    (DEGRADED, LinkSignal.ALARM): SUSPECT,
    (DEGRADED, LinkSignal.CLEAN): UP,
    (DEGRADED, LinkSignal.UNSENDABLE): DOWN,
    (SUSPECT, LinkSignal.REPLY): UP,
    (SUSPECT, LinkSignal.LOST): DOWN,
    (SUSPECT, LinkSignal.SILENCE): DOWN,
    (SUSPECT, LinkSignal.UNSENDABLE): DOWN,
    (DOWN, LinkSignal.STREAK): UP,
    (DOWN, LinkSignal.BACK): SUSPECT,
}

# Constants from RFC 6298 (TCP's retransmission timer). `_ALPHA` smooths the round trip time, and `_BETA` smooths its
# variation. The timeout is the round trip time plus `_K` times the variation. `_INITIAL_TIMEOUT_S` applies before the
# first measurement.
_ALPHA: Final = 1 / 8
_BETA: Final = 1 / 4
_K: Final = 4
_INITIAL_TIMEOUT_S: Final = 1.0
# The weight of a higher sample in `rtt_floor`.
_FLOOR_ALPHA: Final = 1 / 32
# Seconds before a link that has never answered may be declared down. If both ends of a WireGuard tunnel start a
# handshake at once, both may fail, and they retry after 5 s (REKEY_TIMEOUT) plus up to a third of a second.
_FIRST_WAIT_S: Final = 5.5
# Seconds that a new link may stay unanswered before it is declared down. The wait starts again when the peer first
# answers on another path. A relayed tunnel needs two WireGuard handshakes, one with the relay and one with the peer.
# This value allows two retries of each handshake. The drawback is that a backup path that never works is reported only
# after this wait.
_STARTUP_S: Final = 25.0
# With a new peer, one end delays its first probe by this many seconds, so that the first handshakes do not collide.
_STAGGER_S: Final = 0.6
# The number of replies in a row that change a new link's state from `unknown` to `up`. A single reply is not enough
# proof that the link works.
_FIRST_STREAK: Final = 2
# A link's first probe is sent within `FIRST_PROBE_WITHIN_S` seconds. If a link answers but is not up yet, its next
# probe is sent within `_REPROBE_WITHIN_S`. Both limits also apply to rarely probed links, such as those on a metered
# path. Otherwise such a link would stay unknown after a start, or down after an outage, for minutes.
FIRST_PROBE_WITHIN_S: Final = 1.0
_REPROBE_WITHIN_S: Final = 0.25
# Traffic does not return to a path that has high jitter, and the jitter estimate can fall only when a reply arrives. On
# a rarely probed link, a few delayed replies would therefore keep traffic away for minutes. To avoid this, a link with
# more than `_JITTER_S` of jitter gets extra probes. The first `_SETTLE_PROBES` extra probes are `_SETTLE_S` apart, and
# later ones are `_SETTLE_COST_S` apart.
_JITTER_S: Final = 0.025
_SETTLE_S, _SETTLE_PROBES, _SETTLE_COST_S = 2.0, 32, 20.0
# A burst waits at most this many seconds longer than the usual round trip, not counting jitter and lag. Queues and
# retransmissions add about the same delay to every path, so a very long path needs no more than this.
_MAX_RISE_S: Final = 0.3
# If all paths to a peer go silent together, they count as down after this many seconds. The wait is long because Wi-Fi
# can delay packets by up to 2 s.
_SILENCE_S: Final = 3.0
# The minimum number of probes needed to judge packet loss.
_MIN_LOSS_SAMPLES: Final = 50
# While the budget rations a link's probes, fewer losses than this in the small sample can be chance.
_MIN_RATIONED_LOSSES: Final = 6
_WINDOW_S: Final = 60
# A link counts as steady only this many seconds after it came up or was last suspect. That is long enough to learn a
# new round trip time, and to know whether a missed probe was lost or only late.
_STEADY_AFTER_S: Final = 8.0
# A link counts as steady again this many seconds after a lost probe. Serious loss takes another probe within that time.
# With a longer time, the extra probes would keep finding the occasional loss of an ordinary line, and never slow down.
_STEADY_AFTER_LOSS_S: Final = 20.0
# Each lost routine probe adds `_LOSS_WEIGHT` to a score, and each answered one subtracts 1, so the score grows if more
# than one probe in 12 is lost. The loss counts as heavy from `_HEAVY_SCORE` until the score is back at 0.
_LOSS_WEIGHT, _HEAVY_SCORE, _MAX_SCORE = 11, 36, 80
# A report of unanswered traffic is recent for this many seconds.
_DOUBT_S: Final = 2.0
# The end of a quiet pair that listens to the peer's probes sends only one in `LISTENER_FACTOR` of its own. It also
# probes when the peer's probe is `_OVERDUE_S` seconds late.
LISTENER_FACTOR: Final = 3
_OVERDUE_S: Final = 0.25
# A routine probe that is sent less than this many seconds before a scheduled probe replaces that probe.
_EARLY_S: Final = 0.01
# Full-size ("wide") probes test whether large packets pass. The first one is sent when a link comes up, and then one
# after every `_WIDE_EVERY` × `plain_interval`. An unanswered wide probe is repeated every `_WIDE_RETRY_S`. After
# `_WIDE_LOSS_THRESHOLD` losses in a row, the agent concludes that the link drops large packets. It then retries every
# `_WIDE_SLOW_RETRY_S`, because an operator may be fixing the problem. On a link with 20% packet loss, that many losses
# in a row happen by chance once an hour. They are then reported as ordinary loss.
_WIDE_EVERY: Final = 50
_WIDE_RETRY_S: Final = 1.0
_WIDE_LOSS_THRESHOLD: Final = 5
_WIDE_SLOW_RETRY_S: Final = 10.0
_WIDE_RECENT_S: Final = 3.0


class LinkChange(Struct, frozen=True):
    link: LinkMonitor
    old: LinkState
    new: LinkState
    reason: str
    at: float


class LinkMonitor:
    """The state of one link. Times are monotonic seconds, and state transitions are appended to `changes`."""

    __slots__ = (
        "_alarmed",
        "_buckets",
        "_burst_deadline",
        "_burst_left",
        "_burst_skipped",
        "_burst_started_at",
        "_counts_from",
        "_endpoint",
        "_endpoint_since",
        "_handshakes",
        "_loses_heavily",
        "_loss_score",
        "_lost_at",
        "_overtaken",
        "_peer_seen",
        "_previous_reason",
        "_previous_state",
        "_relearn_from",
        "_routine_at",
        "_scheduled_slot",
        "_sendable",
        "_settings",
        "_settle_paid_at",
        "_silent",
        "_streak",
        "_transport",
        "_up_since",
        "_vouched_at",
        "black_hole",
        "blocked_ports",
        "calm_interval",
        "carries",
        "changes",
        "doubted_at",
        "early",
        "heard",
        "heard_seq",
        "hurried",
        "idle_interval",
        "in_use",
        "last_reply",
        "last_sent",
        "listing",
        "misses",
        "next_send",
        "own_lag",
        "path",
        "peer",
        "peer_every_s",
        "peer_lag",
        "peer_state",
        "peer_wants_s",
        "phase",
        "pings",
        "plain_interval",
        "rationed_at",
        "reason",
        "reordered",
        "rtt",
        "rtt_floor",
        "rttvar",
        "sent",
        "since",
        "slight_loss",
        "state",
        "wants_s",
        "wide_bytes",
        "wide_due",
        "wide_lost",
        "wide_lost_at_endpoint",
        "wide_sent_at",
        "wide_since",
    )

    def __init__(
        self, peer: str, path: str, idle_interval: float, settings: ProbeConfig, start: float, changes: list[LinkChange]
    ) -> None:
        self.peer = peer
        self.path = path
        # `idle_interval` is the seconds between routine probes. `plain_interval` is what it would be if no packet
        # copies protected the pair; see links/pace.py.
        self.idle_interval = self.plain_interval = idle_interval
        # What `idle_interval` would be if the link were steady. The budget always covers one probe in each such
        # interval, and `_scheduled_slot` numbers the last interval that has had its probe.
        self.calm_interval = idle_interval
        self._scheduled_slot: float | None = None
        # True if the link is probed more often than that only to measure slight loss.
        self.slight_loss = False
        # When the budget last slowed down the measuring of this link.
        self.rationed_at = -inf
        self._loss_score, self._loses_heavily = 0, False
        # True if an event has asked for the next probe.
        self.hurried = False
        # Equal to `next_send` unless something has changed the time of the next routine probe.
        self._routine_at = inf
        # When a probe from the peer last replaced one of this node's; see `listen`.
        self._vouched_at = -inf
        self.early = EarlyBurst()
        # The two ends of a link agree on how often to probe it; see links/pace.py. `wants_s` is the interval that this
        # node proposes, or None to propose `idle_interval`. `peer_wants_s` is the interval that the peer proposes, or
        # None until the peer has reported one.
        self.wants_s: float | None = None
        self.peer_wants_s: float | None = None
        # Seconds between the peer's own probes.
        self.peer_every_s = inf
        self.state = UNKNOWN
        self.since = start
        self.reason = "not probed yet"
        self.rtt: float | None = None
        self.rttvar = 0.0
        # The round trip without queues. It follows a lower sample at once, and a higher one slowly.
        self.rtt_floor = inf
        self.last_reply: float | None = None
        self.last_sent = start
        self.next_send = start
        # Routine probes are sent a whole number of intervals before or after this time.
        self.phase = start
        self.peer_state: LinkState | None = None
        self.listing = Listing.LISTED
        self.pings = PingRecord()
        # How many seconds this node and the peer are running late. The delay is in the agent's event loop or, on a
        # machine that is short of CPU, in the tunnel daemon.
        self.own_lag = self.peer_lag = 0.0
        self.changes = changes
        # True if traffic to the peer is routed over this link.
        self.carries = False
        # False only if this node is known to have no traffic with the peer on any path.
        self.in_use = True
        # When the kernel last reported that traffic over this link gets no answer.
        self.doubted_at = -inf
        # The time when the peer was first known to be running, or None. This is the send time of the first probe that
        # the peer answered on another path.
        self._peer_seen: float | None = None
        # How many attempts at a WireGuard handshake to wait for, before a link that has never answered is declared
        # down. This applies only if traffic is routed over the link.
        self._handshakes = 1
        # `_transport` holds how the tunnel reaches the peer (for example over the LAN or through a relay), and the name
        # of the relay. When this changes, the old round trip time is no longer valid. `_relearn_from` is then the time
        # of the change, and the first reply to a later probe replaces the estimate.
        self._transport = ("", "")
        self._relearn_from = inf
        # True if the peer's last probe arrived out of order.
        self._overtaken = False
        self._settings = settings
        self._previous_state = UP
        self._previous_reason = ""
        self._alarmed = False
        # How many probes in a row were answered, and how many were missed.
        self._streak = self.misses = 0
        self._settle_paid_at = start
        self._burst_left = self._burst_skipped = 0
        self._burst_started_at = start
        self._burst_deadline: float | None = None
        # A suspect link cannot go down for missing replies before this time. The value is None until the peer has
        # answered on another path, which shows that this link has failed and not the peer.
        self._counts_from: float | None = None
        # True if the link is down because all paths to the peer went silent.
        self._silent = False
        self._sendable = True
        self._up_since = start
        # The send time of the last routine probe that was lost while the link worked.
        self._lost_at = -inf
        # Counts of probes sent to the peer, received from it, and received out of order. `heard_seq` is the sequence
        # number of the newest one received.
        self.sent = self.heard = self.reordered = 0
        self.heard_seq: int | None = None
        # When the next full-size probe is due, and how many of them were lost in a row.
        self.wide_due = start
        self.wide_lost = 0
        # `_endpoint` is the tunnel's current endpoint, which has been in use since `_endpoint_since`.
        # `wide_lost_at_endpoint` counts the lost full-size probes that were sent to this endpoint.
        self._endpoint: object = None
        self._endpoint_since = -inf
        self.wide_lost_at_endpoint = 0
        # The total bytes of all full-size probes so far, in both directions.
        self.wide_bytes = 0
        self.wide_since = self.wide_sent_at = start
        self.black_hole = False
        # The TCP ports on the peer that this node needs but cannot connect to over this path.
        self.blocked_ports: tuple[int, ...] = ()
        # Maps each second to [probes, lost]. Only routine probes count, because bursts would bias the loss rate.
        self._buckets: dict[int, list[int]] = {}

    def mark_new(self, now: float, *, second: bool) -> None:
        """Mark the peer as new to this node, so that a slow first handshake does not count as an outage.

        If `second` is True, this node delays its first probe and lets the peer probe first.
        """
        self._handshakes = 2
        if second:
            self.last_sent = self.next_send = max(self.next_send, now) + _STAGGER_S

    # --- timers ------------------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """Return the time at which `poll` must be called next. The `Prober` tracks probe timeouts separately."""
        if self._burst_deadline is None or self._burst_left:
            return self.next_send
        return min(self.next_send, self._verdict_at)

    def poll(self, now: float, early: float = 0.0) -> bool:
        """Return whether a probe should be sent now, and end a burst whose time is up.

        A routine probe may be sent up to `early` seconds ahead of schedule.
        """
        if self._burst_deadline is not None and not self._burst_left and now >= self._verdict_at:
            self._end_burst()
            if self.all_silent and self.early.lost_at == inf:
                self._apply(LinkSignal.SILENCE, now, f"{self.peer} answers on no path")
            elif self.state in (SUSPECT, UNKNOWN):
                sent = self._settings.burst - self._burst_skipped
                unanswered = f"{sent} of {sent} burst probes lost"
                if self._burst_skipped:
                    unanswered += ", and most other peers do not answer either"
                detail = (
                    f" ({self.reason}){self._lag_allowance_text()}"
                    if self.state is SUSPECT or not self._sendable
                    else ""
                )
                self._apply(LinkSignal.LOST, now, unanswered + detail)
        if not self.is_due(now, early):
            return False
        self._count_skipped_probes(now)
        self.last_sent, self.hurried = now, False
        if self._burst_left:
            self._burst_left -= 1
            self.next_send = now + self._settings.burst_interval_s if self._burst_left else self._next_idle(now)
            self._burst_deadline = max(self._confirm_deadline, now + self._last_wait - self._head_start)
        else:
            self.next_send = self._routine_at = self._next_idle(now + _EARLY_S)
        if self.early.probes_left:
            self.early.probes_left -= 1
            self.early.last_sent = now
            if self.early.probes_left:
                self.next_send, self.hurried = now + self._settings.burst_interval_s, True
        if self.state is UNKNOWN:
            self.next_send = min(self.next_send, now + FIRST_PROBE_WITHIN_S)
        return True

    @property
    def _verdict_at(self) -> float:
        """Return the time at which the link goes down if the current burst of probes gets no reply."""
        assert self._burst_deadline is not None
        deadline = self._burst_deadline
        if self.state is SUSPECT:
            deadline = max(deadline, self.since + _SILENCE_S if self._counts_from is None else self._counts_from)
            deadline = min(deadline, max(self.early.lost_at, self.early.last_sent + self._last_wait, self.since))
        elif self.state is UNKNOWN and self.peer_state is not DOWN:
            wait = _INITIAL_TIMEOUT_S + self._handshakes * _FIRST_WAIT_S if self._delays_failover else _STARTUP_S
            deadline = max(deadline, (self.since if self._peer_seen is None else self._peer_seen) + wait)
        return deadline + self._lag_allowance

    @property
    def _delays_failover(self) -> bool:
        """Return whether a failover has to wait until this link's state is known.

        This is the case if the link carries the peer's traffic and the peer has already answered on another path.
        """
        return self.carries and self._peer_seen is not None

    @property
    def reported_state(self) -> LinkState:
        """Return the link state to report to the peer.

        If the link is suspect only because of the peer's report, return the previous state. Otherwise the two ends
        would keep reporting the same suspicion back to each other. That loop would never end on a link whose round trip
        is longer than a burst of probes.

        If Tailscale does not list the peer, never report the link as down. The peer would take that for an outage.
        """
        if self.state is DOWN and self.listing.is_missing:
            return UNKNOWN
        return self._previous_state if self.state is SUSPECT and self._alarmed else self.state

    @property
    def hidden(self) -> bool:
        """Return whether the link is silent because the access rules hide the two nodes from each other.

        A peer that reports the link as down still lists this node, or has left the tailnet. Either is an outage.
        """
        if self.listing is Listing.LISTED or self.state not in (DOWN, UNKNOWN):
            return False
        return self.listing is Listing.JUST_MISSING or (self.listing is Listing.MISSING and self.peer_state is not DOWN)

    @property
    def all_silent(self) -> bool:
        """Return whether the link is suspect and no other path to the peer has answered since."""
        return self.state is SUSPECT and self._counts_from is None

    @property
    def in_burst(self) -> bool:
        return self._burst_deadline is not None

    @property
    def burst_just_started(self) -> bool:
        """Return whether `poll` has just requested the first probe of a burst on a suspect link."""
        return self.state is SUSPECT and self._burst_left == self._settings.burst - 1

    @property
    def timeout(self) -> float:
        """Return the seconds after which a probe counts as missed (RFC 6298)."""
        if self.rtt is None:
            return _INITIAL_TIMEOUT_S
        return min(self.rtt + max(_K * self.rttvar, self._settings.timeout_floor_s), self._settings.timeout_cap_s)

    @property
    def _confirm_wait(self) -> float:
        """Return the seconds to wait for a reply to the first of the quick probes that confirm a failure.

        The wait is about 2.5 round trips, and less on a very long path. One routine probe has already timed out by
        then. A sudden rise in the round trip time therefore does not look like an outage.
        """
        if self.rtt is None:
            return _FIRST_WAIT_S
        settings = self._settings
        wait_s = min(2.5 * self.rtt, self.rtt + _MAX_RISE_S) + _K * self.rttvar
        return min(max(wait_s, settings.confirm_floor_s), settings.timeout_cap_s)

    @property
    def _confirm_deadline(self) -> float:
        return self._burst_started_at + self._confirm_wait - self._head_start

    @property
    def _last_wait(self) -> float:
        """Return the seconds to wait for a reply after the last of the quick probes that confirm a failure.

        The usual timeout is enough, because the earlier probes have already had more time.
        """
        return min(max(self.timeout, self._settings.confirm_floor_s), self._settings.timeout_cap_s)

    @property
    def _head_start(self) -> float:
        """Return how many seconds earlier the peer began to confirm this link's failure, or 0 if this node began first.

        This node shortens its own wait by that time, so that both ends declare the link down together. A failover needs
        both ends to agree.
        """
        return (self.rtt or 0.0) / 2 if self._alarmed and self.state is SUSPECT else 0.0

    @property
    def _lag_allowance(self) -> float:
        """Return the extra seconds to wait before declaring the link down, because a busy machine may delay the
        replies.

        The extra time is the current lag of this node or of the peer, whichever is greater. It is added only once.
        Otherwise an event loop that is always late could postpone the decision forever.
        """
        return 0.0 if self.rtt is None else max(self.own_lag, self.peer_lag)

    def probe_soon(self, now: float) -> None:
        """Probe at once because the link may have changed, unless a probe is due soon anyway."""
        can_send = self.heard and not self._burst_left if self.state is UNKNOWN else not self.in_burst
        self.hurried = True
        if can_send and self.next_send > now + _REPROBE_WITHIN_S:
            self.next_send = now

    def probe_after(self, gap_s: float, now: float) -> None:
        """Send the next routine probe of a working link as soon as the previous probe is `gap_s` seconds old."""
        if self.state in ALIVE:
            self.next_send = min(self.next_send, max(self.last_sent + gap_s, now))
            self.hurried = True

    def start_early_burst(self, now: float, *, asked: bool) -> bool:
        """Start an early burst if it is worthwhile, and return whether it is. `asked` means that the peer began."""
        if self.state not in ALIVE or self._loses_heavily or self.rtt is None or self.rtt < MIN_RTT_S:
            return False
        if not self.early.start(self._settings.burst, self.rtt / 2 if asked else 0.0, now):
            return False
        self.next_send, self.hurried = now, True
        return True

    def listen(self, now: float) -> None:
        """Let the probe that has just arrived from the peer replace this node's next routine probe.

        If the link fails in either direction, the peer misses its next echo and warns this node. If the peer itself
        fails, its next probe is overdue.
        """
        healthy = self.is_steady(now) and self.peer_state is UP
        if healthy and self.peer_every_s <= self.idle_interval and self.next_send == self._routine_at:
            own_turn = self._next_slot(self.last_sent + _EARLY_S, LISTENER_FACTOR * self.idle_interval)
            self.next_send = self._routine_at = max(min(now + self.idle_interval + _OVERDUE_S, own_turn), now)
            self._vouched_at = now

    @property
    def proven_at(self) -> float | None:
        """Return when the link was last known to work, or None if it has never answered."""
        return None if self.last_reply is None else max(self.last_reply, self._vouched_at)

    def is_due(self, now: float, early: float) -> bool:
        return now >= (self.next_send if self._burst_left else self.next_send - early)

    def claim_scheduled_probe(self, now: float) -> bool:
        """Return whether a probe that is sent now is a scheduled one, which needs no token from the budget."""
        previous, self._scheduled_slot = self._scheduled_slot, (now + _EARLY_S - self.phase) // self.calm_interval
        return self._scheduled_slot != previous

    def postpone(self, until: float, now: float) -> None:
        """Delay the probe that is due, but not beyond the next scheduled probe."""
        self.next_send = min(until, self._next_slot(now + _EARLY_S, self.calm_interval))
        if self._burst_left == self._settings.burst:
            self._burst_started_at = self.next_send

    def priority(self, now: float) -> Priority:
        """Return the importance of the next probe."""
        if self.in_use and (self._burst_left or self.hurried):
            # A lossy link needs bursts all the time, and must not use up the tokens that other pairs rely on.
            urgent = not self._loses_heavily or now - self.doubted_at < _DOUBT_S
            return Priority.URGENT if urgent else Priority.NORMAL
        only_refines = self.state in ALIVE and self.idle_interval == self.calm_interval and now < self.wide_due
        return Priority.LOW if only_refines and not self.hurried else Priority.NORMAL

    def may_retry(self, now: float) -> bool:
        """Return whether a missed routine probe can be repeated before a burst, without delaying a failover."""
        return self.calm_interval > _SETTLE_S and self.state in ALIVE and not self.guards_traffic(now)

    def guards_traffic(self, now: float) -> bool:
        """Return whether traffic may be waiting for the result of this link's probes."""
        unprotected = self.in_use and self.carries and self.calm_interval == self.plain_interval
        return unprotected or now - self.doubted_at < _DOUBT_S

    @property
    def is_mid_burst(self) -> bool:
        return self.state is SUSPECT and 0 < self._burst_left < self._settings.burst

    def shorten_burst(self, now: float) -> None:
        """Let the probes that were already sent decide the burst."""
        self._burst_skipped = self._burst_left
        self._burst_left, self.next_send = 0, self._next_idle(now)

    def retune(
        self, idle_interval: float, settings: ProbeConfig, now: float, *, plain_interval: float | None = None
    ) -> None:
        """Apply new probe intervals and new settings. The link keeps its state and any running burst of probes."""
        self._settings, self.plain_interval = settings, plain_interval or idle_interval
        self.calm_interval = max(self.calm_interval, idle_interval) if plain_interval else idle_interval
        self.wide_due = min(self.wide_due, self.last_sent + _WIDE_EVERY * self.plain_interval)
        if idle_interval == self.idle_interval:
            return
        slower, self.idle_interval = idle_interval > self.idle_interval, idle_interval
        if not self.in_burst and slower and self.state is not UNKNOWN and not self.hurried:
            self.next_send = self._next_idle(now)
        elif not self._burst_left:
            # Never schedule the probe in the past. `Prober` would conclude that the event loop is running late.
            self.next_send = min(self.next_send, max(self.last_sent + idle_interval, now))
        self._settle(now)

    # --- events ------------------------------------------------------------------------------------------------------

    def on_reply(self, rtt: float, sent: float, now: float, *, idle: bool) -> None:
        """Record the reply to a probe. `rtt` is the round trip in seconds, without the time the peer took to answer."""
        if self.rtt is None or rtt < self.rtt / 2:
            # Start a new estimate, as RFC 6298 does for the first sample. Do the same when the round trip time drops
            # sharply, because the old estimate may have included a wait for a handshake.
            self.rtt, self.rttvar = rtt, rtt / 2
        elif sent >= self._relearn_from:
            self.rtt, self.rttvar = rtt, min(self.rttvar, rtt / 2)
        else:
            self.rttvar += _BETA * (abs(self.rtt - rtt) - self.rttvar)
            self.rtt += _ALPHA * (rtt - self.rtt)
        if sent >= self._relearn_from:
            self._relearn_from = self.rtt_floor = inf
        self.rtt_floor = min(rtt, (1 - _FLOOR_ALPHA) * self.rtt_floor + _FLOOR_ALPHA * rtt)
        self.last_reply = now if self.last_reply is None else max(self.last_reply, now)
        self._sendable = True
        if idle:
            self._count_probe(sent, lost=False)
            self._score_loss(-1)
        self.early.end(now, needless=True)
        self._streak, self.misses = self._streak + 1, 0
        if self._silent:
            self._apply(LinkSignal.BACK, now, f"{self.peer} answers again")
        if self.state is SUSPECT:
            self._end_burst()
            self._apply(LinkSignal.REPLY, now, f"answered in {_format_ms(rtt)}")
        elif self._streak >= (_FIRST_STREAK if self.state is UNKNOWN else self._settings.up_after):
            self._end_burst_if_unknown()
            self._apply(LinkSignal.STREAK, now, f"{self._streak} replies in a row, the last in {_format_ms(rtt)}")
        elif self.state in (UNKNOWN, DOWN):
            self.next_send = min(self.next_send, now + _REPROBE_WITHIN_S)
        self._settle(now)

    def set_transport(self, transport: tuple[str, str], now: float) -> bool:
        """Record how the tunnel reaches the peer and through which relay, and return whether that changed.

        After a change, the round trip is measured again.
        """
        if not transport[0] or transport == self._transport:
            return False
        self._transport, self._relearn_from = transport, now
        self.probe_soon(now)
        return True

    def on_doubt(self, gap_s: float, now: float) -> None:
        """Record that traffic gets no answer. The probe that this causes replaces a scheduled one that copies save."""
        self.doubted_at, self.in_use, self._scheduled_slot = now, True, None
        self.probe_after(gap_s, now)
        if self._burst_left and self.next_send > (free_at := max(self.last_sent + gap_s, now)):
            self.postpone(free_at, now)

    def on_timeout(self, now: float, *, idle: bool = True, alarm: bool = False) -> None:
        """Record that a probe got no reply in time.

        Two kinds of missed probe make the link suspect and start a burst of probes. One is a routine probe (`idle`).
        The other is a probe that reported another link's failure to the peer (`alarm`).

        A missed burst probe never starts a new burst. With a long round trip, a burst probe may time out after its
        burst has ended. On a lossy link, each burst would then cause several more bursts.
        """
        self._streak, self.misses = 0, self.misses + 1
        if self.state in (UP, DEGRADED) and (idle or alarm):
            self._suspect(LinkSignal.MISS, now, f"no reply within {_format_ms(self.timeout)}")
        elif self.state is UNKNOWN and self._burst_deadline is None:
            self._start_burst(now)

    def on_other_path_reply(self, sent: float, now: float, late_s: float = 0.0) -> bool:
        """Record that another path to the peer answered a probe that was sent at the time `sent`.

        The answer took `late_s` longer than usual. Return whether this changes the time at which this link would be
        declared down.
        """
        if self.state is UNKNOWN and self._peer_seen is None:
            self._peer_seen = sent
            return True
        early = self.early
        if early.lost_at == inf and early.started_at <= sent <= early.last_sent:
            rtt = self.rtt or 0.0
            own_wait = early.started_at + rtt + min(rtt, _MAX_RISE_S)
            early.lost_at = max(own_wait, now + min(now - sent, self._confirm_wait)) - max(
                early.head_start - late_s, 0.0
            )
            if sent < self._burst_started_at:
                return True
        if self._silent:
            self._apply(LinkSignal.BACK, now, f"{self.peer} answers on another path")
            self._start_burst(now)
        elif self.state is not SUSPECT or self._counts_from is not None or sent < self._burst_started_at:
            return False
        elif sent > self._burst_started_at + self._settings.burst * self._settings.burst_interval_s:
            # The peer answered on the other path only after this link's test probes had ended. The peer may have been
            # unreachable on all paths until then, so the missing replies prove nothing. Test this link again.
            self._start_burst(now)
        # If the other path's packets were delayed, allow this path's replies to be a little later too. The peer's head
        # start then counts for less, because the same stall may have held up the peer's probes.
        extra_s = min(now - sent + late_s, self._confirm_wait) - max(self._head_start - late_s, 0.0)
        self._counts_from = max(now + extra_s, self._confirm_deadline)
        return True

    def on_lost(self, sent: float) -> None:
        """Record that a routine probe was never answered."""
        self._count_probe(sent, lost=True)
        if self.state is not DOWN and sent >= self._up_since:
            self._lost_at = max(self._lost_at, sent)
            self._score_loss(_LOSS_WEIGHT)

    def on_alarm(self, now: float) -> None:
        """Start probing quickly to confirm a failure, because the peer suspects this link."""
        if self.state in (UP, DEGRADED):
            self._suspect(LinkSignal.ALARM, now, "the peer had no reply")

    def on_send_refused(self, reason: str, now: float, *, unconfigured: bool = False) -> None:
        """Record that the kernel refused to send a probe on this path.

        `unconfigured` means that the tunnel has no key or endpoint for the peer, which is normal while a link starts.
        """
        self._streak = 0
        if unconfigured and self.state is UNKNOWN and not self._delays_failover:
            self._sendable, self.reason = False, reason
        elif self._sendable or self.state is not DOWN:
            self._sendable = False
            self._end_burst()
            self._apply(LinkSignal.UNSENDABLE, now, reason)

    def evaluate_loss(self, now: float) -> None:
        """Enter or leave the `degraded` state according to the packet loss in the last minute."""
        clean = now - self._lost_at > _WINDOW_S
        if clean and self.state is not DEGRADED:
            return
        total, lost = self._loss_counts(now, _WINDOW_S)
        # A rarely probed link never has enough samples, but must not stay degraded for good.
        if total < (1 if clean else _MIN_LOSS_SAMPLES):
            return
        share = lost / total
        by_chance = lost < _MIN_RATIONED_LOSSES and now - self.rationed_at < 2 * _WINDOW_S
        if share >= self._settings.degraded_enter_loss and not by_chance:
            self._apply(LinkSignal.LOSSY, now, f"{share:.0%} of the last minute's probes lost")
        elif share <= self._settings.degraded_exit_loss:
            self._apply(LinkSignal.CLEAN, now, f"{share:.1%} of the last minute's probes lost")

    @property
    def packets(self) -> int:
        """Return the total number of probes and echoes so far, in both directions."""
        return 2 * (self.sent + self.heard)

    def is_steady(self, now: float) -> bool:
        """Return whether the link has been up for a while, and has not lost a probe recently."""
        settled = self.state is UP and now - self.since >= _STEADY_AFTER_S
        return settled and now - self._lost_at >= _STEADY_AFTER_LOSS_S and not self.wide_lost

    def is_troubled(self, now: float) -> bool:
        """Return whether the link has a worse problem than slight loss, or has only just come up."""
        heavy = self._loses_heavily and now - self._lost_at < _STEADY_AFTER_LOSS_S
        return heavy or self.state not in ALIVE or now - self._up_since < _STEADY_AFTER_S

    def loss(self, now: float, window: int) -> float | None:
        """Return the share of routine probes lost in the last `window` seconds, or None if there were no probes.

        If the link works now, ignore the probes from before it came up. A past outage then does not appear as loss.
        """
        total, lost = self._loss_counts(now, window)
        return lost / total if total else None

    # --- peer probes, wide probes and usability ----------------------------------------------------------------------

    def on_peer_probe(self, *, late: bool, seq: int | None) -> None:
        """Count a probe from the peer on this path.

        `late` means that it arrived out of order. `seq` is the newest sequence number received.
        """
        self.heard += 1
        if not late:
            self.heard_seq = seq
        elif not self._overtaken and self.state not in (UNKNOWN, DOWN):
            # Count several late probes in a row as one event. After a switch to a shorter route, a single probe
            # overtakes all the probes that are still on the old route.
            self.reordered += 1
        self._overtaken = late

    def on_wide_sent(self, now: float, *, previous_lost: bool) -> None:
        """Record that a full-size probe is being sent.

        `previous_lost` means that the previous full-size probe was never answered. The loss counts only if a small
        probe has been answered since then. Otherwise the link itself may have failed, whatever the packet size.
        """
        if previous_lost and self.last_reply is not None and self.last_reply >= self.wide_sent_at:
            if not self.wide_lost:
                self.wide_since = now
            self.wide_lost += 1
            if self.wide_sent_at >= self._endpoint_since:
                self.wide_lost_at_endpoint += 1
        self.wide_sent_at = now
        self.black_hole = is_black_hole(self.large_lost_s(now), self.loss(now, 10))
        retry_s = max(_WIDE_RETRY_S, 3 * (self.rtt or 0.0))
        if self.wide_lost < _WIDE_LOSS_THRESHOLD:
            self.wide_due = now + retry_s
            self.next_send = min(self.next_send, self.wide_due)
        else:
            self.wide_due = now + _WIDE_SLOW_RETRY_S

    def on_wide_reply(self, now: float) -> None:
        self.wide_lost, self.wide_lost_at_endpoint, self.black_hole = 0, 0, False
        # Ignore a reply to a probe that went to the tunnel's previous endpoint. It must not postpone the test of the
        # new endpoint.
        if self.wide_sent_at >= self._endpoint_since:
            self.wide_due = now + _WIDE_EVERY * self.plain_interval

    def set_endpoint(self, endpoint: object, now: float) -> bool:
        """Record the tunnel's endpoint and return whether it changed.

        A new endpoint is tested with a full-size probe at once.
        """
        if endpoint == self._endpoint:
            return False
        self._endpoint, self._endpoint_since, self.wide_lost_at_endpoint = endpoint, now, 0
        self.wide_due = now
        if self.state in ALIVE:
            self.probe_soon(now)
        return True

    def lost_by_size(self, now: float) -> int:
        """Return how many full-size probes to the current endpoint were lost in a row.

        Return 0 if ordinary packet loss could explain the lost probes.
        """
        if self.wide_lost_at_endpoint and (self.black_hole or not self.loss(now, _WINDOW_S)):
            return self.wide_lost_at_endpoint
        return 0

    def probe_wide_soon(self, now: float) -> None:
        """Send a full-size probe at once, unless one was sent recently. Call this when a fresh result is needed."""
        if self.state in ALIVE and now - self.wide_sent_at >= _WIDE_RECENT_S and not self.wide_lost:
            self.wide_due = now
            self.probe_soon(now)

    @property
    def usability(self) -> Usability:
        """Return how fit the link is to carry traffic, judging by its state, lost large packets and blocked ports."""
        if self.state is DOWN:
            return Usability.UNPROVEN if self.hidden else Usability.DEAD
        best_possible = ceiling(self.black_hole, self.blocked_ports)
        return best_possible if self.state in ALIVE or best_possible.unusable else Usability.UNPROVEN

    def can_replace(self, other: LinkMonitor) -> bool:
        """Return whether traffic should move here from `other`, because `other` is unusable and this link is better."""
        return other.usability.unusable and self.state in ALIVE and self.usability > other.usability

    def large_lost_s(self, now: float) -> float | None:
        """Return for how many seconds the link has been losing full-size probes while small probes pass.

        Return None if the link is down or unknown, or if too few full-size probes were lost to rule out chance.
        """
        if self.wide_lost < _WIDE_LOSS_THRESHOLD or self.state not in (UP, DEGRADED, SUSPECT):
            return None
        return max(now - self.wide_since, 0.0)

    # --- internals ---------------------------------------------------------------------------------------------------

    def _score_loss(self, points: int) -> None:
        self._loss_score = min(max(self._loss_score + points, 0), _MAX_SCORE)
        self._loses_heavily = self._loss_score >= (1 if self._loses_heavily else _HEAVY_SCORE)

    def _settle(self, now: float) -> None:
        allowed = self.idle_interval > _SETTLE_S and self._settle_paid_at - now < _SETTLE_PROBES * _SETTLE_COST_S
        jittery = self.state in (UP, DEGRADED) and self.rttvar > _JITTER_S
        if allowed and jittery and self.next_send > now + _SETTLE_S:
            self.next_send = now + _SETTLE_S
            self._settle_paid_at = max(self._settle_paid_at, now) + _SETTLE_COST_S

    def _lag_allowance_text(self) -> str:
        late = "this node" if self.own_lag >= self.peer_lag else "the peer"
        return (
            f", waited {_format_ms(self._lag_allowance)} longer because {late} was late" if self._lag_allowance else ""
        )

    def _apply(self, signal: LinkSignal, now: float, reason: str) -> None:
        new = TRANSITIONS.get((self.state, signal))
        if new is None:
            return
        if signal is LinkSignal.REPLY:
            new = self._previous_state
            if new is DEGRADED:
                reason = self._previous_reason
        old, self.state, self.since, self.reason = self.state, new, now, reason
        if old in (DOWN, UNKNOWN):
            self._up_since = self.wide_due = now
            if not self.black_hole:
                # The ordinary loss that explained these lost probes is forgotten now, so forget them too.
                self.wide_lost = 0
            if new is UP:
                self.next_send = min(self.next_send, now + _REPROBE_WITHIN_S)
        if new is DOWN:
            self.early.end(now, needless=False)
        self._silent = signal is LinkSignal.SILENCE
        if new is not SUSPECT:
            self._previous_state = new if new in (UP, DEGRADED) else UP
        self.changes.append(LinkChange(self, old, new, reason, now))

    def _suspect(self, signal: LinkSignal, now: float, reason: str) -> None:
        self._previous_state, self._previous_reason = self.state, self.reason
        self._alarmed = signal is LinkSignal.ALARM
        self._apply(signal, now, reason)
        self._start_burst(now)

    def _start_burst(self, now: float) -> None:
        self._burst_left, self._burst_skipped = self._settings.burst, 0
        self._burst_started_at, self._counts_from = now, None
        self._burst_deadline = now + self._settings.burst * self._settings.burst_interval_s + self._confirm_wait
        self.next_send = now

    def _end_burst(self) -> None:
        if self._burst_left:
            self.next_send = self._next_idle(self.last_sent)
        self._burst_left, self._burst_deadline = 0, None

    def _next_idle(self, now: float) -> float:
        """Return when to send the next routine probe, so that the link returns to its schedule.

        The result is at most one interval after `now`. Links with the same `phase` send together, so the node wakes
        up less often.
        """
        return self._next_slot(now, self.idle_interval)

    def _next_slot(self, now: float, interval: float) -> float:
        return self.phase + (now + interval - self.phase) // interval * interval

    def _end_burst_if_unknown(self) -> None:
        if self.state is UNKNOWN:
            self._end_burst()

    def _count_skipped_probes(self, now: float) -> None:
        """Count the probes that were saved since the last probe as answered, if copies protect the pair.

        The first lost probe restores the plain interval. Without the saved probes, it would be one of only 15 in that
        minute, and would look like 7% loss. Probes that a lossy link could not afford do not count, because that would
        hide its loss.
        """
        rationed = now - min(self.rationed_at, self._lost_at) < _WINDOW_S
        if self.idle_interval > self.plain_interval and self.state is UP and not rationed:
            skipped = round(min(now - self.last_sent, self.idle_interval) / self.plain_interval) - 1
            self._count_probe(now, lost=False, count=max(skipped, 0))

    def _count_probe(self, sent: float, *, lost: bool, count: int = 1) -> None:
        """Add `count` probes to the loss statistics. They are counted in the second in which they were sent."""
        second = int(sent)
        bucket = self._buckets.get(second)
        if bucket is None:
            bucket = self._buckets[second] = [0, 0]
            for old in [old for old in self._buckets if old < second - _WINDOW_S]:
                del self._buckets[old]
        bucket[0] += count
        bucket[1] += count * lost

    def _loss_counts(self, now: float, window: int) -> tuple[int, int]:
        start = int(now) - window
        if self.state not in (DOWN, UNKNOWN):
            # Count only probes since the link came up, so that a past outage does not appear as loss.
            start = max(start, int(self._up_since))
        total = lost = 0
        for second, (probes, bucket_lost) in self._buckets.items():
            if second > start:
                total += probes
                lost += bucket_lost
        return total, lost


def _format_ms(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds >= 0.01 else f"{seconds * 1000:.1f} ms"
