"""Helpers shared by vagusctl's commands: the API client, printing tables or JSON, and parsing durations and numbers."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from typing import Annotated, Final, TypeVar

import typer
from rich.console import Console

from vagus_controller.ctl.client import ApiClient, CtlError, decode

T = TypeVar("T")

UNLIMITED_WIDTH: Final = 1_000_000
_UNITS: Final = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}

Json = Annotated[bool, typer.Option("--json", help="Print JSON, for scripts.")]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", help="Also show the evidence.")]


def api_client(context: typer.Context) -> ApiClient:
    client: ApiClient = context.find_root().obj.client()
    return client


def show(json: bool, data: bytes, kind: type[T], render: Callable[[Console, T], None]) -> None:
    if json:
        typer.echo(data.decode())
    else:
        render(new_console(), decode(data, kind))


def new_console(*, stderr: bool = False) -> Console:
    # In a pipe or file, use an unlimited width so that each row is one line with all its columns.
    width = None if (sys.stderr if stderr else sys.stdout).isatty() or "COLUMNS" in os.environ else UNLIMITED_WIDTH
    return Console(stderr=stderr, width=width, highlight=False, markup=False, emoji=False)


def parse_duration(text: str, option: str) -> float:
    """Parse a duration such as "2h", "90s" or "1h30m" into seconds. Raise `CtlError` if it is invalid."""
    compact = "".join(text.split())
    if not re.fullmatch(r"(\d{1,6}(s|min|m|h|d))+", compact, re.ASCII):
        raise CtlError(f"{option}: expected a duration such as 45s, 30m, 2h, 1d or 1h30m, not '{text[:60]}'", 2)
    return float(sum(int(count) * _UNITS[unit] for count, unit in re.findall(r"(\d+)(s|min|m|h|d)", compact)))


def parse_number(text: str | None, option: str, units: dict[str, float]) -> float | None:
    """Parse a number with an optional unit, such as "1.5", "1,5" or "90 %".

    `units` maps each allowed unit to a divisor, and the result is the number divided by that divisor. Raise `CtlError`
    if the text is invalid, or ambiguous like "1,000".
    """
    if text is None:
        return None
    match = re.fullmatch(r"\+?((?:\d+[.,]?\d*|[.,]\d+)(?:e[-+]?\d\d?)?)\s*(\D*)", text.strip().lower())
    if match is None or match[2] not in units:
        raise CtlError(f"{option}: expected a number such as 90 or 1.5, not '{text[:60]}'", 2)
    number = match[1].replace(",", ".")
    if re.fullmatch(r"[1-9]\d{0,2},\d{3}", match[1]):
        raise CtlError(f"{option}: {match[1]} is ambiguous: write {number.replace('.', '')} or {float(number):g}", 2)
    return float(number) / units[match[2]]
