"""Finds the impairments of a working link, such as loss or delay, from the measurements of both ends.

An impairment starts when a measurement reaches one threshold, and ends when the measurement falls to a lower threshold.
`failover/quality.py` decides how long an impairment must last before traffic moves.

For a link that is down, this module also detects whether one direction still works. A missing reply does not show
whether the probe or the reply was lost. So the module compares the probes that one end sent with the probes that the
other end received. It compares probes per second instead of totals, because the two ends report at different times.

Each link needs a constant amount of memory: a set of counters and two rates for each end.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller import config
from vagus_controller.core.detect.link.reading import Reading, combine_readings
from vagus_controller.core.detect.thresholds import Limits
from vagus_controller.core.detect.verdict import Hysteresis
from vagus_controller.core.fleet.connection import NOT_CONNECTED
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.rtt_baseline import RttBaseline
from vagus_protocol.messages import Link, LinkState

# The rates of sent and received probes are exponential averages with this time constant, in seconds. A rate is used
# only after it has been measured for this long.
_TAU_S: Final = 10.0
_MAX_GAP_S: Final = 60.0
# Loss counts as one-way if all three conditions hold:
# - The worse direction loses at least `_MIN_ONE_WAY_LOSS`.
# - The better direction loses at most `_MAX_REVERSE_LOSS_RATIO` times as much.
# - The difference is at least `_MIN_DEVIATIONS` standard deviations. This rules out chance: with 20 % loss in both
#   directions and 80 probes, one direction sometimes shows four times the loss of the other.
_MIN_ONE_WAY_LOSS: Final = 0.04
_MAX_REVERSE_LOSS_RATIO: Final = 0.25
_MIN_DEVIATIONS: Final = 3.5
# All that must hold for this many seconds. The ends report at different times, so a change of the probe rate briefly
# looks like loss.
_ONE_WAY_FOR_S: Final = 2 * _TAU_S
# The measured shares waver, so loss stays one-way until the better direction loses this many times as much as the
# worse one, or the worse one loses only half of `_MIN_ONE_WAY_LOSS`.
_EXIT_REVERSE_LOSS_RATIO: Final = 0.6
# The loss in one direction is computed only if the sender sends at least this many probes per second.
_MIN_PROBE_RATE: Final = 0.3
_REORDER_THRESHOLDS: Final = (0.05, 0.02)
# The share of reordered probes is averaged over about this many probes. A single late probe is then not enough to
# report reordering, even on a rarely probed link.
_REORDER_WINDOW_PROBES: Final = 40.0
# Reordering is ignored for this many seconds after a tunnel changes its connection, for example from relayed to direct.
# Packets on the new, faster connection overtake packets on the old one. The two ends need this long to report the
# overtaken packets.
_SWITCH_GRACE_S: Final = 20.0
_EXIT_SHARE: Final = 0.8
_SLOW_FOR_S: Final = 15.0
# On a link that is down, one direction still counts as working if this many probes arrive in one report interval.
_MIN_RECEIVED_PROBES: Final = 2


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

    `source` is the position of the sending node in the pair (0 or 1). `share` is the fraction of that node's packets
    that are affected. `back` is the affected fraction in the opposite direction.
    """

    source: int
    share: float
    back: float = 0.0


class Excess(NamedTuple):
    """The measurements that exceed the operator's thresholds, each as (value, threshold)."""

    loss: tuple[float, float] | None
    rtt_s: tuple[float, float] | None


_NO_EXCESS: Final = Excess(None, None)


class LinkMetrics(Struct, frozen=True, gc=False):
    # Time of the newest report that these measurements are based on.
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
    # For a link that is down at both ends: the position in the pair (0 or 1) of the only node that still receives the
    # other's probes.
    receiving_end: int | None = None


