"""Detects that the wall clock jumped or the machine was suspended. The agent reports both as events."""

from __future__ import annotations

from typing import Final

# The smallest clock jump that is reported, in seconds. NTP makes the clock jump for any offset above 128 ms, but such
# small jumps are not worth an event.
_MIN_JUMP_S: Final = 2.0


class ClockJumpDetector:
    def __init__(self) -> None:
        self._wall_offset: float | None = None
        self._slept_s = 0.0

    def check(self, wall: float, boot: float, now: float) -> str:
        """Return a description of any clock jump or suspend since the last call, or "".

        `wall`, `boot` and `now` are simultaneous readings of CLOCK_REALTIME, CLOCK_BOOTTIME and CLOCK_MONOTONIC.
        """
        offset, slept = wall - boot, boot - now
        previous_offset, self._wall_offset = self._wall_offset, offset
        slept_before, self._slept_s = self._slept_s, slept
        if previous_offset is None:
            return ""
        messages = []
        if slept - slept_before > _MIN_JUMP_S:
            messages.append(f"this machine slept for {slept - slept_before:.0f} s")
        if abs(offset - previous_offset) > _MIN_JUMP_S:
            direction = "forward" if offset > previous_offset else "back"
            messages.append(
                f"the wall clock jumped {direction} by {abs(offset - previous_offset):.0f} s; no decision depends on it"
            )
        return "; ".join(messages)
