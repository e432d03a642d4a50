"""Builds the text of the verdict on etcd's quorum: the one-line reason and the lines of evidence."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from shlex import quote
from typing import Final

from vagus_controller.core.detect.certificates import text as certificates
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate
from vagus_controller.core.detect.quorum.facts import (
    CORRUPT,
    MAX_LOSS,
    NOSPACE,
    Absence,
    Alarm,
    BlamedLink,
    EtcdFinding,
    EtcdNote,
    EtcdTimers,
    ImpairedLink,
    Learner,
    Leftover,
    MemberChange,
    MissingVoter,
    NearQuota,
    PastChange,
    QuorumCauses,
    QuorumOutcome,
    Split,
    StarvedMember,
    Stranger,
    Tally,
    Unmoved,
    Unnamed,
    Voter,
    VoterCondition,
    VoterStatus,
)
from vagus_controller.core.detect.quorum.members import k3s_node
from vagus_controller.models.labels import node_label, node_labels, subject_label
from vagus_controller.models.phrases import (
    count,
    format_ms,
    join_and,
    join_limited,
    limit_lines,
    path_label,
    path_name,
    sentence,
)
from vagus_protocol.durations import seconds

_STATUS: Final = {
    VoterStatus.NEW_LEADER: "answers, and its leader has just changed",
    VoterStatus.NO_LEADER: "answers, but has no leader",
    VoterStatus.NO_LEADER_NO_READS: "no leader, and reads fail: {error}",
    VoterStatus.READS_FAIL: "reads fail: {error}",
    VoterStatus.READS_WAIT: "reads fail, perhaps because of an election: {error}",
    VoterStatus.UNTRIED: "answers, but no read was tried yet",
    VoterStatus.GONE: "does not answer: {reason}",
    VoterStatus.VACANT: "does not answer: {reason}",
    VoterStatus.UNASKED: "cannot be queried: {reason}",
    VoterStatus.STALE: "its last response is {age} old",
    VoterStatus.OTHER_MEMBER: "its node runs another member",
    VoterStatus.NODE_DOWN: "its node is unreachable",
    VoterStatus.OUT_OF_SIGHT: "its node is unreachable, but may still reach a majority",
    VoterStatus.NO_AGENT: "no agent of this fleet reports it",
    VoterStatus.AGENT_STOPPED: "its agent was stopped",
    VoterStatus.AGENT_STARTING: "its agent does not report etcd yet",
    VoterStatus.NOT_INSTALLED: "its agent finds no etcd on the node",
    VoterStatus.AGENT_SILENT: "its agent is not reporting",
    VoterStatus.AWAITED: "no report since the controller connected",
}
# Why a member does not count towards the quorum. A member's absence takes precedence over its status.
_MEMBER_PROBLEMS: Final[dict[VoterStatus | Absence, str]] = {
    "stopped": "etcd is not running on {}",
    "stuck": "etcd on {} is frozen, short of CPU or unable to join",
    VoterStatus.NEW_LEADER: "etcd on {} has just changed its leader",
    VoterStatus.NO_LEADER: "etcd on {} sees no leader",
    VoterStatus.NO_LEADER_NO_READS: "etcd on {} sees no leader",
    VoterStatus.READS_WAIT: "etcd on {} may be waiting for an election",
    VoterStatus.READS_FAIL: "etcd on {} cannot serve reads",
    VoterStatus.UNTRIED: "etcd on {} has not been tested yet",
    VoterStatus.GONE: "etcd on {} does not answer",
    VoterStatus.VACANT: "etcd on {} has never answered, so it is down or etcd.endpoint is wrong",
    VoterStatus.STALE: "etcd or the agent on {} is frozen",
    VoterStatus.OTHER_MEMBER: "a different etcd member runs on {}",
    VoterStatus.NODE_DOWN: "etcd on {} is unreachable",
    VoterStatus.OUT_OF_SIGHT: "etcd on {} is unreachable",
    VoterStatus.NO_AGENT: "no agent monitors the etcd member {}",
    VoterStatus.AGENT_STOPPED: "the agent on {} is stopped",
    VoterStatus.AGENT_STARTING: "the agent on {} does not report etcd yet",
    VoterStatus.NOT_INSTALLED: "vagus finds no etcd on {}",
    VoterStatus.AGENT_SILENT: "the agent on {} is not reporting",
    VoterStatus.AWAITED: "the agent on {} has not reported yet",
}
# The plural of each template above that needs one.
_PLURALS: Final = {
    _MEMBER_PROBLEMS[VoterStatus.NO_AGENT]: "no agent monitors the etcd members {}",
    _MEMBER_PROBLEMS[VoterStatus.AGENT_STOPPED]: "the agents on {} are stopped",
    _MEMBER_PROBLEMS[VoterStatus.AGENT_STARTING]: "the agents on {} do not report etcd yet",
    _MEMBER_PROBLEMS[VoterStatus.AGENT_SILENT]: "the agents on {} are not reporting",
    _MEMBER_PROBLEMS[VoterStatus.AWAITED]: "the agents on {} have not reported yet",
}
# The name of each bad state of the quorum, for titles and the headline.
STATES: Final = {
    "lost": "etcd has lost quorum",
    "at-risk": "etcd quorum is at risk",
    "churning": "etcd keeps changing its leader",
    "unknown": "etcd's state is unknown",
}
# These names replace those above if the state rests on members that nobody can see.
DOUBTS: Final = {"majority": "etcd's majority is out of sight", "margin": "etcd quorum may be at risk"}
OOM_KILLED: Final = "probably killed for lack of memory"
ADD_MEMBER: Final = "add a third member, because two members tolerate no failure"
WRITES_REFUSED: Final = "writes are refused"
_SHRINK: Final = "compact etcd's history and run `etcdctl defrag` on one member at a time, or raise quota-backend-bytes"
_ETCDCTL: Final = "For etcdctl, you need the member's endpoint and certificates"
# Maps each etcd alarm to its explanation and its remedy.
_ALARMS: Final = {
    NOSPACE: (
        f" (its disk quota is full: {WRITES_REFUSED})",
        f"{_SHRINK}. Then run `etcdctl alarm disarm`. {_ETCDCTL}",
    ),
    CORRUPT: (
        f" (its data is inconsistent: {WRITES_REFUSED})",
        "run `etcdctl endpoint hashkv --cluster`, and replace the member whose hash differs from the majority's. "
        f"Without a majority, restore a snapshot. Then run `etcdctl alarm disarm`. {_ETCDCTL}",
    ),
}
_CHANGES: Final = {
    "member": "{name} joined as a member ({member_id})",
    "learner": "{name} joined as a learner ({member_id})",
    "replaced": "{name} was replaced: member {former_id} became {member_id}",
    "removed": "{name} was removed from the cluster (member {member_id})",
    "promoted": "{name} was promoted from learner to voter",
}
# The cause and the remedy of an election for which the members' links, disks and load offer no reason.
_UNEXPLAINED_ELECTION: Final = (
    "its members lost contact with the leader",
    "check etcd's log on the members (with k3s, the log of k3s), because their links, disks and load show no cause",
)
_HEALTHY: Final = (QuorumOutcome.HEALTHY, QuorumOutcome.SINGLE)
_FAILING: Final = (QuorumOutcome.NO_MARGIN, QuorumOutcome.LEADERLESS, QuorumOutcome.LOST)


def reason(
    tally: Tally, voters: Sequence[Voter], causes: QuorumCauses, findings: Iterable[EtcdFinding], *, finding_leads: bool
) -> str:
    parts = [_headline(tally, voters)]
    parts += [
        f"on {node_label(each.voter.name)}, {each.full_mount} is full" for each in causes.missing if each.full_mount
    ]
    churning = tally.outcome is QuorumOutcome.CHURNING
    if causes.blamed and (churning or (tally.outcome in _FAILING and not causes.missing)):
        parts += [f"etcd's timers do not tolerate the link {_blamed(link)}" for link in causes.blamed[:2]]
    elif churning:
        nothing = "the members' links, disks and load do not explain it, so check etcd's log"
        parts.append(next(iter(_machines(causes)), nothing))
    descriptions = list(map(describe, findings))
    first = 1 if finding_leads else 0
    return _prose((*descriptions[:first], *parts, *descriptions[first:]), voters)


def _prose(clauses: Sequence[str], voters: Sequence[Voter]) -> str:
    """Join clauses into sentences. Like every reason, the result has neither a capital nor a stop at its ends."""
    names = {name for voter in voters for name in (voter.name, voter.node) if name}
    return ". ".join((*clauses[:1], *(sentence(clause, names).removesuffix(".") for clause in clauses[1:])))


def evidence(
    voters: Sequence[Voter],
    causes: QuorumCauses,
    timers: EtcdTimers,
    notes: Iterable[EtcdNote],
    findings: Iterable[EtcdFinding],
) -> tuple[str, ...]:
    limits = (
        f"etcd's heartbeat of {format_ms(timers.heartbeat_s)} and election timeout of {format_ms(timers.election_s)} "
        f"tolerate {format_ms(timers.max_rtt_s)} and {MAX_LOSS:.0%}"
    )
    lines = [f"{node_label(voter.name)}: {_status(voter)}" for voter in voters]
    lines += [f"{_blamed(link)}; {limits}" for link in causes.blamed]
    lines += [*_machines(causes), *map(describe, notes)]
    # Put the remedies first, so that they survive when the list is truncated.
    return limit_lines([*map(with_remedy, findings), *lines], 24)


def with_remedy(finding: EtcdFinding) -> str:
    return f"{describe(finding)}. To fix this, {remedy(finding)}"


def state_summary(tally: Tally, voters: Sequence[Voter]) -> str:
    """Describe only the state of the quorum, without its causes or other etcd problems.

    When another etcd problem is more serious, this text is shown after the description of that problem.
    """
    return _headline(tally, voters)


def impact(finding: EtcdFinding | None) -> str:
    """Return how an etcd problem, such as an alarm, affects etcd's clients. Return "" if no effect is known."""
    match finding:
        case Alarm() if finding.refuses_writes:
            return f"{WRITES_REFUSED}, so nothing that etcd stores can change"
        case NearQuota():
            return "etcd works, but will refuse writes when its database reaches the quota"
        case Stranger(node, _):
            return (
                f"etcd runs as two separate clusters, so its clients on {node_label(node)} see other data than the rest"
            )
    return ""