@dataclass(slots=True, eq=False)
class _EndCounters:
    """The probe counters and per-second rates of one end of a link.

    `receiving` is whether the other end's probes still arrive while this end reports the link as down.
    """

    at: float = -math.inf
    sent: int = 0
    received: int = 0
    reordered: int = 0
    send_rate: float = 0.0
    receive_rate: float = 0.0
    reorder_share: float = 0.0
    observed_s: float = 0.0
    receiving: bool | None = None

    def reset(self) -> None:
        self.send_rate = self.receive_rate = self.reorder_share = self.observed_s = 0.0
        self.receiving = None

    def update(self, seen: LinkSeen) -> None:
        link, elapsed_s = seen.link, seen.at - self.at
        sent, received = link.sent - self.sent, link.heard - self.received
        reordered = link.reordered - self.reordered
        self.at, self.sent, self.received, self.reordered = seen.at, link.sent, link.heard, link.reordered
        if not link.sent or elapsed_s > _MAX_GAP_S or min(sent, received, reordered) < 0:
            # The counters cannot be compared with the previous ones, so discard the rates. The agent has sent no
            # counters, was silent for too long, or has restarted.
            self.reset()
            return
        decay = math.exp(-elapsed_s / _TAU_S)
        self.send_rate += (sent / elapsed_s - self.send_rate) * (1.0 - decay)
        self.receive_rate += (received / elapsed_s - self.receive_rate) * (1.0 - decay)
        if received:
            self.reorder_share += (min(reordered / received, 1.0) - self.reorder_share) * (
                1.0 - math.exp(-received / _REORDER_WINDOW_PROBES)
            )
        self.observed_s = min(self.observed_s + elapsed_s, _MAX_GAP_S)
        if link.state is not LinkState.DOWN:
            self.receiving = None
        elif link.since_s >= elapsed_s and received != 1:
            self.receiving = received >= _MIN_RECEIVED_PROBES


