"""Measures a link's packet loss. Only routine probes count, because bursts would bias the loss rate."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final

from vagus_agent.config import ProbeConfig
from vagus_agent.links.budget import TokenBucket
from vagus_protocol.messages import LinkState

# The minimum number of probes needed to judge packet loss.
MIN_SAMPLES: Final = 50
# While the budget rations a link's probes, fewer losses than this in the small sample can be chance.
_MIN_RATIONED_LOSSES: Final = 6
WINDOW_S: Final = 60
# A link counts as steady again this many seconds after a lost probe. Serious loss takes another probe within that time.
# With a longer time, the extra probes would keep finding the occasional loss of an ordinary line, and never slow down.
_STEADY_AFTER_LOSS_S: Final = 20.0
# Each lost routine probe adds `_LOSS_WEIGHT` to a score, and each answered one subtracts 1, so the score grows if more
# than one probe in 12 is lost. The loss counts as heavy from `_HEAVY_SCORE` until the score is back at 0.
_LOSS_WEIGHT, _HEAVY_SCORE, _MAX_SCORE = 11, 36, 80

# The remaining constants belong to `LossSurvey`.

# The extra probes after a retransmission and after a lost probe. Both are common on a mobile line.
_PROBES_AFTER_RETRANSMISSION, _PROBES_AFTER_LOSS = 3, 8
# A busy connection retransmits all the time, so retransmissions count only once in this many seconds.
_RETRANSMISSION_GAP_S: Final = 6.0
# The excess above which the loss is measured, and from which the link is lossy. They take two and six lost probes.
_SUSPICIOUS_EXCESS, _LOSSY_EXCESS = 1.0, 5.0
# A lossy link has recovered after `_AVOIDED_LOSSES / degraded_enter_loss` answers in a row, which is 100 by default.
# A link that still loses 5 % passes one such test in 170.
_AVOIDED_LOSSES: Final = 4
# A lossy link is tested again after this many seconds without loss. This many answers in a row make recovery likely.
_RETEST_AFTER_S, _PROMISING_STREAK = 30.0, 16
# The bucket holds this many probes, and gains this many a second, which cost at most 0.8 MB a day.
_DEPTH, _PER_S = 600, 0.025
# Weak signs must leave this many tokens, so that slight loss cannot delay the detection of serious loss.
_RESERVE: Final = 250
# The share of lost probes is averaged over at most this many.
_MAX_COUNTED: Final = 240


@dataclass(slots=True)
class LossRecord:
    # While the link works, only probes since it came up count, so that a past outage does not appear as loss.
    up_since: float
    is_heavy: bool = False
    # True if the link gets extra probes only to measure slight loss.
    slight_loss: bool = False
    # When the budget last slowed down the measuring of this link.
    rationed_at: float = -inf
    # The send time of the last probe that was lost while the link worked.
    _lost_at: float = -inf
    _score: int = 0
    # Maps each second to [probes, lost].
    _buckets: dict[int, list[int]] = field(default_factory=dict)

    def on_answered(self, sent: float) -> None:
        self._count_probe(sent, lost=False)
        if self._score:
            self._score_loss(-1)

    def on_lost(self, sent: float, state: LinkState) -> None:
        self._count_probe(sent, lost=True)
        if state is not LinkState.DOWN and sent >= self.up_since:
            self._lost_at = max(self._lost_at, sent)
            self._score_loss(_LOSS_WEIGHT)

    def on_skipped(self, count: int, now: float) -> None:
        """Count skipped probes as answered. A pair that packet copies protect skips most of its routine probes.

        Such a pair sends only 15 probes a minute, so a single lost one would otherwise look like 7% loss. Skipped
        probes do not count if the budget has slowed the probes of a lossy link, because they would hide its loss.
        """
        if now - min(self.rationed_at, self._lost_at) >= WINDOW_S:
            self._count_probe(now, lost=False, count=count)

    def is_recent(self, now: float) -> bool:
        return now - self._lost_at < _STEADY_AFTER_LOSS_S

    def judge(self, state: LinkState, settings: ProbeConfig, now: float) -> tuple[bool, float] | None:
        """Return whether the link is lossy and the last minute's loss, or None if the probes show nothing new."""
        clean = now - self._lost_at > WINDOW_S
        if clean and state is not LinkState.DEGRADED:
            return None
        total, lost = self.counts(state, now, WINDOW_S)
        # A rarely probed link never has enough samples. `LossSurvey` proves its recovery.
        if total < (1 if clean else MIN_SAMPLES):
            return None
        share = lost / total
        by_chance = lost < _MIN_RATIONED_LOSSES and now - self.rationed_at < 2 * WINDOW_S
        lossy = share >= settings.degraded_enter_loss and not by_chance
        return (lossy, share) if lossy or share <= settings.degraded_exit_loss else None

    def counts(self, state: LinkState, now: float, window: int) -> tuple[int, int]:
        start = int(now) - window
        if state not in (LinkState.DOWN, LinkState.UNKNOWN):
            start = max(start, int(self.up_since))
        total = lost = 0
        for second, (probes, bucket_lost) in self._buckets.items():
            if second > start:
                total += probes
                lost += bucket_lost
        return total, lost

    def _score_loss(self, points: int) -> None:
        self._score = min(max(self._score + points, 0), _MAX_SCORE)
        self.is_heavy = self._score >= (1 if self.is_heavy else _HEAVY_SCORE)

    def _count_probe(self, sent: float, *, lost: bool, count: int = 1) -> None:
        """Add `count` probes to the loss statistics. They are counted in the second in which they were sent."""
        second = int(sent)
        bucket = self._buckets.get(second)
        if bucket is None:
            bucket = self._buckets[second] = [0, 0]
            for old in [old for old in self._buckets if old < second - WINDOW_S]:
                del self._buckets[old]
        bucket[0] += count
        bucket[1] += count * lost


