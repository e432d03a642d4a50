"""Decides which etcd problem is named first in the headline, the incident and the notification.

The highest severity wins. At equal severity, the state of the quorum comes first, then the findings in `_ORDER`.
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
    """Return the stable code of a finding, as stored with incidents."""
    return _CODES[finding.stage if isinstance(finding, ExpiringCertificate) else type(finding)]


def rank_findings(findings: Iterable[EtcdFinding]) -> list[EtcdFinding]:
    """Return the findings, the most serious first."""

    def rank(finding: EtcdFinding) -> tuple[int, int]:
        name = finding.kind if isinstance(finding, Alarm) and finding.refuses_writes else finding_code(finding)
        return -SEVERITY_ORDER.index(members.finding_severity(finding)), _ORDER.index(name)

    return sorted(findings, key=rank)


def leading_finding(state_severity: Severity, findings: Sequence[EtcdFinding]) -> EtcdFinding | None:
    """Return the first of the ranked findings if it is more serious than the state of the quorum."""
    if findings and SEVERITY_ORDER.index(members.finding_severity(findings[0])) > SEVERITY_ORDER.index(state_severity):
        return findings[0]
    return None
