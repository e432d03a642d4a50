"""Measures a link's packet loss. Only routine probes count, because bursts would bias the loss rate."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final

from vagus_agent.config import ProbeConfig
from vagus_protocol.messages import LinkState

# The minimum number of probes needed to judge packet loss.
_MIN_LOSS_SAMPLES: Final = 50
# While the budget rations a link's probes, fewer losses than this in the small sample can be chance.
_MIN_RATIONED_LOSSES: Final = 6
WINDOW_S: Final = 60
# A link counts as steady again this many seconds after a lost probe. Serious loss takes another probe within that time.
# With a longer time, the extra probes would keep finding the occasional loss of an ordinary line, and never slow down.
_STEADY_AFTER_LOSS_S: Final = 20.0
# Each lost routine probe adds `_LOSS_WEIGHT` to a score, and each answered one subtracts 1, so the score grows if more
# than one probe in 12 is lost. The loss counts as heavy from `_HEAVY_SCORE` until the score is back at 0.
_LOSS_WEIGHT, _HEAVY_SCORE, _MAX_SCORE = 11, 36, 80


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
        # A rarely probed link never has enough samples, but must not stay degraded for good.
        if total < (1 if clean else _MIN_LOSS_SAMPLES):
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
