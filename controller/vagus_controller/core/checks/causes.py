"""Decides whether another failure explains a failing check. Such a check raises no fault until its cause has ended.

Causes on the target's own machine, such as a failed container, are in the `explains` column of the table of faults.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.core.assessment.problem import Assessment
from vagus_controller.core.assessment.rating import NOT_REPORTING
from vagus_controller.core.checks.status import CheckCause
from vagus_protocol.machine.check_results import is_unreachable
from vagus_protocol.messages import CheckFailure, Report, Service

# After any other failure, the target has answered, and so is neither dead nor cut off.
_UNANSWERED: Final = (CheckFailure.TIMEOUT, CheckFailure.NO_ROUTE, CheckFailure.NO_ADDRESS)
# A check may fail this many seconds before a lost quorum is confirmed, or after it, and still be its consequence.
_BEFORE_QUORUM_S, _AFTER_QUORUM_S = 60.0, 600.0


def find_cause(
    result: Service, host: str, since: float, report: Report, assessment: Assessment, *, is_in_cluster: bool
) -> CheckCause | None:
    """`host` is the target's node, and `since` is when the check began to fail."""
    if result.failure in _UNANSWERED:
        liveness = assessment.problems.get(("liveness", host))
        if liveness is not None and liveness.verdict.state in NOT_REPORTING:
            return CheckCause.HOST_DOWN
        if is_unreachable(report, host):
            return CheckCause.CUT_OFF
    for quorum in assessment.of_kind("quorum") if is_in_cluster else ():
        if quorum.verdict.state == "lost" and -_BEFORE_QUORUM_S <= since - quorum.verdict.since <= _AFTER_QUORUM_S:
            return CheckCause.QUORUM_LOST
    return None
