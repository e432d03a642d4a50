"""Passes etcd's unplanned elections to the incidents, unless a reported fault explains them."""

from __future__ import annotations

from typing import NamedTuple

from vagus_controller.core.assessment.problem import Assessment, nodes_of
from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.quorum import text
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.quorum.elections import NEAR_S, Election
from vagus_controller.core.detect.verdict import QuorumFacts, Verdict
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.models.records import Severity

# The faults of a machine that stand for each shortage of an etcd member.
_DISK_FAULTS = ("slow-etcd-disk", "stalling-disk", "io-stall")
_FAULTS = {"disk": _DISK_FAULTS, "pressure": _DISK_FAULTS, "memory": ("low-memory",), "cpu": ("spike", "stolen-cpu")}


class ElectionNote(NamedTuple):
    """An election in a form that can be saved. `at` is a monotonic time."""

    fleet: str
    at: float
    has_cause: bool
    brief: str
    remedy: str

    def verdict(self) -> Verdict:
        facts = QuorumFacts(brief=self.brief, remedy=self.remedy, leader_changes=1, unexplained=not self.has_cause)
        return Verdict(
            "quorum", self.fleet, "churning", Severity.WARNING, text.election(self.brief), (), self.at, facts
        )


def count_elections(
    fleet: str, quorum: QuorumDetector, assessment: Assessment, incidents: Incidents, now: float
) -> list[ElectionNote]:
    """Count the elections that are due. Return those that still wait for an explanation, so that they can be saved."""

    def note(election: Election) -> ElectionNote:
        return ElectionNote(fleet, election.at, bool(election.causes.found), *text.past_election_cause(election.causes))

    for election in quorum.elections.recent:
        election.is_explained = election.is_explained or any(
            _explains(problem.verdict, election, quorum.findings.members) and incidents.incident_of(key) is not None
            for key, problem in assessment.problems.items()
        )
    for election in quorum.elections.pop_unexplained():
        incidents.on_brief_event(note(election).verdict(), now)
    return list(map(note, quorum.elections.unexplained(now)))


def _explains(fault: Verdict, election: Election, members: tuple[str, ...]) -> bool:
    """An old fault explains an election only with evidence. A member that has been dead for days causes none."""
    is_new, causes = abs(fault.since - election.at) <= NEAR_S, election.causes
    if fault.kind == "quorum":
        return fault.state == "churning" or (is_new and fault.state == "lost")
    if not all(node in members for node in nodes_of(fault.key)):
        return False
    if fault.kind == "link":
        return (is_new and fault.state in UNUSABLE) or any(link.subject == fault.about for link in causes.blamed)
    if is_new and (fault.kind == "liveness" or fault.state == "out-of-memory"):
        return True
    return any(each.node == fault.subject and fault.state in _FAULTS[each.resource] for each in causes.starved)
