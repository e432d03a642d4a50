"""One link: a peer over one path, as this node sees it. A literal transition table fed by probes.

unknown ─streak─► up ⇄ degraded            the burst decides: any reply brings the link back, none is `down`
   │              │ miss, alarm, step
   └─burst lost   ▼
       ▼       suspect ─burst lost─► down ─streak─► up

A burst is lost when another path to the peer answered meanwhile. Where all fall silent together, no path is to blame:
a radio or a busy machine holds everybody's packets, or the peer is gone. The link stays `suspect` then, and is down
after `_SILENCE_S`; as soon as the peer answers on any path, it is suspect again, and judged anew.

A flawless link need not wait for a round trip of its own: the peer's alarm, on time over another path, says that the
peer's burst is under way, and that burst does not arrive (`expect_burst`).

A link that has never answered may still be starting: its tunnel needs an endpoint and a handshake, and the peer needs
its agent and the roster. It stays `unknown` for `_STARTUP_S`, unless a failover is waiting for the verdict.
"""

from __future__ import annotations

from enum import StrEnum
from math import inf
from typing import Final

from msgspec import Struct

from vagus_agent.config import Probe
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE, Usability, ceiling, is_black_hole

UNKNOWN, UP, DEGRADED, SUSPECT, DOWN = LinkState


class Signal(StrEnum):
    STREAK = "streak"  # enough replies in a row
    REPLY = "reply"  # one reply
    MISS = "miss"  # one probe unanswered in time
    ALARM = "alarm"  # the peer suspects this link
    LOST = "burst lost"  # every probe of the burst unanswered
    SILENCE = "silence"  # no path to the peer answered for long
    BACK = "back"  # one does again
    LOSSY = "lossy"
    CLEAN = "clean"
    UNSENDABLE = "unsendable"  # the kernel refuses to send on this path


# SUSPECT on REPLY goes back to what it was before: see `_Link.apply`.
TRANSITIONS: Final[dict[tuple[LinkState, Signal], LinkState]] = {
    (UNKNOWN, Signal.STREAK): UP,
    (UNKNOWN, Signal.LOST): DOWN,
    (UNKNOWN, Signal.UNSENDABLE): DOWN,
    (UP, Signal.MISS): SUSPECT,
    (UP, Signal.ALARM): SUSPECT,
    (UP, Signal.LOSSY): DEGRADED,
    (UP, Signal.UNSENDABLE): DOWN,
    (DEGRADED, Signal.MISS): SUSPECT,
    (DEGRADED, Signal.ALARM): SUSPECT,
    (DEGRADED, Signal.CLEAN): UP,
    (DEGRADED, Signal.UNSENDABLE): DOWN,
    (SUSPECT, Signal.REPLY): UP,
    (SUSPECT, Signal.LOST): DOWN,
    (SUSPECT, Signal.SILENCE): DOWN,
    (SUSPECT, Signal.UNSENDABLE): DOWN,
    (DOWN, Signal.STREAK): UP,
    (DOWN, Signal.BACK): SUSPECT,
}

