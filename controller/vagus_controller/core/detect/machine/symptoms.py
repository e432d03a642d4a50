"""Turns the symptoms in a node's reports into faults, once they have lasted."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from vagus_controller.core.detect.machine.facts import HealthCode, MachineProblem
from vagus_controller.models.records import Severity

# Seconds for which most symptoms must last. This outlasts the restart of a service during a package upgrade.
HOLD_S: Final = 120.0
CLEAR_S: Final = 60.0

SymptomKey = tuple[HealthCode, str]


class Symptom(NamedTuple):
    """Something that is wrong in one report. `subject` is the name under which the owner can ignore it."""

    code: HealthCode
    subject: str
    problem: MachineProblem
    hold_s: float = HOLD_S
    severity: Severity = Severity.WARNING
    clear_s: float = CLEAR_S

    @property
    def key(self) -> SymptomKey:
        return self.code, self.subject

    @property
    def id(self) -> str:
        """The entry in `Facts.problems`. A second failed unit is a new problem, so the entry includes the subject."""
        return f"{self.code} {self.subject}"


@dataclass(slots=True)
class _SymptomRecord:
    symptom: Symptom
    began_at: float
    evidence_s: float = 0.0
    absent_s: float = 0.0
    is_fault: bool = False


class SymptomTracker:
    """Tracks one node's symptoms.

    Time with a symptom adds to its evidence, and time without it subtracts. A service that works for a moment between
    two crashes therefore still becomes a fault.
    """

    def __init__(self) -> None:
        self._records: dict[SymptomKey, _SymptomRecord] = {}

    @property
    def faults(self) -> list[Symptom]:
        return [record.symptom for record in self._records.values() if record.is_fault]

    def is_fault(self, code: HealthCode, subject: str) -> bool:
        record = self._records.get((code, subject))
        return record is not None and record.is_fault

    def began_at(self, symptom: Symptom) -> float:
        return self._records[symptom.key].began_at

    def restore(self, fault: Symptom, began_at: float) -> None:
        """Add a fault that was open when the controller stopped."""
        self._records[fault.key] = _SymptomRecord(fault, began_at, is_fault=True)

    def forget(self, matches: Callable[[Symptom], bool]) -> None:
        self._records = {key: record for key, record in self._records.items() if not matches(record.symptom)}

    def update(
        self, symptoms: Iterable[Symptom], is_unknown: Callable[[Symptom], bool], step_s: float, now: float
    ) -> None:
        """Add a report that covers `step_s` seconds.

        A fault does not end while its subject cannot be read, or has a new symptom that has yet to become a fault.
        """
        present = {symptom.key: symptom for symptom in symptoms}
        changing = {subject for code, subject in present if not self.is_fault(code, subject)}
        for key, record in list(self._records.items()):
            if key in present:
                record.symptom, record.absent_s = present[key], 0.0
                record.evidence_s += step_s
            elif not (record.is_fault and (record.symptom.subject in changing or is_unknown(record.symptom))):
                record.absent_s += step_s
                record.evidence_s -= step_s
                if record.absent_s >= record.symptom.clear_s if record.is_fault else record.evidence_s <= 0:
                    del self._records[key]
        records = [self._records.setdefault(key, _SymptomRecord(symptom, now)) for key, symptom in present.items()]
        pending = [record for record in records if not record.is_fault]
        if any(record.evidence_s >= record.symptom.hold_s for record in pending):
            # Symptoms that are nearly due go into the same notification.
            for record in pending:
                record.is_fault = record.evidence_s >= record.symptom.hold_s - HOLD_S / 2
