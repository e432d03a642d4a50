"""The memory of when each fault has occurred, and the rules that judge a series of occurrences.

The occurrences of one fault form a *series*, which is stored under a key that its user chooses. A series is forgotten
once its fault has stayed away for days. Both the number of series and their length are limited.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.records import Severity, rank

_HOUR_S: Final = 3600.0
_DAY_S: Final = 24 * _HOUR_S
# A fault that returns within this many seconds continues its series.
REMEMBER_S: Final = 3 * _DAY_S
# A recovering path often fails once more. Failures that begin within this many seconds are one occurrence.
SAME_OCCURRENCE_S: Final = 45.0
# The default wait of a channel lets a fault of fewer seconds than this pass as a blip.
BLIP_S: Final = 75.0
# A fault is recurring from this occurrence on.
RECURRING: Final = 3
# Every line drops now and then, so brief occurrences must be closer together: (how many, within how many seconds).
_BRIEF_LIMITS: Final = ((RECURRING, 6 * _HOUR_S), (RECURRING + 1, 25 * _HOUR_S))
# A recurring fault is over when it has stayed away for this many average gaps, and for twice its longest gap. Lower
# values end the incident sooner, but more often just before the fault returns.
_QUIET_GAPS: Final = 4.0
# The average of a few gaps is unreliable, and too short if a chance cluster has made the fault recurring. So this
# number divided by their count is added to `_QUIET_GAPS`, which adds at most `_MAX_MARGIN_S` seconds.
_FEW_GAPS_MARGIN: Final = 24.0
_MAX_MARGIN_S: Final = 2 * _DAY_S
MIN_QUIET_S: Final = 900.0
MAX_QUIET_S: Final = 7 * _DAY_S
# A brief occurrence is scheduled if it follows the last one by a day, give or take this many seconds. The margin
# covers daylight saving time.
_DAILY_MARGIN_S: Final = 1.1 * _HOUR_S
# An occurrence is unusually long if it lasts twice as long as usual, and at least this many seconds longer.
_MARGIN_S: Final = 600.0
_OUTAGE_MARGIN_S: Final = 60.0
# An outage of this many seconds is never treated as usual.
_LONG_OUTAGE_S: Final = _HOUR_S
# A fault has become worse when its count or its downtime per day reaches this multiple of the known one, plus a few
# occurrences. With lower values, chance clusters of a steady fault count as worse.
_WORSE_FACTOR, _WORSE_MARGIN = 3.0, 5
# This many of the latest occurrences show a fault's present pace.
PRESENT: Final = 5
# The known pace follows a calmer fault down with this half-life in seconds. A shorter one makes daily bursts news.
_PACE_HALF_LIFE_S: Final = 2 * _DAY_S
# Ends the key of the series in which the controller's home loses its line, while all nodes keep reporting.
LINE_ONLY: Final = "line"
MAX_OCCURRENCES: Final = 30
_MAX_SERIES: Final = 4000


class Occurrence(Struct, frozen=True, gc=False, array_like=True):
    """One occurrence of a fault. The times are monotonic, except in the saved state, which has ages."""

    began: float
    ended: float
    severity: Severity = Severity.WARNING
    # True for an event that does no harm if it stays rare, such as a short drop-out or an election.
    is_brief: bool = False
    # True if a machine booted without having shut down.
    rebooted: bool = False
    # How strong the fault was, if it has a measure, such as the load per core.
    level: float = 0.0
    # True for a brief outage that a channel with the default wait is still notified of.
    outlasted_wait: bool = False
    # The last seconds before `ended`, in which a machine's fault was gone and its detector waited to be sure.
    clearing_s: float = 0.0

    @property
    def lasted_s(self) -> float:
        return self.ended - self.began

    @property
    def shown_s(self) -> float:
        """The length that the owner sees. The rules use `lasted_s`, which compares with an ongoing occurrence."""
        return max(self.lasted_s - self.clearing_s, 0.0)

    @property
    def is_serious(self) -> bool:
        return self.rebooted or self.outlasted_wait or not self.is_brief

    def includes(self, began: float) -> bool:
        """Return whether a failure that began at that time is still part of this occurrence."""
        return began - self.began < SAME_OCCURRENCE_S or began - self.ended < 1.0


class DailyPace(NamedTuple):
    """How often a fault occurs, and for how many seconds, per day."""

    times: float
    down_s: float

    @classmethod
    def of(cls, occurrences: Sequence[Occurrence], span_s: float = 0.0) -> DailyPace:
        """Leave out the downtime of the longest occurrence, because `Repeat` judges single long ones."""
        scale = _DAY_S / (span_s or max(occurrences[-1].ended - occurrences[0].began, 1.0))
        return cls(scale * len(occurrences), scale * sum(sorted(each.lasted_s for each in occurrences)[:-1]))

    def exceeds(self, known: DailyPace) -> bool:
        factor = _WORSE_FACTOR + _WORSE_MARGIN / known.times
        return self.times >= factor * known.times or self.down_s >= max(factor * known.down_s, _MARGIN_S)


class OccurrenceSeries(Struct, frozen=True, gc=False):
    """The `latest` occurrences of a fault, oldest first. `times` counts all of them since `first_at`."""

    latest: tuple[Occurrence, ...] = ()
    times: int = 0
    reboots: int = 0
    first_at: float = 0.0
    longest_gap_s: float = 0.0
    # When the daily, scheduled occurrence last began. It is neither counted nor listed.
    scheduled_at: float | None = None
    # The pace that is known since the fault began to recur or last became worse, and the highest pace of the last days.
    paces: tuple[DailyPace, DailyPace] | None = None
    # How often the fault has exceeded its known pace.
    worsenings: int = 0

    def plus(self, new: Occurrence) -> OccurrenceSeries:
        """Return the series with a further occurrence, which may turn out to be part of the last one, or scheduled."""
        if self.latest and (last := self.latest[-1]).includes(new.began):
            merged = Occurrence(
                began=min(last.began, new.began),
                ended=max(last.ended, new.ended),
                severity=max(last.severity, new.severity, key=rank),
                is_brief=last.is_brief and new.is_brief,
                rebooted=last.rebooted or new.rebooted,
                level=max(last.level, new.level),
                outlasted_wait=last.outlasted_wait or new.outlasted_wait,
                clearing_s=new.clearing_s,
            )
            reboots = self.reboots + merged.rebooted - last.rebooted
            return replace(self, latest=(*self.latest[:-1], merged), reboots=reboots)
        if new.is_brief and (scheduled := self._with_schedule(new)) is not None:
            return scheduled
        return replace(
            self,
            latest=(*self.latest, new)[-MAX_OCCURRENCES:],
            times=self.times + 1,
            reboots=self.reboots + new.rebooted,
            first_at=self.first_at if self.latest else new.began,
            longest_gap_s=max(self.longest_gap_s, new.began - self.latest[-1].ended) if self.latest else 0.0,
        )

    def _with_schedule(self, new: Occurrence) -> OccurrenceSeries | None:
        """If `new` happens once a day, like a line's reconnect, return the series with that schedule."""

        def is_a_day_after(at: float) -> bool:
            return abs(new.began - at - _DAY_S) <= _DAILY_MARGIN_S

        at = self.scheduled_at
        if at is not None and (is_a_day_after(at) or new.began - at < SAME_OCCURRENCE_S):
            return replace(self, scheduled_at=new.began)
        if self.latest and self.latest[-1].is_brief and is_a_day_after(self.latest[-1].began):
            return replace(self if self.times > 1 else OccurrenceSeries(), scheduled_at=new.began)
        return None

    def paced(self) -> OccurrenceSeries:
        """Return the series after comparing its last day with the known pace. Call this once for each occurrence."""
        last, present = self.latest[-1], DailyPace.of(self.latest[-PRESENT:])
        if self.paces is None:
            return replace(self, paces=(present, present)) if self.adds_up else self
        day = [each for each in self.latest if last.ended - each.ended < _DAY_S]
        recent = DailyPace.of(day, _DAY_S) if len(day) < MAX_OCCURRENCES else DailyPace.of(day)
        known, peak = self.paces
        if recent.exceeds(known):
            known = DailyPace(*map(max, known, recent, present))
            return replace(self, paces=(known, known), worsenings=self.worsenings + 1)
        fade = 0.5 ** ((last.ended - self.latest[-2].ended) / _PACE_HALF_LIFE_S)
        peak = DailyPace(max(recent.times, fade * peak.times), max(recent.down_s, fade * peak.down_s))
        return replace(self, paces=(DailyPace(*map(min, known, peak)), peak))

    def before(self, began: float) -> tuple[Occurrence, ...]:
        """Return the occurrences before the one that began at that time."""
        return tuple(each for each in self.latest if not each.includes(began))

    @property
    def keeps_rebooting(self) -> bool:
        return self.reboots >= 2

    @property
    def adds_up(self) -> bool:
        """Whether the latest occurrence shows that the fault keeps returning."""
        if len(self.latest) < RECURRING:
            return False
        last = self.latest[-1]
        serious = [each for each in self.latest if each.is_serious]
        return (len(serious) >= RECURRING and serious[-1] is last) or any(
            sum(last.began - each.ended <= within_s for each in self.latest) >= number
            for number, within_s in _BRIEF_LIMITS
        )

    @property
    def quiet_s(self) -> float:
        """For how many seconds the fault must stay away before it counts as over."""
        gaps = [later.began - earlier.ended for earlier, later in pairwise(self.latest)] or [0.0]
        is_serious = any(each.is_serious for each in self.latest[-RECURRING:])
        mean_s = sum(gaps) / len(gaps)
        margin_s = min(_FEW_GAPS_MARGIN / max(len(gaps), 2) * mean_s, _MAX_MARGIN_S)
        quiet_s = max(_QUIET_GAPS * mean_s + margin_s, 2 * self.longest_gap_s, MIN_QUIET_S)
        return min(quiet_s, MAX_QUIET_S if is_serious else 1.5 * _DAY_S)

    def rebased(self, origin: float, sign: int) -> OccurrenceSeries:
        """Return the series with each time replaced by `origin + sign * time`."""
        latest = (
            replace(each, began=origin + sign * each.began, ended=origin + sign * each.ended) for each in self.latest
        )
        scheduled_at = None if self.scheduled_at is None else origin + sign * self.scheduled_at
        return replace(self, latest=tuple(latest), first_at=origin + sign * self.first_at, scheduled_at=scheduled_at)


