"""Parses the days and hours that users type for maintenance windows and quiet hours.

Many spellings are accepted, but ambiguous text is rejected. The parser converts the text to a canonical form, which
every release can read. These are examples of the canonical form:

  - "sun 02:00-04:00"
  - "mon-fri 22:00-06:00", which ends on the next day
  - "sat,sun 00:00-24:00"
  - "* 03:00-03:30", which means every day
  - "2030-12-24 22:00-02:00", for a single date

Times are in UTC unless a time zone follows, as in "sun 02:00-04:00 Europe/Berlin".
"""

from __future__ import annotations

import calendar
import re
import zoneinfo
from datetime import datetime
from functools import cache
from typing import Final, NamedTuple

from vagus_controller.models.names import fold

_WEEK: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_DAYS: Final = tuple(day[:3] for day in _WEEK)
_GROUPS: Final = {"weekday": "mon-fri", "weekend": "sat-sun"}
_DAILY: Final = ("*", "daily", "day", "everyday", "night", "nightly")
_MINUTES_PER_DAY: Final = 24 * 60
_MINUTES_PER_WEEK: Final = 7 * _MINUTES_PER_DAY
# The Unix epoch (1970-01-01) was a Thursday. This is its offset in minutes from Monday 00:00.
_EPOCH_MIN: Final = _DAYS.index("thu") * _MINUTES_PER_DAY
_RANGE_SEPARATOR: Final = r" ?- ?| (?:to|until|through) "
_TIME: Final = r"noon|midnight|\d\d?(?:[:.]\d\d(?::00)?)?(?: ?[ap]\.?m\.?)?"
_HOURS_PATTERN: Final = re.compile(
    rf"(?:(?:every|on) )?(?:(?P<days>.+?)[,:]? )??(?:from )?(?P<begin>{_TIME})(?:{_RANGE_SEPARATOR})(?P<end>{_TIME})"
    r"(?: ?\(?(?:utc|gmt|z)\)?)?\.?",
    re.ASCII,
)
_ZONE: Final = re.compile(r",? (?:in )?\(?([a-z]+/[a-z_/ -]*[a-z])\)?\.?$", re.ASCII)
_DATE: Final = re.compile(r"([12]\d{3})-(\d\d?)-(\d\d?)", re.ASCII)
_EXAMPLES: Final = (
    '"sun 02:00-04:00", "mon-fri 10pm-6am", "daily 03:00-03:30" or "2030-12-24 22:00-02:00", '
    "in UTC or followed by a time zone such as Europe/Berlin"
)
_RANGE_ERROR: Final = "hours must be 00:00 to 24:00, or 1 to 12 with am or pm"


class TimeSpans(NamedTuple):
    """A parsed set of time spans, one per day.

    Each span is (start, end) in minutes. If `weekly` is true, the minutes count from Monday 00:00, and a span may end
    in the next week. Otherwise the minutes count from 1970-01-01. `zone` is the time zone, or "" for UTC.
    """

    weekly: bool
    spans: tuple[tuple[int, int], ...]
    canonical: str
    zone: str = ""

    def contains(self, minute: int) -> bool:
        """Return whether `minute`, in minutes since the Unix epoch, falls into one of the spans."""
        minute = self._local(minute)
        if not self.weekly:
            return any(start <= minute < end for start, end in self.spans)
        minute = (minute + _EPOCH_MIN) % _MINUTES_PER_WEEK
        return any(start <= minute < end or minute + _MINUTES_PER_WEEK < end for start, end in self.spans)

    def has_ended(self, minute: int) -> bool:
        """Return whether all spans lie before `minute`, in minutes since the Unix epoch."""
        return not self.weekly and self.spans[-1][1] <= self._local(minute)

    def _local(self, minute: int) -> int:
        if not self.zone:
            return minute
        return calendar.timegm(datetime.fromtimestamp(60 * minute, zoneinfo.ZoneInfo(self.zone)).timetuple()) // 60


class _TimeOfDay(NamedTuple):
    minute: int
    # Whether the time was written with am or pm.
    twelve_hour: bool
    # Whether the time is unambiguous, like "06:30", "18:30" or "6am". "6" and "6:30" could also mean the evening.
    unambiguous: bool


def parse(at: str, *, needs_days: bool = False) -> TimeSpans:
    """Parse days and hours. Raises `ValueError` with the cause and a fix.

    If the text gives no days, the hours apply every day. With `needs_days`, such text is an error instead.
    """
    text, zone = _split_zone(fold(at))
    match = _HOURS_PATTERN.fullmatch(re.sub(r"\ball day\b", "00:00-24:00", text))
    if match is None:
        raise ValueError(f"must be days and hours such as {_EXAMPLES}")
    first, last = _parse_hour_range(match["begin"], match["end"])
    if needs_days and not match["days"]:
        raise ValueError('has no days: put "daily", a weekday or a date such as 2030-12-24 before the hours')
    parts = re.split(r",? and | ?[,&+] ?", match["days"] or "*")
    weekly = not all(map(_DATE.fullmatch, parts))
    named = dict(map(_parse_weekdays if weekly else _parse_date, parts))
    length = last - first if last > first else last + _MINUTES_PER_DAY - first
    starts = sorted({day * _MINUTES_PER_DAY + first for days in named.values() for day in days})
    days = "*" if "*" in named else ",".join(named)
    canonical = f"{days} {first // 60:02}:{first % 60:02}-{last // 60:02}:{last % 60:02}"
    return TimeSpans(weekly, tuple((start, start + length) for start in starts), f"{canonical} {zone}".rstrip(), zone)


