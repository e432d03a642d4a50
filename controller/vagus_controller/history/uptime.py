"""Adds up for how long each node or check was up and down. Unseen time counts as neither."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import msgspec

from vagus_controller.core.clock import MIN_VALID_TIME
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import UptimeSlot
from vagus_protocol.json_text import from_json

HALF_HOUR_S: Final = 1800
DAY_S: Final = 86_400
# The number of slots that are kept for each length of slot. The public status page shows up to 90 days.
_KEPT: Final = {HALF_HOUR_S: 48, DAY_S: 90}

# Maps a node or check, then the length of a slot, and then its start, to the seconds up and the seconds down.
UptimeTotals = dict[str, dict[int, dict[int, tuple[float, float]]]]


class UptimeSummary(NamedTuple):
    """`share` is the part of `seen_s` that was up. `unseen_s` is the length of the gaps since the first observation."""

    share: float
    seen_s: float
    unseen_s: float


class Uptime:
    """The totals of nodes, or of checks, in slots of the lengths `steps_s`."""

    def __init__(self, steps_s: Iterable[int] = (HALF_HOUR_S, DAY_S)) -> None:
        self._steps_s = tuple(steps_s)
        self._totals: UptimeTotals = {}
        self._latest_at = 0.0
        # The slots that have changed since the last `dump`.
        self.recent: UptimeTotals = {}
        # The keys that were down when they were last seen.
        self.down: set[str] = set()
        # Whether a key was removed since the last `dump`. `recent` cannot express that.
        self.has_lost_keys = False

    def record(self, key: str, start: float, end: float, *, is_up: bool) -> None:
        """Count the time between two Unix times."""
        if start < MIN_VALID_TIME:
            return
        self._latest_at = end
        (self.down.discard if is_up else self.down.add)(key)
        for step_s in self._steps_s:
            for slot, length_s in split(start, end, step_s):
                up_s, down_s = self._get(key, step_s, slot)
                self._set(key, step_s, slot, (up_s + length_s, down_s) if is_up else (up_s, down_s + length_s))

    def retract(self, key: str, start: float, end: float) -> None:
        """Count a time as unseen that was recorded as down."""
        self.down.discard(key)
        for step_s in self._steps_s:
            for slot, length_s in split(start, end, step_s):
                up_s, down_s = self._get(key, step_s, slot)
                self._set(key, step_s, slot, (up_s, max(round(down_s - length_s, 1), 0.0)))

    def _get(self, key: str, step_s: int, slot: int) -> tuple[float, float]:
        return self._totals.get(key, {}).get(step_s, {}).get(slot, (0.0, 0.0))

    def _set(self, key: str, step_s: int, slot: int, seconds: tuple[float, float]) -> None:
        for totals in (self._totals, self.recent):
            slots = totals.setdefault(key, {}).setdefault(step_s, {})
            slots[slot] = seconds
            if len(slots) > _KEPT.get(step_s, 0):
                # Drop the slot that was added first, which has the earliest time unless the clock was wrong.
                del slots[next(iter(slots))]

    def slots(self, key: str, step_s: int, count: int, at: float) -> tuple[UptimeSlot, ...]:
        """Return the last `count` slots up to the Unix time `at`."""
        return tuple(_slot(start, *self._get(key, step_s, start)) for start in _starts(step_s, count, at))

    def summary(self, keys: Iterable[str], step_s: int, count: int, at: float) -> UptimeSummary | None:
        """Return the joint uptime of `keys` in the last `count` slots, or None if none of them was seen."""
        all_up_s = all_seen_s = longest_s = unseen_s = 0.0
        starts = _starts(step_s, count, at)
        for key in keys:
            known = self._totals.get(key, {}).get(step_s, {})
            slots = {start: seconds for start, seconds in known.items() if start in starts and any(seconds)}
            if not slots:
                continue
            seen_s, first = sum(map(sum, slots.values())), min(slots)
            all_up_s += sum(up_s for up_s, _ in slots.values())
            all_seen_s += seen_s
            longest_s = max(longest_s, seen_s)
            # The totals do not say when the observation began within its first slot, so count the gaps after that slot.
            unseen_s = max(unseen_s, at - (first + step_s) - (seen_s - sum(slots[first])))
        return UptimeSummary(all_up_s / all_seen_s, longest_s, unseen_s) if all_seen_s else None

    def forget(self, key: str) -> None:
        self.has_lost_keys |= self._totals.pop(key, None) is not None
        self.recent.pop(key, None)
        self.down.discard(key)

    def dump(self) -> bytes:
        """Return the totals, without those of keys that have not been seen within the longest period."""
        self.recent, self.has_lost_keys = {}, False
        oldest = self._latest_at - _KEPT[DAY_S] * DAY_S
        self._totals = {key: each for key, each in self._totals.items() if max(each.get(DAY_S, ()), default=0) > oldest}
        return msgspec.json.encode(rounded(self._totals))

    def restore(self, saved: bytes) -> str:
        """Load saved totals. Return "" on success, or the error message if the data is invalid."""
        try:
            self._totals = from_json(saved, UptimeTotals)
        except msgspec.MsgspecError as error:
            return str(error)
        return ""

    def merge(self, recent: UptimeTotals) -> None:
        """Adopt the slots that cover more time than the restored ones, and are therefore newer."""
        for key, steps in recent.items():
            for step_s, slots in steps.items():
                for slot, seconds in slots.items():
                    if sum(seconds) > sum(self._get(key, step_s, slot)):
                        self._set(key, step_s, slot, seconds)


def rounded(totals: Mapping[str, Mapping[int, Mapping[int, tuple[float, float]]]]) -> UptimeTotals:
    return {
        key: {
            step_s: {start: (round(up, 1), round(down, 1)) for start, (up, down) in slots.items()}
            for step_s, slots in steps.items()
        }
        for key, steps in totals.items()
    }


def split(start: float, end: float, step_s: int) -> Iterator[tuple[int, float]]:
    """Yield the start of each slot that a span of time touches, and the seconds that fall into that slot."""
    for slot in range(int(start // step_s) * step_s, int(end) + 1, step_s):
        if (length_s := min(end, slot + step_s) - max(start, slot)) > 0:
            yield slot, length_s


def _starts(step_s: int, count: int, at: float) -> range:
    last = int(at // step_s) * step_s
    return range(last - (count - 1) * step_s, last + 1, step_s)


def _slot(start: int, up_s: float, down_s: float) -> UptimeSlot:
    if down_s:
        severity = Severity.CRITICAL if down_s > up_s else Severity.WARNING
    else:
        severity = Severity.OK if up_s else Severity.UNKNOWN
    return UptimeSlot(at=start, up_s=round(up_s, 1), down_s=round(down_s, 1), severity=severity)
