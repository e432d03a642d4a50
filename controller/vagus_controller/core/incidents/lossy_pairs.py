"""Finds the pairs that lose packets, but have no place in common that could be blamed.

Loss is measured only while a pair has traffic. One bad line therefore shows on its pairs one by one, perhaps hours
apart, and never on enough of them at once. Such pairs share one incident, whose title names only what was measured.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.link.status import LOSSY
from vagus_controller.core.incidents.scopes import LOSSY_PAIRS, IncidentCause, Trouble
from vagus_controller.core.incidents.situation import FaultSituation


def find(situation: FaultSituation, roots: Iterable[tuple[Trouble, IncidentCause]]) -> list[Trouble]:
    """Return the links that share the cause `LOSSY_PAIRS`. `roots` has each root with its cause so far."""
    by_cause: dict[str, list[Trouble]] = defaultdict(list)
    for root, cause in roots:
        if cause.kind == "link" and cause.scope in ("pair", "apart") and not root.rated.is_evidence:
            by_cause[cause.target].append(root)
    lossy = [link for links in by_cause.values() if all(each.state in LOSSY for each in links) for link in links]
    standing = situation.blames.get(LOSSY_PAIRS)
    is_open = standing is not None and standing.is_announced and not standing.is_resolved
    return lossy if is_open or len({nodes_of(each.key) for each in lossy}) > 1 else []