NO_SERIES: Final = OccurrenceSeries()
# A series' key, the age of its expiry (which is negative), and the series with ages instead of times.
SavedSeries = tuple[str, float, OccurrenceSeries]


class Repeat(Struct, frozen=True, gc=False):
    """An ongoing occurrence that is not the first. It is unusually long once it has lasted for `limit_s` seconds."""

    began: float
    # How long the earlier occurrences lasted at most, apart from a single outlier.
    usual_s: float
    limit_s: float
    # `usual_s` as the owner sees it.
    shown_s: float = 0.0

    @classmethod
    def after(cls, earlier: Sequence[Occurrence], began: float, *, is_outage: bool) -> Repeat:
        usual_s, shown_s = _usual(each.lasted_s for each in earlier), _usual(each.shown_s for each in earlier)
        if is_outage:
            return cls(began, usual_s, min(usual_s + max(usual_s, _OUTAGE_MARGIN_S), _LONG_OUTAGE_S), shown_s)
        return cls(began, usual_s, usual_s + max(usual_s, _MARGIN_S), shown_s)


def _usual(seconds: Iterable[float]) -> float:
    lengths = sorted(seconds)
    median = lengths[(len(lengths) - 1) // 2]
    return max([min(lengths[-1], 3 * median), *lengths[:-1]])


class Occurrences:
    """Holds all series. `revision` grows with each new occurrence, so that the caller knows when to save."""

    def __init__(self) -> None:
        self.revision = 0
        # Each series and the time at which it expires. The one that was added to longest ago comes first.
        self._series: dict[str, tuple[OccurrenceSeries, float]] = {}

    def get(self, key: str, now: float) -> OccurrenceSeries:
        series, expires_at = self._series.get(key, (NO_SERIES, now))
        return series if now <= expires_at else NO_SERIES

    def add(self, key: str, occurrence: Occurrence, keep_s: float = REMEMBER_S) -> OccurrenceSeries:
        before = self.get(key, occurrence.began)
        series = before.plus(occurrence)
        if series.times > before.times:
            series, self.revision = series.paced(), self.revision + 1
        self.forget(key)
        if len(self._series) >= _MAX_SERIES:
            # One large outage starts many series, which must not push out the faults that have recurred.
            expendable = (name for name in self._series if self.get(name, occurrence.ended).times < 2)
            self.forget(next(expendable, next(iter(self._series))))
        self._series[key] = series, occurrence.ended + keep_s
        return series

    def keep(self, key: str, until: float) -> None:
        """Remember a series at least until that time, without adding to it."""
        if key in self._series:
            series, expires_at = self._series[key]
            self._series[key] = series, max(expires_at, until)

    def forget(self, key: str) -> None:
        self._series.pop(key, None)

    def snapshot(self, now: float) -> list[SavedSeries]:
        return [(key, now - end, series.rebased(now, -1)) for key, (series, end) in self._series.items() if now <= end]

    def restore(self, saved: Iterable[SavedSeries], now: float) -> None:
        self._series = {key: (series.rebased(now, -1), now - age_s) for key, age_s, series in saved}

    def add_downtime(self, downtime_s: float) -> None:
        """Make all occurrences older. Their expiry stays, because nothing was observed while the controller was off."""
        self._series = {key: (series.rebased(-downtime_s, 1), end) for key, (series, end) in self._series.items()}
