"""Gives an outcome to the ledger entries that a crash left open.

The ledger is written after the messages to the nodes, so a move can succeed although its outcome never reaches the
disk. After a restart, each open entry therefore waits until its pairs have stopped moving, under this controller or
under another leader. Its outcome then states which path the pairs use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from vagus_controller.core.failover.policy import FailoverPolicy, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.pair import parse_pair
from vagus_controller.core.moves import drills_text
from vagus_controller.core.moves import plans_text as text
from vagus_controller.core.moves.plans import PlanRecord, Plans
from vagus_controller.models.records import LedgerEntry
from vagus_protocol.messages import PlanOrder

# Seconds to wait for an entry's pairs to appear and to stop moving. This is several times as long as a takeover and a
# resumed plan take together. The time counts only from the first connection to the broker.
MAX_WAIT_S: Final = 120.0


class InterruptedEntries:
    """Holds the open ledger entries of earlier runs. `record_outcome(entry, outcome)` closes one of them."""

    def __init__(
        self, fleet: Fleet, failover: FailoverPolicy, plans: Plans, record_outcome: Callable[[LedgerEntry, str], None]
    ) -> None:
        self._fleet = fleet
        self._failover = failover
        self._plans = plans
        self._record_outcome = record_outcome
        self._entries: list[LedgerEntry] = []
        self._deadline: float | None = None

    def add(self, entries: Iterable[LedgerEntry]) -> None:
        self._entries += entries

    def tick(self, running: PlanOrder | None, successor: str, now: float) -> None:
        """Close the entries whose result is known. Call this only after the broker has delivered its retained messages.

        `running` is the plan that the leader is carrying out or is about to resume. `successor` names another
        controller that has led since the crash, or is "".
        """
        if not self._entries:
            return
        if self._deadline is None:
            self._deadline = now + MAX_WAIT_S
        planned = {(step.a, step.b) for step in running.steps} if running is not None else set()
        entries, self._entries = self._entries, []
        for entry in entries:
            outcome = self._outcome(entry, planned, successor, overdue=now >= self._deadline)
            if outcome is None:
                self._entries.append(entry)
            else:
                self._record_outcome(entry, outcome)

    def _outcome(self, entry: LedgerEntry, planned: set[Pair], successor: str, *, overdue: bool) -> str | None:
        """Return the entry's outcome, or None if it is too early to tell."""
        if entry.action == "drill":
            # The measurements are lost, and every leader rolls back a drill that it did not start.
            return drills_text.CONTROLLER_ENDED
        if entry.action == "plan":
            return self._plan_outcome(entry, planned, successor, overdue=overdue)
        pair = parse_pair(entry.subject)
        path = self._final_path(pair, planned) if pair is not None else None
        if path is not None:
            return text.move_interrupted(path, successor)
        return text.RESULT_UNKNOWN if overdue else None

    def _plan_outcome(self, entry: LedgerEntry, planned: set[Pair], successor: str, *, overdue: bool) -> str | None:
        record = self._plans.records.get(entry.id)
        if record is None:  # releases before 0.5 saved no records
            return text.RESULT_UNKNOWN
        if record.outcome:
            return record.outcome
        paths = [self._final_path((step.a, step.b), planned) for step in record.steps]
        if None in paths and not overdue:
            return None
        moved = record.before + sum(path == step.path for path, step in zip(paths, record.steps, strict=True))
        count = record.before + len(record.steps)
        outcome = text.finished(moved, count) if moved == count else text.plan_interrupted(moved, count, successor)
        self._plans.keep_record(entry.id, PlanRecord(outcome=outcome))
        return outcome

    def _final_path(self, pair: Pair, planned: set[Pair]) -> str | None:
        """Return the pair's confirmed path, or None if the pair is unknown, is moving or is about to move."""
        intent = self._failover.intent(self._fleet, pair)
        return intent.path if self._fleet.has(pair) and not intent.trial_from and pair not in planned else None
