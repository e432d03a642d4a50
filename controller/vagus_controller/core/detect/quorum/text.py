"""Builds the text of the verdict on etcd's quorum: the one-line reason and the lines of evidence."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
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
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import format_ms, limit_lines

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
    VoterStatus.NODE_DOWN: "its agent is silent and no peer reaches the node",
    VoterStatus.NO_AGENT: "no agent of this fleet reports it",
    VoterStatus.AGENT_STOPPED: "its agent was stopped",
    VoterStatus.AGENT_STARTING: "its agent does not report etcd yet",
    VoterStatus.AGENT_SILENT: "its agent is silent",
    VoterStatus.AWAITED: "no report since the controller connected",
}
_WHY_MISSING: Final[dict[VoterStatus | Absence, str]] = {
    "stopped": "not running",
    "stuck": "frozen, short of CPU, or unable to join",
    VoterStatus.STALE: "frozen, or its agent is frozen",
    VoterStatus.OTHER_MEMBER: "runs another member",
    VoterStatus.NODE_DOWN: "missing",
}
OOM_KILLED: Final = "probably killed for lack of memory"
WRITES_REFUSED: Final = "writes are refused"
_SHRINK: Final = "compact etcd's history and run `etcdctl defrag` on one member at a time, or raise quota-backend-bytes"
# Maps each etcd alarm to its explanation and its remedy.
_ALARMS: Final = {
    NOSPACE: (f" (its disk quota is full: {WRITES_REFUSED})", f"{_SHRINK}; then run `etcdctl alarm disarm`"),
    CORRUPT: (
        f" (its data is inconsistent: {WRITES_REFUSED})",
        "replace the affected member, then run `etcdctl alarm disarm`",
    ),
}
_CHANGES: Final = {
    "member": "{name} joined as a member ({member_id})",
    "learner": "{name} joined as a learner ({member_id})",
    "replaced": "{name} was replaced: member {former_id} became {member_id}",
    "removed": "{name} was removed from the cluster (member {member_id})",
    "promoted": "{name} was promoted from learner to voter",
}
_HEALTHY: Final = (QuorumOutcome.HEALTHY, QuorumOutcome.SINGLE)
_FAILING: Final = (QuorumOutcome.NO_MARGIN, QuorumOutcome.LEADERLESS, QuorumOutcome.LOST)


def reason(
    tally: Tally, voters: Sequence[Voter], causes: QuorumCauses, findings: Iterable[EtcdFinding], *, finding_leads: bool
) -> str:
    parts = [_headline(tally, voters)]
    missing = [
        f"{member.voter.name}: {explanation}" for member in causes.missing if (explanation := _why_missing(member))
    ]
    churning = tally.outcome is QuorumOutcome.CHURNING
    if missing and tally.outcome in (*_HEALTHY, *_FAILING):
        parts[0] += f" ({'; '.join(limit_lines(missing, 4))})"
    elif causes.blamed and (churning or tally.outcome in _FAILING):
        parts.append(f"{'; '.join(map(_blamed, causes.blamed[:2]))}: more than etcd's timers tolerate")
    elif churning:
        nothing = "the members' links, disks and load do not explain it: check etcd's log"
        parts.append(next(iter(_machines(causes)), nothing))
    descriptions = list(map(describe, findings))
    first = 1 if finding_leads else 0
    return "; ".join((*descriptions[:first], *parts, *descriptions[first:]))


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
    lines = [f"{voter.name}: {_status(voter)}" for voter in voters]
    lines += [f"{_blamed(link)}; {limits}" for link in causes.blamed]
    lines += [*_machines(causes), *map(describe, notes)]
    # Put the remedies first, so that they survive when the list is truncated.
    return limit_lines([*map(with_remedy, findings), *lines], 24)


def with_remedy(finding: EtcdFinding) -> str:
    return f"{describe(finding)}: {remedy(finding)}"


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
            return f"clients of etcd on {node} see other data than the rest of the cluster"
    return ""


def brief(tally: Tally, voters: Sequence[Voter], cause: EtcdFinding | None) -> str:
    """Describe the quorum's problem in a few words. If `cause` is given, describe only `cause`."""
    if cause is not None:
        return finding_brief(cause)
    return _trouble(voters) if tally.outcome in _HEALTHY else _headline(tally, voters)


def finding_brief(finding: EtcdFinding) -> str:
    match finding:
        case Alarm(name):
            return f"alarm {name}"
        case NearQuota():
            return "its database is close to its quota"
        case Unmoved(_, paths):
            addresses = f"addresses that only {' or '.join(paths)} carries" if paths else "Tailscale addresses"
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
            return f"the database of {node} has {db_bytes / 2**20:.0f} MiB, {note.used:.0%} of {quota}"
        case Stranger(node, cluster):
            if cluster is None:
                return f"{node}: its etcd is not a member of this cluster, and is ignored"
            return f"{node}: its etcd belongs to another cluster ({cluster}), with separate data"
        case Split(term, leader, names):
            return (
                f"split view: {', '.join(names)} {'follows' if len(names) == 1 else 'follow'} {leader} at term {term}"
            )
        case Unmoved(addresses, _):
            return f"{finding_brief(note)} ({', '.join(limit_lines(list(addresses), 3))})"
        case Unnamed(node, where, address):
            return f"the certificate of {node} at {where} does not include the service address {address}"
        case ExpiringCertificate():
            return certificates.describe(note)
        case ImpairedLink(subject, node, link, relayed):
            state = f"relayed ({link.relay.value})" if relayed and link.relay else link.state.value
            return f"{subject}: {node} sees it {state}" + (f": {link.reason}" if link.reason else "")
        case Learner(name, behind):
            state = "does not answer" if behind is None else f"{behind} entries behind"
            return f"{name} is a learner, {state}: it does not vote"
        case PastChange(change, age_s):
            return f"{member_change(change)}, {seconds(age_s)} ago"


