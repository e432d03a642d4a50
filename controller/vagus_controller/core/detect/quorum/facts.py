"""Data types that describe the state of each etcd member, and the causes of etcd's problems."""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.certificates.facts import ExpiringCertificate
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.detect.verdict import QuorumDoubt
from vagus_protocol.messages import Etcd, EtcdMember, Link

_ROUND_TRIPS_IN_ELECTION: Final = 10.0
_MAX_RTT_HEARTBEATS: Final = 2.0
# An etcd member waits one to two election timeouts before it asks for votes, and waits again after a split vote.
_TIMEOUTS_PER_ROUND: Final = 2.0
_ELECTION_ROUNDS: Final = 2.0
# By default, an agent polls its etcd member at this interval in seconds, and sends reports at the same interval. The
# agent's test read from etcd also times out after this many seconds.
_POLL_S: Final = 2.0
# A link that loses this fraction of its packets is too lossy for etcd. Three lost messages in a row can cause an
# election. At this loss rate, three messages in a row are lost every few minutes.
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
    """Error texts that agents and etcd send without an error code.

    The controller recognises these errors by their wording, so the wording is part of the protocol.
    """

    # Sent by an agent before its first etcd read, so it means neither success nor failure.
    UNTRIED = "not tried yet"
    # etcd's error for reads that were pending during a leader election. The next read succeeds.
    ELECTED = "leader changed"


class EtcdTimers(NamedTuple):
    """etcd's --heartbeat-interval and --election-timeout."""

    heartbeat_s: float
    election_s: float

    @property
    def max_rtt_s(self) -> float:
        return min(_MAX_RTT_HEARTBEATS * self.heartbeat_s, self.election_s / _ROUND_TRIPS_IN_ELECTION)

    @property
    def election_limit_s(self) -> float:
        """Return for how many seconds an ordinary etcd election can appear to last.

        The result allows for one split vote, and for the delay until an agent next polls its member.
        """
        return _ELECTION_ROUNDS * _TIMEOUTS_PER_ROUND * self.election_s + _POLL_S

    @property
    def split_limit_s(self) -> float:
        """Return the seconds for which members may normally report different leaders.

        Members disagree for a while after an election, because they learn the result at different times.
        """
        return self.election_limit_s + _POLL_S

    @property
    def election_visible_s(self) -> float:
        """Return the seconds to wait after a fault before the agents' reports show whether etcd held an election."""
        return _TIMEOUTS_PER_ROUND * self.election_s + 3 * _POLL_S

    @property
    def read_outlasts_election(self) -> bool:
        """Return whether an agent's test read waits long enough for etcd to finish one round of an election."""
        return _TIMEOUTS_PER_ROUND * self.election_s <= _POLL_S


class VoterStatus(Enum):
    """The status of a voting etcd member."""

    READS = auto()
    NEW_LEADER = auto()
    NO_LEADER = auto()
    NO_LEADER_NO_READS = auto()
    READS_FAIL = auto()
    # The member's reads have only just started to fail. The cause may still be an ordinary election.
    READS_WAIT = auto()
    UNTRIED = auto()
    # The member does not respond. GONE means that it has responded before, and VACANT means that it never has.
    GONE = auto()
    VACANT = auto()
    UNASKED = auto()
    STALE = auto()
    OTHER_MEMBER = auto()
    NODE_DOWN = auto()
    # The member's node is unreachable, but may still be connected to a majority of the members.
    OUT_OF_SIGHT = auto()
    NO_AGENT = auto()
    AGENT_STOPPED = auto()
    AGENT_STARTING = auto()
    # The node's agent runs, but knows of no etcd there.
    NOT_INSTALLED = auto()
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
    """A voting etcd member. `report` is the current report about the member from the agent on the same node."""

    name: str
    node: str | None
    status: VoterStatus
    report: Etcd | None = None
    absence: Absence = ""
    # True if the member stopped at about the time when the kernel killed a process on its node for lack of memory.
    oom_killed: bool = False

    @property
    def condition(self) -> VoterCondition:
        return _ANSWERING.get(self.status) or ("failing" if self.status in _MISSING else "unheard")

    @property
    def etcd(self) -> Etcd | None:
        """The agent's report about the member, or None if the member does not respond now."""
        return self.report if self.status in _ANSWERING else None

    @property
    def excused(self) -> bool:
        """Whether the member's state is unknown for a harmless reason.

        Either the agent cannot query the member, or the controller has just connected and is still waiting for the
        agent's first report.
        """
        return self.status in (VoterStatus.UNASKED, VoterStatus.AWAITED)

    @property
    def unreported(self) -> bool:
        return self.condition == "unheard" and self.status is not VoterStatus.VACANT and not self.excused


