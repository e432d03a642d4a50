"""The one classifier of how a link that answers is impaired, by what both ends count and measure.

Each impairment has a threshold to enter and a lower one to leave. How long it must last before traffic moves is the
policy's business (`failover/quality.py`).

Of a link that is down it tells whether one direction still carries. A probe and its echo cannot tell which of the two
was lost; both ends' counts of probes sent and heard can. Rates are compared, not counts, since reports are not of one
moment.

Per link two sets of counters and two rates each: O(1) memory, whatever the time.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from vagus_controller import config
from vagus_controller.core.detect.reading import Reading, read
from vagus_controller.core.detect.thresholds import Limits
from vagus_controller.core.detect.verdict import Hysteresis
from vagus_controller.core.fleet.connection import NOT_CONNECTED
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.trip import Trip
from vagus_protocol.messages import LinkState

# Rates are means of about this long; they are trusted after it.
_TAU_S: Final = 10.0
_GAP_S: Final = 60.0
# A direction loses if it loses this share at least, and the other one a quarter of it at most, and the difference is no
# chance: so many standard deviations of that of two shares of equal size. Where both lose 20 %, one reads 4 times the
# other of 80 probes now and then.
_LOSES: Final = 0.04
_OTHER: Final = 0.25
_SURE: Final = 3.5
# Probes a second below which a direction is not judged.
_LEAST_RATE: Final = 0.3
_REORDERS: Final = (0.05, 0.02)
# The mean share of those that arrive late is of about so many: of a link that is seldom probed, one says nothing.
_MANY: Final = 40.0
# A tunnel that switches to a faster connection overtakes its own packets. Both ends have reported that after this.
_SWITCH_S: Final = 20.0
_EXIT_SHARE: Final = 0.8
_SLOW_FOR_S: Final = 15.0
# Probes heard in one report's time while the link is down: it carries that way.
_HEARS: Final = 2


class Impairment(Enum):
    LOSS = auto()
    # The round trip is far above the link's baseline (`fleet/trip.py`).
    SLOW = auto()
    JITTER = auto()
    # Through one of Tailscale's relays.
    RELAYED = auto()
    # Between etcd members: a round trip too long for their timers.
    ETCD_TIMERS = auto()


class Direction(NamedTuple):
    """Packets from the end with the index `source`: the `share` of them that is affected, and that of the way back."""

    source: int
    share: float
    back: float = 0.0


class Excess(NamedTuple):
    """Figures above an operator's thresholds, each as (value, threshold)."""

    loss: tuple[float, float] | None
    rtt_s: tuple[float, float] | None


class Figures(NamedTuple):
    # Of the newest report.
    at: float = -math.inf
    reading: Reading | None = None
    impairments: tuple[Impairment, ...] = ()
    # The longest round trip that etcd's timers bear; None: the ends are not both members.
    etcd_limit_s: float | None = None
    # The usual round trip and the present one, once the link has been slow for some seconds.
    step: tuple[float, float] | None = None
    excess: Excess | None = None
    one_way_loss: Direction | None = None
    reordering: Direction | None = None
    # Of a link that is down at both ends: the only end that still hears the other.
    hearing_end: int | None = None


class _End:
    """What one end counted, per second; `hears`: whether the other's probes arrive while it says down."""

    __slots__ = ("at", "disorder", "heard", "hears", "hears_rate", "known_s", "reordered", "sends_rate", "sent")

    def __init__(self) -> None:
        self.at = -math.inf
        self.sent = self.heard = self.reordered = 0
        self.forget()

    def forget(self) -> None:
        self.sends_rate = self.hears_rate = self.disorder = self.known_s = 0.0
        self.hears: bool | None = None

    def take(self, seen: LinkSeen) -> None:
        link, step = seen.link, seen.at - self.at
        sent, heard = link.sent - self.sent, link.heard - self.heard
        reordered = link.reordered - self.reordered
        self.at, self.sent, self.heard, self.reordered = seen.at, link.sent, link.heard, link.reordered
        if not link.sent or step > _GAP_S or min(sent, heard, reordered) < 0:
            # It does not count, was not heard for long, or has started anew.
            self.forget()
            return
        kept = math.exp(-step / _TAU_S)
        self.sends_rate += (sent / step - self.sends_rate) * (1.0 - kept)
        self.hears_rate += (heard / step - self.hears_rate) * (1.0 - kept)
        if heard:
            self.disorder += (min(reordered / heard, 1.0) - self.disorder) * (1.0 - math.exp(-heard / _MANY))
        self.known_s = min(self.known_s + step, _GAP_S)
        if link.state is not LinkState.DOWN:
            self.hears = None
        elif link.since_s >= step and heard != 1:
            self.hears = heard >= _HEARS


