"""Defines `LinkStatus`, the controller's assessment of a link.

A `LinkStatus` holds only enums and measurements; `core/detect/link/text.py` turns it into text. `LinkDetector.status`
creates the status. The failover logic, the incidents and the API views all use the same status.
"""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from msgspec import Struct

from vagus_controller.core.detect.link.impairments import LinkMetrics
from vagus_controller.core.fleet.connection import TunnelConnection
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import Usability

# The reports of a link's two ends, in the order of the pair. None means that the end is silent.
Ends = tuple[LinkSeen | None, LinkSeen | None]
States = tuple[LinkState | None, LinkState | None]


class Condition(StrEnum):
    """A link's state in the API, ordered from good to bad. docs/reference/codes.md explains each state."""

    UNKNOWN = "unknown"
    UP = "up"
    HIDDEN = "hidden"
    OVER_THRESHOLD = "over-threshold"
    UNPROVEN = "unproven"
    RIDING_BACKUP = "riding-backup"
    RELAYED = "relayed"
    OVERLOADED = "overloaded"
    REORDERING = "reordering"
    SLOW = "slow"
    DEGRADED = "degraded"
    ONE_WAY_LOSS = "one-way-loss"
    BLOCKED = "blocked"
    BLACK_HOLE = "black-hole"
    DIVERTED = "diverted"
    ONE_WAY = "one-way"
    DIRECT_BUT_DEAD = "direct-but-dead"
    DOWN = "down"


_RANK: Final[dict[str, int]] = {condition: rank for rank, condition in enumerate(Condition)}
# Link conditions in which not even probes get through.
DEAD: Final = frozenset(each for each in _RANK if _RANK[each] >= _RANK[Condition.ONE_WAY])
# Link conditions in which some or all of the pair's traffic does not get through.
UNUSABLE: Final = frozenset(each for each in _RANK if _RANK[each] >= _RANK[Condition.BLOCKED])
LOSSY: Final = frozenset((Condition.DEGRADED, Condition.ONE_WAY_LOSS))
# Link conditions in which probes get through.
ANSWERING: Final = frozenset(_RANK) - DEAD - {Condition.UNKNOWN, Condition.UNPROVEN, Condition.HIDDEN}


def condition_rank(state: str) -> int:
    """Return a number that is higher the worse the link state is for traffic.

    Return 0 if the state is harmless, or if `state` is not the name of a link state.
    """
    return max(_RANK.get(state, 0) - _RANK[Condition.UNPROVEN], 0)


class Confirmation(Enum):
    """What the other end of a link sees when one end reports the link as down."""

    AGREES = auto()
    AGREES_BY_PROBE = auto()
    SILENT = auto()
    NEVER_ANSWERED = auto()
    AWAITED = auto()
    NO_REPLY_SINCE = auto()
    SUSPECTS = auto()
    SEES_LOSS = auto()
    GETS_REPLIES = auto()


CONFIRMS: Final = (Confirmation.AGREES, Confirmation.AGREES_BY_PROBE, Confirmation.SILENT, Confirmation.NEVER_ANSWERED)


class Outage(NamedTuple):
    """A link outage. `end` is the position in the pair (0 or 1) of the node that reports the link as down."""

    end: int
    confirmation: Confirmation


class ProofGap(Enum):
    """The reason why one end's report does not prove that a link works."""

    NEVER_REPORTED = auto()
    OFFLINE = auto()
    NO_LINK = auto()
    SILENT = auto()
    NOT_UP = auto()
    NO_REPLY = auto()
    OLD_REPLY = auto()


class MissingProof(NamedTuple):
    """Describes why one end's report does not prove that a link works.

    `age_s` is the age of that end's last report (if the end is silent) or of its last probe reply (if the reply is too
    old). `limit_s` is the maximum age allowed for a reply.
    """

    end: int
    gap: ProofGap
    age_s: float = 0.0
    limit_s: float = 0.0


class Defect(NamedTuple):
    """A fault that stops real traffic although probes get through.

    `end` is the position in the pair (0 or 1) of the node that reported the fault, and `seen` is that node's report.
    """

    usability: Usability
    end: int
    seen: LinkSeen


class Overload(NamedTuple):
    """A node that is too busy to answer probes in time.

    `lag_s` is the number of seconds by which the node's agent is behind schedule, or None if the delay is negligible.
    `at` is when the node was last found to be that busy.
    """

    node: str
    load: float
    cores: int
    lag_s: float | None
    at: float


class LinkStatus(Struct, frozen=True, gc=False, kw_only=True):
    pair: Pair
    path: str
    at: float
    # How well the link works. The failover logic uses this value to decide whether traffic may use the link.
    usability: Usability
    # The link's most important condition, which is shown as its state.
    condition: Condition
    severity: Severity
    ends: Ends
    # The link's state at each end. While an agent is still checking a possible failure (`suspect`), this field keeps
    # the previous state of that end.
    states: States
    # The reasons why the link is not known to work. Empty if both ends have recently received probe replies.
    missing: tuple[MissingProof, ...]
    outage: Outage | None
    defect: Defect | None
    overload: Overload | None
    connection: TunnelConnection
    figures: LinkMetrics

    @property
    def dead(self) -> bool:
        return self.usability is Usability.DEAD

    @property
    def unusable(self) -> bool:
        return self.usability.unusable

    @property
    def proven(self) -> bool:
        return self.usability is Usability.PROVEN

    @property
    def has_obstacle(self) -> bool:
        return any(end.link.obstacle for end in self.ends if end is not None)

    @property
    def is_failing(self) -> bool:
        """Return whether the link shows any sign of failure, even an unconfirmed one.

        The `suspect` state, in which an agent is still verifying a failure, does not count, because on a busy machine
        it is usually a false alarm.
        """
        return self.unusable or any(end is None or end.link.state is LinkState.DOWN for end in self.ends)

    @property
    def is_only_suspect(self) -> bool:
        """Return whether the only reason not to trust the link is that one or both ends report the state `suspect`.

        In that state, the agent has missed probe replies and is still checking whether the link has really failed.
        """
        unproven_ends = [self.ends[proof.end] for proof in self.missing]
        suspects = all(end is not None and end.link.state is LinkState.SUSPECT for end in unproven_ends)
        return (
            bool(unproven_ends)
            and suspects
            and self.usability is Usability.UNPROVEN
            and LinkState.DOWN not in self.states
        )

    def can_replace(self, other: LinkStatus) -> bool:
        """Return whether traffic may move from the link `other` to this link.

        Normally this link must be proven to work. If `other` is unusable, the rule is weaker: this link must answer
        probes, and must have a higher `usability` than `other`.
        """
        return self.proven or (other.unusable and not self.missing and self.usability > other.usability)
