"""What holds for every tier: signals and umask as in a terminal of most people, and how long each tier took."""

from __future__ import annotations

import fcntl
import gc
import os
import signal
from collections.abc import Generator
from pathlib import Path
from types import FrameType

import pytest

import share


def _unheard(_number: int, _frame: FrameType | None) -> None:
    """As if the signal were ignored."""


def _signals_as_in_a_terminal() -> None:
    """nohup, and a shell that puts us into the background, have signals ignored. That is handed down to every program
    that a test starts, and to which it sends them; a handler is not."""
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else _unheard)


_signals_as_in_a_terminal()
# Root may keep its files to itself; what a test puts onto a host, or hands to another user, must be readable.
os.umask(0o022)
# With Python's own 700, the collector takes up to a sixth of these processes' time.
gc.set_threshold(50_000)


class _Times:
    """From the first test of a tier to the end of its last, for scripts/test."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._spans: dict[str, tuple[float, float]] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        tier = report.nodeid.split("/")[1]
        start, stop = self._spans.get(tier, (report.start, report.stop))
        self._spans[tier] = (min(start, report.start), max(stop, report.stop))

    def pytest_sessionfinish(self) -> None:
        with self._file.open("a") as file:
            file.writelines(f"{tier} {stop - start:.0f}\n" for tier, (start, stop) in self._spans.items())


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """One worker at a time: in a fresh clone the first writes the byte code that each would otherwise compile."""
    if not hasattr(session.config, "workerinput"):
        return (yield)
    with Path(session.config.option.basetemp).with_name("collecting").open("w") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_finish() -> None:
    """Modules and tests stay until the end: the collector need not walk them."""
    gc.freeze()


def pytest_report_header(config: pytest.Config) -> str:
    part = "everything" if share.PART is None else f"part {share.PART} of {share.PARTS}"
    again = f"VAGUS_PART={share.PART or 'all'} scripts/test -- --hypothesis-seed={config.option.hypothesis_seed}"
    return f"random searches: {part} (again: {again})"


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = share.SEED
    file = os.environ.get("VAGUS_TIER_TIMES")
    if file and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Times(Path(file)))
