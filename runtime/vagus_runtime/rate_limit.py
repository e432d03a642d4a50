"""Rate-limits warnings, so that an outsider who sends garbage cannot flood the log."""

from __future__ import annotations

from typing import Final

# Within `_WINDOW_S` seconds, each warning is logged once, and at most `_MAX_PER_SUBJECT` different warnings per
# subject.
_WINDOW_S: Final = 60.0
_MAX_PER_SUBJECT: Final = 10


class RateLimiter:
    def __init__(self) -> None:
        # Maps each subject to its recent warnings and the times when they were logged.
        self._logged: dict[str, dict[str, float]] = {}

    def admit(self, subject: str, text: str, now: float) -> str | None:
        """Return the prefix with which to log `text` (usually ""), or None if the warning should be suppressed."""
        recent = {
            message: logged_at
            for message, logged_at in self._logged.get(subject, {}).items()
            if now - logged_at < _WINDOW_S
        }
        self._logged[subject] = recent
        if text in recent or len(recent) >= _MAX_PER_SUBJECT:
            return None
        recent[text] = now
        return "(suppressing similar messages for a minute) " if len(recent) == _MAX_PER_SUBJECT else ""
