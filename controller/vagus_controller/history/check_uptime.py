"""Adds up for how long each check passed and failed, per half hour and per day. Unseen time counts as neither."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

import msgspec

from vagus_controller.core.clock import MIN_VALID_TIME
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import UptimeSlot
from vagus_protocol.json_text import from_json

HALF_HOUR_S: Final = 1800
DAY_S: Final = 86_400
# The number of slots that are kept for each length of slot. The public status page shows up to 90 days.
_KEPT: Final = {HALF_HOUR_S: 48, DAY_S: 90}
# If two samples are more than this many seconds apart, the time between them is unseen.
_MAX_GAP_S: Final = 30.0

# Maps the length of a slot, and then its start, to the seconds up and the seconds down.
_History = dict[int, dict[int, tuple[float, float]]]


class CheckUptime:
    def __init__(self) -> None:
        self._histories: dict[str, _History] = {}
        self._sampled_at = -math.inf
        self._latest_at = 0.0
        # Whether there is anything new for `dump`.
        self.has_changed = False

    def add(self, passing: Mapping[str, bool], now: float, at: float) -> None:
        """Count the time since the last call for the checks in `passing`. `now` is monotonic, and `at` is Unix time."""
        elapsed_s, self._sampled_at = now - self._sampled_at, now
        if not 0 < elapsed_s <= _MAX_GAP_S or at < MIN_VALID_TIME:
            return
        self._latest_at = at
        self.has_changed |= bool(passing)
        for key, is_up in passing.items():
            for step_s, kept in _KEPT.items():
                slots = self._histories.setdefault(key, {}).setdefault(step_s, {})
                start = int(at // step_s) * step_s
                up_s, down_s = slots.get(start, (0.0, 0.0))
                slots[start] = (up_s + elapsed_s, down_s) if is_up else (up_s, down_s + elapsed_s)
                if len(slots) > kept:
                    # Drop the slot that was added first, which has the earliest time unless the clock was wrong.
                    del slots[next(iter(slots))]

    def slots(self, key: str, step_s: int, count: int, at: float) -> tuple[UptimeSlot, ...]:
        """Return the last `count` slots up to the Unix time `at`."""
        known = self._histories.get(key, {}).get(step_s, {})
        last = int(at // step_s) * step_s
        totals = ((start, *known.get(start, (0, 0))) for start in range(last - (count - 1) * step_s, last + 1, step_s))
        return tuple(_slot(start, round(up, 1), round(down, 1)) for start, up, down in totals)

    def rename(self, old: str, new: str) -> None:
        self._histories[new] = self._histories.pop(old, {})
        self.has_changed = True

    def forget(self, key: str) -> None:
        self.has_changed |= self._histories.pop(key, None) is not None

    def dump(self) -> bytes:
        """Return the totals, without those of checks that have not been seen within the longest period."""
        self.has_changed = False
        oldest = self._latest_at - _KEPT[DAY_S] * DAY_S
        return msgspec.json.encode(
            {
                key: {
                    step_s: {start: (round(up, 1), round(down, 1)) for start, (up, down) in slots.items()}
                    for step_s, slots in history.items()
                }
                for key, history in self._histories.items()
                if max(history.get(DAY_S, ()), default=0) > oldest
            }
        )

    def restore(self, saved: bytes) -> str:
        """Load saved totals. Return "" on success, or the error message if the data is invalid."""
        try:
            self._histories = from_json(saved, dict[str, _History])
        except msgspec.MsgspecError as error:
            return str(error)
        return ""


def _slot(start: int, up_s: float, down_s: float) -> UptimeSlot:
    if down_s:
        severity = Severity.CRITICAL if down_s > up_s else Severity.WARNING
    else:
        severity = Severity.OK if up_s else Severity.UNKNOWN
    return UptimeSlot(at=start, up_s=up_s, down_s=down_s, severity=severity)


def uptime_share(slots: tuple[UptimeSlot, ...]) -> float | None:
    """Return the share of the seen time in which the check passed, or None if it was never seen."""
    up_s, down_s = sum(slot.up_s for slot in slots), sum(slot.down_s for slot in slots)
    return up_s / (up_s + down_s) if up_s + down_s else None