def out_of_sight(voters: Sequence[Voter]) -> str:
    """Return what a majority that nobody can reach means for etcd's clients."""
    hidden = join_and(node_labels(voter.name for voter in voters if voter.unreported))
    return f"etcd may still have its quorum on {hidden}, but the nodes that cannot reach them cannot use it"


def brief(tally: Tally, voters: Sequence[Voter], cause: EtcdFinding | None) -> str:
    """Describe the quorum's problem in a few words. If `cause` is given, describe only `cause`."""
    if cause is not None:
        return finding_brief(cause)
    return ", and ".join(member_problems(voters)) if tally.outcome in _HEALTHY else _headline(tally, voters)


def election(cause: str) -> str:
    return f"etcd elected a leader, because {cause}"


def past_election_cause(causes: QuorumCauses) -> tuple[str, str]:
    """Return a cause, and a remedy that repeats it. A notification between two elections has only the remedy."""
    if (known := election_cause(causes)) is None:
        return _UNEXPLAINED_ELECTION
    cause, fix = known
    return cause, f"{fix}. Likely cause: {cause}"


def election_cause(causes: QuorumCauses) -> tuple[str, str] | None:
    """Return the most likely cause of elections and its remedy, or None if no cause is known."""
    first = next(iter(causes.starved), None)
    # A link may always have been a little slow. A disk that stalls for a second is the better explanation.
    is_stall = first is not None and first.resource == "disk" and first.value >= 1.0
    if causes.blamed and not is_stall:
        pair, path = causes.blamed[0].subject
        link = f"{path_name(path)} between {' and '.join(node_labels(pair))}"
        problem = "is too slow" if causes.blamed[0].loss is None else "loses too many packets"
        return (
            f"{link} {problem} for etcd",
            "improve the link, or raise etcd's heartbeat interval and election timeout",
        )
    if first is None:
        return None
    if first.resource in ("disk", "pressure"):
        return _starved(
            first
        ), f"move etcd's data on {node_label(first.node)} to an SSD, or stop other heavy writes to its disk"
    return _starved(first), f"move other work away from {node_label(first.node)}"


