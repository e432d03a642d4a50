"""What the failover policy speaks of: intents, decisions, and the situation they are made in."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple

from msgspec import Struct

from vagus_controller.core.detect.judgement import Judgement
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.fleet.fleet import Pair
from vagus_protocol.messages import Origin

Kind = Literal["failover", "failback", "switchover", "adopt", "revert", "recommend", "hold", "drill"]


class Intent(Struct, frozen=True, kw_only=True):
    """The path that both ends of a pair are told to use. `since`: monotonic. `trial_from`: the path that is left, while
    the move is on trial, and the origin of that; `drill`: it is nothing but rehearsed."""

    path: str
    origin: Origin = "default"
    reason: str = ""
    since: float = 0.0
    trial_from: str = ""
    trial_from_origin: Origin = "default"
    drill: bool = False


class FailedTrial(NamedTuple):
    """The last of so many `failures` in a row. `retry_s`: until the path may be tried again."""

    failures: int
    ago_s: float
    retry_s: float
    reason: str


class Candidate(NamedTuple):
    """A path as the target of a move."""

    link: Judgement
    trial: FailedTrial | None

    @property
    def backs_off(self) -> bool:
        return self.trial is not None and self.trial.retry_s > 0

    @property
    def proven(self) -> bool:
        """What the page shows as proven, and what any move needs, except one that leaves an unusable path."""
        return self.link.proven and not self.backs_off

    def can_replace(self, other: Judgement) -> bool:
        return self.link.can_replace(other) and not self.backs_off


class NoQuorum(NamedTuple):
    verdict: Verdict
    lasted_s: float


# Why a pair does not fail back to a path: it is not proven, an end does not call it up, or the path in use is better.
FailbackBlocker = Literal["unproven", "unhealthy", "impaired"]


class Decision(Struct, frozen=True, kw_only=True):
    """`hold` and `recommend` change nothing; the others make `path` the pair's intent. `was`: the path that is left."""

    kind: Kind
    pair: Pair
    path: str
    origin: Origin
    reason: str
    evidence: tuple[str, ...] = ()
    was: str = ""
    # decided here, not by a person
    automatic: bool = False
    # why it waits, in a few words; "" for what moves
    brief: str = ""
    # the name of the guard that holds it
    guard: str = ""
    # no canary goes first: the path that it leaves is unusable, or an agent has moved already
    urgent: bool = False
    # on degraded evidence alone: the path that it leaves carries traffic, and another would carry it better
    degraded: bool = False
    # etcd has no quorum, and the path that it leaves is impaired
    quorumless: bool = False

    @property
    def moves(self) -> bool:
        return self.kind not in ("hold", "recommend")


class PlanSummary(NamedTuple):
    """What a plan does. `pair`: the first of so many `pairs`."""

    kinds: frozenset[Kind]
    paths: frozenset[str]
    pair: Pair
    pairs: int


class CoolDown(NamedTuple):
    """The wait after an automatic plan that failed. `stopped`: its recorded outcome."""

    stopped: str
    left_s: float


class Situation(Struct, frozen=True, kw_only=True):
    """What the other detectors say, and the pauses: `paused(node)` is the one that covers the node.

    `busy`: what holds back a plan that is not urgent; `planned`: the pairs that wait in later stages.
    `heard(node)`: whether the node has answered the newest that it was told; what it did alone before is no news.
    `wall`: wall-clock epoch seconds, for maintenance windows alone; None: not known, and then no window covers
    anything.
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