# RFC 6298: gains and factor of the smoothed RTT; its initial timeout.
_ALPHA: Final = 1 / 8
_BETA: Final = 1 / 4
_K: Final = 4
_INITIAL_TIMEOUT_S: Final = 1.0
# A link that has never answered is not called down for so long: where both ends of a WireGuard tunnel begin a handshake
# at once, neither may succeed, and they try again after 5 s (its REKEY_TIMEOUT) and up to a third of one.
_FIRST_WAIT_S: Final = 5.5
# The wait for a peer's first reply on any path, and from then on for its standbys: enough for two retries each of the
# handshake with a relay and of the one through it. A standby that never works is reported this much later.
_STARTUP_S: Final = 25.0
# To a new peer, one end probes this much later, so that their first handshakes do not cross.
_STAGGER_S: Final = 0.6
# Replies before an unknown link is up: two, so that one stray echo is not proof.
_FIRST_STREAK: Final = 2
# The first probe of a link is no later, and one that answers and is not up yet is asked again as soon, also where idle
# probes are rare: a metered path is known soon after a start, and does not stay down for minutes after its outage.
FIRST_WITHIN_S: Final = 1.0
_AGAIN_WITHIN_S: Final = 0.25
# Jitter fades by probes, not by time. At a quiet pace, one stall, or the probes that a relay held during an outage,
# would block the failback for minutes. So a link with jitter is probed every 2 s: 32 times, and then once in 20 s.
_JITTER_S: Final = 0.025
_SETTLE_S, _SETTLE_PROBES, _SETTLE_COST_S = 2.0, 32, 20.0
# All paths to a peer may be silent together for so long before they are down: Wi-Fi holds packets for up to 2 s.
_SILENCE_S: Final = 3.0
# A reply that is so much later than usual was held. Less than that is ordinary jitter.
HELD_S: Final = 0.1
# Fewer probes than this say nothing about loss.
_LOSS_EVIDENCE: Final = 50
_WINDOW_S: Final = 60
# Moments of an idle interval that a node's probes share, at most a second apart; and how far from midway, in parts of
# their distance, a probe stays: a little more than half, so that it does not go to and fro between two of them.
_SLOTS: Final = 4
_SLOT_S: Final = 1.0
_STAY: Final = 0.6
# One wide probe goes with the first idle one of a link that came up, and then with each so many; while none is answered
# the next goes soon, until so many in a row say that it is no chance: a fifth of all packets lost does that once in an
# hour, and is told as loss. Then it is tried again so often, since a person may be at it.
_WIDE_EVERY: Final = 50
_WIDE_SOON_S: Final = 1.0
_WIDE_LOST: Final = 5
_WIDE_AGAIN_S: Final = 10.0
_WIDE_RECENT_S: Final = 3.0


class Change(Struct, frozen=True):
    link: Link
    old: LinkState
    new: LinkState
    reason: str
    at: float


