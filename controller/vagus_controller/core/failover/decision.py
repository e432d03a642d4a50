"""Data types of the failover policy: each pair's assigned path, the decisions, and the inputs to those decisions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple

from msgspec import Struct

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.fleet.fleet import Pair
from vagus_protocol.messages import Origin

DecisionKind = Literal["failover", "failback", "switchover", "adopt", "revert", "recommend", "hold", "drill"]


class Intent(Struct, frozen=True, kw_only=True):
    """The path that the controller assigns to both ends of a pair.

    `origin` says who chose the path, and `since` is a monotonic time. While the move is on trial (both ends are still
    verifying it), `trial_from` and `trial_from_origin` hold the previous path and its origin. `drill` is true if the
    move is only a rehearsal.
    """

    path: str
    origin: Origin = "default"
    reason: str = ""
    since: float = 0.0
    trial_from: str = ""
    trial_from_origin: Origin = "default"
    drill: bool = False


class FailedTrial(NamedTuple):
    """The most recent move to a path that the two nodes could not verify.

    `failures` counts consecutive failures. `retry_s` is the time until the path may be tried again.
    """

    failures: int
    ago_s: float
    retry_s: float
    reason: str


class Candidate(NamedTuple):
    """A path considered as the target of a move."""

    link: LinkStatus
    trial: FailedTrial | None

    @property
    def backs_off(self) -> bool:
        return self.trial is not None and self.trial.retry_s > 0

    @property
    def proven(self) -> bool:
        """Whether the link is known to work, and no failed move to this path is still delaying a retry.

        The web page shows this value. Every move requires it, except a move off an unusable path.
        """
        return self.link.proven and not self.backs_off

    def can_replace(self, other: LinkStatus) -> bool:
        return self.link.can_replace(other) and not self.backs_off


class NoQuorum(NamedTuple):
    verdict: Verdict
    lasted_s: float


# Why a pair does not fail back to a path. "unproven": the path is not known to work. "unhealthy": an end reports it as
# degraded. "impaired": the current path performs better.
FailbackBlocker = Literal["unproven", "unhealthy", "impaired"]


class Decision(Struct, frozen=True, kw_only=True):
    """The failover policy's decision for one pair.

    The kinds "hold" (the move must wait) and "recommend" (it needs an operator's approval) change nothing. All other
    kinds assign `path` to the pair. `was` is the path that the pair leaves.
    """

    kind: DecisionKind
    pair: Pair
    path: str
    origin: Origin
    reason: str
    evidence: tuple[str, ...] = ()
    was: str = ""
    # True if the controller made the decision, not an operator.
    automatic: bool = False
    # A short reason why the move is waiting; "" if the pair moves.
    brief: str = ""
    # The name of the check in `guards.py` that blocks the move.
    guard: str = ""
    # True if the move starts at once, because the current path is unusable or an agent has already moved. Other moves
    # wait until one pair has made the move successfully, as a test.
    urgent: bool = False
    # True if the current path still works, and the pair moves only because another path is faster or loses fewer
    # packets.
    degraded: bool = False
    # True if the pair moves because etcd has no quorum and the current path is impaired.
    quorumless: bool = False

    @property
    def moves(self) -> bool:
        return self.kind not in ("hold", "recommend")


class PlanSummary(NamedTuple):
    """A summary of a plan (a batch of moves). `pairs` is the number of pairs in it, and `pair` is the first one."""

    kinds: frozenset[DecisionKind]
    paths: frozenset[str]
    pair: Pair
    pairs: int


class CoolDown(NamedTuple):
    """The waiting period after a batch of automatic moves failed. `stopped` is that batch's recorded outcome."""

    stopped: str
    left_s: float


class Situation(Struct, frozen=True, kw_only=True):
    """The inputs to the failover policy apart from link state: other verdicts, pauses and plans.

    `paused(node)` returns the pause that covers the node. `busy` is the plan or cool-down that delays non-urgent moves.
    `planned` holds the pairs that wait in later stages of a plan. `heard(node)` returns whether the node has
    acknowledged its latest assignment; until then, the moves that it made on its own are ignored.

    `wall` is the Unix time, used only for maintenance windows. If it is None, the time is unknown and no window
    applies.
    """

    controller: Verdict
    quorum: Verdict
    quorum_lost_since: float | None
    members: frozenset[str]
    paused: Callable[[str], Pause | None]
    busy: PlanSummary | CoolDown | None = None
    planned: frozenset[Pair] = frozenset()
    heard: Callable[[str], bool] = lambda _: True
    wall: float | None = None
