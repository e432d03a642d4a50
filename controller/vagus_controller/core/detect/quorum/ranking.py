"""Decides which etcd problem is named first on the fleet page, in the incident and in the notification.

A problem is either a bad state of the quorum, or a finding. A finding is any other etcd problem, such as an alarm or an
expiring certificate.

The problem with the highest severity comes first. At equal severity, the state of the quorum comes before the findings,
and the findings follow the order of `_ORDER`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.certificates.facts import ExpiringCertificate, ExpiryStage
from vagus_controller.core.detect.quorum import members
from vagus_controller.core.detect.quorum.facts import (
    CORRUPT,
    NOSPACE,
    Alarm,
    EtcdFinding,
    NearQuota,
    Split,
    Stranger,
    Unmoved,
    Unnamed,
)
from vagus_controller.models.records import SEVERITY_ORDER, Severity

# Incidents are stored with these codes, so they must never change.
_CODES: Final[dict[type | ExpiryStage, str]] = {
    Alarm: "alarm",
    NearQuota: "nearquota",
    Split: "split",
    Stranger: "stranger",
    Unmoved: "unmoved",
    Unnamed: "unnamed",
    ExpiryStage.EXPIRING: "expiring",
    ExpiryStage.EXPIRED: "expired",
    ExpiryStage.WRONG_CLOCK: "wrong_clock",
}
_ORDER: Final = (
    *(CORRUPT, NOSPACE, "alarm", "stranger", "expired"),
    *("split", "nearquota", "expiring", "wrong_clock", "unmoved", "unnamed"),
)


def finding_code(finding: EtcdFinding) -> str:
    """Return the code that identifies this kind of etcd problem in stored incidents."""
    return _CODES[finding.stage if isinstance(finding, ExpiringCertificate) else type(finding)]


def rank_findings(findings: Iterable[EtcdFinding]) -> list[EtcdFinding]:
    """Return the findings, the most serious first."""

    def rank(finding: EtcdFinding) -> tuple[int, int]:
        name = finding.kind if isinstance(finding, Alarm) and finding.refuses_writes else finding_code(finding)
        return -SEVERITY_ORDER.index(members.finding_severity(finding)), _ORDER.index(name)

    return sorted(findings, key=rank)


def leading_finding(state_severity: Severity, findings: Sequence[EtcdFinding]) -> EtcdFinding | None:
    """Return the most serious finding if its severity is higher than `state_severity`, otherwise None.

    `state_severity` is the severity of the quorum's state. `findings` must be sorted by `rank_findings`.
    """
    if findings and SEVERITY_ORDER.index(members.finding_severity(findings[0])) > SEVERITY_ORDER.index(state_severity):
        return findings[0]
    return None