class Classifier:
    """Of one link. Reading the same reports again changes nothing."""

    def __init__(self, settings: config.Quality, trip: Trip) -> None:
        self.figures = Figures()
        self._settings = settings
        self._ends = (_End(), _End())
        self._trip = trip
        # Loss is counted since the link came up.
        self._up_since = math.inf
        self._slow = Hysteresis(_SLOW_FOR_S, _SLOW_FOR_S)
        self._excess = Hysteresis(_SLOW_FOR_S, _SLOW_FOR_S)

    def count(self, ends: Sequence[LinkSeen | None]) -> None:
        """Take both ends' counters of probes."""
        for end, seen in zip(self._ends, ends, strict=True):
            if seen is None:
                end.forget()
            elif seen.at > end.at:
                end.take(seen)
            if end.at - self._trip.switched_at < _SWITCH_S:
                end.disorder = 0.0
        first, second = self._ends
        disorder = Direction(int(first.disorder >= second.disorder), max(first.disorder, second.disorder))
        reorders = _sticks(self.figures.reordering is not None, disorder.share, *_REORDERS)
        hears = first.hears, second.hears
        self.figures = self.figures._replace(
            reordering=disorder if reorders else None,
            one_way_loss=self._one_way_loss(),
            hearing_end=hears.index(True) if True in hears and False in hears else None,
        )

    def measure(self, heard: Sequence[LinkSeen], every_s: float, limits: Limits, etcd_limit_s: float | None) -> None:
        """Take the round trips and losses that the ends measured, with a probe `every_s`."""
        before, links = self.figures, [seen.link for seen in heard]
        at = max((seen.at for seen in heard), default=-math.inf)
        if heard and (self._up_since > at or any(link.state in NOT_CONNECTED for link in links)):
            self._up_since = at
        reading = read(links, int(min(max(at - self._up_since, 0.0), 60.0) / every_s))
        if reading is None or all(link.state in NOT_CONNECTED for link in links):
            self._slow.active = self._excess.active = False
            self._slow.forget()
            self._excess.forget()
            self.figures = before._replace(at=at, reading=None, impairments=(), step=None, excess=None)
            return
        if at - before.at > _GAP_S:
            self._slow.forget()
            self._excess.forget()
        trip = self._trip
        trip.take(reading.rtt_s, at, self._settings)
        slow = self._slow.update(trip.high, not trip.high, at)
        loss = max((link.loss_60s or 0.0 for link in links if link.state not in NOT_CONNECTED), default=0.0)
        excess = Excess(_above(loss, limits.get("link_loss")), _above(reading.rtt_s, limits.get("link_rtt_s")))
        exceeds = self._excess.update(any(excess), not any(excess), at)
        self.figures = before._replace(
            at=at,
            reading=reading._replace(baseline_s=trip.usual_s),
            impairments=self._classify(reading, etcd_limit_s),
            etcd_limit_s=etcd_limit_s,
            step=(trip.usual_s, reading.rtt_s) if slow and trip.usual_s is not None else None,
            excess=(excess if any(excess) else before.excess) if exceeds else None,
        )

    def _classify(self, reading: Reading, etcd_limit_s: float | None) -> tuple[Impairment, ...]:
        settings, before = self._settings, self.figures.impairments
        # Between members, half the loss counts. Loss that is over does not, though the last minute still shows it.
        loss = reading.loss_60s * (1 if etcd_limit_s is None else 2) if reading.loss_10s else 0.0
        limit_s = math.inf if etcd_limit_s is None else etcd_limit_s
        found = []
        if loss and _sticks(Impairment.LOSS in before, loss, settings.loss_enter, settings.loss_exit):
            found.append(Impairment.LOSS)
        if self._trip.high:
            found.append(Impairment.SLOW)
        if _sticks(Impairment.JITTER in before, reading.jitter_s, settings.jitter_enter_s, settings.jitter_exit_s):
            found.append(Impairment.JITTER)
        if reading.relayed:
            found.append(Impairment.RELAYED)
        if _sticks(Impairment.ETCD_TIMERS in before, reading.rtt_s, limit_s, limit_s * _EXIT_SHARE):
            found.append(Impairment.ETCD_TIMERS)
        return tuple(found)

    def _one_way_loss(self) -> Direction | None:
        there, back = self._lost(0), self._lost(1)
        if there is None or back is None:
            return None
        most, least = max(there, back), min(there, back)
        if most < _LOSES or least > _OTHER * most or most - least < _SURE * self._chance((most + least) / 2):
            return None
        return Direction(int(there < back), most, least)

    def _chance(self, share: float) -> float:
        """The standard deviation of the difference between both directions, if each loses `share`: an average that
        forgets with the time constant τ is worth the probes of 2 τ."""
        counted = sum(1.0 / end.sends_rate for end in self._ends) / (2.0 * _TAU_S)
        return math.sqrt(share * (1.0 - share) * counted)

    def _lost(self, index: int) -> float | None:
        """The share that is lost of what the end sends; None: not known."""
        sender, hearer = self._ends[index], self._ends[1 - index]
        if min(sender.known_s, hearer.known_s) < _TAU_S or sender.sends_rate < _LEAST_RATE:
            return None
        return min(max(1.0 - hearer.hears_rate / sender.sends_rate, 0.0), 1.0)


def _above(value: float, threshold: float | None) -> tuple[float, float] | None:
    return (value, threshold) if threshold is not None and value >= threshold else None


def _sticks(there: bool, value: float, enter: float, leave: float) -> bool:
    return value >= enter or (there and value > leave)
