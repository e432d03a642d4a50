"""Explains why a step of a demo takes unusually long."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

_REPORT_EVERY_S: Final = 10.0
_MAX_LINES: Final = 6
# The format of `vagus_runtime.logs`: the time, the level, the logger and the message.
_WARNING: Final = re.compile(r"^\S+ (?:WARNING|ERROR|CRITICAL) +\S+: (.*)", re.MULTILINE)


class StallReporter:
    """Prints what a step is waiting for, and the latest warning in each log. No line is printed twice."""

    def __init__(
        self, awaited: str, logs: Iterable[tuple[str, Path]], echo: Callable[[str], None], usual_s: float = 0.0
    ) -> None:
        self._awaited, self._logs, self._echo = awaited, list(logs), echo
        self._due = time.monotonic() + usual_s + _REPORT_EVERY_S
        self._printed: set[str] = set()

    def report_if_due(self) -> bool:
        """Call this on every poll. Return whether a report was due."""
        if time.monotonic() < self._due:
            return False
        self._due = time.monotonic() + _REPORT_EVERY_S
        sources: dict[str, list[str]] = {}
        for name, log in self._logs:
            for message in _WARNING.findall(log.read_text(errors="replace"))[-1:]:
                sources.setdefault(message, []).append(name)
        warnings = [f"Last warning from {', '.join(names)}: {message}" for message, names in sources.items()]
        for line in (f"Still waiting for {self._awaited}.", *warnings):
            if line not in self._printed and len(self._printed) < _MAX_LINES:
                self._printed.add(line)
                self._echo(line)
        return True