def with_zone(at: str) -> str:
    """Format a schedule, such as "* 22:00-06:00", for display: "daily 22:00-06:00 UTC"."""
    return at.replace("*", "daily") + ("" if "/" in at else " UTC")


@cache
def zones() -> dict[str, str]:
    """Return the system's time zones, keyed by lower-case name.

    Names such as Etc/GMT+9 are left out, because their sign is the reverse of what users expect.
    """
    names = (name for name in zoneinfo.available_timezones() if "/" in name and not name.startswith("Etc/"))
    return {name.lower(): name for name in sorted(names)}


def _split_zone(text: str) -> tuple[str, str]:
    match = _ZONE.search(text)
    if match is None:
        return text, ""
    name = match[1].replace(" ", "_")
    if name != "etc/utc" and name not in zones():
        remedy = "`timedatectl list-timezones` lists them" if zones() else "install the package tzdata"
        raise ValueError(f"unknown time zone {match[1]!r}; {remedy}")
    return text[: match.start()], zones().get(name, "")


def _parse_hour_range(start: str, end: str) -> tuple[int, int]:
    first, last = _parse_time(start), _parse_time(end)
    if first.minute == _MINUTES_PER_DAY:
        raise ValueError(_RANGE_ERROR)
    if first.twelve_hour or last.twelve_hour:
        # A range with am or pm on only one side, such as "9-11pm", is ambiguous.
        ambiguous = not (first.unambiguous and last.unambiguous)
    elif first.unambiguous or last.unambiguous:
        # Only one of the two times is clearly am or pm. "09:00-5:00" could end at 5 pm and is rejected, but
        # "22:00-6:00" clearly ends at 6 am.
        ambiguous = last.minute < min(first.minute, 10 * 60) and first.minute < 13 * 60 and not last.unambiguous
    else:
        # Either time could be am or pm. Reject bare hours ("2-4") and an end that probably means pm ("9:00-5:00"), but
        # accept "2:00-4:00" and "11:00-10:00".
        ambiguous = start.isdigit() or end.isdigit() or last.minute < min(first.minute, 10 * 60)
    if ambiguous:
        raise ValueError(f"{start}-{end} is ambiguous: write both times like 09:00-17:00, or both like 9am-5pm")
    if first.minute == last.minute:
        raise ValueError("starts and ends at the same time; for a whole day, write 00:00-24:00")
    return first.minute, last.minute


def _parse_time(text: str) -> _TimeOfDay:
    text = {"noon": "12pm", "midnight": "12am"}.get(text, text)
    hour, minute, *_ = (*map(int, re.findall(r"\d+", text)), 0)
    twelve_hour = "m" in text
    if minute >= 60 or hour * 60 + minute > _MINUTES_PER_DAY or (twelve_hour and not 1 <= hour <= 12):
        raise ValueError(_RANGE_ERROR)
    if twelve_hour:
        hour = hour % 12 + (12 if "p" in text else 0)
    return _TimeOfDay(hour * 60 + minute, twelve_hour, twelve_hour or hour > 12 or text[0] == "0")


def _parse_weekdays(text: str) -> tuple[str, list[int]]:
    """Parse a weekday or a range of weekdays into its canonical form and its day numbers (Monday is 0)."""
    if text in _DAILY:
        return "*", [*range(7)]
    ends = [
        _parse_weekday(word)
        for word in re.split(_RANGE_SEPARATOR, _GROUPS.get(text.removesuffix("s"), text), maxsplit=1)
    ]
    first, last = ends[0], ends[-1]
    if first is None or last is None:
        raise _invalid_day_error(text)
    name = _DAYS[first] if first == last else f"{_DAYS[first]}-{_DAYS[last]}"
    return name, [(first + step) % 7 for step in range((last - first) % 7 + 1)]


def _parse_weekday(word: str) -> int | None:
    word = word.removesuffix(".")
    return next((index for index, day in enumerate(_WEEK) if len(word) >= 2 and f"{day}s".startswith(word)), None)


def _parse_date(text: str) -> tuple[str, list[int]]:
    """Parse a date into its canonical form and its number of days since 1970."""
    year, month, day = map(int, text.split("-"))
    if not (1 <= month <= 12 and 1 <= day <= calendar.monthrange(year, month)[1]):
        raise _invalid_day_error(text)
    return f"{year}-{month:02}-{day:02}", [calendar.timegm((year, month, day, 0, 0, 0)) // 86_400]


def _invalid_day_error(text: str) -> ValueError:
    return ValueError(
        f"{text!r} is not a valid day: use daily, weekdays such as sun, mon-fri or sat,sun, or dates such as 2030-12-24"
    )
