"""Decides from probe results whether a link works. A link is one path to one peer.

This module uses four terms:

  - A *routine* probe (`idle` in the code) is sent at the link's regular interval.
  - A *burst* is a quick series of probes that checks whether the link has really failed.
  - An *alarm* is a probe that reports a suspect link to the peer. It travels over the other paths.
  - A *wide* probe is a full-size packet. It checks that large packets pass.

A link starts as `unknown`, and is `up` after several replies in a row. It is `degraded` while it loses too many probes.
When a probe is missed or an alarm arrives, the link becomes `suspect` and this node sends a burst. Any reply restores
the previous state. Without a reply, the link goes `down` until several probes in a row are answered again.
`TRANSITIONS` lists all state changes. `burst.py` decides how long a burst waits for a reply.
"""

from __future__ import annotations

from enum import StrEnum
from math import inf
from typing import Final

from msgspec import Struct

from vagus_agent.config import ProbeConfig
from vagus_agent.links.budget import Priority
from vagus_agent.links.burst import Burst
from vagus_agent.links.early_burst import MIN_RTT_S
from vagus_agent.links.loss import MIN_SAMPLES, WINDOW_S, LossRecord, LossSurvey
from vagus_agent.links.pings import PingRecord
from vagus_agent.links.probe_schedule import SETTLE_S, ProbeSchedule
from vagus_agent.links.round_trip import FIRST_WAIT_S, RoundTrip
from vagus_agent.links.sleep import DETOUR_S, Sleep, SleepState
from vagus_agent.links.traffic_wait import TrafficWait
from vagus_agent.links.wide import WideProbes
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


