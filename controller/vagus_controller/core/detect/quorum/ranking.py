"""Decides which etcd problem is named first in the headline, the incident and the notification.

The highest severity wins. At equal severity, the state of the quorum comes first, then the findings in `_ORDER`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.certificates.facts import Expiring
from vagus_controller.core.detect.quorum import members
from vagus_controller.core.detect.quorum.facts import CORRUPT, NOSPACE, Alarm, Attention
from vagus_controller.core.detect.verdict import RANK
from vagus_controller.models.records import Severity

_ORDER: Final = (
    *(CORRUPT, NOSPACE, "alarm", "stranger", "expired"),
    *("split", "nearquota", "expiring", "wrong_clock", "unmoved", "unnamed"),
)


def code(found: Attention) -> str:
    """Return the stable code of a finding, as stored with incidents."""
    return (found.stage.name if isinstance(found, Expiring) else type(found).__name__).lower()


def ranked(attentions: Iterable[Attention]) -> list[Attention]:
    """Return the findings, the most serious first."""

    def rank(found: Attention) -> tuple[int, int]:
        name = found.kind if isinstance(found, Alarm) and found.refuses_writes else code(found)
        return -RANK.index(members.severity(found)), _ORDER.index(name)

    return sorted(attentions, key=rank)


def leading(state_severity: Severity, attentions: Sequence[Attention]) -> Attention | None:
    """Return the first of the ranked findings if it is more serious than the state of the quorum."""
    if attentions and RANK.index(members.severity(attentions[0])) > RANK.index(state_severity):
        return attentions[0]
    return None
