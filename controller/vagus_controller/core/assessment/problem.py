"""Data types for the result of an assessment."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import Enum, auto
from typing import Final, Literal

from msgspec import Struct

from vagus_controller.core.assessment.kinds import SELF_REPORTED
from vagus_controller.core.detect.subject import LinkId, Subject, as_fault, as_link
from vagus_controller.core.detect.verdict import LinkFacts, LivenessFacts, Verdict
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.records import Severity

# Identifies a problem as (kind, subject).
Key = tuple[str, Subject]
ALERTING: Final = (Severity.WARNING, Severity.CRITICAL)


class PairTraffic(Enum):
    """What the latest probes and pings show about the traffic between two nodes."""

    FLOWS = auto()
    # The path in use has just failed, another path works, and nothing blocks the move.
    MOVING = auto()
    # Probes get through, but some real traffic does not, such as large packets.
    PARTLY_LOST = auto()
    LOST = auto()
    UNKNOWN = auto()
    # The link of a monitored node has failed, but it carried only probes.
    IDLE = auto()


class FleetProblem(Struct, frozen=True, gc=False, kw_only=True):
    """A verdict, rated by its effect on the fleet. This is all that the incidents learn of a fault."""

    verdict: Verdict
    severity: Severity
    # The monotonic time at which the problem began, or at which `is_outage` last changed.
    since: float
    # Whether something is lost. Such a problem is critical, unless it is masked.
    is_outage: bool
    # False if the verdict is good, or its effect cannot be measured now. The severity is then the detector's.
    is_rated: bool = True
    # True while a grace period keeps the verdict from starting or changing an incident.
    is_expected: bool = False
    # True while a clean reboot explains the problem (see `reboots.py`).
    is_planned: bool = False
    # For a link or a pair: an end or relay that answers no probes, so that the failing probes show nothing more.
    masked_by: str = ""
    # For a link or a pair: the state of the pair's traffic, whether the traffic uses this link, and the forwarded
    # traffic that is lost because the pair has left its primary path.
    traffic: PairTraffic | None = None
    in_use: bool = False
    cut_by_move: tuple[UnprotectedAt, ...] = ()
    # For a dead link: its monitored ends that are cut off from the other nodes, and those of them that are to blame for
    # that (see `isolation.py`).
    unreached: tuple[str, ...] = ()
    isolated: tuple[str, ...] = ()
    # True for a link of a monitored node that is not known to lose traffic, and so is only evidence about its ends.
    is_evidence: bool = False

    @classmethod
    def of(cls, verdict: Verdict, *, is_rated: bool = True) -> FleetProblem:
        """Return the problem as its detector rates it."""
        is_outage = verdict.severity is Severity.CRITICAL
        return cls(
            verdict=verdict, severity=verdict.severity, since=verdict.since, is_outage=is_outage, is_rated=is_rated
        )

    @property
    def key(self) -> Key:
        return self.verdict.key

    @property
    def is_masked(self) -> bool:
        """Whether this is a link or a pair whose own state cannot be seen, because a node or its agent is away."""
        return bool(self.masked_by) or (self.traffic is not None and self.verdict.state == "unknown")

    @property
    def rating(self) -> tuple[object, ...]:
        """The conclusions about the problem, without the verdict's ever-changing measurements."""
        effects = self.traffic, self.in_use, self.cut_by_move, self.unreached
        return self.severity, self.since, self.is_masked, self.is_planned, effects


class Assessment(Struct, frozen=True):
    """The problems that are measured now. A problem that cannot be measured now is left out, but may continue.

    `traffic_flows` is true only if every node is accounted for, and the traffic of every pair is known to arrive.
    `cut_off` holds the pairs whose traffic is on a path that does not carry it, and `unconfirmed` all pairs whose
    traffic is not known to arrive.
    """

    problems: Mapping[Key, FleetProblem] = {}
    traffic_flows: bool = False
    cut_off: frozenset[Pair] = frozenset()
    unconfirmed: frozenset[Pair] = frozenset()

    def doubts(self, key: Key) -> bool:
        """Return whether the subject has a problem now, or cannot be seen."""
        return key in self.problems or (key[0] == "stuck" and as_link(key[1]).pair in self.unconfirmed)

    def of_kind(self, *kinds: str) -> Iterator[FleetProblem]:
        return (problem for key, problem in self.problems.items() if key[0] in kinds)


def classify_verdict(verdict: Verdict) -> Literal["bad", "good", "unsure"]:
    """Classify a detector's result as "bad", "good" or "unsure".

    "unsure" means that data is missing, or that it is too early to judge. An "unsure" result neither starts nor ends a
    problem.
    """
    state = verdict.state
    if verdict.kind == "controller":
        return "bad" if verdict.severity in ALERTING else "good" if state == "connected" else "unsure"
    if isinstance(verdict.facts, LivenessFacts) and verdict.facts.awaited:
        return "unsure"
    if verdict.kind == "liveness":
        return "good" if state == "fresh" else "unsure" if state == "late" else "bad"
    if state == "unknown" and verdict.kind != "quorum":
        return "unsure"
    if verdict.kind == "load":
        return "bad" if state == "spike" else "good"
    if isinstance(verdict.facts, LinkFacts) and verdict.facts.starting:
        return "unsure"
    return "good" if verdict.severity in (Severity.OK, Severity.INFO) else "bad"


def nodes_of(key: Key) -> tuple[str, ...]:
    """Return the nodes that a problem is about, or () if it concerns the whole fleet."""
    kind, subject = key
    if isinstance(subject, LinkId):
        return subject.pair
    return (as_fault(subject).node,) if kind == "liveness" or kind in SELF_REPORTED else ()