def finding_brief(finding: EtcdFinding) -> str:
    match finding:
        case Alarm(name):
            return f"alarm {name}"
        case NearQuota():
            return "its database is close to its quota"
        case Unmoved(_, paths):
            addresses = (
                f"addresses that only {' or '.join(map(path_label, paths))} carries" if paths else "Tailscale addresses"
            )
            return f"its members use {addresses}, which cannot fail over"
        case ExpiringCertificate():
            return certificates.brief(finding)
    return describe(finding)


def describe(note: EtcdNote) -> str:
    match note:
        case Alarm(name):
            return f"alarm {name}{_alarm(name)[0]}"
        case NearQuota(node, db_bytes, quota_bytes, assumed):
            quota = f"{'the default' if assumed else 'its'} quota of {quota_bytes / 2**20:.0f} MiB"
            return f"the database of {node_label(node)} has {db_bytes / 2**20:.0f} MiB, {note.used:.0%} of {quota}"
        case Stranger(node, cluster):
            if cluster is None:
                return f"etcd on {node_label(node)} is not a member of this cluster, and is ignored"
            return f"etcd on {node_label(node)} belongs to another cluster ({cluster}), with separate data"
        case Split(term, leader, names):
            return (
                f"split view: {', '.join(node_labels(names))} {'follows' if len(names) == 1 else 'follow'} "
                f"{node_label(leader)} at term {term}"
            )
        case Unmoved(addresses, _):
            return f"{finding_brief(note)} ({', '.join(limit_lines(list(addresses), 3))})"
        case Unnamed(node, where, address):
            return f"the certificate of {node_label(node)} at {where} does not include the service address {address}"
        case ExpiringCertificate():
            return certificates.describe(note)
        case ImpairedLink(subject, node, link, relayed):
            state = f"relayed ({link.relay.value})" if relayed and link.relay else link.state.value
            return f"{node_label(node)} reports the link {subject_label(str(subject))} as {state}"
        case Learner(name, behind):
            state = "does not answer" if behind is None else f"is {behind} entries behind"
            return f"{node_label(name)} is a learner without a vote, and {state}"
        case PastChange(change, age_s):
            return f"{member_change(change)}, {seconds(age_s)} ago"


