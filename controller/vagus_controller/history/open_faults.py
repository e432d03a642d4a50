"""Keeps the open faults of machines and certificates across a restart of the controller.

A new controller process cannot find a fault again while its node is silent or its disk is unreadable. Without the saved
faults, it would announce a recovery.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from vagus_controller.core.detect.certificates.detector import CertificateDetector
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.machine.tracker import FaultRecord
from vagus_controller.core.incidents import migrations
from vagus_controller.models.records import Severity
from vagus_faults.check_results import CheckNote, FailingCheck
from vagus_faults.spec import FaultSpec
from vagus_faults.specs import SPECS
from vagus_faults.specs.service_checks import ExpiringHttpsCertificate
from vagus_protocol.checks import without_secrets
from vagus_protocol.messages import Certificate
from vagus_protocol.tolerance import from_later_json

_SPECS: Final = {(spec.code, spec.facts.__name__): spec for spec in SPECS}


class _SavedFault(msgspec.Struct, frozen=True):
    """`problem` holds the facts, and `kind` is the name of their class. 0.10 requires `severity` and `clear_s`."""

    node: str
    code: str
    subject: str
    severity: Severity
    clear_s: float
    age_s: float
    kind: str
    problem: object
    at_joining: bool = False
    ignored_count: int | None = None
    # The last field of a service check's facts. Release 0.10 reads it from here.
    note: CheckNote | None = None

    @classmethod
    def of(cls, node: str, fault: FaultRecord, now: float) -> _SavedFault:
        spec, facts, note = fault.spec, fault.facts, None
        if isinstance(facts, FailingCheck | ExpiringHttpsCertificate):
            note, facts = facts.note, facts[:-1]
        return cls(
            *(node, spec.code, fault.subject, spec.severity, spec.timing.clear_s, now - fault.began_at),
            *(spec.facts.__name__, facts, fault.at_joining, fault.ignored_count, note),
        )

    def record(self, now: float) -> FaultRecord:
        spec: FaultSpec[Any] = _SPECS[self.code, self.kind]
        facts = from_later_json(msgspec.json.encode(self.problem), spec.facts)
        if isinstance(facts, FailingCheck | ExpiringHttpsCertificate):
            # Release 0.9 saves a URL's path, so the check would seem to have changed.
            facts = facts._replace(target=without_secrets(facts.target), note=self.note or CheckNote())
        return FaultRecord(
            spec,
            self.subject,
            facts,
            now - self.age_s,
            is_fault=True,
            at_joining=self.at_joining,
            ignored_count=self.ignored_count,
        )


class _SavedCertificates(msgspec.Struct, frozen=True):
    node: str
    certificates: tuple[Certificate, ...]
    age_s: float


class _Saved(msgspec.Struct, frozen=True):
    machines: list[_SavedFault]
    certificates: list[_SavedCertificates]
    ignored: list[_SavedFault] = []


class OpenFaults:
    def __init__(self, machines: MachineDetector, certificates: CertificateDetector) -> None:
        self._machines = machines
        self._certificates = certificates
        self._saved_keys: set[tuple[str, ...]] = set()

    def has_changed(self) -> bool:
        """Return whether a fault has begun or ended since the last `dump_state` or `restore`."""
        return self._keys() != self._saved_keys

    def dump_state(self, now: float) -> bytes:
        self._saved_keys = self._keys()
        faults = [_SavedFault.of(node, fault, now) for node, fault in self._machines.open_faults()]
        expiring = [_SavedCertificates(node, tuple(each), now - at) for node, each, at in self._certificates.reports()]
        ignored = [_SavedFault.of(node, fault, now) for node, fault in self._machines.open_faults(ignored=True)]
        return msgspec.json.encode(_Saved(faults, expiring, ignored))

    def restore(self, state: bytes, now: float) -> str:
        """Restore the result of `dump_state`. If it is corrupt, restore nothing and return the error."""
        try:
            saved = from_later_json(migrations.open_faults(state), _Saved)
            # Skip a fault that only a newer release knows.
            known = (each for each in saved.machines if (each.code, each.kind) in _SPECS)
            faults = [(each.node, each.record(now)) for each in known]
            ignored = [(each.node, each.record(now)) for each in saved.ignored if (each.code, each.kind) in _SPECS]
        except msgspec.MsgspecError as error:
            return str(error)
        for node, fault in faults:
            self._machines.restore_fault(node, fault)
        for node, fault in ignored:
            self._machines.restore_ignored(node, fault)
        for report in saved.certificates:
            self._certificates.observe(report.node, report.certificates, now - report.age_s)
        self._saved_keys = self._keys()
        return ""

    def _keys(self) -> set[tuple[str, ...]]:
        reports = self._certificates.reports()
        return {
            *(
                (node, each.spec.code, each.spec.facts.__name__, each.subject)
                for node, each in self._machines.open_faults()
            ),
            *((node, each.spec.code, each.subject) for node, each in self._machines.open_faults(ignored=True)),
            *((node, each.role, each.where) for node, certificates, _ in reports for each in certificates),
        }
