"""Classifies how a working link is impaired, from the counters and measurements of both ends.

Each impairment starts at one threshold and ends at a lower one. `failover/quality.py` decides how long it must last
before traffic moves.

For a link that is down, the classifier also detects whether one direction still works. A missing echo does not show
which direction lost the packet, but both ends' counts of sent and received probes do. It compares rates instead of
counts, because the two reports are not simultaneous.

Memory per link is constant: a set of counters and two rates for each end.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from vagus_controller import config
from vagus_controller.core.detect.link.reading import Reading, read
from vagus_controller.core.detect.thresholds import Limits
from vagus_controller.core.detect.verdict import Hysteresis
from vagus_controller.core.fleet.connection import NOT_CONNECTED
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.rtt_baseline import Trip
from vagus_protocol.messages import LinkState

# Time constant in seconds of the averaged probe rates. A rate is trusted only after it has been observed this long.
_TAU_S: Final = 10.0
_GAP_S: Final = 60.0
# Loss is one-way if one direction loses at least `_LOSES`, the other at most `_OTHER` times as much, and the difference
# is at least `_SURE` standard deviations. The last test is needed because, with 20 % loss in both directions and 80
# probes, one direction sometimes shows four times the loss of the other.
_LOSES: Final = 0.04
_OTHER: Final = 0.25
_SURE: Final = 3.5
# Minimum probes per second for evaluating the loss in a direction.
_LEAST_RATE: Final = 0.3
_REORDERS: Final = (0.05, 0.02)
# The share of reordered probes is averaged over about this many probes, so one late probe on a rarely probed link does
# not count.
_MANY: Final = 40.0
# Seconds for which reordering is ignored after a tunnel switches connections. A faster connection overtakes packets in
# flight, and both ends need this long to report that.
_SWITCH_S: Final = 20.0
_EXIT_SHARE: Final = 0.8
_SLOW_FOR_S: Final = 15.0
# Number of probes that must arrive in one report interval to show that a down link still works in that direction.
_HEARS: Final = 2


class Impairment(Enum):
    LOSS = auto()
    # The round-trip time is far above the link's baseline (see `fleet/rtt_baseline.py`).
    SLOW = auto()
    JITTER = auto()
    # Traffic goes through one of Tailscale's relays.
    RELAYED = auto()
    # The link connects two etcd members, and its round-trip time is too long for their timers.
    ETCD_TIMERS = auto()


class Direction(NamedTuple):
    """An impairment in one direction of a link.

    `source` is the index of the sending end. `share` is the fraction of its packets affected, and `back` the fraction
    in the opposite direction.
    """

    source: int
    share: float
    back: float = 0.0


class Excess(NamedTuple):
    """The measurements that exceed the operator's thresholds, each as (value, threshold)."""

    loss: tuple[float, float] | None
    rtt_s: tuple[float, float] | None


class Figures(NamedTuple):
    # Time of the newest report that these figures are based on.
    at: float = -math.inf
    reading: Reading | None = None
    impairments: tuple[Impairment, ...] = ()
    # The longest round-trip time that etcd's timers tolerate, or None unless both ends are etcd members.
    etcd_limit_s: float | None = None
    # The usual and the current round-trip time, set once the link has been slow for several seconds.
    step: tuple[float, float] | None = None
    excess: Excess | None = None
    one_way_loss: Direction | None = None
    reordering: Direction | None = None
    # For a link that is down at both ends, the index of the only end that still receives the other's probes.
    hearing_end: int | None = None


class _End:
    """The probe counters and per-second rates of one end of a link.

    `hears` is whether the other end's probes still arrive while this end reports the link as down.
    """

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
            # Start over: the agent has no counters, was silent for too long, or has restarted.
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
    """Classifies the impairments of one link. Processing the same reports again has no effect."""

    def __init__(self, settings: config.Quality, trip: Trip) -> None:
        self.figures = Figures()
        self._settings = settings
        self._ends = (_End(), _End())
        self._trip = trip
        # When the link last came up. Loss is counted only from then on.
        self._up_since = math.inf
        self._slow = Hysteresis(_SLOW_FOR_S, _SLOW_FOR_S)
        self._excess = Hysteresis(_SLOW_FOR_S, _SLOW_FOR_S)

    def count(self, ends: Sequence[LinkSeen | None]) -> None:
        """Update reordering and one-way loss from both ends' probe counters."""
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
        """Update the impairments from the round-trip times and loss that the ends measured.

        `every_s` is the interval between probes.
        """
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
        # Between etcd members, half the usual loss is enough. Loss that has stopped is ignored, even if the 60 s
        # average still shows it.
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
        """Return the standard deviation of the loss difference between the directions, if both really lose `share`.

        An exponential average with time constant τ counts as a sample of the probes sent during 2τ.
        """
        counted = sum(1.0 / end.sends_rate for end in self._ends) / (2.0 * _TAU_S)
        return math.sqrt(share * (1.0 - share) * counted)

    def _lost(self, index: int) -> float | None:
        """Return the fraction of the probes sent by end `index` that is lost, or None if there is too little data."""
        sender, hearer = self._ends[index], self._ends[1 - index]
        if min(sender.known_s, hearer.known_s) < _TAU_S or sender.sends_rate < _LEAST_RATE:
            return None
        return min(max(1.0 - hearer.hears_rate / sender.sends_rate, 0.0), 1.0)


def _above(value: float, threshold: float | None) -> tuple[float, float] | None:
    return (value, threshold) if threshold is not None and value >= threshold else None


def _sticks(there: bool, value: float, enter: float, leave: float) -> bool:
    return value >= enter or (there and value > leave)