class Link:
    """State of one link. Times are monotonic seconds; `changes` collects transitions for the owner."""

    __slots__ = (
        "_alarmed",
        "_all_beats",
        "_before",
        "_before_reason",
        "_buckets",
        "_burst_began",
        "_burst_deadline",
        "_burst_left",
        "_counts_from",
        "_endpoint",
        "_endpoint_since",
        "_flawed_at",
        "_handshakes",
        "_overdue_at",
        "_overtaken",
        "_peer_seen",
        "_peer_sent",
        "_phase",
        "_relearn_from",
        "_sendable",
        "_settings",
        "_settle_paid_at",
        "_settling",
        "_silent",
        "_streak",
        "_transit",
        "_transport",
        "_up_since",
        "beats",
        "black_hole",
        "blocked_ports",
        "carries",
        "changes",
        "heard",
        "heard_at",
        "heard_seq",
        "idle_interval",
        "in_use",
        "last_reply",
        "last_sent",
        "next_send",
        "on_time",
        "own_lag",
        "paid",
        "path",
        "peer",
        "peer_every_s",
        "peer_lag",
        "peer_state",
        "peer_wants_s",
        "promised_at",
        "reason",
        "reordered",
        "rtt",
        "rttvar",
        "sent",
        "since",
        "state",
        "wants_s",
        "was_flawless",
        "wide_bytes",
        "wide_due",
        "wide_lost",
        "wide_lost_at_endpoint",
        "wide_sent_at",
        "wide_since",
    )

    def __init__(
        self, peer: str, path: str, idle_interval: float, settings: Probe, start: float, changes: list[Change]
    ) -> None:
        self.peer = peer
        self.path = path
        self.idle_interval = idle_interval
        # the interval by each end's own ranking (core/pace.py); None: as it is, and not heard
        self.wants_s: float | None = None
        self.peer_wants_s: float | None = None
        # between the peer's own probes
        self.peer_every_s = inf
        # when the peer was told to expect our next probe, and how many in a row were beats
        self.promised_at = inf
        self.beats = 0
        self.state = UNKNOWN
        self.since = start
        self.reason = "not probed yet"
        self.rtt: float | None = None
        self.rttvar = 0.0
        self.last_reply: float | None = None
        self.last_sent = start
        self.next_send = start
        self._phase = start
        self.peer_state: LinkState | None = None
        # Lateness in seconds of either end: of its event loop, or of whatever carries the path on a starved machine.
        self.own_lag = self.peer_lag = 0.0
        self.changes = changes
        # the peer's traffic is routed over it
        self.carries = False
        # the pair is not known to be quiet
        self.in_use = True
        # when the first probe was sent that the peer answered on another path
        self._peer_seen: float | None = None
        # how many failed handshakes a failover waits for
        self._handshakes = 1
        # how the tunnel reaches the peer, and when that changed, until the new round trip is known
        self._transport = ("", "")
        self._relearn_from = inf
        # the peer's last probe came after a later one
        self._overtaken = False
        # its next burst probe has its place in the node's budget
        self.paid = False
        self._settings = settings
        self._before = UP
        self._before_reason = ""
        self._alarmed = False
        self._streak = 0
        self._settling, self._settle_paid_at = False, start
        self._burst_left = 0
        self._burst_began = start
        self._burst_deadline: float | None = None
        # from when on a burst that nothing answered counts: another path answered what it was sent meanwhile
        self._counts_from: float | None = None
        # when the peer's burst should have arrived
        self._overdue_at = inf
        # Of the peer's newest probe: when it arrived; when it was sent, by the peer's clock; the difference, and
        # whether that is as it was for the probe before.
        self.heard_at = self._peer_sent = -inf
        self._transit = inf
        self.on_time = False
        # it is down since all paths to the peer fell silent
        self._silent = False
        self._sendable = True
        self._up_since = start
        self._flawed_at = -inf
        # `is_flawless` at the moment when it last became suspect
        self.was_flawless = False
        # probes to the peer; from it, the newest of them, and those that came after a later one
        self.sent = self.heard = self.reordered = 0
        self.heard_seq: int | None = None
        # of `sent` and `heard`
        self._all_beats = 0
        # wide probes: when the next is due, how many were lost in a row, and since when
        self.wide_due = start
        self.wide_lost = 0
        # The tunnel's endpoint, since when it is in use, and how many of the lost wide probes were sent to it.
        self._endpoint: object = None
        self._endpoint_since = -inf
        self.wide_lost_at_endpoint = 0
        # of all so far, both ways
        self.wide_bytes = 0
        self.wide_since = self.wide_sent_at = start
        self.black_hole = False
        # the peer's TCP ports that the pair uses, and that new connections do not reach over this path
        self.blocked_ports: tuple[int, ...] = ()
        # second → [probes, lost], idle probes only: a burst would bias the loss
        self._buckets: dict[int, list[int]] = {}

    def introduce(self, now: float, *, second: bool) -> None:
        """The peer is new to this node, so no outage is under way. `second`: the peer probes first."""
        self._handshakes = 2
        if second:
            self.last_sent = self.next_send = max(self.next_send, now) + _STAGGER_S

    # --- what time asks for ------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """When `poll` must be called next (probe timeouts are the owner's)."""
        if self._burst_deadline is None or self._burst_left:
            return self.next_send if self.next_send < self.promised_at else self.promised_at
        return min(self.next_send, self._decided_at)

    def poll(self, now: float, early: float = 0.0) -> bool:
        """Whether a probe is to be sent now; ends a burst whose time is over. An idle probe may go `early` seconds
        before its time."""
        if self._burst_deadline is not None and not self._burst_left and now >= self._decided_at:
            overdue = now >= self._overdue_at
            self._end_burst()
            if overdue:
                why = f"({self.reason}){self._patience_words()}"
                self._apply(Signal.LOST, now, f"none of the peer's burst probes arrived {why}")
            elif self.state is SUSPECT and self._counts_from is None:
                self._apply(Signal.SILENCE, now, f"{self.peer} answers on no path")
            elif self.state in (SUSPECT, UNKNOWN):
                unanswered = f"{self._settings.burst} of {self._settings.burst} burst probes lost"
                why = f" ({self.reason}){self._patience_words()}" if self.state is SUSPECT or not self._sendable else ""
                self._apply(Signal.LOST, now, unanswered + why)
        if now < (self.next_send if self._burst_left else self.next_send - early):
            # The schedule has moved since the promise.
            return now >= self.promised_at - early
        self.last_sent = now
        if self._burst_left:
            self._burst_left -= 1
            self.next_send = now + self._settings.burst_interval_s if self._burst_left else self._next_idle(now)
            self._burst_deadline = max(self._first_overdue, now + self._last_wait - self._head_start)
        else:
            # Keep the phase, unless we are late by more than a whole interval.
            self.next_send = max(self.next_send + self.idle_interval, now + self.idle_interval / 2)
        if self.state is UNKNOWN:
            self.next_send = min(self.next_send, now + FIRST_WITHIN_S)
        return True

    @property
    def _decided_at(self) -> float:
        """When a burst that nothing answered is judged."""
        assert self._burst_deadline is not None
        enough = self._burst_deadline
        if self.state is SUSPECT:
            enough = max(enough, self.since + _SILENCE_S if self._counts_from is None else self._counts_from)
        elif self.state is UNKNOWN and self.peer_state is not DOWN:
            wait = _INITIAL_TIMEOUT_S + self._handshakes * _FIRST_WAIT_S if self._delays_failover else _STARTUP_S
            enough = max(enough, (self.since if self._peer_seen is None else self._peer_seen) + wait)
        return min(enough, self._overdue_at) + self._patience

    @property
    def _delays_failover(self) -> bool:
        """Of an unknown link: whether traffic is routed over it although another path answers."""
        return self.carries and self._peer_seen is not None

    @property
    def told(self) -> LinkState:
        """What the peer is told of this link.

        A suspicion that came from the peer is not told back: it would alarm the peer in turn, and so for ever where a
        round trip is longer than a burst.
        """
        return self._before if self.state is SUSPECT and self._alarmed else self.state

    @property
    def all_silent(self) -> bool:
        """Whether it is looked at closely, and no path to the peer has answered since."""
        return self.state is SUSPECT and self._counts_from is None

    @property
    def in_burst(self) -> bool:
        return self._burst_deadline is not None

    @property
    def wants_burst_probe(self) -> bool:
        """Whether the next probe is one of a burst."""
        return self._burst_left > 0

    @property
    def began_burst(self) -> bool:
        """Whether the probe that `poll` just asked for is the first of a burst that looks for a reply on any path."""
        return self.state is SUSPECT and self._burst_left == self._settings.burst - 1

    @property
    def timeout(self) -> float:
        """Seconds after which a probe counts as missed (RFC 6298)."""
        if self.rtt is None:
            return _INITIAL_TIMEOUT_S
        return min(self.rtt + self.margin, self._settings.timeout_cap_s)

    @property
    def margin(self) -> float:
        """Seconds that a packet may be later than usual."""
        return max(_K * self.rttvar, self._settings.timeout_floor_s)

    @property
    def _confirm_wait(self) -> float:
        """Seconds to wait for a burst's first probe, patience apart: two and a half round trips. With
        the probe whose answer is missing, these are nearly four: an RTT step is not an outage."""
        if self.rtt is None:
            return _FIRST_WAIT_S
        settings = self._settings
        enough = 2.5 * self.rtt + _K * self.rttvar
        return min(max(enough, settings.confirm_floor_s), settings.timeout_cap_s)

    @property
    def _patient_until(self) -> float:
        return self._burst_began + self._confirm_wait - self._head_start

    @property
    def _first_overdue(self) -> float:
        """When the burst's first probes have had their time. On a flawless link, their usual time is enough."""
        if self.state is not SUSPECT or not self.was_flawless:
            return self._patient_until
        return min(self._patient_until, self._burst_began + 2 * self._settings.burst_interval_s + self.timeout)

    @property
    def _last_wait(self) -> float:
        """The same for its last probe: any reply is enough, so this one need only be as late as usual. On a flawless
        link, only the third need have been due."""
        settings, flawless = self._settings, self.state is SUSPECT and self.was_flawless
        usual = self.timeout - (max(settings.burst - 3, 0) * settings.burst_interval_s if flawless else 0.0)
        return min(max(usual, settings.confirm_floor_s), settings.timeout_cap_s)

    @property
    def _head_start(self) -> float:
        """How much sooner the end that raised the alarm began its burst: both are to end together, since a path is dead
        only when both say so."""
        return (self.rtt or 0.0) / 2 if self._alarmed and self.state is SUSPECT else 0.0

    @property
    def _patience(self) -> float:
        """Seconds more for the last burst probe: what the slower end says that it needs, as it is now. A stall in the
        middle of the burst counts with it, and a loop that is late every time does not put off the end for ever."""
        return 0.0 if self.rtt is None else max(self.own_lag, self.peer_lag)

    def ask(self, now: float) -> None:
        """A probe at once, where the next would be long in coming: something tells that this link may have changed."""
        free = self.heard and not self._burst_left if self.state is UNKNOWN else not self.in_burst
        if free and self.next_send > now + _AGAIN_WITHIN_S:
            self.next_send = now

    def retune(self, idle_interval: float, settings: Probe, now: float, *, odd: bool = False) -> None:
        """Other settings from now on; what is known of the link stays. A burst under way goes on as it began. `odd`:
        whose next probe goes after half a longer interval, so that both ends' are apart from the beginning."""
        self._settings = settings
        if idle_interval == self.idle_interval:
            return
        slower, self.idle_interval = idle_interval > self.idle_interval, idle_interval
        self.wide_due = min(self.wide_due, self.last_sent + _WIDE_EVERY * idle_interval)
        if not self.in_burst and slower and self.state is not UNKNOWN:
            self.next_send = self.last_sent + idle_interval / (2 if odd else 1)
        elif not self._burst_left:
            # Not in the past: nobody was late for it.
            self.next_send = min(self.next_send, max(self.last_sent + idle_interval, now))
        self._settle(now)

    def meeting(self, heard: float) -> float:
        """When our next idle probe should go, about midway between the peer's: together they look twice as often at no
        cost. About, since all links share four moments of an interval: a wake-up costs more than a probe."""
        # The peer sent its probe half a round trip before we heard it.
        midway = heard + (self.idle_interval - (self.rtt or 0.0)) / 2 % self.idle_interval
        slot = min(self.idle_interval / _SLOTS, _SLOT_S)
        if abs(self.next_send - midway) <= _STAY * slot:
            return self.next_send
        return self._phase + round((midway - self._phase) / slot) * slot

    def align(self, moment: float, now: float) -> None:
        """Send our next idle probe then; never later than one and a half intervals after our last, since a peer in
        bursts must not silence us."""
        settled = self._burst_deadline is None and self.state is not UNKNOWN and not self._settling
        if settled and now < moment <= self.last_sent + 1.5 * self.idle_interval:
            self.next_send = moment

    # --- what happened -----------------------------------------------------------------------------------------

    def replied(self, rtt: float, sent: float, now: float, *, idle: bool) -> None:
        """A probe came back after `rtt` seconds (without the responder's hold)."""
        if self.rtt is not None and rtt - self.rtt >= HELD_S:
            self._flawed_at = now
        if self.rtt is None or rtt < self.rtt / 2:
            # RFC 6298's start; also when the path became much shorter: a wait for a handshake is no measure of it.
            self.rtt, self.rttvar = rtt, rtt / 2
        elif sent >= self._relearn_from:
            self.rtt, self.rttvar = rtt, min(self.rttvar, rtt / 2)
        else:
            self.rttvar += _BETA * (abs(self.rtt - rtt) - self.rttvar)
            self.rtt += _ALPHA * (rtt - self.rtt)
        if sent >= self._relearn_from:
            self._relearn_from = inf
        self.last_reply = now if self.last_reply is None else max(self.last_reply, now)
        self._sendable = True
        if idle:
            self._count(sent, lost=False)
        self._streak += 1
        if self._silent:
            self._apply(Signal.BACK, now, f"{self.peer} answers again")
        if self.state is SUSPECT:
            self._end_burst()
            self._apply(Signal.REPLY, now, f"answered in {_ms(rtt)}")
        elif self._streak >= (_FIRST_STREAK if self.state is UNKNOWN else self._settings.up_after):
            self._end_burst_if_unknown()
            self._apply(Signal.STREAK, now, f"{self._streak} replies in a row, the last in {_ms(rtt)}")
        elif self.state in (UNKNOWN, DOWN):
            self.next_send = min(self.next_send, now + _AGAIN_WITHIN_S)
        self._settle(now)

    def set_transport(self, transport: tuple[str, str], now: float) -> bool:
        """How the tunnel reaches the peer, and through which relay. Returns whether that changed: then the round trip
        is measured again."""
        if not transport[0] or transport == self._transport:
            return False
        self._transport, self._relearn_from = transport, now
        self.ask(now)
        return True

    def missed(self, now: float, *, idle: bool = True, alarm: bool = False, promised: bool = False) -> bool:
        """A probe was not answered within `timeout`, or one that the peer `promised` has not come: late, or lost.
        Whether the peer should learn of it at once: its alarm has become our own suspicion.

        On a long path, probes of a burst time out after another has ended it. They start no new one: on a lossy link,
        each burst would breed several. The probe that carries another link's `alarm` does."""
        self._streak = 0
        if idle and self.state is SUSPECT and self._alarmed and self.was_flawless:
            self._alarmed = False
            return True
        if self.state in (UP, DEGRADED) and (idle or alarm):
            overdue = f"the peer's probe is {_ms(self.margin)} overdue"
            self._suspect(Signal.MISS, now, overdue if promised else f"no reply within {_ms(self.timeout)}")
        elif self.state is UNKNOWN and self._burst_deadline is None:
            self._start_burst(now)
        return False

    def other_answered(self, other: Link, sent: float, now: float) -> bool:
        """Another path to the peer brought a reply, to a probe that was `sent` then. Whether that changes when this
        link is judged."""
        if self.state is UNKNOWN and self._peer_seen is None:
            self._peer_seen = sent
            return True
        if self._silent:
            self._apply(Signal.BACK, now, f"{self.peer} answers on another path")
            self._start_burst(now)
        elif self.state is not SUSPECT or self._counts_from is not None or sent < self._burst_began:
            return False
        elif sent > self._burst_began + self._settings.burst * self._settings.burst_interval_s:
            # The silence may have swallowed all that this path was asked.
            self._start_burst(now)
        # Where that one's packets were held, ours may come a little later.
        if self._is_outlived_by(other, now) and other.rtt is not None:
            held, longer = max(now - sent - other.rtt, 0.0), max(self.timeout - other.rtt, 0.0)
            self._counts_from = now + min(2 * held + longer + self._settings.timeout_floor_s, self._confirm_wait)
        else:
            self._counts_from = max(now + min(now - sent, self._confirm_wait), self._patient_until)
        return True

    def beat_sent(self, now: float) -> None:
        """It counts as delivered: the peer would raise the alarm, and then every probe is answered for a while."""
        self._count(now, lost=False)
        self._all_beats += 1

    def beat_heard(self, now: float) -> None:
        """As good as a reply: the peer sends beats only while it misses nothing of ours."""
        self._all_beats += 1
        if self.state is UP:
            self.last_reply = now

    def lost(self, sent: float) -> None:
        """An idle probe was never answered."""
        self._count(sent, lost=True)
        if self.state is not DOWN and sent >= self._up_since:
            self._flawed_at = max(self._flawed_at, sent)

    def alarmed(self, now: float) -> None:
        """The peer suspects this link: look at once."""
        if self.state in (UP, DEGRADED):
            self._suspect(Signal.ALARM, now, "the peer had no reply")

    def expect_burst(self, other: Link, now: float) -> None:
        """The peer's alarm has just come by `other`. It left with the first probe of a burst on this link, and that
        burst gets the time that the peer gives it, less the way back."""
        if self.state is not SUSPECT or self.rtt is None or other.rtt is None:
            return
        # Nothing has come that left the peer after the packet that it misses had left us.
        if self._is_outlived_by(other, now) and other.on_time and self._peer_sent < other._peer_sent - self.rtt / 2:
            whole = (self._settings.burst - 1) * self._settings.burst_interval_s + self._last_wait
            self._overdue_at = min(self._overdue_at, now + whole - min(other.rtt, self.rtt))

    def refused(self, why: str, now: float, *, unconfigured: bool = False) -> None:
        """The kernel did not take a probe for this path. `unconfigured`: because the tunnel has no key or endpoint for
        the peer, which is normal while a link starts."""
        self._streak = 0
        if unconfigured and self.state is UNKNOWN and not self._delays_failover:
            self._sendable, self.reason = False, why
        elif self._sendable or self.state is not DOWN:
            self._sendable = False
            self._end_burst()
            self._apply(Signal.UNSENDABLE, now, why)

    def judge_loss(self, now: float) -> None:
        """Enter or leave `degraded` by the loss of the last minute."""
        total, lost = self._loss(now, _WINDOW_S)
        if total < _LOSS_EVIDENCE:
            return
        share = lost / total
        if share >= self._settings.degraded_enter_loss:
            self._apply(Signal.LOSSY, now, f"{share:.0%} of the last minute's probes lost")
        elif share <= self._settings.degraded_exit_loss:
            self._apply(Signal.CLEAN, now, f"{share:.1%} of the last minute's probes lost")

    @property
    def packets(self) -> int:
        """Probes and their echoes so far, both ways."""
        return 2 * (self.sent + self.heard) - self._all_beats

    def is_flawless(self, now: float) -> bool:
        """Whether no probe of the last minute was lost or held, outages apart."""
        return now - self._flawed_at >= _WINDOW_S

    def loss(self, now: float, window: int) -> float | None:
        """Share of idle probes lost in the last `window` seconds, or since it came up; None without any."""
        total, lost = self._loss(now, window)
        return lost / total if total else None

    # --- what passes --------------------------------------------------------------------------------------------

    def time_probe(self, sent: float, arrived: float) -> None:
        """A probe of the peer's, and no replay. `sent`: by the peer's clock."""
        transit, self._transit = self._transit, arrived - sent
        self.on_time = abs(self._transit - transit) < self._settings.timeout_floor_s
        self.heard_at, self._peer_sent = arrived, sent

    def take_probe(self, *, late: bool, seq: int | None) -> None:
        """The peer's own probe came in over this path; `late`: after one that was sent later. `seq`: the newest's."""
        self.heard += 1
        self._overdue_at = inf
        if not late:
            self.heard_seq = seq
        elif not self._overtaken and self.state not in (UNKNOWN, DOWN):
            # Once for a whole run: after a move to a shorter route, one probe overtakes all that were under way.
            self.reordered += 1
        self._overtaken = late

    def wide_sent(self, now: float, *, before_lost: bool) -> None:
        """A wide probe goes out; `before_lost`: the one before was never answered. That counts only if a small
        one was."""
        if before_lost and self.last_reply is not None and self.last_reply >= self.wide_sent_at:
            if not self.wide_lost:
                self.wide_since = now
            self.wide_lost += 1
            if self.wide_sent_at >= self._endpoint_since:
                self.wide_lost_at_endpoint += 1
        self.wide_sent_at = now
        self.black_hole = is_black_hole(self.large_lost_s(now), self.loss(now, 10))
        soon = max(_WIDE_SOON_S, 3 * (self.rtt or 0.0))
        if self.wide_lost < _WIDE_LOST:
            self.wide_due = now + soon
            self.next_send = min(self.next_send, self.wide_due)
        else:
            self.wide_due = now + _WIDE_AGAIN_S

    def wide_answered(self, now: float) -> None:
        self.wide_lost, self.wide_lost_at_endpoint, self.black_hole = 0, 0, False
        # An answer from the previous endpoint must not postpone the test of the new one.
        if self.wide_sent_at >= self._endpoint_since:
            self.wide_due = now + _WIDE_EVERY * self.idle_interval

    def set_endpoint(self, endpoint: object, now: float) -> bool:
        """Record the tunnel's endpoint and return whether it changed. A new endpoint gets a wide probe at once."""
        if endpoint == self._endpoint:
            return False
        self._endpoint, self._endpoint_since, self.wide_lost_at_endpoint = endpoint, now, 0
        self.wide_due = now
        if self.state in ALIVE:
            self.ask(now)
        return True

    def lost_by_size(self, now: float) -> int:
        """Return how many wide probes in a row the endpoint lost, or 0 if ordinary packet loss could explain that."""
        if self.wide_lost_at_endpoint and (self.black_hole or not self.loss(now, _WINDOW_S)):
            return self.wide_lost_at_endpoint
        return 0

    def ask_wide(self, now: float) -> None:
        """A wide probe at once, unless one went a moment ago: what was proven long ago is about to matter."""
        if self.state in ALIVE and now - self.wide_sent_at >= _WIDE_RECENT_S and not self.wide_lost:
            self.wide_due = now
            self.ask(now)

    @property
    def usability(self) -> Usability:
        """As far as this end knows."""
        if self.state is DOWN:
            return Usability.DEAD
        most = ceiling(self.black_hole, self.blocked_ports)
        return most if self.state in ALIVE or most.unusable else Usability.UNPROVEN

    def can_replace(self, other: Link) -> bool:
        """Whether `other` is unusable, and this link answers and is better."""
        return other.usability.unusable and self.state in ALIVE and self.usability > other.usability

    def large_lost_s(self, now: float) -> float | None:
        """For how long no wide probe was answered, if that is no chance, and small ones are."""
        if self.wide_lost < _WIDE_LOST or self.state not in (UP, DEGRADED, SUSPECT):
            return None
        return max(now - self.wide_since, 0.0)

    # --- inside ------------------------------------------------------------------------------------------------

    def _settle(self, now: float) -> None:
        may = self.idle_interval > _SETTLE_S and self._settle_paid_at - now < _SETTLE_PROBES * _SETTLE_COST_S
        self._settling = may and self.state in (UP, DEGRADED) and self.rttvar > _JITTER_S
        if self._settling and self.next_send > now + _SETTLE_S:
            self.next_send = now + _SETTLE_S
            self._settle_paid_at = max(self._settle_paid_at, now) + _SETTLE_COST_S

    def _is_outlived_by(self, other: Link, now: float) -> bool:
        """Whether both links were flawless when this one became suspect, and nothing has happened to `other` since."""
        return self.was_flawless and other.is_flawless(now) and other.state is UP and other.since < self.since

    def _patience_words(self) -> str:
        late = "this node" if self.own_lag >= self.peer_lag else "the peer"
        return f", waited {_ms(self._patience)} longer because {late} was late" if self._patience else ""

    def _apply(self, signal: Signal, now: float, reason: str) -> None:
        new = TRANSITIONS.get((self.state, signal))
        if new is None:
            return
        if signal is Signal.REPLY:
            new = self._before
            if new is DEGRADED:
                reason = self._before_reason
        old, self.state, self.since, self.reason = self.state, new, now, reason
        if old in (DOWN, UNKNOWN):
            self._up_since = self.wide_due = now
            if new is UP:
                self.next_send = min(self.next_send, now + _AGAIN_WITHIN_S)
        self._silent = signal is Signal.SILENCE
        if new is not SUSPECT:
            self._before = new if new in (UP, DEGRADED) else UP
        self.changes.append(Change(self, old, new, reason, now))

    def _suspect(self, signal: Signal, now: float, reason: str) -> None:
        self._before, self._before_reason = self.state, self.reason
        self._alarmed = signal is Signal.ALARM
        self.was_flawless = self.state is UP and self.is_flawless(now)
        self._apply(signal, now, reason)
        self._start_burst(now)

    def _start_burst(self, now: float) -> None:
        self._burst_left = self._settings.burst
        self._burst_began, self._counts_from, self._overdue_at = now, None, inf
        self._burst_deadline = now + self._settings.burst * self._settings.burst_interval_s + self._confirm_wait
        self.next_send = now

    def _end_burst(self) -> None:
        if self._burst_left:
            self.next_send = self._next_idle(self.last_sent)
        self._burst_left, self._burst_deadline, self._overdue_at = 0, None, inf

    def _next_idle(self, now: float) -> float:
        """The last moment of our phase within an interval from `now`: links that keep the phase they started with wake
        their node up together."""
        return self._phase + (now + self.idle_interval - self._phase) // self.idle_interval * self.idle_interval

    def _end_burst_if_unknown(self) -> None:
        if self.state is UNKNOWN:
            self._end_burst()

    def _count(self, sent: float, *, lost: bool) -> None:
        """Into the second in which the probe was sent; its fate is known up to some seconds later."""
        second = int(sent)
        bucket = self._buckets.get(second)
        if bucket is None:
            bucket = self._buckets[second] = [0, 0]
            for old in [old for old in self._buckets if old < second - _WINDOW_S]:
                del self._buckets[old]
        bucket[0] += 1
        bucket[1] += lost

    def _loss(self, now: float, window: int) -> tuple[int, int]:
        start = int(now) - window
        if self.state not in (DOWN, UNKNOWN):
            # An outage that is over is not loss.
            start = max(start, int(self._up_since))
        total = lost = 0
        for second, (probes, gone) in self._buckets.items():
            if second > start:
                total += probes
                lost += gone
        return total, lost


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds >= 0.01 else f"{seconds * 1000:.1f} ms"
