"""Passes etcd's unplanned elections to the incidents, unless a reported fault explains them."""

from __future__ import annotations

from vagus_controller.core.assessment.problem import Assessment, nodes_of
from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.quorum.elections import NEAR_S, Election
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.incidents.lifecycle import Incidents

# The faults of a machine that stand for each shortage of an etcd member.
_DISK_FAULTS = ("slow-etcd-disk", "io-stall")
_FAULTS = {"disk": _DISK_FAULTS, "pressure": _DISK_FAULTS, "memory": ("low-memory",), "cpu": ("spike", "stolen-cpu")}


def count_elections(quorum: QuorumDetector, assessment: Assessment, incidents: Incidents, now: float) -> None:
    for election in quorum.elections.recent:
        election.is_explained = election.is_explained or any(
            _explains(problem.verdict, election, quorum.findings.members) and incidents.incident_of(key) is not None
            for key, problem in assessment.problems.items()
        )
    for verdict in quorum.pop_elections():
        incidents.on_brief_event(verdict, now)


def _explains(fault: Verdict, election: Election, members: tuple[str, ...]) -> bool:
    """An old fault explains an election only with evidence. A member that has been dead for days causes none."""
    is_new, causes = abs(fault.since - election.at) <= NEAR_S, election.causes
    if fault.kind == "quorum":
        return fault.state == "churning" or (is_new and fault.state == "lost")
    if not all(node in members for node in nodes_of(fault.key)):
        return False
    if fault.kind == "link":
        return (is_new and fault.state in UNUSABLE) or any(link.subject == fault.subject for link in causes.blamed)
    if is_new and (fault.kind == "liveness" or fault.state == "out-of-memory"):
        return True
    return any(each.node == fault.subject and fault.state in _FAULTS[each.resource] for each in causes.starved)
