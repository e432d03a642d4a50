"""Text for the verdicts of `conditions.py`."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.detect.kubernetes import text as kubernetes
from vagus_controller.core.detect.kubernetes.facts import Difference
from vagus_controller.core.detect.verdict import Facts
from vagus_controller.core.failover.decision import Decision
from vagus_controller.core.fleet import access_text, unprotected_text
from vagus_controller.core.fleet.access import AccessProblem
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.labels import node_label
from vagus_protocol.messages import Access

UNKNOWN: Final = "vagus cannot check this at the moment"
_ENDINGS: Final = {
    "unfit": "the backup passed its drill",
    "stuck": "failover is no longer blocked",
    "needs-approval": "no move is waiting for approval",
}


def ended(state: str) -> str:
    return _ENDINGS.get(state, "the problem is gone")


def stuck(waiting: Decision) -> Facts:
    return Facts(brief=waiting.brief, remedy=advice_text.blocked(waiting))


def failed_drill(failure: str) -> str:
    return f"it failed its last drill: {failure}"


def forwarding_cut(cut: UnprotectedAt) -> Facts:
    return Facts(brief=unprotected_text.lost(cut))


def difference(found: Difference) -> Facts:
    return Facts(
        brief=_clause(kubernetes.describe(found)), remedy=kubernetes.remedy(found), label=kubernetes.LABEL[found.kind]
    )


def drift(node: str, change: str) -> Facts:
    return Facts(
        brief=f"routes were changed on {node_label(node)}",
        remedy=f"Check the routes of {node_label(node)}: {change}.",
        label="Route drift",
    )


def access(problem: AccessProblem, node: str, report: Access) -> tuple[Facts, str]:
    wording = access_text.describe(problem, {node: report})
    return Facts(brief=_clause(wording.cause), remedy=wording.advice, label=wording.label), wording.detail


def _clause(sentence: str) -> str:
    return sentence[0].lower() + sentence[1:] if sentence.startswith(("The ", "Pods ")) else sentence
