"""Data types for the state of etcd's members and the causes of their problems."""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.certificates.facts import ExpiringCertificate
from vagus_protocol.messages import Etcd, Link

_ROUND_TRIPS_IN_ELECTION: Final = 10.0
_MAX_RTT_HEARTBEATS: Final = 2.0
# An etcd member waits one to two election timeouts before it asks for votes, and waits again after a split vote.
_TIMEOUTS_PER_ROUND: Final = 2.0
_ELECTION_ROUNDS: Final = 2.0
# The default seconds between an agent's polls of its etcd member, and between its reports. The agent's test read from
# etcd also times out after this long.
_POLL_S: Final = 2.0
# The packet loss at which a link is too lossy for etcd. Three consecutive lost messages can cause an election, and at
# this loss that happens every few minutes.
MAX_LOSS: Final = 0.05
# The alarms that make etcd refuse writes.
NOSPACE: Final = "NOSPACE"
CORRUPT: Final = "CORRUPT"

# The condition of an etcd member:
# - "reads": it serves reads, so it is part of a quorum.
# - "electing": it responds, but has no leader or a very new one.
# - "failing": it cannot serve reads, does not respond, or peers see its host as dead.
# - "unheard": there is not enough information.
VoterCondition = Literal["reads", "electing", "failing", "unheard"]
Absence = Literal["", "stopped", "stuck"]


class EtcdError(StrEnum):
    """Error phrases from agents and etcd that have no error code. They are part of the protocol."""

    # Sent by an agent before its first etcd read, so it means neither success nor failure.
    UNTRIED = "not tried yet"
    # etcd's error for reads that were pending during a leader election. The next read succeeds.
    ELECTED = "leader changed"
    # Release 0.1 agents use these phrases for an etcd member that does not answer.
    NO_ANSWER = "no answer"
    REFUSED = "refused the connection"
    CONNECTION_REFUSED = "connection refused"


class EtcdTimers(NamedTuple):
    """etcd's --heartbeat-interval and --election-timeout."""

    heartbeat_s: float
    election_s: float

    @property
    def max_rtt_s(self) -> float:
        return min(_MAX_RTT_HEARTBEATS * self.heartbeat_s, self.election_s / _ROUND_TRIPS_IN_ELECTION)

    @property
    def election_limit_s(self) -> float:
        """Return how long an ordinary election can appear in the reports, including one split vote."""
        return _ELECTION_ROUNDS * _TIMEOUTS_PER_ROUND * self.election_s + _POLL_S

    @property
    def split_limit_s(self) -> float:
        """Return how long members can report different leaders because they learn of an election one by one."""
        return self.election_limit_s + _POLL_S

    @property
    def election_visible_s(self) -> float:
        """Return how long it takes until the reports show whether a fault has caused an election."""
        return _TIMEOUTS_PER_ROUND * self.election_s + 3 * _POLL_S

    @property
    def read_outlasts_election(self) -> bool:
        """Return whether one round of an election takes no longer than the timeout of an agent's test read."""
        return _TIMEOUTS_PER_ROUND * self.election_s <= _POLL_S


class VoterStatus(Enum):
    """The status of a voting etcd member."""

    READS = auto()
    NEW_LEADER = auto()
    NO_LEADER = auto()
    NO_LEADER_NO_READS = auto()
    READS_FAIL = auto()
    # The member's reads are failing, but so briefly that an ordinary election can still explain it.
    READS_WAIT = auto()
    UNTRIED = auto()
    # The member does not respond. GONE means that it responded earlier, VACANT that it never did.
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


_ANSWERING: Final[dict[VoterStatus, VoterCondition]] = {
    VoterStatus.READS: "reads",
    VoterStatus.NEW_LEADER: "electing",
    VoterStatus.NO_LEADER: "electing",
    VoterStatus.READS_WAIT: "electing",
    VoterStatus.NO_LEADER_NO_READS: "failing",
    VoterStatus.READS_FAIL: "failing",
    VoterStatus.UNTRIED: "unheard",
}
_MISSING: Final = (VoterStatus.GONE, VoterStatus.OTHER_MEMBER, VoterStatus.NODE_DOWN)


