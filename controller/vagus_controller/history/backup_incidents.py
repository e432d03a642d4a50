"""Closes the incidents that were open in a restored backup, without a notification.

How they ended is unknown, and has usually been reported. A fault that continues is found again.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.config import StoreConfig
from vagus_controller.history import incident_parts
from vagus_controller.history.store import MAX_LIMIT, HistoryStore
from vagus_controller.models.records import IncidentStep, Severity
from vagus_controller.models.views import HistoryQuery
from vagus_protocol.schemas import prepared

_WHO: Final = "restore"
_REASON: Final = "The history of this incident ends with the backup. A fault that continues gets a new incident."


def close(settings: StoreConfig) -> None:
    """Close the incidents in the restored database. The controller must be stopped."""
    store = HistoryStore(settings.url, settings.keep_days, settings.keep_rows)
    # Only the controller knows whether the clock is right, so no row may expire here.
    store.clock = lambda: 0.0
    store.start()
    try:
        # The controller reports corrupt state when it starts.
        with suppress(msgspec.MsgspecError, LookupError, TypeError):
            _forget_open_problems(store)
        _close_records(store)
    finally:
        store.stop()


def _forget_open_problems(store: HistoryStore) -> None:
    """Drop the open incidents, their faults and their notifications. Keep what was learned about recurring ones."""
    if (head := store.load_state("incidents")) is not None:
        state = msgspec.json.decode(incident_parts.join(head, store.load_parts("incidents"))[0])
        state |= {"incidents": [], "unsent": []}
        state["notices"] |= {"told": [], "ended": [], "assumed": []}
        store.save_state("incidents", msgspec.json.encode(state))
    if (faults := store.load_state("faults")) is not None:
        ignored = msgspec.json.decode(faults, type=prepared(dict)).get("ignored", [])
        store.save_state("faults", msgspec.json.encode({"machines": [], "certificates": [], "ignored": ignored}))


def _close_records(store: HistoryStore) -> None:
    """Close every open incident in the history, as of the backup's last event."""
    last_event_at = store.newest_at(before=store.next_ids()[0])
    # Only an open incident overlaps the end of time.
    query = HistoryQuery(MAX_LIMIT, since=sys.float_info.max, overlapping=True)
    while views := store.incidents(query):
        for view in views:
            at = max(last_event_at, view.at + view.duration_s)
            step = IncidentStep(at=at, kind="incident", subject=view.subject, text=_REASON, severity=Severity.INFO)
            closed = replace(view, state="resolved", severity=view.worst, resolved_by=_WHO, resolution=_REASON)
            store.record_incident(
                replace(closed, ended_at=at, duration_s=at - view.at, timeline=(*view.timeline, step))
            )
        query = query._replace(before=views[-1].id)