class Leftover(NamedTuple):
    """A voting member whose server may be gone for good."""

    voter: Voter
    member: EtcdMember


class QuorumOutcome(Enum):
    NO_ETCD = auto()
    HEALTHY = auto()
    SINGLE = auto()
    NO_MARGIN = auto()
    LEADERLESS = auto()
    CHURNING = auto()
    LOST = auto()
    OUT_OF_SIGHT = auto()
    NONE_HEARD = auto()
    FEW_HEARD = auto()
    FEW_READ = auto()
    MARGIN_UNKNOWN = auto()


class Tally(NamedTuple):
    """The state of the quorum, as determined by counting the voting etcd members that work.

    `margin` is the number of voting members that can still fail without losing quorum. `churn` holds the times of
    recent leader changes.
    """

    outcome: QuorumOutcome
    margin: int | None = None
    leader: str | None = None
    churn: tuple[float, ...] = ()
    leaderless_s: float = 0.0
    doubt: QuorumDoubt = ""


# --- causes of quorum problems ---------------------------------------------------------------------------------------


class BlamedLink(NamedTuple):
    """A link ("a--b/path") that is too slow or too lossy for etcd's timers.

    `rtt_s` and `loss` are set only if they are too high. Otherwise they are None.
    """

    subject: LinkId
    rtt_s: float | None
    loss: float | None
    relayed: bool


class ImpairedLink(NamedTuple):
    """A link between two etcd members that is relayed or not up. `node` is the end that reported the problem."""

    subject: LinkId
    node: str
    link: Link
    relayed: bool


class StarvedMember(NamedTuple):
    """A node whose etcd member is short of a resource.

    The meaning of `value` depends on `resource`:

    - "disk": the seconds that a disk request takes.
    - "pressure": the fraction of time in which all tasks wait for I/O.
    - "cpu": the number of runnable or blocked tasks per core.
    - "memory": the fraction of memory in use.
    """

    node: str
    resource: Literal["disk", "pressure", "cpu", "memory"]
    value: float
    device: str = ""


class MissingVoter(NamedTuple):
    """A voting member that does not take part in the quorum.

    `reached` lists the paths over which peers reach the member's node. `unreached` lists the paths over which no peer
    reaches the node. `full_mount` is the mount point of a full file system on the node, or None.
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
    """An etcd alarm. `name` has the form that agents report, such as "NOSPACE on pi-1" or "CORRUPT"."""

    name: str

    @property
    def kind(self) -> str:
        return self.name.partition(" ")[0]

    @property
    def refuses_writes(self) -> bool:
        return self.kind in (NOSPACE, CORRUPT)


class NearQuota(NamedTuple):
    """An etcd database that is close to its size quota.

    `assumed` is true if the agent could not find the configured quota. `quota_bytes` is then etcd's default.
    """

    node: str
    db_bytes: int
    quota_bytes: int
    assumed: bool

    @property
    def used(self) -> float:
        return self.db_bytes / self.quota_bytes


class Stranger(NamedTuple):
    """A node that runs etcd, but is not a member of the fleet's etcd cluster.

    If the node belongs to another cluster, `cluster` is that cluster's ID.
    """

    node: str
    cluster: str | None


class Split(NamedTuple):
    """A group of etcd members that follow the same leader, while other members follow a different one."""

    term: int
    leader: str
    followers: tuple[str, ...]


class Unmoved(NamedTuple):
    """etcd peer addresses that cannot fail over, because each address is reachable over only one path.

    `paths` names those paths. `paths` is empty if all the addresses are Tailscale addresses.
    """

    addresses: tuple[str, ...]
    paths: tuple[str, ...]


class Unnamed(NamedTuple):
    """An etcd certificate that does not list the node's service address."""

    node: str
    where: str
    address: str


class Learner(NamedTuple):
    """An etcd learner (a member that does not vote).

    `behind` is the number of log entries by which the learner lags, or None if the learner does not respond.
    """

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