class Classifier:
    """Detects loss, delay and reordering on one link. Processing the same reports again has no effect."""

    def __init__(self, settings: config.QualityConfig, baseline: RttBaseline) -> None:
        self.figures = LinkMetrics()
        self._settings = settings
        self._ends = (_EndCounters(), _EndCounters())
        self._baseline = baseline
        # When the link last came up. Loss is counted only from then on.
        self._up_since = math.inf
        self._slow = Hysteresis(_SLOW_FOR_S, _SLOW_FOR_S)
        self._excess = Hysteresis(_SLOW_FOR_S, _SLOW_FOR_S)
        self._one_way = Hysteresis(_ONE_WAY_FOR_S, 0.0)

    def update_counters(self, ends: Sequence[LinkSeen | None]) -> None:
        """Update reordering and one-way loss from both ends' probe counters."""
        for end, seen in zip(self._ends, ends, strict=True):
            if seen is None:
                end.reset()
            elif seen.at > end.at:
                end.update(seen)
            if end.at - self._baseline.switched_at < _SWITCH_GRACE_S:
                end.reorder_share = 0.0
        first, second = self._ends
        reordering = Direction(
            int(first.reorder_share >= second.reorder_share), max(first.reorder_share, second.reorder_share)
        )
        reorders = _exceeds_with_hysteresis(self.figures.reordering is not None, reordering.share, *_REORDER_THRESHOLDS)
        receiving = first.receiving, second.receiving
        self.figures = replace(
            self.figures,
            reordering=reordering if reorders else None,
            one_way_loss=self._one_way_loss(),
            receiving_end=receiving.index(True) if True in receiving and False in receiving else None,
        )

    def measure(self, reports: Sequence[LinkSeen], every_s: float, limits: Limits, etcd_limit_s: float | None) -> None:
        """Update the impairments from the round-trip times and loss that the ends measured.

        `every_s` is the interval between probes.
        """
        previous, links = self.figures, [seen.link for seen in reports]
        at = max((seen.at for seen in reports), default=-math.inf)
        if reports and (self._up_since > at or any(link.state in NOT_CONNECTED for link in links)):
            self._up_since = at
        reading = combine_readings(links, int(min(max(at - self._up_since, 0.0), 60.0) / every_s))
        if reading is None or all(link.state in NOT_CONNECTED for link in links):
            self._slow.active = self._excess.active = False
            self._slow.reset()
            self._excess.reset()
            self.figures = replace(previous, at=at, reading=None, impairments=(), step=None, excess=None)
            return
        if at - previous.at > _MAX_GAP_S:
            self._slow.reset()
            self._excess.reset()
        baseline = self._baseline
        baseline.add_sample(reading.rtt_s, at, self._settings)
        slow = self._slow.update(baseline.high, not baseline.high, at)
        step = (baseline.usual_s, reading.rtt_s) if baseline.high and baseline.usual_s is not None else previous.step
        excess = _find_excess(links, reading, limits) if limits else _NO_EXCESS
        exceeds = self._excess.update(any(excess), not any(excess), at)
        self.figures = replace(
            previous,
            at=at,
            reading=reading._replace(baseline_s=baseline.usual_s),
            impairments=self._classify(reading, etcd_limit_s),
            etcd_limit_s=etcd_limit_s,
            step=step if slow and baseline.usual_s is not None else None,
            excess=(excess if any(excess) else previous.excess) if exceeds else None,
        )

    def _classify(self, reading: Reading, etcd_limit_s: float | None) -> tuple[Impairment, ...]:
        settings, previous = self._settings, self.figures.impairments
        # Links between etcd members tolerate only half as much loss, so their loss counts double. If nothing was lost
        # in the last 10 s, treat the loss as zero, although the 60 s average still shows some.
        loss = reading.loss_60s * (1 if etcd_limit_s is None else 2) if reading.loss_10s else 0.0
        limit_s = math.inf if etcd_limit_s is None else etcd_limit_s
        impairments = []
        if loss and _exceeds_with_hysteresis(
            Impairment.LOSS in previous, loss, settings.loss_enter, settings.loss_exit
        ):
            impairments.append(Impairment.LOSS)
        if self._baseline.high:
            impairments.append(Impairment.SLOW)
        if _exceeds_with_hysteresis(
            Impairment.JITTER in previous, reading.jitter_s, settings.jitter_enter_s, settings.jitter_exit_s
        ):
            impairments.append(Impairment.JITTER)
        if reading.relayed:
            impairments.append(Impairment.RELAYED)
        if _exceeds_with_hysteresis(Impairment.ETCD_TIMERS in previous, reading.rtt_s, limit_s, limit_s * _EXIT_SHARE):
            impairments.append(Impairment.ETCD_TIMERS)
        return tuple(impairments)

    def _one_way_loss(self) -> Direction | None:
        forward, reverse = self._loss_from(0), self._loss_from(1)
        if forward is None or reverse is None:
            self._one_way.reset()
            return None
        higher, lower = max(forward, reverse), min(forward, reverse)
        found, previous = Direction(int(forward < reverse), higher, lower), self.figures.one_way_loss
        is_clear = (
            higher >= _MIN_ONE_WAY_LOSS
            and lower <= _MAX_REVERSE_LOSS_RATIO * higher
            and higher - lower >= _MIN_DEVIATIONS * self._loss_deviation((higher + lower) / 2)
        )
        if previous is not None and previous.source == found.source:
            lasts = higher >= _MIN_ONE_WAY_LOSS / 2 and lower <= _EXIT_REVERSE_LOSS_RATIO * higher
            return (found if is_clear else previous) if lasts else None
        self._one_way.active = False
        return found if self._one_way.update(is_clear, True, max(end.at for end in self._ends)) else None

    def _loss_deviation(self, share: float) -> float:
        """Return the standard deviation of the difference between the two directions' measured loss.

        This assumes that both directions really lose the fraction `share`, so that any difference is due to chance. The
        rates are exponential averages with the time constant τ, so the sample size is the number of probes sent in 2τ.
        """
        counted = sum(1.0 / end.send_rate for end in self._ends) / (2.0 * _TAU_S)
        return math.sqrt(share * (1.0 - share) * counted)

    def _loss_from(self, index: int) -> float | None:
        """Return the fraction of the probes sent by end `index` that is lost, or None if there is too little data."""
        sender, receiver = self._ends[index], self._ends[1 - index]
        if min(sender.observed_s, receiver.observed_s) < _TAU_S or sender.send_rate < _MIN_PROBE_RATE:
            return None
        return min(max(1.0 - receiver.receive_rate / sender.send_rate, 0.0), 1.0)


def _find_excess(links: Sequence[Link], reading: Reading, limits: Limits) -> Excess:
    loss = max((link.loss_60s or 0.0 for link in links if link.state not in NOT_CONNECTED), default=0.0)
    return Excess(_excess_over(loss, limits.get("link_loss")), _excess_over(reading.rtt_s, limits.get("link_rtt_s")))


def _excess_over(value: float, threshold: float | None) -> tuple[float, float] | None:
    return (value, threshold) if threshold is not None and value >= threshold else None


def _exceeds_with_hysteresis(active: bool, value: float, enter: float, leave: float) -> bool:
    return value >= enter or (active and value > leave)
