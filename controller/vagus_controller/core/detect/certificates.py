"""Certificates of the MQTT connections that expire soon or have expired: one verdict for the fleet.

Controller and agents each check what they use. An expired certificate keeps its node from reporting, so a silent node's
last report still counts. etcd's certificates are part of the quorum's verdict.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Literal

from vagus_controller.core.detect.facts.certificates import Expiring, Stage
from vagus_controller.core.detect.verdict import Facts, Verdict, follow
from vagus_controller.records import Severity
from vagus_controller.text import certificates as text
from vagus_controller.text.phrases import some
from vagus_protocol.messages import Certificate

_WARN_S: Final = 14 * 86_400.0
# Nobody runs on a certificate that ended so long ago; a Raspberry Pi's clock may be decades ahead.
_CLOCK_WRONG_S: Final = 5 * 365 * 86_400.0


def expiring(
    service: Literal["broker", "etcd"], node: str | None, certificates: Iterable[Certificate], age_s: float
) -> list[Expiring]:
    """Those that need attention, `age_s` after they were reported."""
    found = []
    for each in certificates:
        if each.expires_s is not None and (left_s := each.expires_s - age_s) < _WARN_S:
            stage = Stage.EXPIRING if left_s > 0 else Stage.EXPIRED if left_s >= -_CLOCK_WRONG_S else Stage.WRONG_CLOCK
            found.append(Expiring(service, each.role, each.where, node, left_s, stage))
    return found


class Certificates:
    """`verdict`, and `expired` by node (None: this controller): as of the last `evaluate`."""

    def __init__(self, fleet: str, now: float) -> None:
        self._reported: dict[str | None, tuple[float, Sequence[Certificate]]] = {}
        self.expired: dict[str | None, Expiring] = {}
        self.verdict = follow(None, "certificate", fleet, "valid", Severity.OK, text.VALID, (), now)

    def observe(self, node: str | None, certificates: Sequence[Certificate], now: float) -> None:
        """`certificates`: all that expire soon, of a node or (None) of this controller."""
        before = self._reported.pop(node, None)
        if before is not None and _has_server(before[1]) and not _has_server(certificates):
            # The broker's was renewed. Silent nodes cannot say so; the others repeat what is still true.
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
