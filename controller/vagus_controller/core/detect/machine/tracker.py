"""Turns the conditions that the table of faults finds on one node into faults, once they have lasted."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from vagus_controller.core.detect.machine.fault import (
    ACCEPTED,
    EASED,
    FORGOTTEN,
    IGNORED,
    REMOVED,
    REPLACED,
    explains,
    fault_id,
)
from vagus_controller.core.detect.machine.variants import covering, error_count, variant_of
from vagus_controller.models.records import Severity
from vagus_faults.observation import Observation
from vagus_faults.rules import NodeRules
from vagus_faults.spec import WARM_UP_S, FaultSpec

# Seconds after a boot in which most conditions do not count.
_BOOT_S: Final = 180.0
# A condition that is found within this many seconds of a node's first report was there before the node joined.
_JOINING_S: Final = 60.0
# Such faults wait for each other, so that they share one notification, but only this long after the first report.
_SUMMARY_S: Final = 330.0
# A cause that is due within this many seconds becomes a fault together with its effect.
_NEARLY_DUE_S: Final = 60.0
# A fault that comes in groups waits for up to this many seconds for the others, before it begins and before it ends.
_GROUP_S: Final = 60.0
# Ignored errors are reported again once their number has doubled, and has grown by at least this many.
_MIN_RISE: Final = 10


@dataclass(slots=True)
class FaultRecord:
    """The evidence for one condition. `is_fault` is true once there is enough."""

    spec: FaultSpec[Any]
    subject: str
    facts: object
    began_at: float
    is_fault: bool = False
    at_joining: bool = False
    is_hidden: bool = False
    present_s: float = 0.0
    absent_s: float = 0.0
    # The time of the first report without the condition.
    absent_at: float = 0.0
    # The evidence that is still missing, in seconds. A record without any missing may still wait for a summary.
    due_in_s: float = math.inf
    # The lowest number of errors since a rule began to ignore them.
    ignored_count: int | None = None
    more_remedy: str = ""

    @property
    def risen_from(self) -> int | None:
        """`ignored_count` if there are far more errors now, or else None."""
        before, count = self.ignored_count, error_count(self.facts)
        return before if before and count and count >= before + max(before, _MIN_RISE) else None

    @property
    def severity(self) -> Severity:
        if self.is_fault:
            is_critical = self.facts is not None and self.spec.is_critical and self.spec.is_critical(self.facts)
            return Severity.CRITICAL if is_critical else self.spec.severity
        notice_s = self.spec.timing.notice_s
        return Severity.INFO if notice_s is not None and self.present_s >= notice_s else Severity.OK

    def ignored_by(self, rules: NodeRules) -> str:
        """Return the name of the rule that ignores this condition, or ""."""
        variant = variant_of(self.spec.code, self.facts, has_risen=self.risen_from is not None)
        return rules.rule_for(self.subject, covering(variant))


# Both are keyed by code and subject.
_Records = dict[tuple[str, str], FaultRecord]
_Findings = dict[tuple[str, str], tuple[FaultSpec[Any], object]]


class FaultTracker:
    """`joined_at` is the time of the node's first report, or None if an earlier controller process knew the node.

    The conditions that a rule ignores are tracked in the same way as the others, but in `ignored` and not in `records`.
    So they stay visible, and cannot take the place of another fault that has the same code.
    """

    def __init__(self) -> None:
        self.joined_at: float | None = None
        self.records: _Records = {}
        self.ignored: _Records = {}

    @property
    def faults(self) -> dict[tuple[str, str], object]:
        """The facts of the open faults, including the ignored ones, by code and subject."""
        return {key: record.facts for key, record in (*self.ignored.items(), *self.records.items()) if record.is_fault}

    def update(self, seen: Observation, specs: Sequence[FaultSpec[Any]], step_s: float) -> dict[str, str]:
        """Run `specs` on an observation that covers `step_s` seconds.

        Return the state of each fault that has ended without recovering, by the fault's ID.
        """
        found: _Findings = {}
        ignored: _Findings = {}
        for spec in specs:
            for subject, facts in spec.find(seen):
                if not seen.rules.is_harmless(subject):
                    variant = variant_of(spec.code, facts, has_risen=self._has_risen((spec.code, subject)))
                    is_ignored = seen.rules.rule_for(subject, covering(variant))
                    (ignored if is_ignored else found).setdefault((spec.code, subject), (spec, facts))
        if not (found or ignored or self.records or self.ignored):
            return {}
        endings = {fault_id(spec, subject): EASED for (_, subject), (spec, _) in ignored.items()}
        endings |= self._apply_rules(seen.rules)
        self._advance(self.ignored, ignored, seen, specs, step_s)
        for record in self.ignored.values():
            if count := error_count(record.facts):
                record.ignored_count = min(count, record.ignored_count or count)
        return endings | self._advance(self.records, found, seen, specs, step_s)

    def _has_risen(self, key: tuple[str, str]) -> bool:
        return any(key in records and records[key].risen_from for records in (self.records, self.ignored))

    def _apply_rules(self, rules: NodeRules) -> dict[str, str]:
        """Move records into or out of `ignored`. Return the newly ignored faults, in the same form as `update`."""
        leaving = [key for key, record in self.records.items() if record.ignored_by(rules)]
        returning = [key for key, record in self.ignored.items() if not record.ignored_by(rules)]
        left = {key: self.records.pop(key) for key in leaving}
        for key in returning:
            self.records.setdefault(key, self.ignored.pop(key))
        self.ignored |= left
        return {fault_id(record.spec, record.subject): IGNORED for record in left.values()}

    def _advance(
        self, records: _Records, found: _Findings, seen: Observation, specs: Sequence[FaultSpec[Any]], step_s: float
    ) -> dict[str, str]:
        is_booting = seen.system is not None and 0 < seen.system.uptime_s < _BOOT_S
        at_joining = self.joined_at is not None and seen.now - self.joined_at <= _JOINING_S
        for key, (spec, facts) in found.items():
            if (record := records.get(key)) is None:
                record = records[key] = FaultRecord(spec, key[1], facts, seen.now, at_joining=at_joining)
            elif spec.timing.counts_during_boot or not is_booting:
                record.present_s += step_s + record.absent_s * spec.timing.comes_and_goes
            record.spec, record.facts, record.absent_s, record.is_hidden = spec, facts, 0.0, False
            record.more_remedy = spec.more_remedy(seen, record.subject) if spec.more_remedy is not None else ""
            if spec.earlier_s is not None and not record.is_fault:
                record.began_at = min(record.began_at, seen.now - spec.earlier_s(seen, record.subject, facts))
            shorter_s = spec.shorter_hold(seen, record.subject) if spec.shorter_hold is not None else None
            record.due_in_s = (spec.timing.hold_s if shorter_s is None else shorter_s) - record.present_s
        dropped, ended = {}, []
        for key, record in list(records.items()):
            if key in found or record.spec not in specs:
                continue
            if reason := self._reason_to_drop(record, seen):
                dropped[fault_id(record.spec, record.subject)] = reason
            counts = record.spec.timing.counts_during_boot or not is_booting
            if reason:
                del records[key]
            elif self._has_ended(record, seen, step_s * counts):
                ended.append(key)
        waiting = _waiting_to_end(records, ended)
        for record in (records.pop(key) for key in ended if key not in waiting):
            if record.spec.is_gone(seen, record.subject):
                dropped[fault_id(record.spec, record.subject)] = REMOVED
            elif record.spec.is_forgotten(seen, record.subject):
                dropped[fault_id(record.spec, record.subject)] = FORGOTTEN
        pending = (record for key, record in records.items() if key in found or record.due_in_s <= 0)
        self._confirm([record for record in pending if not record.is_fault], seen)
        return dropped

    def _reason_to_drop(self, record: FaultRecord, seen: Observation) -> str:
        if seen.rules.is_harmless(record.subject) or record.spec.is_unwatched(seen, record.subject):
            return IGNORED
        if record.spec.is_removed(seen, record.subject):
            return REMOVED
        if record.spec.is_accepted(seen, record.subject):
            return ACCEPTED
        # Older releases saved some faults without their subject.
        is_named = not record.subject and any(subject for code, subject in self.faults if code == record.spec.code)
        return REPLACED if is_named else ""

    def _has_ended(self, record: FaultRecord, seen: Observation, step_s: float) -> bool:
        """Count `step_s` seconds without the condition, and return whether the record can go."""
        spec, timing = record.spec, record.spec.timing
        if record.is_fault:
            is_unconfirmed = record.facts is None and seen.trends.watched_s < WARM_UP_S
            record.is_hidden = is_unconfirmed or spec.is_hidden(seen, record.subject)
            if record.is_hidden or self._has_pending_stage(record):
                return False
        elif record.due_in_s <= 0:
            return False
        record.absent_at = record.absent_at if record.absent_s else seen.now
        # A condition that comes and goes may have been there while a few reports were missing.
        is_brief = record.is_fault and timing.comes_and_goes
        record.absent_s += min(step_s, seen.report.interval_s) if is_brief else step_s
        if timing.comes_and_goes:
            # One report without the condition proves little, however rarely the node reports.
            return record.absent_s > max(timing.clear_s, 2 * seen.report.interval_s)
        record.present_s -= step_s
        return record.absent_s >= timing.clear_s if record.is_fault else record.present_s <= 0

    def _has_pending_stage(self, record: FaultRecord) -> bool:
        """Return whether the fault is turning into another stage, as a full disk that is now only nearly full does."""
        return any(
            not other.is_fault and (other.spec.family, other.subject) == (record.spec.family, record.subject)
            for other in (*self.records.values(), *self.ignored.values())
        )

    def _confirm(self, pending: list[FaultRecord], seen: Observation) -> None:
        """Turn those of the `pending` conditions into faults that have lasted long enough."""
        due = [record for record in pending if record.due_in_s <= 0 and not _awaits_group(record, pending)]
        if self._awaits_summary(pending, seen.now):
            due = [record for record in due if not record.at_joining or record.spec.severity is Severity.CRITICAL]
        causes = [record for record in pending if 0 < record.due_in_s <= _NEARLY_DUE_S and _causes_any(record, due)]
        for record in (*due, *causes):
            record.is_fault = True

    def _awaits_summary(self, pending: list[FaultRecord], now: float) -> bool:
        if self.joined_at is None:
            return False
        left_s = self.joined_at + _SUMMARY_S - now
        return any(record.at_joining and 0 < record.due_in_s <= left_s for record in pending)


def _awaits_group(record: FaultRecord, pending: list[FaultRecord]) -> bool:
    """Return whether another condition of the record's group is due before the first one has waited too long."""
    if not record.spec.comes_in_groups:
        return False
    due_in_s = [each.due_in_s for each in pending if each.spec.code == record.spec.code]
    return any(0 < each <= min(due_in_s) + _GROUP_S for each in due_in_s)


def _waiting_to_end(records: _Records, ended: list[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return those of the `ended` faults that wait for another one of their group, whose condition has gone too."""
    group = {key: each for key, each in records.items() if each.is_fault and each.spec.comes_in_groups}
    clearing = {key[0] for key, each in group.items() if key not in ended and each.absent_s and not each.is_hidden}
    overdue = {key[0] for key, each in group.items() if each.absent_s >= each.spec.timing.clear_s + _GROUP_S}
    return {key for key in ended if key in group and key[0] in clearing - overdue}


def _causes_any(cause: FaultRecord, effects: Iterable[FaultRecord]) -> bool:
    return any(
        explains(cause, effect.spec.code, effect.subject, effect.facts, effect.began_at - cause.began_at)
        for effect in effects
    )
