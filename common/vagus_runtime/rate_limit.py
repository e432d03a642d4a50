"""Rate limiters that keep repeated messages from flooding the log."""

from __future__ import annotations

from typing import Final

# Within `_WINDOW_S` seconds, the same warning is logged only once, and at most `_MAX_PER_SUBJECT` different warnings
# are logged about one subject.
_WINDOW_S: Final = 60.0
_MAX_PER_SUBJECT: Final = 10


class RateLimiter:
    """Limits the warnings that are logged about untrusted input.

    Suppressing duplicates is not enough, because a sender can make every warning's text different.
    """

    def __init__(self, notice: str = "(suppressing similar messages for a minute) ") -> None:
        self._notice = notice
        # Maps each subject to its recent warnings and the times when they were logged.
        self._logged: dict[str, dict[str, float]] = {}

    def admit(self, subject: str, text: str, now: float) -> str | None:
        """Decide whether to log the warning `text` about `subject`.

        Return None if the warning must be suppressed. Otherwise return text to add to the warning, normally "". For the
        last warning that the limit allows, this text is the `notice` that further warnings are suppressed.
        """
        recent = {message: at for message, at in self._logged.get(subject, {}).items() if now - at < _WINDOW_S}
        if text in recent or len(recent) >= _MAX_PER_SUBJECT:
            return None
        recent[text] = now
        # Forget subjects without recent warnings. The subject may come from untrusted input too, so the dict could
        # otherwise grow without limit.
        self._logged = {name: times for name, times in self._logged.items() if now - max(times.values()) < _WINDOW_S}
        self._logged[subject] = recent
        return self._notice if len(recent) == _MAX_PER_SUBJECT else ""


class LogRateLimiter:
    """Limits repeated log lines.

    A line is logged at once if its text has changed. An unchanged line is logged at most once every `every_s` seconds.
    """

    def __init__(self, every_s: float = 60.0) -> None:
        self._every_s = every_s
        self._last: dict[str, tuple[str, float]] = {}

    def due(self, now: float, key: str, text: str) -> bool:
        last = self._last.get(key)
        if last is not None and last[0] == text and now - last[1] < self._every_s:
            return False
        self._last[key] = (text, now)
        return True
