"""Produces one fleet-wide verdict on MQTT certificates that have expired or will expire soon.

The controller and each agent check the certificates that they use. An expired certificate stops its node from
reporting, so a silent node's last report still counts. etcd's certificates belong to the quorum's verdict instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Literal

from vagus_controller.core.detect.certificates import text
from vagus_controller.core.detect.certificates.facts import Expiring, Stage
from vagus_controller.core.detect.verdict import Facts, Verdict, follow
from vagus_controller.models.phrases import some
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Certificate

_WARN_S: Final = 14 * 86_400.0
# A certificate that seems to have expired this long ago indicates a wrong clock; a Raspberry Pi's can be decades ahead.
_CLOCK_WRONG_S: Final = 5 * 365 * 86_400.0


def expiring(
    service: Literal["broker", "etcd"], node: str | None, certificates: Iterable[Certificate], age_s: float
) -> list[Expiring]:
    """Return the certificates that have expired or will expire soon, `age_s` seconds after they were reported."""
    found = []
    for each in certificates:
        if each.expires_s is not None and (left_s := each.expires_s - age_s) < _WARN_S:
            stage = Stage.EXPIRING if left_s > 0 else Stage.EXPIRED if left_s >= -_CLOCK_WRONG_S else Stage.WRONG_CLOCK
            found.append(Expiring(service, each.role, each.where, node, left_s, stage))
    return found


class Certificates:
    """Tracks the MQTT certificates that the controller and the nodes report.

    `evaluate` updates `verdict` and `expired`. `expired` is keyed by node, with None for this controller.
    """

    def __init__(self, fleet: str, now: float) -> None:
        self._reported: dict[str | None, tuple[float, Sequence[Certificate]]] = {}
        self.expired: dict[str | None, Expiring] = {}
        self.verdict = follow(None, "certificate", fleet, "valid", Severity.OK, text.VALID, (), now)

    def observe(self, node: str | None, certificates: Sequence[Certificate], now: float) -> None:
        """Record all soon-to-expire certificates of a node, or of this controller if `node` is None."""
        before = self._reported.pop(node, None)
        if before is not None and _has_server(before[1]) and not _has_server(certificates):
            # The broker's certificate was renewed, so clear it for all nodes. Silent nodes cannot report the renewal,
            # and the others will report the certificate again if it still applies.
            self._reported = {
                name: (at, [each for each in found if each.role != "server"])
                for name, (at, found) in self._reported.items()
            }
        if certificates:
            self._reported[node] = (now, certificates)

    def evaluate(self, now: float) -> Verdict:
        found = [
            each for node, (at, read) in self._reported.items() for each in expiring("broker", node, read, now - at)
        ]
        found.sort(key=lambda each: (each.stage is Stage.EXPIRING, each.node or "", each.left_s // 86_400, each.role))
        self.expired = {each.node: each for each in reversed(found) if each.stage is not Stage.EXPIRING}
        state, severity, reason, facts = "valid", Severity.OK, text.VALID, Facts()
        if found:
            state, severity = ("expired", Severity.CRITICAL) if self.expired else ("expiring", Severity.WARNING)
            reason = text.with_remedy(found[0])
            facts = Facts(brief=text.brief(found[0]), remedy=text.remedy(found[0]))
        evidence = some(list(dict.fromkeys(map(text.brief, found))))
        before = self.verdict
        self.verdict = follow(before, "certificate", before.subject, state, severity, reason, evidence, now, facts)
        return self.verdict


def _has_server(certificates: Iterable[Certificate]) -> bool:
    return any(each.role == "server" for each in certificates)
