"""Saves the sums of uptime and the spans of the checks' outages, so that a crash loses no outage.

The sums cover months, and writing them often would wear out an SD card. The few slots that have changed since then
are saved under a key of their own: when an outage begins or ends, and at growing intervals afterwards. The spans
are saved at the same moments, but only those of the checks that have changed.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable
from typing import Final, TypeVar

import msgspec

from vagus_controller.history.availability import Availability, AvailabilitySample, as_samples, as_totals
from vagus_controller.history.store import HistoryStore
from vagus_controller.history.uptime import Uptime, UptimeTotals
from vagus_controller.models.spans import Span
from vagus_protocol.json_text import from_json
from vagus_protocol.schemas import prepared

# The fewest seconds between two saves. This limits the writes while a link flaps.
_MIN_INTERVAL_S: Final = 5.0
# During an outage, the interval between saves is this share of the outage's length, which a crash can lose at most.
_OUTAGE_SHARE: Final = 0.1
_T = TypeVar("_T")


class _RecentSlots(msgspec.Struct):
    fleet: dict[int, AvailabilitySample] = {}
    nodes: UptimeTotals = {}
    checks: UptimeTotals = {}


class SavedUptime:
    def __init__(self, store: HistoryStore, availability: Availability, checks: Uptime) -> None:
        self._store = store
        self._availability = availability
        self._checks = checks
        self._outages: tuple[tuple[bool, bool], set[str], set[str]] | None = None
        self._spans: list[list[Span]] = []
        self._changed_at = self._saved_at = -math.inf
        self._due = math.inf

    def restore(self, skip: Callable[[str, object], None]) -> None:
        """`skip` gets a log message and its argument for each part that is corrupt."""

        def read(saved: bytes | None, kind: type[_T], name: str) -> _T:
            try:
                return kind() if saved is None else from_json(saved, kind)
            except msgspec.MsgspecError as error:
                skip(f"the {name} is corrupt (%s); starting a new one", error)
                return kind()

        load = self._store.load_state
        recent = read(load("recent-uptime"), _RecentSlots, "record of the latest uptime")
        fleet = read(load("availability"), dict[int, AvailabilitySample], "availability history")
        self._availability.fleet.restore(as_totals(fleet), as_totals(recent.fleet))
        nodes = read(load("node-uptime"), UptimeTotals, "uptime history of the nodes")
        self._availability.nodes.restore(nodes, recent.nodes)
        parts = self._store.load_parts("check-outages").values() if load("check-outages") else ()
        spans = [span for part in parts for span in read(part, list[Span], "list of a check's outages")]
        checks = read(load("check-uptime"), UptimeTotals, "uptime history of the checks")
        self._checks.restore(checks, recent.checks, spans)

    def tick(self, now: float) -> None:
        pairs, nodes, checks = self._availability.down, self._availability.nodes.down, self._checks.down
        if (pairs, nodes, checks) != self._outages:
            is_start = self._outages is None
            self._outages, self._changed_at = (pairs, set(nodes), set(checks)), now
            self._due = now + _MIN_INTERVAL_S if is_start else max(now, self._saved_at + _MIN_INTERVAL_S)
        if self._checks.needs_dump:
            self.save_all(now)
        elif now >= self._due:
            self._save_recent(now)

    def save_all(self, now: float) -> None:
        self._save("availability", as_samples(self._availability.fleet.dump()))
        for key, uptime in (("check-uptime", self._checks), ("node-uptime", self._availability.nodes)):
            # The sums of hundreds of subjects are large, so save them only once for each slot.
            if uptime.needs_dump or uptime.has_full_slot:
                self._save(key, _rounded(uptime.dump()))
        self._save_recent(now)

    def _save_recent(self, now: float) -> None:
        fleet, nodes, checks = self._availability.fleet, self._availability.nodes, self._checks
        recent = _RecentSlots(as_samples(fleet.recent()), _rounded(nodes.recent()), _rounded(checks.recent()))
        self._save("recent-uptime", recent)
        if (spans := checks.outage_spans()) != self._spans:
            self._spans = spans
            self._store.save_state("check-outages", msgspec.json.encode(spans), _by_check)
        share = _OUTAGE_SHARE if any(self._availability.down) or nodes.down or checks.down else 1.0
        self._saved_at, self._due = now, now + max(_MIN_INTERVAL_S, share * (now - self._changed_at))

    def _save(self, key: str, value: object) -> None:
        self._store.save_state(key, msgspec.json.encode(value))


def _by_check(spans: bytes) -> tuple[bytes, dict[str, bytes]]:
    """Make each check's spans a part, which the store writes only if it is new."""
    parts = map(bytes, msgspec.json.decode(spans, type=prepared(list[msgspec.Raw])))
    return b"{}", {hashlib.sha256(part).hexdigest()[:16]: part for part in parts}


def _rounded(totals: UptimeTotals) -> UptimeTotals:
    return {
        key: {
            step_s: {start: (round(up, 1), round(down, 1)) for start, (up, down) in slots.items()}
            for step_s, slots in steps.items()
        }
        for key, steps in totals.items()
    }