def remedy(finding: EtcdFinding | None) -> str:
    match finding:
        case Alarm(name):
            return _alarm(name)[1]
        case NearQuota():
            return _SHRINK
        case Split():
            return "check the links between the members, and compare them with `etcdctl endpoint status --cluster`"
        case Stranger():
            return "delete the data of the wrong cluster, and rejoin its members to the right one"
        case Unmoved():
            return (
                "use these as the service addresses, or rejoin the members one at a time with their service addresses"
            )
        case Unnamed(node, _, address):
            return f"{node}: reissue it with {address} as a subject alternative name"
        case ExpiringCertificate():
            return certificates.remedy(finding)
    return ""


def member_change(change: MemberChange) -> str:
    return _CHANGES[change.what].format_map(change._asdict())


def _alarm(name: str) -> tuple[str, str]:
    return _ALARMS.get(name.partition(" ")[0], ("", "see `etcdctl alarm list`"))


def _headline(tally: Tally, voters: Sequence[Voter]) -> str:
    total, readers, trouble = len(voters), _names(voters, "reads"), _trouble(voters)
    read, tail = f"{len(readers)} of {total} members serve reads", f"; {trouble}" if trouble else ""
    leader, churn = tally.leader or "unknown", tally.churn
    match tally.outcome:
        case QuorumOutcome.NO_ETCD:
            return "no node runs etcd"
        case QuorumOutcome.HEALTHY:
            return f"{read}, {tally.margin} more may fail, leader {leader}{tail}"
        case QuorumOutcome.SINGLE:
            return f"the only member serves reads, but a single member tolerates no failure{tail}"
        case QuorumOutcome.NO_MARGIN:
            return f"{read}: one more failure loses quorum{tail}"
        case QuorumOutcome.LEADERLESS:
            return (
                f"no leader for {seconds(tally.leaderless_s)}: an election is running, or quorum is being lost: "
                f"{trouble}"
            )
        case QuorumOutcome.CHURNING:
            every = seconds((churn[-1] - churn[0]) / (len(churn) - 1))
            return f"{len(churn)} leader changes in 5 min (one every {every}), now {leader}{tail}"
        case QuorumOutcome.LOST:
            return f"none of {total} members serves reads, and {total // 2 + 1} must agree: {trouble}"
        case QuorumOutcome.NONE_HEARD:
            return f"none of {total} members is reporting: {trouble}"
        case QuorumOutcome.FEW_HEARD:
            return f"only {total - len(_names(voters, 'unheard'))} of {total} members are reporting: {trouble}"
        case QuorumOutcome.FEW_READ:
            return f"reads work through {', '.join(readers)}, but most members are not reporting{tail}"
        case QuorumOutcome.MARGIN_UNKNOWN:
            return f"{read}; {'; '.join(_excuses(voters))}"


def _names(voters: Sequence[Voter], condition: VoterCondition) -> list[str]:
    return [voter.name for voter in voters if voter.condition == condition]


def _trouble(voters: Sequence[Voter]) -> str:
    """List the etcd members that do not contribute to the quorum, grouped by reason."""
    reads, vacant = (
        bool(_names(voters, "reads")),
        [voter.name for voter in voters if voter.status is VoterStatus.VACANT],
    )
    killed = [voter.name for voter in voters if voter.oom_killed]
    vacant = [name for name in vacant if name not in killed]
    groups = (
        (killed, OOM_KILLED),
        ([name for name in _names(voters, "failing") if name not in killed] + vacant * reads, "failing"),
        (_names(voters, "electing"), "without a leader"),
        (vacant * (not reads), "never answered: etcd is down there, or etcd.endpoint is wrong"),
        ([voter.name for voter in voters if voter.unreported], "unheard"),
    )
    return "; ".join((*(f"{', '.join(names)} {label}" for names, label in groups if names), *_excuses(voters)))


def _excuses(voters: Sequence[Voter]) -> tuple[str, ...]:
    by_status: dict[str, list[str]] = {}
    for voter in voters:
        if voter.excused:
            by_status.setdefault(_status(voter), []).append(voter.name)
    return limit_lines([f"{', '.join(names)} {excuse}" for excuse, names in by_status.items()], 2)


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
    return f"{link.subject}: {', '.join(figures + ['relayed'] * link.relayed)}"


def _machines(causes: QuorumCauses) -> list[str]:
    reached = [f"{member.voter.name}: {paths}" for member in causes.missing if (paths := _reachability(member))]
    return [*map(_starved, causes.starved), *reached]


def _starved(finding: StarvedMember) -> str:
    match finding.resource:
        case "disk":
            return f"{finding.node}: its disk {finding.device} takes {format_ms(finding.value)} per request"
        case "pressure":
            return f"{finding.node}: all tasks wait for the disk {finding.value:.0%} of the time"
        case "cpu":
            return f"{finding.node}: {finding.value:.0f} tasks are waiting per core"
        case "memory":
            return f"{finding.node}: {finding.value:.0%} of its memory is in use"


def _why_missing(finding: MissingVoter) -> str:
    full = f"its file system {finding.full_mount} is full" if finding.full_mount else ""
    return ", ".join(
        filter(None, (_WHY_MISSING.get(finding.voter.absence or finding.voter.status), full, _reachability(finding)))
    )


def _reachability(finding: MissingVoter) -> str:
    if finding.reached:
        lost = f", but not via {' or '.join(finding.unreached)}" if finding.unreached else ""
        return f"peers reach its node via {' and '.join(finding.reached)}{lost}"
    return f"no peer reaches its node via {' or '.join(finding.unreached)}" if finding.unreached else ""
