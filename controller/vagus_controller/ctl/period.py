"""The options --since and --until, which limit a list to a period, and --at."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from typing import Annotated

import typer

from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.output import parse_duration

_FORMATS = "an age such as 12h or 2d, or a time in UTC such as 22:00 or '2026-12-24 22:00'"

Since = Annotated[str | None, typer.Option("--since", metavar="TIME", help=f"The period's start: {_FORMATS}.")]
Until = Annotated[str | None, typer.Option("--until", metavar="TIME", help="The period's end, written like --since.")]
At = Annotated[str | None, typer.Option("--at", metavar="TIME", help=f"Show an earlier time: {_FORMATS}.")]


def parse_moment(text: str, now: datetime) -> float:
    if (moment := _parse_time(text, "--at", now, now)) > now:
        raise CtlError("--at: must not be in the future; times are in UTC", 2)
    return max(moment.timestamp(), 0.0)


def parse_period(since: str | None, until: str | None, now: datetime) -> dict[str, float]:
    """Return the API's parameters for the options that were given. Raise `CtlError` if the period is invalid."""
    end = now if until is None else _parse_time(until, "--until", now, now)
    period = {} if until is None else {"until": end}
    if since is not None:
        period["since"] = _parse_time(since, "--since", now, end)
        if period["since"] >= end:
            raise CtlError(f"--since: must be earlier than {'--until' if until else 'now'}; times are in UTC", 2)
    return {name: max(moment.timestamp(), 0.0) for name, moment in period.items()}


def _parse_time(text: str, option: str, now: datetime, latest: datetime) -> datetime:
    """Parse an age or a time. A time without a date means its last occurrence up to `latest`."""
    text = text.strip()
    with suppress(CtlError, OverflowError):
        return now - timedelta(seconds=parse_duration(text, option))
    with suppress(ValueError, OverflowError):
        if re.fullmatch(r"\d\d?:\d\d", text):
            moment = datetime.combine(latest.astimezone(UTC), time.fromisoformat(text.zfill(5)), UTC)
            return moment if moment <= latest else moment - timedelta(days=1)
        moment = datetime.fromisoformat(text)
        return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    raise CtlError(f"{option}: expected {_FORMATS}, not '{text[:60]}'", 2)
