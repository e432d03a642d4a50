"""Records events, decisions and incidents.

Each entry is saved in the history store and sent to the API clients that follow live changes. Events and decisions are
also written to the log.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from time import monotonic
from typing import Final

import msgspec

from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.subject import NodeFault
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.history.late import MissedChange
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import IncidentView, LedgerEntry, Severity
from vagus_controller.models.row_facts import EventFacts, SettingsFacts
from vagus_controller.models.views import HistoryUpdate
from vagus_runtime.rate_limit import RateLimiter

log = logging.getLogger("vagus")

# Repeated warnings are suppressed. A warning counts as a repeat if this many leading characters are the same.
_WARNING_KEY_CHARS: Final = 80
_QUIET: Final = (Severity.OK, Severity.INFO, Severity.UNKNOWN)


class EventLog:
    """Writes history entries to `store`. Also passes each entry to `broadcast`, which sends it to API clients."""

    def __init__(
        self, store: HistoryStore, broadcast: Callable[[HistoryUpdate], None], clock: Callable[[], float] = time.time
    ) -> None:
        self.clock = clock
        self._store = store
        self._broadcast = broadcast
        self._changes = 0
        self._verdicts: dict[Key, Verdict] = {}
        # The nodes, links and other subjects that have had no event yet, because none of their states was worth
        # recording.
        self._unrecorded: set[Key] = set()
        self._warning_limiter = RateLimiter("; suppressing further messages about this sender for a minute")

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        # The text of an agent may contain codes, so its facts are unknown rather than empty.
        self.event_with_facts(source, kind, subject, text, severity, EventFacts() if source == "controller" else None)

    def event_with_facts(
        self, source: str, kind: str, subject: str, text: str, severity: Severity, facts: EventFacts | None
    ) -> None:
        self._record(self.clock(), source, kind, subject, text, severity, facts)

    def missed(self, change: MissedChange) -> None:
        """Record what a node has reported late, at the time when it happened."""
        self._record(change.at, change.node, "late", change.node, change.text, change.severity, EventFacts())

    def _record(
        self, at: float, source: str, kind: str, subject: str, text: str, severity: Severity, facts: EventFacts | None
    ) -> None:
        entry = self._store.record_event(
            at=at, source=source, kind=kind, subject=subject, text=text, severity=severity, facts=facts
        )
        self._changes += 1
        self._broadcast(HistoryUpdate(self._changes, "event", entry))
        line = " ".join(text.splitlines())
        log.log(logging.INFO if severity in _QUIET else logging.WARNING, "%s %s: %s", subject, kind, line)

    def notices(self, notices: Iterable[Notice]) -> None:
        for notice in notices:
            self.event("controller", notice.kind, notice.subject, notice.text, notice.severity)

    def warn(self, who: str, text: str, kind: str = "refused") -> None:
        """Record a warning about bad input from the sender `who`.

        The same warning is recorded at most once a minute. The number of warnings per sender is also limited.
        """
        notice = self._warning_limiter.admit(who, text[:_WARNING_KEY_CHARS], monotonic())
        if notice is not None:
            self.event("controller", kind, who, text + notice, Severity.WARNING)

    def decision(
        self,
        who: str,
        action: str,
        subject: str,
        reason: str,
        *,
        evidence: Sequence[str] = (),
        outcome: str = "done",
        facts: SettingsFacts | None = None,
    ) -> LedgerEntry:
        entry = self._store.record_ledger(
            at=self.clock(),
            who=who,
            action=action,
            subject=subject,
            reason=reason,
            evidence=tuple(evidence),
            outcome=outcome,
            facts=(facts or SettingsFacts()) if action == "settings" else None,
        )
        self._changes += 1
        self._broadcast(HistoryUpdate(self._changes, "ledger", entry))
        log.info("%s %s: %s", action, subject, reason)
        return entry

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        """Store the outcome of a decision, and send the updated ledger entry to API clients."""
        self._store.update_outcome(entry.id, outcome)
        self._changes += 1
        self._broadcast(HistoryUpdate(self._changes, "ledger", msgspec.structs.replace(entry, outcome=outcome)))

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        """Record an event for each subject (such as a node or a link) whose state or severity has changed.

        A subject's first state is recorded only if its severity is warning or critical. A change to OK is recorded only
        if an earlier state of the same subject was recorded. The caller may omit unchanged subjects.
        """
        for verdict in verdicts:
            key = verdict.key
            previous = self._verdicts.get(key)
            self._verdicts[key] = verdict
            if previous is not None and (previous.state, previous.severity) == (verdict.state, verdict.severity):
                continue
            unrecorded = previous is None or key in self._unrecorded
            if isinstance(verdict.about, NodeFault):
                # Log every verdict on a machine fault. A healthy machine produces none.
                if verdict.severity is Severity.OK:
                    del self._verdicts[key]
            elif unrecorded and verdict.severity in (_QUIET if previous is None else (Severity.OK,)):
                self._unrecorded.add(key)
                continue
            self._unrecorded.discard(key)
            # Earlier releases and clients of the API rely on this form of the text.
            text = f"{verdict.state}: {verdict.reason}"
            facts = EventFacts(state=verdict.state, reason=verdict.reason)
            self.event_with_facts("controller", verdict.kind, verdict.subject, text, verdict.severity, facts)

    def incident(self, incident: IncidentView) -> None:
        self._store.record_incident(incident)
        self._changes += 1
        self._broadcast(HistoryUpdate(self._changes, "incident", incident))