def remedy(finding: EtcdFinding | None) -> str:
    match finding:
        case Alarm(name):
            return _alarm(name)[1]
        case NearQuota():
            return f"{_SHRINK}. {_ETCDCTL}"
        case Split():
            return "check the links between the members, and compare them with `etcdctl endpoint status --cluster`"
        case Stranger():
            return "delete the data of the wrong cluster, and rejoin its members to the right one"
        case Unmoved():
            return (
                "use these as the service addresses, or rejoin the members one at a time with their service addresses"
            )
        case Unnamed(node, _, address):
            return f"reissue the certificate of {node_label(node)} with {address} as a subject alternative name"
        case ExpiringCertificate():
            return certificates.remedy(finding)
    return ""


def removal(leftover: Leftover) -> str:
    """Return how to remove a member whose server is gone, and what to do if it is not gone."""
    (voter, member), node = leftover, k3s_node(leftover.member)
    name = node_label(voter.name) if voter.node else node or voter.name
    command = f"sudo kubectl delete node {quote(node)}" if node else f"etcdctl member remove {quote(member.id)}"
    remove = f"remove its member: run `{command}` on another server"
    if voter.status is VoterStatus.NO_AGENT:
        return f"if {name} is gone for good, {remove}. If it still runs etcd, add it to vagus"
    if voter.status is VoterStatus.NOT_INSTALLED:
        return (
            f"if you have uninstalled {'k3s' if node else 'etcd'} on {name}, {remove}. If not, run "
            f"`sudo vagus-agent discover` on {name}"
        )
    return f"start {'k3s' if node else 'etcd'} on {name}. If you have uninstalled it, {remove}"


def member_change(change: MemberChange) -> str:
    return _CHANGES[change.what].format_map(change._asdict() | {"name": node_label(change.name)})


def _alarm(name: str) -> tuple[str, str]:
    return _ALARMS.get(name.partition(" ")[0], ("", "see `etcdctl alarm list`"))


