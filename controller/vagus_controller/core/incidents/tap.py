"""Lets the incident tracker observe the core's output: the detectors' results and the recorded decisions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from vagus_controller.core.assessment.problem import NODE_CONDITIONS
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.row_facts import EventFacts


class IncidentTap:
    """Wraps an `Outbox`. Detector results also go to `on_verdicts`, and recorded decisions also go to `on_action`."""

    def __init__(
        self,
        outbox: Outbox,
        on_verdicts: Callable[[Sequence[Verdict]], None],
        on_action: Callable[[LedgerEntry], None],
    ) -> None:
        self._outbox = outbox
        self._on_verdicts = on_verdicts
        self._on_action = on_action

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        batch = tuple(verdicts)
        # The history has these as ledger entries and events already.
        self._outbox.verdicts([verdict for verdict in batch if verdict.kind not in ("stuck", *NODE_CONDITIONS)])
        self._on_verdicts(batch)

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = "done"
    ) -> LedgerEntry:
        entry = self._outbox.decision(who, action, subject, reason, evidence=evidence, outcome=outcome)
        self._on_action(entry)
        return entry

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        self._outbox.outcome(entry, outcome)
        self._on_action(replace(entry, outcome=outcome))

    def publish(self, topic: str, payload: bytes) -> None:
        self._outbox.publish(topic, payload)

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        self._outbox.event(source, kind, subject, text, severity)

    def event_with_facts(
        self, source: str, kind: str, subject: str, text: str, severity: Severity, facts: EventFacts
    ) -> None:
        self._outbox.event_with_facts(source, kind, subject, text, severity, facts)

    def notices(self, notices: Iterable[Notice]) -> None:
        self._outbox.notices(notices)

    def warn(self, who: str, text: str) -> None:
        self._outbox.warn(who, text)

    def save(self) -> None:
        self._outbox.save()

    def changed(self) -> None:
        self._outbox.changed()
