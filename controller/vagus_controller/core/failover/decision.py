"""Data types of the failover policy: each pair's assigned path, the decisions, and the inputs to those decisions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple

from msgspec import Struct

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.fleet.fleet import Pair
from vagus_protocol.messages import Origin

DecisionKind = Literal["failover", "failback", "switchover", "adopt", "revert", "recommend", "hold", "drill"]


class Intent(Struct, frozen=True, kw_only=True):
    """The path that the controller assigns to both ends of a pair.

    `origin` records who chose the path, and `since` is the monotonic time of the choice. A move is "on trial" while
    both ends are still verifying the new path. During the trial, `trial_from` holds the previous path, and
    `trial_from_origin` records who chose the previous path. `drill` is true if the move is only a rehearsal.
    `for_quorum` is true if the pair moved to restore etcd's quorum.
    """

    path: str
    origin: Origin = "default"
    reason: str = ""
    since: float = 0.0
    trial_from: str = ""
    trial_from_origin: Origin = "default"
    drill: bool = False
    for_quorum: bool = False


class FailedTrial(NamedTuple):
    """A pair's last failed move to a path. A move fails if the two nodes cannot verify the new path.

    `failures` counts the consecutive failures. `retry_s` is the number of seconds until the pair may try the path
    again.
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
        """Whether the link is known to work, and the pair is not waiting to retry this path after a failed move.

        The web page shows this value. A pair normally moves only to a proven path. The exception is a pair whose
        current path is unusable.
        """
        return self.link.proven and not self.backs_off

    def can_replace(self, other: LinkStatus) -> bool:
        return self.link.can_replace(other) and not self.backs_off


class NoQuorum(NamedTuple):
    verdict: Verdict
    lasted_s: float


# Why a pair does not fail back to a path:
# - "unproven": the path is not known to work.
# - "unhealthy": one of the two nodes reports the path as degraded.
# - "impaired": the path is impaired, and the pair's current path performs better.
FailbackBlocker = Literal["unproven", "unhealthy", "impaired"]


class Decision(Struct, frozen=True, kw_only=True):
    """The failover policy's decision for one pair.

    Two kinds of decision change nothing: "hold" means that the move must wait, and "recommend" means that the move
    needs an operator's approval. All other kinds assign `path` to the pair. `was` is the path that the pair leaves.
    """

    kind: DecisionKind
    pair: Pair
    path: str
    origin: Origin
    reason: str
    evidence: tuple[str, ...] = ()
    was: str = ""
    # True if the controller made the decision by itself, and False if an operator made it.
    automatic: bool = False
    # A short reason why the move is waiting; "" if the pair moves.
    brief: str = ""
    # The name of the check in `guards.py` that blocks the move.
    guard: str = ""
    # True if the move starts at once, because the current path is unusable or an agent has already moved the traffic.
    # Moves that are not urgent go in stages: one pair moves first as a test, and the other pairs follow if the test
    # succeeds.
    urgent: bool = False
    # True if the current path still works, and the pair moves only because another path is faster or loses fewer
    # packets.
    degraded: bool = False
    # True if the pair makes such a move because its current path loses at least `failover.quality.heavy_loss`.
    heavy_loss: bool = False
    # True if the pair moves to restore etcd's quorum: the quorum is lost, and the current path performs badly.
    quorumless: bool = False
    # True if the nodes do not verify the move, because the access rules let no probe through on the new path.
    untested: bool = False
    # True if the pair returns early, because its backup drops part of the traffic (`early_return.py`).
    early: bool = False
    # True if the pair returns to a proven primary path from a path that loses traffic. Only an operator can block that.
    restores: bool = False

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
    """The waiting period after a batch of automatic moves failed. `stopped` describes why the batch was stopped."""

    stopped: str
    left_s: float


class Situation(Struct, frozen=True, kw_only=True):
    """Everything that the failover policy needs to know, apart from the state of the links.

    - `paused(node)` returns the pause that covers the node, or None. If `has_pauses` is false, no node has one.
    - `busy` is the running plan (a batch of moves), or the waiting period after a failed plan. Moves that are not
      urgent must wait while `busy` is set.
    - `planned` holds the pairs that will move in a later stage of the running plan.
    - `heard(node)` returns whether the node has acknowledged its latest path assignments. Until the node has done so,
      the policy ignores the moves that the node made by itself.
    - `wall` is the Unix time, which is used only for maintenance windows. If `wall` is None, the time is unknown and no
      window applies.
    """

    controller: Verdict
    quorum: Verdict
    quorum_lost_since: float | None
    members: frozenset[str]
    paused: Callable[[str], Pause | None]
    has_pauses: bool = True
    busy: PlanSummary | CoolDown | None = None
    planned: frozenset[Pair] = frozenset()
    heard: Callable[[str], bool] = lambda _: True
    wall: float | None = None
