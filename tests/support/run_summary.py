"""Collects the results of the pytest runs that scripts/test starts, and prints one summary of them all.

Each run appends a line of JSON to a file. It gets the file as an open descriptor, because it may run as another user.
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

# A file that takes this many seconds is listed as slow.
SLOW_FILE_S = 30


@dataclass
class TierResult:
    passed: int = 0
    failures: list[str] = field(default_factory=list)
    seconds: float = 0.0
    file_seconds: dict[str, float] = field(default_factory=dict)


class Recorder:
    """A pytest plugin that records each tier's result. A tier lasts from its first test's start to its last's end."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._results: dict[str, TierResult] = {}
        self._starts: dict[str, float] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._results.setdefault(_tier(report), TierResult()).failures.append(_describe(report))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        tier = _tier(report)
        result = self._results.setdefault(tier, TierResult())
        if report.failed:
            result.failures.append(_describe(report))
            # A stage can take half an hour, and pytest names its failures only at the end.
            sys.stderr.write(f"\nFailed: {result.failures[-1]}\n")
        elif report.passed and report.when == "call":
            result.passed += 1
        file = report.nodeid.partition("::")[0]
        result.file_seconds[file] = result.file_seconds.get(file, 0.0) + report.duration
        # The report of a crashed worker has no times.
        if report.start:
            self._starts[tier] = min(self._starts.get(tier, report.start), report.start)
            result.seconds = max(result.seconds, report.stop - self._starts[tier])

    def pytest_sessionfinish(self) -> None:
        line = json.dumps({tier: asdict(result) for tier, result in self._results.items()})
        os.write(self._descriptor, f"{line}\n".encode())


def _tier(report: pytest.CollectReport | pytest.TestReport) -> str:
    return report.nodeid.removeprefix("tests/").partition("/")[0]


def _describe(report: pytest.CollectReport | pytest.TestReport) -> str:
    """Return the test's name and the first line of its error."""
    crash = getattr(report.longrepr, "reprcrash", None)
    reason = crash.message if crash else report.longreprtext.strip().rpartition("\n")[2]
    return report.nodeid + "\n    " + reason.partition("\n")[0][:200]


def summarize(lines: Iterable[str], seconds: float) -> str:
    """Return a table of the tiers in the recorded lines, followed by the failures."""
    tiers: dict[str, TierResult] = {}
    total = TierResult(seconds=seconds)
    for line in lines:
        for name, fields in json.loads(line).items():
            result, tier = TierResult(**fields), tiers.setdefault(name, TierResult())
            tier.seconds += result.seconds
            for subtotal in (tier, total):
                subtotal.passed += result.passed
                subtotal.failures += result.failures
    rows = []
    for name, result in (tiers | {"total": total}).items():
        minutes, rest = divmod(round(result.seconds), 60)
        rows.append(f"{name:<10} {result.passed:5} passed {len(result.failures):3} failed {minutes:3} min {rest:02} s")
    return "\n".join([*rows, *(f"FAILED {failure}" for failure in total.failures)]) + "\n"


def list_slow_files(lines: Iterable[str]) -> str:
    """Return the slow files in the recorded lines, slowest first. Their times include fixtures and waiting."""
    files: Counter[str] = Counter()
    for line in lines:
        for fields in json.loads(line).values():
            files.update(fields["file_seconds"])
    rows = [f"{seconds:5.0f} s  {file}\n" for file, seconds in files.most_common() if seconds >= SLOW_FILE_S]
    return f"Slowest files:\n{''.join(rows)}\n" if rows else ""


if __name__ == "__main__":
    recorded = sys.stdin.readlines()
    sys.stdout.write(list_slow_files(recorded) + summarize(recorded, float(sys.argv[1])))