def _headline(tally: Tally, voters: Sequence[Voter]) -> str:
    total, readers, problems = len(voters), _names(voters, "reads"), member_problems(voters)
    quorum = f"etcd has quorum with {len(readers)} of {total} members"
    leader = [f"the leader is {node_label(tally.leader)}"] if tally.leader else []
    match tally.outcome:
        case QuorumOutcome.NO_ETCD:
            return "no node runs etcd"
        case QuorumOutcome.HEALTHY:
            state = [f"{quorum}, and can lose {tally.margin}{' more' if len(readers) < total else ''}", *leader]
        case QuorumOutcome.SINGLE:
            state = ["etcd works, but its single member tolerates no failure"]
        case QuorumOutcome.NO_MARGIN if len(readers) <= total // 2:
            state = [f"etcd may have lost its quorum, because reads work on only {len(readers)} of {total} members"]
        case QuorumOutcome.NO_MARGIN if not tally.doubt:
            state = [f"{quorum}, and would lose it with one more failure"]
        case QuorumOutcome.LEADERLESS:
            state = [f"etcd has had no leader for {seconds(tally.leaderless_s)}, so an election may be running"]
        case QuorumOutcome.CHURNING:
            churn = tally.churn
            every = seconds((churn[-1] - churn[0]) / (len(churn) - 1))
            state = [f"etcd had {len(churn)} leader changes in 5 min (one every {every})", *leader]
        case QuorumOutcome.LOST:
            state = [f"{STATES['lost']}. It needs {total // 2 + 1} of its {count(total, 'member')}"]
        case QuorumOutcome.OUT_OF_SIGHT:
            state = [DOUBTS["majority"]]
        case QuorumOutcome.NONE_HEARD | QuorumOutcome.FEW_HEARD:
            state = [f"{STATES['unknown']}, because {problems.pop(0) if problems else 'too few members report'}"]
        case QuorumOutcome.FEW_READ:
            state = [f"etcd works on {join_limited(node_labels(readers))}, but most members are not reporting"]
        case QuorumOutcome.NO_MARGIN | QuorumOutcome.MARGIN_UNKNOWN:
            state = [f"etcd has quorum with at least {len(readers)} of {total} members"]
    return _prose([*state, *problems], voters)


def _names(voters: Sequence[Voter], condition: VoterCondition) -> list[str]:
    return [voter.name for voter in voters if voter.condition == condition]


def member_problems(voters: Sequence[Voter]) -> list[str]:
    """Describe the members that do not count towards the quorum, in one clause per problem.

    Members that do not answer come first, because they are usually the reason why the others have no leader.
    """
    groups: dict[tuple[str, str], list[str]] = {}
    for voter in sorted(voters, key=lambda each: each.etcd is not None):
        if voter.oom_killed:
            key = f"etcd on {{}} was {OOM_KILLED}", ""
        elif voter.status is VoterStatus.UNASKED:
            key = "etcd on {} cannot be queried", f": {voter.report.reason}" if voter.report else ""
        else:
            key = _MEMBER_PROBLEMS.get(voter.absence or voter.status, ""), ""
        if key[0]:
            groups.setdefault(key, []).append(voter.name)
    return [
        (_PLURALS.get(template, template) if len(names) > 1 else template).format(join_and(node_labels(names))) + detail
        for (template, detail), names in groups.items()
    ]


def _status(voter: Voter) -> str:
    etcd = voter.report
    if etcd is None:
        return _STATUS[voter.status]
    if voter.status is VoterStatus.READS:
        detail = f"; {etcd.reason}" if etcd.term is None else f", term {etcd.term}"
        return f"reads in {(etcd.read_s or 0.0) * 1000:.0f} ms{detail}"
    given = etcd.reason or "no reason given"
    return _STATUS[voter.status].format(error=etcd.read_error, reason=given, age=seconds(etcd.age_s))


def _blamed(link: BlamedLink) -> str:
    figures = [] if link.rtt_s is None else [f"RTT {format_ms(link.rtt_s)}"]
    figures += [] if link.loss is None else [f"{link.loss:.0%} lost"]
    return f"{subject_label(str(link.subject))} ({', '.join(figures + (['relayed'] if link.relayed else []))})"


def _machines(causes: QuorumCauses) -> list[str]:
    reached = [
        f"{node_label(member.voter.name)}: {paths}" for member in causes.missing if (paths := _reachability(member))
    ]
    return [*map(_starved, causes.starved), *reached]


def _starved(finding: StarvedMember) -> str:
    match finding.resource:
        case "disk":
            return (
                f"on {node_label(finding.node)}, the disk {finding.device} takes {format_ms(finding.value)} per request"
            )
        case "pressure":
            return f"on {node_label(finding.node)}, all tasks wait for the disk {finding.value:.0%} of the time"
        case "cpu":
            return f"on {node_label(finding.node)}, {finding.value:.0f} tasks are waiting per core"
        case "memory":
            return f"on {node_label(finding.node)}, {finding.value:.0%} of the memory is in use"


def _reachability(finding: MissingVoter) -> str:
    reached, lost = " and ".join(map(path_name, finding.reached)), " or ".join(map(path_name, finding.unreached))
    if reached:
        return f"peers reach its node via {reached}" + (lost and f", but not via {lost}")
    return lost and f"no peer reaches its node via {lost}"
