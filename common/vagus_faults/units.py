"""Remembers a node's lists of active services and of timers, which most reports leave out."""

from __future__ import annotations

from vagus_protocol.messages import ActiveServices, Report, Timer


class UnitWatch:
    """`active` holds the node's active services, or None while they are unknown.

    `timers` is the last list of timers. It still shows which services are jobs while `knows_timers` is false.
    """

    def __init__(self) -> None:
        self.active: ActiveServices | None = None
        self._list: ActiveServices | None = None
        self._list_version: tuple[str, int] | None = None
        self.timers: tuple[Timer, ...] | None = None
        self.knows_timers = False
        self._timers_version: tuple[str, int] | None = None

    def observe(self, report: Report) -> None:
        units = report.units
        if units is not None and units.active is not None:
            self._list, self._list_version = units.active, (report.session, units.revision)
        is_current = units is not None and not units.error and self._list_version == (report.session, units.revision)
        self.active = self._list if is_current else None
        if units is not None and units.timers is not None:
            self.timers, self._timers_version = units.timers, (report.session, units.timers_revision)
        self.knows_timers = units is not None and self._timers_version == (report.session, units.timers_revision)
