"""Lets the incidents see the decisions that the core records."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import LedgerEntry


class IncidentTap:
    """Wraps an `Outbox`, and also passes each recorded decision to `on_action`."""

    def __init__(self, outbox: Outbox, on_action: Callable[[LedgerEntry], None]) -> None:
        self._outbox = outbox
        self._on_action = on_action

    def __getattr__(self, name: str) -> Any:
        # A copy of this object has no attributes at first.
        return getattr(object.__getattribute__(self, "_outbox"), name)

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = "done"
    ) -> LedgerEntry:
        entry = self._outbox.decision(who, action, subject, reason, evidence=evidence, outcome=outcome)
        self._on_action(entry)
        return entry

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        self._outbox.outcome(entry, outcome)
        self._on_action(replace(entry, outcome=outcome))
