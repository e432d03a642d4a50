"""What trials, plans and drills find; `text/plans.py` and `text/drills.py` render it."""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple

from vagus_controller.core.detect.judgement import Judgement
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.decision import Candidate, PlanSummary
from vagus_controller.core.failover.guards import Guard
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt

# What one end says of a trial. "": nothing yet; applied: its agent knows no trials.
EndState = Literal["", "under way", "applied", "verified", "failed", "reverted", "refused"]


class Answer(NamedTuple):
    """Of one end. `reason`: as its agent gave it."""

    node: str
    state: EndState
    reason: str
    failed_checks: tuple[str, ...]


class Verified(NamedTuple):
    """By every end that was waited for."""

    nodes: tuple[str, ...]
    after_s: float


class Failed(NamedTuple):
    """`answers`: of the ends that did not verify it."""

    answers: tuple[Answer, ...]
    lasted_s: float


class Tolerated(NamedTuple):
    """Confirmed in spite of a failure, since the old path is dead."""

    failure: Failed
    after_s: float


class Unreachable(NamedTuple):
    """Neither end could be told."""

    pair: Pair


Outcome = Verified | Tolerated | Failed | Unreachable


class Gone(Enum):
    PAIR = auto()
    PATH = auto()
    MOVED = auto()
    ON_TRIAL = auto()


class LeftOut(NamedTuple):
    """A step of an inherited plan that cannot be made any more."""

    pair: Pair
    why: Gone
    path: str = ""


class OtherDrill(NamedTuple):
    id: int
    what: str


class Blind(NamedTuple):
    controller: Verdict


class WeakQuorum(NamedTuple):
    quorum: Verdict


class Ailing(NamedTuple):
    nodes: dict[str, Verdict]


class OnBackup(NamedTuple):
    pairs: list[Pair]


class OnePath(NamedTuple):
    pair: Pair


class OpenSessions(NamedTuple):
    """Connections that end inside tailscaled. A scheduled drill must not reset them."""

    sessions: list[UnprotectedAt]


class Unproven(NamedTuple):
    path: Candidate
    standby: bool


# Why nothing is drilled; and why one pair is not (a Judgement: of a link that is failing).
NoDrill = OtherDrill | PlanSummary | Blind | WeakQuorum | Pause | Ailing | OnBackup
Unfit = OnePath | OpenSessions | Guard | Unproven | Judgement
