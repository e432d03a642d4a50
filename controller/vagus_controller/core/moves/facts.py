"""Data types for the results of moves, plans and drills. `plans_text.py` and `drills_text.py` turn them into text."""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.decision import Candidate, PlanSummary
from vagus_controller.core.failover.early_return import DropAt
from vagus_controller.core.failover.guards import Guard
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt

# One node's progress in verifying a move (a "trial"). "" means no answer yet. "applied" means that the agent changed
# its route, but does not support verification.
EndState = Literal["", "under way", "applied", "verified", "failed", "reverted", "refused"]


class TrialAnswer(NamedTuple):
    """One node's answer when asked to verify a move. `reason` is the text that its agent sent."""

    node: str
    state: EndState
    reason: str
    failed_checks: tuple[str, ...]


class TrialVerified(NamedTuple):
    """The move was verified by every node that was expected to answer."""

    nodes: tuple[str, ...]
    after_s: float


class TrialFailed(NamedTuple):
    """The move could not be verified. `answers` come from the nodes that did not verify the new path."""

    answers: tuple[TrialAnswer, ...]
    lasted_s: float


class TrialTolerated(NamedTuple):
    """The move could not be verified, but was confirmed anyway because the old path is dead."""

    failure: TrialFailed
    after_s: float


class TrialUnreachable(NamedTuple):
    """The move could not be sent to either node of the pair."""

    pair: Pair


TrialOutcome = TrialVerified | TrialTolerated | TrialFailed | TrialUnreachable


class SkipReason(Enum):
    PAIR = auto()
    PATH = auto()
    MOVED = auto()
    ON_TRIAL = auto()


class SkippedStep(NamedTuple):
    """A move in a previous leader's plan that is no longer possible."""

    pair: Pair
    reason: SkipReason
    path: str = ""


class OtherDrill(NamedTuple):
    id: int
    what: str


class Blind(NamedTuple):
    controller: Verdict


class WeakQuorum(NamedTuple):
    quorum: Verdict


class UnhealthyNodes(NamedTuple):
    nodes: dict[str, Verdict]


class OnBackup(NamedTuple):
    pairs: list[Pair]


class OnePath(NamedTuple):
    pair: Pair


class OpenSessions(NamedTuple):
    """Open connections that tailscaled itself handles. A move resets them, so scheduled drills skip the pair."""

    sessions: list[UnprotectedAt]


class DroppingStandby(NamedTuple):
    """A standby path that is known to drop part of the pair's traffic. Scheduled drills skip the pair."""

    path: str
    drops: list[DropAt]


class Unproven(NamedTuple):
    path: Candidate
    standby: bool


# A `DrillBlocker` is a reason why no drill may run at all. An `Unfit` is a reason why a drill skips one pair. When the
# reason is a `LinkStatus`, that link is failing.
DrillBlocker = OtherDrill | PlanSummary | Blind | WeakQuorum | Pause | UnhealthyNodes | OnBackup
Unfit = OnePath | OpenSessions | DroppingStandby | Guard | Unproven | LinkStatus