# On REPLY, a SUSPECT link returns to its previous state (UP or DEGRADED). A lossy link becomes DEGRADED instead of UP
# until it is CLEAN. See `LinkMonitor._apply`.
TRANSITIONS: Final[dict[tuple[LinkState, LinkSignal], LinkState]] = {
    (UNKNOWN, LinkSignal.STREAK): UP,
    (UNKNOWN, LinkSignal.LOST): DOWN,
    (UNKNOWN, LinkSignal.SILENCE): DOWN,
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
# A link counts as steady only this many seconds after it came up or was last suspect. That is long enough to learn a
# new round trip time, and to know whether a missed probe was lost or only late.
_STEADY_AFTER_S: Final = 8.0
# A report of unanswered traffic is recent for this many seconds.
_DOUBT_S: Final = 2.0
# If an agent runs more than this many seconds late, its tunnel may stall for longer than a provisional move would wait.
_CALM_LAG_S: Final = 0.1


class LinkChange(Struct, frozen=True):
    link: LinkMonitor
    old: LinkState
    new: LinkState
    reason: str
    at: float


class LinkMonitor:
    """The state of one link. Times are monotonic seconds, and state transitions are appended to `changes`."""

    def __init__(
        self, peer: str, path: str, idle_interval: float, settings: ProbeConfig, start: float, changes: list[LinkChange]
    ) -> None:
        self.peer, self.path, self.changes, self._settings = peer, path, changes, settings
        self.round_trip = RoundTrip(settings)
        self.schedule = ProbeSchedule(idle_interval, start)
        self.burst = Burst(self.round_trip, start)
        self.losses = LossRecord(start)
        self.survey = LossSurvey(settings, idle_interval)
        # True if the pair cannot fail over. The survey alone then judges its loss; see links/pace.py.
        self.is_monitored = False
        # True from when the link is degraded until it has proven its recovery. An outage or a restart of the agent
        # proves nothing, so the link then comes up as degraded.
        self.is_lossy = False
        self.wide = WideProbes(start, start, start)
        self.pings = PingRecord()
        self.sleep = Sleep()
        # Set from when traffic begins to wait for the link until the link works.
        self.wait: TrafficWait | None = None
        self.state, self.since, self.reason = UNKNOWN, start, "not probed yet"
        self._previous_state, self._previous_reason = UP, ""
        self.last_reply: float | None = None
        self.peer_state: LinkState | None = None
        self.listing = Listing.LISTED
        # True once Tailscale has been asked for this link's `listing`.
        self.has_listing = False
        # True if traffic to the peer is routed over this link.
        self.carries = False
        # False only if this node is known to have no traffic with the peer on any path.
        self.in_use = True
        # Whether a monitored pair has traffic. It stays true while the link fails, because applications soon give up.
        self.has_traffic = False
        # When the kernel last reported that traffic over this link gets no answer.
        self.doubted_at = -inf
        # How many probes in a row were answered, and how many were missed.
        self._streak = self.misses = 0
        # The send time of the first probe that `_streak` counts.
        self._streak_from = -inf
        # True if the link is down because all paths to the peer went silent.
        self._silent = False
        self._sendable = True
        self._has_been_up = False
        # Counts of probes sent to the peer, received from it, and received out of order. `heard_seq` is the sequence
        # number of the newest one received.
        self.sent = self.heard = self.reordered = 0
        self.heard_seq: int | None = None
        self.heard_at = -inf
        # True if the peer's last probe arrived out of order.
        self._overtaken = False
        # The TCP ports on the peer that this node needs but cannot connect to over this path.
        self.blocked_ports: tuple[int, ...] = ()

    def mark_new(self, now: float, *, second: bool) -> None:
        """Mark the peer as new to this node, so that a slow first handshake does not count as an outage.

        If `second` is True, this node delays its first probe and lets the peer probe first.
        """
        self.burst.handshakes = 2
        if second:
            self.schedule.last_sent = max(self.schedule.next_send, now) + _STAGGER_S
            self.schedule.send_at(self.schedule.last_sent)

    # --- the next probe ----------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """Return the time at which `poll` must be called next. The `Prober` tracks probe timeouts separately."""
        return min(self.schedule.next_send, self._verdict_at) if self.burst.running else self.schedule.next_send

    def poll(self, now: float, early: float = 0.0) -> bool:
        """Return whether a probe should be sent now, and end a burst whose time is up.

        A routine probe may be sent up to `early` seconds ahead of schedule.
        """
        schedule, burst = self.schedule, self.burst
        if burst.running and now >= self._verdict_at:
            self._on_burst_lost(now)
        if not self.is_due(now, early):
            return False
        if schedule.idle_interval > schedule.plain_interval and self.state is UP and not self.sleep.has_slept:
            self.losses.on_skipped(schedule.skipped_probes(now), now)
        if burst.left:
            burst.on_sent(now)
            schedule.resume(now)
        else:
            schedule.on_routine_probe(now)
        if burst.early.probes_left:
            burst.early.probes_left -= 1
            burst.early.last_sent = now
        schedule.last_sent, schedule.hurried = now, burst.early.probes_left > 0
        if burst.left or burst.early.probes_left:
            schedule.send_at(now + self._settings.burst_interval_s)
        if self.state is UNKNOWN:
            schedule.send_by(now + FIRST_PROBE_WITHIN_S)
        elif self.state is SUSPECT and self.is_monitored:
            # Keep probing until the verdict, so that a radio's short pause does not count as an outage.
            schedule.send_by(now + self.survey.gap_s)
        self._continue_survey(now)
        return True

    def _continue_survey(self, now: float) -> None:
        if self.state is DEGRADED or (self.state is UP and self.is_monitored):
            due = max(self.schedule.after_gap(self.survey.gap_s, now), self.survey.waits_until(self.state))
            if due < self.schedule.next_send and self.survey.claim_probe(self.state, now):
                self.schedule.send_by(due)

    def is_due(self, now: float, early: float) -> bool:
        return now >= (self.schedule.next_send if self.burst.left else self.schedule.next_send - early)

    @property
    def burst_just_started(self) -> bool:
        """Return whether `poll` has just requested the first probe of a burst on a suspect link."""
        return self.state is SUSPECT and self.burst.left == self._settings.burst - 1

    def needs_recheck(self, now: float) -> bool:
        """Return whether the other paths must be probed before this new link may be declared down."""
        delays_failover = self.state is UNKNOWN and self.burst.delays_failover(self.carries)
        return delays_failover and self.burst.needs_recheck(self.peer_state, now)

    @property
    def is_mid_burst(self) -> bool:
        return self.state is SUSPECT and 0 < self.burst.left < self._settings.burst

    def probe_soon(self, now: float) -> None:
        """Probe at once because the link may have changed, unless a probe is due soon anyway."""
        can_send = self.heard and not self.burst.left if self.state is UNKNOWN else not self.burst.running
        self.schedule.hurried = True
        if can_send and self.schedule.next_send > now + _REPROBE_WITHIN_S:
            self.schedule.send_by(now)

    def probe_after(self, gap_s: float, now: float) -> None:
        """Send the next routine probe of a working link as soon as the previous probe is `gap_s` seconds old."""
        if self.state in ALIVE:
            self.hurry(gap_s, now)

    def hurry(self, gap_s: float, now: float) -> None:
        """Do the same as `probe_after` in any state, even if the budget has postponed the probe."""
        self.schedule.send_by(self.schedule.after_gap(gap_s, now))
        self.schedule.hurried = True
        self.burst.started_at = min(self.burst.started_at, self.schedule.next_send)

    def start_early_burst(self, now: float, *, asked: bool) -> bool:
        """Start an early burst if it is worthwhile, and return whether it is. `asked` means that the peer began."""
        if (
            self.state not in ALIVE
            or self.sleep.is_cold(now)
            or self.losses.is_heavy
            or self.round_trip.smoothed is None
            or self.round_trip.smoothed < MIN_RTT_S
        ):
            return False
        if not self.burst.early.start(self._settings.burst, self.round_trip.smoothed / 2 if asked else 0.0, now):
            return False
        self.schedule.send_at(now)
        self.schedule.hurried = True
        return True

    def shorten_burst(self, now: float) -> None:
        """Let the probes that were already sent decide the burst."""
        self.burst.extra, self.burst.left = self.burst.extra - self.burst.left, 0
        self.schedule.resume(now)

    def listen(self, now: float) -> None:
        """Let the probe that has just arrived from the peer replace this node's next routine probe.

        If the link fails in either direction, the peer misses its next echo and warns this node. If the peer itself
        fails, its next probe is overdue.
        """
        if self.is_steady(now) and self.peer_state is UP:
            self.schedule.listen(now)

    def postpone(self, until: float, now: float) -> None:
        """Delay the probe that is due, but not beyond the next scheduled probe."""
        self.schedule.postpone(until, now)
        if self.burst.left == self._settings.burst:
            self.burst.started_at = self.schedule.next_send

    def priority(self, now: float) -> Priority:
        """Return the importance of the next probe."""
        if not self.in_use and self._may_be_switched_off:
            return Priority.LOW
        if self.in_use and self.is_recovering:
            return Priority.HIGH
        if self.in_use and (self.burst.left or self.schedule.hurried):
            # A lossy link needs bursts all the time, and must not use up the tokens that other pairs rely on.
            if self.losses.is_heavy and not self.is_doubted(now):
                return Priority.NORMAL
            return Priority.URGENT if self.guards_traffic(now) else Priority.HIGH
        only_refines = (
            self.state in ALIVE and self.schedule.idle_interval == self.schedule.calm_interval and now < self.wide.due
        )
        tests_recovery = self.state is DEGRADED and not self.losses.is_recent(now)
        return Priority.LOW if (only_refines or tests_recovery) and not self.schedule.hurried else Priority.NORMAL

    def may_retry(self, now: float) -> bool:
        """Return whether a missed routine probe can be repeated before a burst, without delaying a failover."""
        return self.schedule.calm_interval > SETTLE_S and self.state in ALIVE and not self.guards_traffic(now)

    def is_failing(self, now: float) -> bool:
        return self.state in (SUSPECT, DOWN) or self.large_lost_s(now) is not None

    def guards_traffic(self, now: float) -> bool:
        """Return whether traffic may be waiting for the result of this link's probes."""
        unprotected = self.in_use and self.carries and self.schedule.calm_interval == self.schedule.plain_interval
        return unprotected or self.is_doubted(now)

    def is_doubted(self, now: float) -> bool:
        return now - self.doubted_at < _DOUBT_S

    def retune(
        self, idle_interval: float, settings: ProbeConfig, now: float, *, plain_interval: float | None = None
    ) -> None:
        """Apply new probe intervals and new settings. The link keeps its state and any running burst of probes."""
        schedule = self.schedule
        self._settings = self.round_trip.settings = settings
        schedule.plain_interval = plain_interval or idle_interval
        schedule.calm_interval = max(schedule.calm_interval, idle_interval) if plain_interval else idle_interval
        self.wide.retune(schedule.last_sent, schedule.plain_interval)
        if idle_interval == schedule.idle_interval:
            return
        slower, schedule.idle_interval = idle_interval > schedule.idle_interval, idle_interval
        if self.sleep.has_slept and not self.sleep.asleep:
            # The link is waking up, and its probes have their own times.
            return
        if not self.burst.running and slower and self.state is not UNKNOWN and not schedule.hurried:
            schedule.resume(now)
        elif not self.burst.left and not self.sleep.has_slept:
            schedule.send_by(schedule.after_gap(idle_interval, now))
        if self.state is DEGRADED:
            self._continue_survey(now)
        if self.state in ALIVE:
            self.schedule.settle(self.round_trip.variation, now)

    # --- events ------------------------------------------------------------------------------------------------------

    def on_reply(self, rtt: float, sent: float, now: float, *, idle: bool) -> None:
        """Record the reply to a probe. `rtt` is the round trip in seconds, without the time the peer took to answer."""
        self.round_trip.record(rtt, sent)
        self.last_reply = now if self.last_reply is None else max(self.last_reply, now)
        self._sendable, self.sleep.confirmed_at = True, now
        if idle:
            self.losses.on_answered(sent)
            self.survey.on_result(self.state, sent, lost=False)
        if self.burst.early.running:
            self.wait = None
        self.burst.early.end(now, needless=True)
        if not self._streak:
            self._streak_from = sent
        self._streak, self.misses = self._streak + 1, 0
        if self._silent:
            self._apply(LinkSignal.BACK, now, f"{self.peer} answers again")
        if self.state is SUSPECT:
            self._end_burst()
            self._apply(LinkSignal.REPLY, now, f"answered in {_format_ms(rtt)}")
        elif self.state not in ALIVE:
            self.burst.counts_from = None
            if self._streak >= (_FIRST_STREAK if self._is_starting else self._settings.up_after):
                self._end_burst()
                self._apply(LinkSignal.STREAK, now, f"{self._streak} replies in a row, the last in {_format_ms(rtt)}")
                # The first replies may have taken a relay. An idle link would report their round trip for long.
                self.round_trip.relearn(now + DETOUR_S)
            self.schedule.send_by(now + _REPROBE_WITHIN_S)
        if self.state in ALIVE:
            if self.round_trip.relearn_from > sent:
                self.schedule.send_by(max(self.round_trip.relearn_from, now + DETOUR_S / 3))
            self.schedule.settle(self.round_trip.variation, now)

    def set_transport(self, transport: tuple[str, str], now: float) -> bool:
        """Record how the tunnel reaches the peer and through which relay, and return whether that changed.

        After a change, the round trip is measured again.
        """
        if changed := self.round_trip.set_transport(transport, now):
            self.probe_soon(now)
        return changed

    def on_doubt(self, gap_s: float, now: float) -> None:
        """Record that traffic gets no answer. The probe that this causes replaces a scheduled one that copies save."""
        self.doubted_at, self.in_use = now, True
        self.schedule.grant_scheduled_probe()
        self.probe_after(gap_s, now)
        if self.burst.left:
            self.hurry(gap_s, now)

    def predates_recovery(self, sent: float) -> bool:
        """Return whether the link is coming up, and its run of answered probes began after the time `sent`."""
        return self.state in (UNKNOWN, DOWN) and self._streak > 0 and sent < self._streak_from

    def on_timeout(self, now: float, *, idle: bool = True, alarm: bool = False) -> None:
        """Record that a probe got no reply in time.

        Two kinds of missed probe make the link suspect and start a burst of probes. One is a routine probe (`idle`).
        The other is a probe that reported another link's failure to the peer (`alarm`).

        A missed burst probe never starts a new burst. With a long round trip, a burst probe may time out after its
        burst has ended. On a lossy link, each burst would then cause several more bursts.

        A sleeping link gets the time for a new handshake instead, because no traffic waits for it.
        """
        self._streak, self.misses = 0, self.misses + 1
        if self.sleep.asleep:
            self.sleep.forget_session()
            self.schedule.send_by(now)
        elif self.state in (UP, DEGRADED) and (idle or alarm):
            self._suspect(LinkSignal.MISS, now, f"no reply within {_format_ms(self.round_trip.timeout)}")
        elif self.state is UNKNOWN and not self.burst.running:
            self._start_burst(now)

    def on_connect_timeout(self, waited_s: float, now: float, *, is_peer_gone: bool) -> None:
        """Record that a cold link has not answered for `waited_s` seconds; see `sleep.py`."""
        self._streak, self.misses = 0, self.misses + 1
        self._suspect(LinkSignal.MISS, now, f"no reply for {waited_s:.1f} s after sleeping")
        if is_peer_gone and waited_s >= FIRST_WAIT_S:
            self._end_burst()
            self._apply(LinkSignal.SILENCE, now, f"{self.peer} answers on no path")

    def on_other_path_reply(self, sent: float, now: float, late_s: float = 0.0) -> bool:
        """Record that another path to the peer answered a probe that was sent at the time `sent`.

        The answer took `late_s` longer than usual. Return whether this changes the time at which this link would be
        declared down.
        """
        if self._is_starting and self.burst.peer_seen is None:
            self.burst.peer_seen = sent
            if self.state is DOWN:
                self.probe_soon(now)
            return True
        if self.needs_recheck(now):
            self.burst.confirm_new(now)
            self.schedule.send_by(now)
            return True
        early = self.burst.early
        if early.lost_at == inf and early.started_at <= sent <= early.last_sent:
            self.burst.confirm_early(sent, now, late_s)
            if sent < self.burst.started_at:
                return True
        if self._silent:
            self._apply(LinkSignal.BACK, now, f"{self.peer} answers on another path")
            self._start_burst(now)
        elif self.state is not SUSPECT or self.burst.counts_from is not None or sent < self.burst.started_at:
            return False
        elif sent > self.burst.started_at + self._settings.burst * self._settings.burst_interval_s:
            # The peer answered on the other path only after this link's test probes had ended. The peer may have been
            # unreachable on all paths until then, so the missing replies prove nothing. Test this link again.
            self._start_burst(now)
        self.burst.confirm(sent, now, late_s)
        return True

    def on_lost(self, sent: float, now: float) -> None:
        """Record that a routine probe was never answered."""
        self.losses.on_lost(sent, self.state)
        if sent >= self.losses.up_since:
            self.survey.on_result(self.state, sent, lost=True)
            self._continue_survey(now)

    def on_retransmission(self, now: float) -> bool:
        """Record that TCP has retransmitted over this link, and return whether the link is probed for that reason."""
        if not self.is_monitored or self.state not in ALIVE or not self.survey.on_retransmission(now):
            return False
        self.schedule.send_by(self.schedule.after_gap(self.survey.gap_s, now))
        return True

    def on_alarm(self, now: float) -> None:
        """Start probing quickly to confirm a failure, because the peer suspects this link."""
        if self.state in (UP, DEGRADED):
            self._suspect(LinkSignal.ALARM, now, "the peer had no reply")

    def on_send_refused(self, reason: str, now: float, *, unconfigured: bool = False) -> None:
        """Record that the kernel refused to send a probe on this path.

        `unconfigured` means that the tunnel has no key or endpoint for the peer, which is normal while a link starts.
        """
        self._streak = 0
        if unconfigured and self.state is UNKNOWN and not self.burst.delays_failover(self.carries):
            self._sendable, self.reason = False, reason
        elif self._sendable or self.state is not DOWN:
            self._sendable = False
            self._end_burst()
            self._apply(LinkSignal.UNSENDABLE, now, reason)

    def evaluate_loss(self, now: float) -> None:
        """Enter or leave the `degraded` state according to the recent packet loss."""
        if self.is_monitored:
            probes, verdict = "the latest probes", self.survey.judge(self.state)
        else:
            probes, verdict = "the last minute's probes", self.losses.judge(self.state, self._settings, now)
        match verdict:
            case True, share:
                self._apply(LinkSignal.LOSSY, now, f"{share:.0%} of {probes} lost")
            case False, share if self.state is DEGRADED and self.survey.has_recovered:
                self.survey.restart()
                self._apply(LinkSignal.CLEAN, now, f"{share:.1%} of {probes} lost")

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
        answered = self.last_reply is not None and self.last_reply >= self.wide.sent_at
        self.wide.on_sent(now, self.round_trip.smoothed or 0.0, previous_lost=previous_lost and answered)
        self.wide.black_hole = is_black_hole(self.large_lost_s(now), self.loss(now, 10))
        if not self.wide.is_failing:
            self.schedule.send_by(self.wide.due)

    def on_wide_reply(self, now: float) -> None:
        self.wide.on_reply(now, self.schedule.plain_interval)

    def set_endpoint(self, endpoint: object, now: float) -> bool:
        """Record the tunnel's endpoint and return whether it changed. A new one gets a full-size probe at once."""
        if (changed := self.wide.set_endpoint(endpoint, now)) and self.state in ALIVE:
            self.probe_soon(now)
        return changed

    def probe_wide_soon(self, now: float) -> None:
        """Send a full-size probe at once, unless one was sent recently. Call this when a fresh result is needed."""
        if self.state in ALIVE and self.wide.is_outdated(now):
            self.wide.due = now
            self.probe_soon(now)

    # --- the link's condition ----------------------------------------------------------------------------------------

    @property
    def reported_state(self) -> LinkState:
        """Return the link state to report to the peer.

        If the link is suspect only because of the peer's report, return the previous state. Otherwise the two ends
        would keep reporting the same suspicion back to each other. That loop would never end on a link whose round trip
        is longer than a burst of probes.

        If Tailscale does not list the peer, never report the link as down. The peer would take that for an outage.

        Silence on all paths is reported as a suspicion. It says nothing about this path, so the peer must not take it
        as confirmation of its own verdict.
        """
        if self.state is DOWN and self.listing.is_missing:
            return UNKNOWN
        if self._silent:
            return SUSPECT
        return self._previous_state if self.state is SUSPECT and self.burst.alarmed else self.state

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
        return self.state is SUSPECT and self.burst.counts_from is None

    @property
    def _is_starting(self) -> bool:
        """Return whether the link is unknown, or carries the traffic and has been down since the start.

        If a node boots without internet access, all its links go down. When access returns, the link that carries the
        traffic needs fewer replies to come up than the standby. Otherwise the standby could win and cause a failover.
        """
        return self.state is UNKNOWN or (self.state is DOWN and self.carries and not self._has_been_up)

    @property
    def _may_be_switched_off(self) -> bool:
        """Return whether the link has missed a probe, and nothing has ever arrived from the peer on any path."""
        is_unheard = self.last_reply is None and self.burst.peer_seen is None and self.peer_state is None
        return is_unheard and self.misses > 0

    @property
    def is_recovering(self) -> bool:
        return self.state is DOWN and self._streak > 0

    @property
    def proven_at(self) -> float | None:
        """Return when the link was last known to work, or None if it has never answered."""
        return None if self.last_reply is None else max(self.last_reply, self.schedule.vouched_at)

    @property
    def packets(self) -> int:
        """Return the total number of probes and echoes so far, in both directions."""
        return 2 * (self.sent + self.heard)

    def is_steady(self, now: float) -> bool:
        """Return whether the link has been up for a while, and has not lost a probe recently."""
        settled = self.state is UP and now - self.since >= _STEADY_AFTER_S
        return settled and not self.losses.is_recent(now) and not self.wide.lost

    def is_calm(self, now: float) -> bool:
        """Return whether a brief silence is unusual, because the link loses nothing and neither machine is busy."""
        return self.state is UP and not self.losses.is_recent(now) and self.round_trip.lag_allowance <= _CALM_LAG_S

    @property
    def awaits_first_answer(self) -> bool:
        """Return whether the link has neither answered nor gone down since it slept, or since its early burst began."""
        return self.sleep.has_slept or self.burst.early.running

    def burst_window(self, other: LinkMonitor, now: float) -> tuple[float, float]:
        """Return when the peer's early burst arrives on a healthy link, if its notice has just arrived over `other`.

        The burst may have overtaken the notice, or have been ended by the echo of an earlier probe.
        """
        shorter_s, longer_s = sorted(link.round_trip.smoothed or 0.0 for link in (self, other))
        # This is the jitter, plus the whole difference of the round trips, because one direction may cause all of it.
        later_s = self.round_trip.timeout - shorter_s + self.round_trip.lag_allowance
        return now - longer_s, now + later_s + self._settings.burst * self._settings.burst_interval_s

    def is_troubled(self, now: float) -> bool:
        """Return whether the link has a worse problem than slight loss, or has only just come up."""
        heavy = self.losses.is_heavy and self.losses.is_recent(now)
        return heavy or self.state not in ALIVE or now - self.losses.up_since < _STEADY_AFTER_S

    def loss(self, now: float, window: int) -> float | None:
        """Return the share of routine probes lost in the last `window` seconds, or None if there were no probes.

        If the link works now, ignore the probes from before it came up. A past outage then does not appear as loss.
        If a degraded link has too few probes in a minute, its survey stands in for that window.
        """
        total, lost = self.losses.counts(self.state, now, window)
        if self.state is DEGRADED and window == WINDOW_S and (self.is_monitored or total < MIN_SAMPLES):
            return self.survey.share
        return lost / total if total else None

    @property
    def waited_s(self) -> float | None:
        """Return how long traffic waited until it left the link or the link went down, if it failed after sleeping."""
        if self.state is not DOWN or self.sleep.state is not SleepState.FAILED:
            return None
        return 0.0 if self.wait is None else max(min(self.since, self.wait.moved_at) - self.wait.since, 0.0)

    def lost_by_size(self, now: float) -> int:
        """Return how many full-size probes to the current endpoint were lost in a row.

        Return 0 if ordinary packet loss could explain the lost probes.
        """
        if self.wide.lost_at_endpoint and (self.wide.black_hole or not self.loss(now, WINDOW_S)):
            return self.wide.lost_at_endpoint
        return 0

    @property
    def usability(self) -> Usability:
        """Return how fit the link is to carry traffic, judging by its state, lost large packets and blocked ports."""
        if self.state is DOWN:
            return Usability.UNPROVEN if self.hidden else Usability.DEAD
        best_possible = ceiling(self.wide.black_hole, self.blocked_ports)
        return best_possible if self.state in ALIVE or best_possible.unusable else Usability.UNPROVEN

    def can_replace(self, other: LinkMonitor) -> bool:
        """Return whether traffic should move here from `other`, because `other` is unusable and this link is better."""
        return other.usability.unusable and self.state in ALIVE and self.usability > other.usability

    def large_lost_s(self, now: float) -> float | None:
        """Return for how many seconds the link has been losing full-size probes while small probes pass.

        Return None if the link is down or unknown, or if too few full-size probes were lost to rule out chance.
        """
        if not self.wide.is_failing or self.state not in (UP, DEGRADED, SUSPECT):
            return None
        return max(now - self.wide.lost_since, 0.0)

    # --- state changes -----------------------------------------------------------------------------------------------

    def _apply(self, signal: LinkSignal, now: float, reason: str) -> None:
        new = TRANSITIONS.get((self.state, signal))
        if new is None:
            return
        if signal is LinkSignal.REPLY:
            new = self._previous_state
            if new is DEGRADED:
                reason = self._previous_reason
        if signal in (LinkSignal.LOSSY, LinkSignal.CLEAN):
            self.is_lossy = signal is LinkSignal.LOSSY
        if new is UP and self.is_lossy:
            new, reason = DEGRADED, "lost packets before, and has not proven its recovery"
        old, self.state, self.since, self.reason = self.state, new, now, reason
        if self.sleep.has_slept:
            self.schedule.end_checks(now)
        self.sleep.on_link_change(works=new in ALIVE)
        if new in ALIVE:
            self.wait = None
        if old in (DOWN, UNKNOWN):
            self.losses.up_since = now
            self.wide.restart(now)
            self.survey.restart()
        if new is DOWN:
            self.burst.early.end(now, needless=False)
        self._has_been_up |= new in ALIVE
        self._silent = signal is LinkSignal.SILENCE
        if new is not SUSPECT:
            self._previous_state = new if new in (UP, DEGRADED) else UP
        self.changes.append(LinkChange(self, old, new, reason, now))

    def _suspect(self, signal: LinkSignal, now: float, reason: str) -> None:
        self._previous_state, self._previous_reason = self.state, self.reason
        self.burst.alarmed = signal is LinkSignal.ALARM
        self._apply(signal, now, reason)
        self._start_burst(now)

    def _start_burst(self, now: float) -> None:
        self.burst.start(self._settings.burst, now)
        self.schedule.send_at(now)

    def _end_burst(self) -> None:
        if self.burst.left:
            self.schedule.resume(self.schedule.last_sent)
        self.burst.left, self.burst.running = 0, False

    @property
    def _verdict_at(self) -> float:
        return inf if self.burst.left else self.burst.verdict_at(self.state, self.since, self.peer_state, self.carries)

    def _on_burst_lost(self, now: float) -> None:
        is_silent = self.needs_recheck(now) or (self.all_silent and self.burst.early.lost_at == inf)
        self._end_burst()
        if is_silent:
            self._apply(LinkSignal.SILENCE, now, f"{self.peer} answers on no path")
            return
        sent = self._settings.burst + self.burst.extra
        reason = f"{sent} of {sent} burst probes lost"
        if self.burst.extra < 0:
            reason += ", and most other peers do not answer either"
        if self.state is SUSPECT or not self._sendable:
            reason += f" ({self.reason})"
            if lag := self.round_trip.lag_allowance:
                late = "this node" if self.round_trip.own_lag >= self.round_trip.peer_lag else "the peer"
                reason += f", waited {_format_ms(lag)} longer because {late} was late"
        self._apply(LinkSignal.LOST, now, reason)


def _format_ms(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds >= 0.01 else f"{seconds * 1000:.1f} ms"
