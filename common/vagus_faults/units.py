"""Remembers a node's list of active services, which most reports leave out."""

from __future__ import annotations

from vagus_protocol.messages import ActiveServices, Report


class UnitWatch:
    """`active` holds the node's active services, or None while they are unknown."""

    def __init__(self) -> None:
        self.active: ActiveServices | None = None
        self._list: ActiveServices | None = None
        self._list_version: tuple[str, int] | None = None

    def observe(self, report: Report) -> None:
        units = report.units
        if units is not None and units.active is not None:
            self._list, self._list_version = units.active, (report.session, units.revision)
        is_current = units is not None and not units.error and self._list_version == (report.session, units.revision)
        self.active = self._list if is_current else None
