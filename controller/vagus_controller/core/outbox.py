"""Defines the interface through which the controller's core sends all of its output."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.row_facts import EventFacts


class Outbox(Protocol):
    """The side effects of the controller's core. Every method must return at once, and must not call the core.

    `notifications.manager.IncidentOutbox` adds the methods for incidents and notifications.
    """

    def publish(self, topic: str, payload: bytes) -> None:
        """Publish a retained MQTT message at QoS 1.

        The message may be lost while the controller is not connected to the broker. The core publishes the message
        again after reconnecting.
        """

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = ...) -> None:
        """Record an event in the history."""

    def event_with_facts(
        self, source: str, kind: str, subject: str, text: str, severity: Severity, facts: EventFacts
    ) -> None:
        """Record an event, together with the codes and values that its text contains."""

    def notices(self, notices: Iterable[Notice]) -> None:
        """Record each notice as an event in the history."""

    def warn(self, who: str, text: str) -> None:
        """Warn about bad input. Callers may repeat a warning very often, so recording it once a minute is enough."""

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = ...
    ) -> LedgerEntry:
        """Record a decision in the ledger, and return the new entry."""

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        """Update a ledger entry with the outcome of its decision."""

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        """Report the detectors' current verdicts on nodes, links and the quorum. Some verdicts may be unchanged."""

    def save(self) -> None:
        """Write the engine's state (`Engine.dump_state`) to disk, after a change that must survive a restart."""

    def changed(self) -> None:
        """Signal that the fleet's state has changed, so that the web page and other live views are refreshed."""
