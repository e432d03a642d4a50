"""Validates the schedule of a push check, and finds when its next push is due. All times are Unix times."""

from __future__ import annotations

import math
from datetime import UTC, datetime, tzinfo
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from vagus_controller.models import hours
from vagus_controller.models.service_checks import PushSchedule

# A push may arrive this many seconds before its scheduled time, because the job's clock may be ahead.
EARLY_S: Final = 30.0
_MIN_S, _MAX_S = 1.0, 366 * 86_400.0
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_CRON_FIELDS: Final = 5


class InvalidField(NamedTuple):
    field: str
    message: str


def validate(push: PushSchedule) -> InvalidField | None:
    if (push.interval_s is None) == (not push.schedule):
        return InvalidField("schedule", "A push check needs either an interval or a cron schedule, but not both")
    for field, words in (("interval_s", "interval"), ("grace_s", "grace time")):
        if (value := getattr(push, field)) is not None and not _MIN_S <= value <= _MAX_S:
            return InvalidField(field, f"The {words} must be between 1 second and 366 days")
    if not push.schedule:
        return InvalidField("timezone", "Only a cron schedule has a time zone. Remove it") if push.timezone else None
    if zone_of(push) is None:
        remedy = "such as Europe/Berlin or UTC. `timedatectl` shows it there"
        cause = "The time zone is unknown. Use that" if push.timezone else "A cron schedule needs the time zone"
        return InvalidField("timezone", f"{cause} of the job's machine, {remedy}")
    # CronSim would take a sixth field as seconds.
    if len(_expression(push).split()) != _CRON_FIELDS or len(push.schedule) > 200:
        return InvalidField("schedule", 'The schedule must have the five fields of a crontab, such as "30 3 * * *"')
    try:
        next(CronSim(_expression(push), datetime(2025, 1, 1, tzinfo=UTC)))
    except (CronSimError, ValueError) as error:
        cause = str(error).lower() if isinstance(error, CronSimError) else "bad number"
        return InvalidField("schedule", f'The schedule is invalid: {cause}. Use a form such as "30 3 * * *"')
    except StopIteration:
        return InvalidField("schedule", "The schedule names a date that never occurs")
    return None


def zone_of(push: PushSchedule) -> tzinfo | None:
    """Return None if the zone is missing or unknown."""
    if (name := push.timezone.lower()) in ("utc", "etc/utc"):
        return UTC
    return ZoneInfo(hours.zones()[name]) if name in hours.zones() else None


def next_due(push: PushSchedule, pushed_at: float) -> float:
    """Return when the push after the one at `pushed_at` is due.

    As with Debian's cron, a fixed time that summer time skips is due right after the change, and one that it repeats
    is due once.
    """
    if push.interval_s is not None:
        return pushed_at + push.interval_s
    after = pushed_at + EARLY_S
    times = (
        each.timestamp() for each in CronSim(_expression(push), datetime.fromtimestamp(after, zone_of(push) or UTC))
    )
    # During the repeated hour, the first result can lie in the past.
    return next((each for each in times if each > after), math.inf)


def local_time(push: PushSchedule, at: float) -> str:
    return f"{datetime.fromtimestamp(at, zone_of(push) or UTC):%H:%M %Z on %-d %b}"


def _expression(push: PushSchedule) -> str:
    return _NICKNAMES.get(push.schedule.lower(), push.schedule)
