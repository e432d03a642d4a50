"""A maintenance window is a scheduled time without automatic moves, for a node, a site or the whole fleet.

A check's window only holds back notifications, so `open` and `covering` leave it out.

Maintenance windows are the only failover rule that depends on the wall clock. If the clock was never set, no window
applies.
"""

from __future__ import annotations

from vagus_controller import config
from vagus_controller.core.clock import MIN_VALID_TIME
from vagus_controller.models.hours import parse
from vagus_controller.models.names import name_key


class Windows:
    def __init__(self, windows: tuple[config.Window, ...]) -> None:
        self.reconfigure(windows)

    def reconfigure(self, windows: tuple[config.Window, ...]) -> None:
        """Replace the configured maintenance windows."""
        self._windows = [(window, parse(window.at)) for window in windows if window.scope != "check"]
        self._of_checks = [(window, parse(window.at)) for window in windows if window.scope == "check"]
        # Each tick asks about every node, so the open windows are computed only once a minute.
        self._minute: int | None = None
        self._open: list[config.Window] = []
        # The position in `_open` of the first window for each scope and target.
        self._first: dict[tuple[str, str], int] = {}

    def open(self, wall: float | None) -> list[config.Window]:
        """Return the maintenance windows that are open at Unix time `wall`."""
        if wall is None or not self.is_clock_set(wall):
            return []
        if (minute := int(wall // 60)) != self._minute:
            self._minute, self._first = minute, {}
            self._open = [window for window, times in self._windows if times.contains(minute)]
            for index, window in enumerate(self._open):
                self._first.setdefault(
                    (window.scope, "" if window.scope == "fleet" else name_key(window.target)), index
                )
        return self._open

    def open_for_checks(self, wall: float | None) -> list[config.Window]:
        if wall is None or not self.is_clock_set(wall):
            return []
        return [window for window, times in self._of_checks if times.contains(int(wall // 60))]

    def covering(self, node: str, site: str, wall: float | None) -> config.Window | None:
        """Return the maintenance window that covers `node` or its `site` at Unix time `wall`, or None."""
        if not (windows := self.open(wall)):
            return None
        keys = ("fleet", ""), ("site", name_key(site)), ("node", name_key(node))
        found = [self._first[key] for key in keys if key in self._first]
        return windows[min(found)] if found else None

    @staticmethod
    def is_clock_set(wall: float | None) -> bool:
        """Return whether `wall` comes from a clock that has been set."""
        return wall is not None and wall >= MIN_VALID_TIME

    def __bool__(self) -> bool:
        return bool(self._windows)
