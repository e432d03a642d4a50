"""Decides why a problem has ended. Only a problem that is seen to be gone has recovered."""

from __future__ import annotations

import math
from typing import Final

from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.machine.fault import (
    ACCEPTED,
    EASED,
    FORGOTTEN,
    IGNORED,
    REMOVED,
    REPLACED,
)
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.detect.thresholds import NO_LIMITS, Limits, Thresholds
from vagus_controller.core.detect.verdict import AcceptedLoad, LinkFacts, Verdict
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import Trouble
from vagus_faults.specs import THRESHOLDS
from vagus_faults.specs.memory import OUT_OF_MEMORY

# The states of a last verdict that are no recovery. etcd's state is "none" once no agent watches a member.
_FAULT_ENDINGS: Final = {
    "none": Ending.UNCONFIGURED,
    IGNORED: Ending.IGNORED,
    REMOVED: Ending.UNCONFIGURED,
    EASED: Ending.EASED,
    FORGOTTEN: Ending.FORGOTTEN,
    REPLACED: Ending.REPLACED,
    ACCEPTED: Ending.ACCEPTED,
}


def reason(state: str, verdict: Verdict) -> Ending | None:
    """Return why `verdict` ends a problem that was in `state`, or None if the problem has recovered."""
    facts = verdict.facts
    if isinstance(facts, LinkFacts):
        if verdict.state == Condition.HIDDEN:
            return Ending.HIDDEN
        continues = state == verdict.state == Condition.RELAYED or (state == Condition.SLOW and facts.has_adapted)
        return Ending.ACCEPTED if continues else None
    if isinstance(facts, AcceptedLoad):
        return Ending.ACCEPTED
    # An OOM kill is an event, so no report can show that it is gone.
    return _FAULT_ENDINGS.get(verdict.state, Ending.QUIET if state == OUT_OF_MEMORY else None)


def is_disproved(trouble: Trouble, verdict: Verdict) -> bool:
    """Return whether a link has become direct after its relay was taken as usual."""
    return trouble.ending is Ending.ACCEPTED and (trouble.state, verdict.state) == (Condition.RELAYED, Condition.UP)


def limits_of(trouble: Trouble, thresholds: Thresholds) -> Limits:
    """Return the operator's thresholds that may have caused the problem."""
    if trouble.state == "over-threshold":
        return thresholds.for_pair(*nodes_of(trouble.key))
    if trouble.key[0] == "machine":
        used = THRESHOLDS.get(as_fault(trouble.key[1]).family)
        return {key: value for key, value in thresholds.for_node(trouble.subject).items() if key == used}
    return thresholds.for_node(trouble.subject) if trouble.key[0] == "load" else NO_LIMITS


def is_relaxed(trouble: Trouble, thresholds: Thresholds) -> bool:
    """Return whether a change of the thresholds can have ended the problem."""
    kind, before, after = trouble.key[0], trouble.limits, limits_of(trouble, thresholds)
    keys = {"load": ("load_per_core",), "link": ("link_loss", "link_rtt_s")}.get(kind, (*before, *after))
    return any(after.get(key, math.inf) > before.get(key, -math.inf) for key in keys if key in before or key in after)
