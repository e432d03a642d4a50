"""A maintenance window is a scheduled time without automatic moves, for a node, a site or the whole fleet.

Maintenance windows are the only failover rule that depends on the wall clock. If the clock was never set, no window
applies.
"""

from __future__ import annotations

from vagus_controller import config
from vagus_controller.core.clock import MIN_VALID_TIME
from vagus_controller.models.hours import parse
from vagus_controller.models.names import same_name


class Windows:
    def __init__(self, windows: tuple[config.Window, ...]) -> None:
        self.reconfigure(windows)

    def reconfigure(self, windows: tuple[config.Window, ...]) -> None:
        """Replace the configured maintenance windows."""
        self._windows = [(window, parse(window.at)) for window in windows]

    def open(self, wall: float | None) -> list[config.Window]:
        """Return the maintenance windows that are open at Unix time `wall`."""
        if wall is None or not self.is_clock_set(wall):
            return []
        minute = int(wall // 60)
        return [window for window, times in self._windows if times.contains(minute)]

    def covering(self, node: str, site: str, wall: float | None) -> config.Window | None:
        """Return the maintenance window that covers `node` or its `site` at Unix time `wall`, or None."""
        for window in self.open(wall):
            if window.scope == "fleet" or same_name(window.target, site if window.scope == "site" else node):
                return window
        return None

    @staticmethod
    def is_clock_set(wall: float | None) -> bool:
        """Return whether `wall` comes from a clock that has been set."""
        return wall is not None and wall >= MIN_VALID_TIME

    def __bool__(self) -> bool:
        return bool(self._windows)