class Voter(NamedTuple):
    """A voting etcd member. `report` is its agent's current report about it."""

    name: str
    node: str | None
    status: VoterStatus
    report: Etcd | None = None
    absence: Absence = ""
    # The member stopped at about the same time as an OOM kill on its node.
    oom_killed: bool = False

    @property
    def condition(self) -> VoterCondition:
        return _ANSWERING.get(self.status) or ("failing" if self.status in _MISSING else "unheard")

    @property
    def etcd(self) -> Etcd | None:
        """The member's etcd report, or None unless the member's own endpoint currently responds."""
        return self.report if self.status in _ANSWERING else None

    @property
    def excused(self) -> bool:
        """Whether the member's state is unknown only because its agent cannot query it or a report is still awaited."""
        return self.status in (VoterStatus.UNASKED, VoterStatus.AWAITED)

    @property
    def unreported(self) -> bool:
        return self.condition == "unheard" and self.status is not VoterStatus.VACANT and not self.excused


class QuorumOutcome(Enum):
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
    """The result of counting etcd's voters.

    `margin` is the number of voters that can still fail without losing quorum. `churn` holds the times of recent leader
    changes.
    """

    outcome: QuorumOutcome
    margin: int | None = None
    leader: str | None = None
    churn: tuple[float, ...] = ()
    leaderless_s: float = 0.0


# --- causes of quorum problems ---------------------------------------------------------------------------------------


class BlamedLink(NamedTuple):
    """A link ("a--b/path") that is too slow or lossy for etcd's timers. Only the offending measurements are set."""

    subject: str
    rtt_s: float | None
    loss: float | None
    relayed: bool


class ImpairedLink(NamedTuple):
    """An impaired link, as measured by `node`."""

    subject: str
    node: str
    link: Link
    relayed: bool


class StarvedMember(NamedTuple):
    """A node whose etcd member is short of a resource.

    Depending on `resource`, `value` is the seconds per disk request, the fraction of time under I/O pressure, the tasks
    per core, or the fraction of memory in use.
    """

    node: str
    resource: Literal["disk", "pressure", "cpu", "memory"]
    value: float
    device: str = ""


class MissingVoter(NamedTuple):
    """A voter that is outside the quorum.

    `reached` and `unreached` are the paths on which peers can and cannot reach its node. `full_mount` is a full file
    system on that node, if any.
    """

    voter: Voter
    reached: tuple[str, ...]
    unreached: tuple[str, ...]
    full_mount: str | None


class QuorumCauses(NamedTuple):
    blamed: tuple[BlamedLink, ...] = ()
    starved: tuple[StarvedMember, ...] = ()
    missing: tuple[MissingVoter, ...] = ()
    impaired: tuple[ImpairedLink, ...] = ()

    @property
    def found(self) -> bool:
        return bool(self.blamed or self.starved or any(member.reached or member.unreached for member in self.missing))


# --- findings that are independent of the quorum's state -------------------------------------------------------------


class Alarm(NamedTuple):
    """An etcd alarm. `name` has the form that agents report, such as "NOSPACE on pi-1"."""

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
    """A node whose etcd is not a member of the cluster. `cluster` is set if it has a different cluster ID."""

    node: str
    cluster: str | None


class Split(NamedTuple):
    """A group of etcd members that follow the same leader, while other members follow a different one."""

    term: int
    leader: str
    followers: tuple[str, ...]


class Unmoved(NamedTuple):
    """etcd peer addresses that cannot fail over, because they are reachable only over `paths`.

    If `paths` is empty, they are Tailscale's own addresses.
    """

    addresses: tuple[str, ...]
    paths: tuple[str, ...]


class Unnamed(NamedTuple):
    """An etcd certificate that does not list the node's service address."""

    node: str
    where: str
    address: str


class Learner(NamedTuple):
    """An etcd learner. `behind` is its lag in log entries, or None if it does not respond."""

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


EtcdFinding = Alarm | NearQuota | Stranger | Split | Unmoved | Unnamed | ExpiringCertificate
EtcdNote = EtcdFinding | ImpairedLink | Learner | PastChange
