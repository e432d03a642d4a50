"""Rate-limits warnings, so that an outsider who sends garbage cannot flood the log."""

from __future__ import annotations

from typing import Final

# Within `_AGAIN_S` seconds, each warning is logged once, and at most `_MOST` different warnings per subject.
_AGAIN_S: Final = 60.0
_MOST: Final = 10


class Complaints:
    def __init__(self) -> None:
        # Maps each subject to its recent warnings and the times when they were logged.
        self._told: dict[str, dict[str, float]] = {}

    def worth(self, about: str, text: str, now: float) -> str | None:
        """Return the prefix with which to log `text` (usually ""), or None if the warning should be suppressed."""
        told = {known: at for known, at in self._told.get(about, {}).items() if now - at < _AGAIN_S}
        self._told[about] = told
        if text in told or len(told) >= _MOST:
            return None
        told[text] = now
        return "(suppressing similar messages for a minute) " if len(told) == _MOST else ""
