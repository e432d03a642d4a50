"""Keeps the open faults of machines and certificates across a restart of the controller.

A new controller process cannot find a fault again while its node is silent or its disk is unreadable. Without the saved
faults, it would announce a recovery.
"""

from __future__ import annotations

from typing import Final, get_args

import msgspec

from vagus_controller.core.detect.certificates.detector import CertificateDetector
from vagus_controller.core.detect.machine.facts import HealthCode, MachineProblem
from vagus_controller.core.detect.machine.health import HealthMonitor
from vagus_controller.core.detect.machine.symptoms import Symptom
from vagus_controller.models.records import Severity
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import Certificate

_PROBLEM_TYPES: Final = {kind.__name__: kind for kind in get_args(MachineProblem)}


class _SavedFault(msgspec.Struct, frozen=True):
    """`kind` is the name of the class of `problem`."""

    node: str
    code: HealthCode
    subject: str
    severity: Severity
    clear_s: float
    age_s: float
    kind: str
    problem: object

    @classmethod
    def of(cls, node: str, fault: Symptom, age_s: float) -> _SavedFault:
        kind = type(fault.problem).__name__
        return cls(node, fault.code, fault.subject, fault.severity, fault.clear_s, age_s, kind, fault.problem)

    def symptom(self) -> Symptom:
        if self.kind not in _PROBLEM_TYPES:
            raise msgspec.ValidationError(f"unknown kind of problem {self.kind!r}")
        problem = msgspec.convert(self.problem, _PROBLEM_TYPES[self.kind])
        return Symptom(self.code, self.subject, problem, severity=self.severity, clear_s=self.clear_s)


class _SavedCertificates(msgspec.Struct, frozen=True):
    node: str
    certificates: tuple[Certificate, ...]
    age_s: float


class _Saved(msgspec.Struct, frozen=True):
    machines: list[_SavedFault]
    certificates: list[_SavedCertificates]


class OpenFaults:
    def __init__(self, health: HealthMonitor, certificates: CertificateDetector) -> None:
        self._health = health
        self._certificates = certificates
        self._saved_keys: set[tuple[str, ...]] = set()

    def has_changed(self) -> bool:
        """Return whether a fault has begun or ended since the last `dump_state` or `restore`."""
        return self._keys() != self._saved_keys

    def dump_state(self, now: float) -> bytes:
        self._saved_keys = self._keys()
        machines = [_SavedFault.of(node, fault, now - at) for node, fault, at in self._health.open_faults()]
        expiring = [_SavedCertificates(node, tuple(each), now - at) for node, each, at in self._certificates.reports()]
        return msgspec.json.encode(_Saved(machines, expiring))

    def restore(self, state: bytes, now: float) -> str:
        """Restore the result of `dump_state`. If it is corrupt, restore nothing and return the error."""
        try:
            saved = from_json(state, _Saved)
            faults = [(each.node, each.symptom(), now - each.age_s) for each in saved.machines]
        except msgspec.MsgspecError as error:
            return str(error)
        for node, fault, began_at in faults:
            self._health.restore_fault(node, fault, began_at)
        for report in saved.certificates:
            self._certificates.observe(report.node, report.certificates, now - report.age_s)
        self._saved_keys = self._keys()
        return ""

    def _keys(self) -> set[tuple[str, ...]]:
        reports = self._certificates.reports()
        return {
            *((node, fault.id, fault.severity) for node, fault, _ in self._health.open_faults()),
            *((node, each.role, each.where) for node, certificates, _ in reports for each in certificates),
        }
