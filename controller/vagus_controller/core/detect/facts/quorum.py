"""How etcd's members stand, and what explains it."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.facts.certificates import Expiring
from vagus_protocol.messages import Etcd, Link

_ROUND_TRIPS_IN_ELECTION: Final = 10.0
_HEARTBEATS: Final = 2.0
# A member waits for one to two election timeouts before it asks for votes, and waits again after a split vote.
_TIMEOUTS_PER_ROUND: Final = 2.0
_ROUNDS: Final = 2.0
# By default an agent polls its member and reports this often, and waits this long for a read.
_POLL_S: Final = 2.0
# Three of a row of messages are lost every few minutes at this share.
LOSS: Final = 0.05
# The alarms with which etcd refuses writes.
NOSPACE: Final = "NOSPACE"
CORRUPT: Final = "CORRUPT"

# reads: part of a quorum; electing: answers, knows no leader or just learnt of one; failing: cannot read or does not
# answer, or its host is dead as its peers see it; unheard: we cannot tell.
Standing = Literal["reads", "electing", "failing", "unheard"]
Absence = Literal["", "stopped", "stuck"]


class Timers(NamedTuple):
    """etcd's --heartbeat-interval and --election-timeout."""

    heartbeat_s: float
    election_s: float

    @property
    def round_trip_s(self) -> float:
        return min(_HEARTBEATS * self.heartbeat_s, self.election_s / _ROUND_TRIPS_IN_ELECTION)

    @property
    def election_limit_s(self) -> float:
        """Return how long an ordinary election can appear in the reports, including one split vote."""
        return _ROUNDS * _TIMEOUTS_PER_ROUND * self.election_s + _POLL_S

    @property
    def split_limit_s(self) -> float:
        """Return how long members can report different leaders because they learn of an election one by one."""
        return self.election_limit_s + _POLL_S

    @property
    def election_shows_s(self) -> float:
        """Return how long it takes until the reports show whether a fault has caused an election."""
        return _TIMEOUTS_PER_ROUND * self.election_s + 3 * _POLL_S

    @property
    def read_outlasts_election(self) -> bool:
        """Return whether an agent's read waits for a whole round of an election before it times out."""
        return _TIMEOUTS_PER_ROUND * self.election_s <= _POLL_S


class Status(Enum):
    """Of a voting member."""

    READS = auto()
    NEW_LEADER = auto()
    NO_LEADER = auto()
    NO_LEADER_NO_READS = auto()
    READS_FAIL = auto()
    # Its reads fail, but not for longer than an election takes.
    READS_WAIT = auto()
    UNTRIED = auto()
    # It does not answer: not any more, or it never did.
    GONE = auto()
    VACANT = auto()
    UNASKED = auto()
    STALE = auto()
    OTHER_MEMBER = auto()
    NODE_DOWN = auto()
    NO_AGENT = auto()
    AGENT_STOPPED = auto()
    AGENT_STARTING = auto()
    AGENT_SILENT = auto()
    AWAITED = auto()


_ANSWERING: Final[dict[Status, Standing]] = {
    Status.READS: "reads",
    Status.NEW_LEADER: "electing",
    Status.NO_LEADER: "electing",
    Status.READS_WAIT: "electing",
    Status.NO_LEADER_NO_READS: "failing",
    Status.READS_FAIL: "failing",
    Status.UNTRIED: "unheard",
}
_MISSING: Final = (Status.GONE, Status.OTHER_MEMBER, Status.NODE_DOWN)


class Voter(NamedTuple):
    """`report`: what its agent says of it now."""

    name: str
    node: str | None
    status: Status
    report: Etcd | None = None
    absence: Absence = ""
    # The member stopped at about the same time as an OOM kill on its node.
    oom_killed: bool = False

    @property
    def standing(self) -> Standing:
        return _ANSWERING.get(self.status) or ("failing" if self.status in _MISSING else "unheard")

    @property
    def etcd(self) -> Etcd | None:
        """None unless the member's own endpoint answers now."""
        return self.report if self.status in _ANSWERING else None

    @property
    def excused(self) -> bool:
        """It may be well: the controller or the agent is at fault."""
        return self.status in (Status.UNASKED, Status.AWAITED)

    @property
    def unreported(self) -> bool:
        return self.standing == "unheard" and self.status is not Status.VACANT and not self.excused


