"""History entries as the API returns them: the stored row, and a summary for people to read."""

from __future__ import annotations

from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import EventEntry


class EventView(EventEntry, frozen=True, kw_only=True):
    """An event. `text` can contain state codes. `summary` is the same text with readable labels in their place."""

    summary: str = ""


class DecisionView(LedgerEntry, frozen=True, kw_only=True):
    """An entry in the ledger. `summary` is `reason` with a readable label in place of each setting's key."""

    summary: str = ""
