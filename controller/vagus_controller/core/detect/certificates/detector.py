"""Produces one verdict for the whole fleet on MQTT certificates that have expired or will expire soon.

The controller and each agent check their own certificates. A node with an expired certificate can no longer send
reports. So the detector keeps using a node's last report after the node goes silent.

etcd's certificates are not covered here; the quorum detector checks them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, Literal

from vagus_controller.core.detect.certificates import text
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate, ExpiryStage
from vagus_controller.core.detect.verdict import Facts, Verdict, next_verdict
from vagus_controller.models.phrases import limit_lines
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Certificate

_WARN_S: Final = 14 * 86_400.0
# If a certificate seems to have expired more than this many seconds ago, the machine's clock is probably wrong. A
# Raspberry Pi's clock can be decades ahead.
_CLOCK_WRONG_S: Final = 5 * 365 * 86_400.0


def find_expiring(
    service: Literal["broker", "etcd"], node: str | None, certificates: Iterable[Certificate], age_s: float
) -> list[ExpiringCertificate]:
    """Return the certificates that have expired or will expire soon.

    `age_s` is the number of seconds since the certificates were reported.
    """
    findings = []
    for certificate in certificates:
        if certificate.expires_s is not None and (left_s := certificate.expires_s - age_s) < _WARN_S:
            stage = (
                ExpiryStage.EXPIRING
                if left_s > 0
                else ExpiryStage.EXPIRED
                if left_s >= -_CLOCK_WRONG_S
                else ExpiryStage.WRONG_CLOCK
            )
            findings.append(ExpiringCertificate(service, certificate.role, certificate.where, node, left_s, stage))
    return findings


class CertificateDetector:
    """Tracks the MQTT certificates that the controller and the nodes report.

    `evaluate` updates the attributes `verdict` and `expired`. `expired` maps a node's name to an expired certificate
    that the node uses. The key None stands for this controller.
    """

    def __init__(self, fleet: str, now: float) -> None:
        self._reported: dict[str | None, tuple[float, Sequence[Certificate]]] = {}
        self.expired: dict[str | None, ExpiringCertificate] = {}
        self.verdict = next_verdict(None, "certificate", fleet, "valid", Severity.OK, text.VALID, (), now)

    def observe(self, node: str | None, certificates: Sequence[Certificate], now: float) -> None:
        """Record all soon-to-expire certificates of a node, or of this controller if `node` is None."""
        previous = self._reported.pop(node, None)
        if previous is not None and _has_server(previous[1]) and not _has_server(certificates):
            # This node no longer reports that the broker's certificate is expiring, so the certificate was probably
            # renewed. Silent nodes cannot report the renewal, so remove the certificate from all stored reports. If the
            # certificate was not renewed after all, the other nodes will report it again.
            self._reported = {
                name: (at, [certificate for certificate in reported if certificate.role != "server"])
                for name, (at, reported) in self._reported.items()
            }
        if certificates:
            self._reported[node] = (now, certificates)

    def reports(self) -> Iterator[tuple[str, Sequence[Certificate], float]]:
        """Yield each node that has expiring certificates, with these certificates and the time of its report."""
        return ((node, certificates, at) for node, (at, certificates) in self._reported.items() if node is not None)

    def retain(self, nodes: Collection[str]) -> None:
        """Forget the certificates of every node that is not in `nodes`. The controller's own certificates stay."""
        self._reported = {node: each for node, each in self._reported.items() if node is None or node in nodes}

    def evaluate(self, now: float) -> Verdict:
        findings = [
            finding
            for node, (at, certificates) in self._reported.items()
            for finding in find_expiring("broker", node, certificates, now - at)
        ]
        findings.sort(
            key=lambda finding: (
                finding.stage is ExpiryStage.EXPIRING,
                finding.node or "",
                finding.left_s // 86_400,
                finding.role,
            )
        )
        self.expired = {
            finding.node: finding for finding in reversed(findings) if finding.stage is not ExpiryStage.EXPIRING
        }
        state, severity, reason, facts = "valid", Severity.OK, text.VALID, Facts()
        if findings:
            state, severity = ("expired", Severity.CRITICAL) if self.expired else ("expiring", Severity.WARNING)
            reason = text.with_remedy(findings[0])
            facts = Facts(brief=text.brief(findings[0]), remedy=text.remedy(findings[0]))
        evidence = limit_lines(list(dict.fromkeys(map(text.brief, findings))))
        previous = self.verdict
        self.verdict = next_verdict(
            previous, "certificate", previous.subject, state, severity, reason, evidence, now, facts
        )
        return self.verdict


def _has_server(certificates: Iterable[Certificate]) -> bool:
    return any(certificate.role == "server" for certificate in certificates)