class LossSurvey:
    """Measures the packet loss of a link whose routine probes are too rare for that, with as few probes as possible.

    The link gets extra probes, but only while they can settle whether it is lossy. The method is a cumulative sum: the
    *excess* is the number of probes that were lost beyond `degraded_enter_loss`. It grows on a lossy link, and soon
    returns to zero on any other. A pair that can fail over uses only the last row, because its traffic may have ended.

    | sign | extra probes |
    | --- | --- |
    | TCP retransmits to the peer | a few |
    | one lost probe | a few more |
    | a second lost probe soon afterwards | until the excess has gone, or proves the link lossy |
    | a lossy link has lost nothing for a while | until it loses a probe, or has recovered |

    Each extra probe takes a token from the link's own bucket, which limits the cost of a line that stays lossy.
    """

    def __init__(self, settings: ProbeConfig, gap_s: float) -> None:
        """`gap_s` is the seconds between extra probes."""
        self.settings, self.gap_s = settings, gap_s
        self._tokens = TokenBucket(_DEPTH, _PER_S)
        self._lost_at = self._retransmitted_at = -inf
        self.restart()

    def restart(self) -> None:
        """Forget the probes so far. Call this when the link comes up or recovers, so that past loss does not count."""
        self._excess = self._probes = self._lost = 0.0
        self._streak = self._wanted = 0

    @property
    def share(self) -> float:
        """Return the share of probes that were lost since the current loss began."""
        return self._lost / self._probes if self._probes else 0.0

    def on_result(self, state: LinkState, sent: float, *, lost: bool) -> None:
        if state is LinkState.UP and not self._excess:
            self._probes = self._lost = 0.0
        kept = min((_MAX_COUNTED - 1) / max(self._probes, 1.0), 1.0)
        self._probes, self._lost = kept * self._probes + 1, kept * self._lost + lost
        self._excess = min(max(self._excess + lost - self.settings.degraded_enter_loss, 0.0), _LOSSY_EXCESS + 1)
        self._streak = 0 if lost else self._streak + 1
        if lost:
            self._lost_at, self._wanted = sent, _PROBES_AFTER_LOSS

    def on_retransmission(self, now: float) -> bool:
        """Record that TCP has retransmitted to the peer, and return whether that is news."""
        if now - self._retransmitted_at < _RETRANSMISSION_GAP_S:
            return False
        self._retransmitted_at, self._wanted = now, max(self._wanted, _PROBES_AFTER_RETRANSMISSION)
        return True

    def waits_until(self, state: LinkState) -> float:
        """Return the earliest time for an extra probe."""
        is_lossy = state is LinkState.DEGRADED and self._streak < _PROMISING_STREAK
        return self._lost_at + _RETEST_AFTER_S if is_lossy else -inf

    def claim_probe(self, state: LinkState, now: float) -> bool:
        """Return whether the link should send an extra probe, and pay for that probe."""
        if state is LinkState.DEGRADED:
            is_weak = not self.has_recovered
            is_strong = is_weak and self._streak >= _PROMISING_STREAK
        else:
            is_strong, is_weak = self._excess > _SUSPICIOUS_EXCESS, self._wanted > 0
        self._wanted = max(self._wanted - 1, 0)
        if not (is_strong or is_weak) or self._tokens.level(now) < (1 if is_strong else _RESERVE + 1):
            return False
        self._tokens.add(-1, now)
        return True

    @property
    def has_recovered(self) -> bool:
        return self._streak * self.settings.degraded_enter_loss >= _AVOIDED_LOSSES

    def judge(self, state: LinkState) -> tuple[bool, float] | None:
        """Return whether the link is lossy and its loss, as `LossRecord.judge` does. None means no change."""
        if state is LinkState.UP and self._excess >= _LOSSY_EXCESS:
            return True, self.share
        return (False, 0.0) if state is LinkState.DEGRADED and self.has_recovered else None
