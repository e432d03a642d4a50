"""The one judgement of a link: enums and facts, no words. `Links.judge` makes it; the policy, trials, drills, incidents
and views read it; `text/link.py` renders it."""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from msgspec import Struct

from vagus_controller.core.detect.impairments import Figures
from vagus_controller.core.fleet.connection import Connection
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.records import Severity
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import Usability

# In the order of the pair. None: that end is silent.
Ends = tuple[LinkSeen | None, LinkSeen | None]
States = tuple[LinkState | None, LinkState | None]


class Condition(StrEnum):
    """A link's state in the API, from good to bad. docs/alerts.md explains each."""

    UNKNOWN = "unknown"
    UP = "up"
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
# Not even probes pass.
DEAD: Final = frozenset(each for each in _RANK if _RANK[each] >= _RANK[Condition.ONE_WAY])
# Some or all of the pair's traffic does not pass.
UNUSABLE: Final = frozenset(each for each in _RANK if _RANK[each] >= _RANK[Condition.BLOCKED])
# Probes pass.
ANSWERING: Final = frozenset(_RANK) - DEAD - {Condition.UNKNOWN, Condition.UNPROVEN}


def badness(state: str) -> int:
    """How bad a link in that state is for traffic; 0: not at all, or no link's state."""
    return max(_RANK.get(state, 0) - _RANK[Condition.UNPROVEN], 0)


class Witness(Enum):
    """What the other end adds when one end calls a link down."""

    AGREES = auto()
    AGREES_BY_PROBE = auto()
    SILENT = auto()
    NEVER_ANSWERED = auto()
    AWAITED = auto()
    NO_REPLY_SINCE = auto()
    SUSPECTS = auto()
    SEES_LOSS = auto()
    GETS_REPLIES = auto()


CONFIRMS: Final = (Witness.AGREES, Witness.AGREES_BY_PROBE, Witness.SILENT, Witness.NEVER_ANSWERED)


class Outage(NamedTuple):
    """`end`: the index of the end that calls the link down."""

    end: int
    witness: Witness


class Lack(Enum):
    """Why one end does not prove a link."""

    NEVER_REPORTED = auto()
    OFFLINE = auto()
    NO_LINK = auto()
    SILENT = auto()
    NOT_UP = auto()
    NO_REPLY = auto()
    OLD_REPLY = auto()


class MissingProof(NamedTuple):
    """`age_s`: of the end's last report or reply; `limit_s`: how old a reply may be."""

    end: int
    lack: Lack
    age_s: float = 0.0
    limit_s: float = 0.0


class Defect(NamedTuple):
    """What stops real traffic although probes pass, as the end with that index reports it in `seen`."""

    usability: Usability
    end: int
    seen: LinkSeen


class Overload(NamedTuple):
    """An end that is too busy to answer in time. `lag_s`: how late its agent is, if that matters."""

    node: str
    load: float
    cores: int
    lag_s: float | None


class Judgement(Struct, frozen=True, gc=False, kw_only=True):
    pair: Pair
    path: str
    at: float
    # What decides whether traffic may use the link.
    usability: Usability
    # The most important thing to say about it.
    condition: Condition
    severity: Severity
    ends: Ends
    # Each end's state, with `suspect` replaced by the state before it.
    states: States
    # Empty when both ends have recent replies.
    missing: tuple[MissingProof, ...]
    outage: Outage | None
    defect: Defect | None
    overload: Overload | None
    connection: Connection
    figures: Figures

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
        return any(end is not None and end.link.obstacle for end in self.ends)

    @property
    def is_failing(self) -> bool:
        """Whether there is a first bad sign, confirmed or not. A suspicion is none: on a busy machine most pass."""
        return self.unusable or any(end is None or end.link.state is LinkState.DOWN for end in self.ends)

    @property
    def is_only_suspect(self) -> bool:
        """Whether nothing but a suspicion keeps it from being proven."""
        lacking = [self.ends[each.end] for each in self.missing]
        suspects = all(end is not None and end.link.state is LinkState.SUSPECT for end in lacking)
        return bool(lacking) and suspects and self.usability is Usability.UNPROVEN and LinkState.DOWN not in self.states

    def can_replace(self, other: Judgement) -> bool:
        """Whether traffic may move here from `other`: this link is proven, or it answers and is the lesser evil."""
        return self.proven or (other.unusable and not self.missing and self.usability > other.usability)
