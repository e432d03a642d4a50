"""Saves the totals of uptime and downtime, so that a crash loses no outage.

The totals cover months, and writing them often would wear out an SD card. The few slots that have changed since then
are saved under a key of their own: when an outage begins or ends, and at growing intervals afterwards.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import msgspec

from vagus_controller.history.availability import Availability, AvailabilitySample
from vagus_controller.history.store import HistoryStore
from vagus_controller.history.uptime import DAY_S, Uptime, UptimeTotals, rounded
from vagus_protocol.json_text import from_json

# The fewest seconds between two saves. This limits the writes while a link flaps.
_MIN_INTERVAL_S: Final = 5.0
# During an outage, the interval between saves is this share of the outage's length, which a crash can lose at most.
_OUTAGE_SHARE: Final = 0.1


class _RecentSlots(msgspec.Struct):
    fleet: dict[int, AvailabilitySample] = {}
    nodes: UptimeTotals = {}
    checks: UptimeTotals = {}


class SavedUptime:
    def __init__(self, store: HistoryStore, availability: Availability, checks: Uptime) -> None:
        self._store = store
        self._availability = availability
        self._checks = checks
        self._outages: tuple[set[str], ...] | None = None
        self._changed_at = self._saved_at = -math.inf
        self._due = math.inf

    def restore(self, skip: Callable[[str, object], None]) -> None:
        """Restore the totals. `skip` gets a log message and its argument for each part that is corrupt."""
        load, fleet = self._store.load_state, self._availability
        for key, totals, name in (
            ("availability", fleet, "availability history"),
            ("node-uptime", fleet.nodes, "uptime history of the nodes"),
            ("check-uptime", self._checks, "uptime history of the checks"),
        ):
            if (saved := load(key)) is not None and (error := totals.restore(saved)):
                skip(f"the {name} is corrupt (%s); starting a new one", error)
        try:
            recent = from_json(load("recent-uptime") or b"{}", _RecentSlots)
        except msgspec.MsgspecError as error:
            skip("the latest uptime figures are corrupt (%s); using the earlier ones", error)
            return
        fleet.merge(recent.fleet)
        fleet.nodes.merge(recent.nodes)
        self._checks.merge(recent.checks)

    def tick(self, now: float) -> None:
        outages = (self._availability.down, self._availability.nodes.down, self._checks.down)
        if outages != self._outages:
            is_start = self._outages is None
            self._outages, self._changed_at = tuple(map(set, outages)), now
            self._due = now + _MIN_INTERVAL_S if is_start else max(now, self._saved_at + _MIN_INTERVAL_S)
        if self._checks.has_lost_keys:
            self.save_all(now)
        elif now >= self._due:
            self._save_recent(now)

    def save_all(self, now: float) -> None:
        nodes = self._availability.nodes
        self._store.save_state("availability", self._availability.dump())
        if self._checks.recent or self._checks.has_lost_keys:
            self._store.save_state("check-uptime", self._checks.dump())
        # The totals of hundreds of nodes are large, so save them only once a day.
        if len({day for steps in nodes.recent.values() for day in steps.get(DAY_S, ())}) > 1:
            self._store.save_state("node-uptime", nodes.dump())
        self._save_recent(now)

    def _save_recent(self, now: float) -> None:
        fleet = self._availability
        recent = _RecentSlots(fleet.recent, rounded(fleet.nodes.recent), rounded(self._checks.recent))
        self._store.save_state("recent-uptime", msgspec.json.encode(recent))
        share = _OUTAGE_SHARE if any(self._outages or ()) else 1.0
        self._saved_at, self._due = now, now + max(_MIN_INTERVAL_S, share * (now - self._changed_at))
