"""Maintenance windows: times in which nothing moves by itself on a node, at a site, or anywhere.

Here alone the wall clock decides; one that was never set is not asked.
"""

from __future__ import annotations

from vagus_controller import config
from vagus_controller.core.clock import SET_SINCE
from vagus_controller.hours import parse
from vagus_controller.names import same_name


class Windows:
    def __init__(self, windows: tuple[config.Window, ...]) -> None:
        self.reconfigure(windows)

    def reconfigure(self, windows: tuple[config.Window, ...]) -> None:
        """Other windows from now on."""
        self._windows = [(window, parse(window.at)) for window in windows]

    def open(self, wall: float | None) -> list[config.Window]:
        """Those that `wall` lies in."""
        if wall is None or not self.knows(wall):
            return []
        minute = int(wall // 60)
        return [window for window, times in self._windows if times.has(minute)]

    def over(self, node: str, site: str, wall: float | None) -> config.Window | None:
        """The window that covers the node of `site` at `wall`."""
        for window in self.open(wall):
            if window.scope == "fleet" or same_name(window.target, site if window.scope == "site" else node):
                return window
        return None

    @staticmethod
    def knows(wall: float | None) -> bool:
        """Whether that is a clock that somebody has set."""
        return wall is not None and wall >= SET_SINCE

    def __bool__(self) -> bool:
        return bool(self._windows)