class Outcome(Enum):
    NO_ETCD = auto()
    HEALTHY = auto()
    SINGLE = auto()
    NO_MARGIN = auto()
    LEADERLESS = auto()
    CHURNING = auto()
    LOST = auto()
    NONE_HEARD = auto()
    FEW_HEARD = auto()
    FEW_READ = auto()
    MARGIN_UNKNOWN = auto()


class Tally(NamedTuple):
    """`margin`: voters that may still fail. `churn`: the moments of recent leader changes."""

    outcome: Outcome
    margin: int | None = None
    leader: str | None = None
    churn: tuple[float, ...] = ()
    leaderless_s: float = 0.0


# --- what explains it ------------------------------------------------------------------------------------------------


class Blamed(NamedTuple):
    """A link, "a--b/path", with those of its figures that etcd's timers do not bear."""

    subject: str
    rtt_s: float | None
    loss: float | None
    relayed: bool


class Impaired(NamedTuple):
    """A link as `node` sees it."""

    subject: str
    node: str
    link: Link
    relayed: bool


class Starved(NamedTuple):
    """`value`: seconds per disk request, share of time under I/O pressure, tasks per core, or share of memory."""

    node: str
    by: Literal["disk", "pressure", "cpu", "memory"]
    value: float
    device: str = ""


class Missing(NamedTuple):
    """A voter outside the quorum: the paths on which peers reach its node and do not, and a full file system."""

    voter: Voter
    reached: tuple[str, ...]
    unreached: tuple[str, ...]
    full_mount: str | None


class Causes(NamedTuple):
    blamed: tuple[Blamed, ...] = ()
    starved: tuple[Starved, ...] = ()
    missing: tuple[Missing, ...] = ()
    impaired: tuple[Impaired, ...] = ()

    @property
    def found(self) -> bool:
        return bool(self.blamed or self.starved or any(each.reached or each.unreached for each in self.missing))


# --- whatever the state ----------------------------------------------------------------------------------------------


class Alarm(NamedTuple):
    """As agents report it: "NOSPACE on pi-1"."""

    name: str

    @property
    def kind(self) -> str:
        return self.name.partition(" ")[0]

    @property
    def refuses_writes(self) -> bool:
        return self.kind in (NOSPACE, CORRUPT)


class NearQuota(NamedTuple):
    """A database that is close to its quota. `assumed` is true if the agent found no quota, so the default is used."""

    node: str
    db_bytes: int
    quota_bytes: int
    assumed: bool

    @property
    def used(self) -> float:
        return self.db_bytes / self.quota_bytes


class Stranger(NamedTuple):
    """A node whose etcd is no member. `cluster`: its id, if that is another cluster's."""

    node: str
    cluster: str | None


class Split(NamedTuple):
    """Members that follow one of several leaders."""

    term: int
    leader: str
    followers: tuple[str, ...]


class Unmoved(NamedTuple):
    """Peer addresses that only `paths` carry; no paths: they are Tailscale's own."""

    addresses: tuple[str, ...]
    paths: tuple[str, ...]


class Unnamed(NamedTuple):
    """A certificate without the service address."""

    node: str
    where: str
    address: str


class Learner(NamedTuple):
    """`behind`: log entries; None: it does not answer."""

    name: str
    behind: int | None


class MemberChange(NamedTuple):
    what: Literal["member", "learner", "replaced", "removed", "promoted"]
    name: str
    member_id: str
    former_id: str = ""


class PastChange(NamedTuple):
    change: MemberChange
    age_s: float


Attention = Alarm | NearQuota | Stranger | Split | Unmoved | Unnamed | Expiring
Note = Attention | Impaired | Learner | PastChange
