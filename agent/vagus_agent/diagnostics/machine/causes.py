"""Puts the machine's faults before the findings that they explain, and corrects the advice of those findings."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from vagus_agent.diagnostics.finding import FAULT, Finding

# While one of these faults lasts, its effects say nothing about other machines. Their usual remedies would mislead.
_SUFFICIENT: Final = ("full-conntrack-table", "dns-failure")


def combine(failover: Sequence[Finding], machine: Sequence[Finding]) -> list[Finding]:
    """Return all findings: the faults that explain others, then those about failover, then the remaining ones."""
    candidates = [finding for finding in machine if finding.is_cause]

    def cause_of(effect: Finding) -> Finding | None:
        return next((cause for cause in candidates if cause.code in effect.explained_by), None)

    def explain(finding: Finding) -> Finding:
        if (cause := cause_of(finding)) is None:
            return finding
        if cause.code in _SUFFICIENT:
            sentence, remedy = f"Probable cause: {cause.text}.", "fix that cause, and then check again"
        else:
            sentence = f"Possible cause: {cause.text}."
            remedy = "fix that cause first"
            if finding.remedy:
                remedy += f". If that does not help, {finding.remedy}"
        return replace(finding, remedy=remedy, evidence=(*finding.evidence, sentence))

    used = {cause_of(finding) for finding in (*failover, *machine) if not finding.implied}
    # A full conntrack table breaks connections at random, so it comes first even if the doctor's own have worked.
    first = [finding for finding in machine if finding in used or finding.code == "full-conntrack-table"]
    first.sort(key=lambda finding: finding.code != "full-conntrack-table")
    return [
        *(replace(explain(finding), subject=FAULT) for finding in first),
        *map(explain, failover),
        *(explain(finding) for finding in machine if finding not in first),
    ]
