"""Text for the reason and evidence of the verdict on etcd's quorum."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.certificates import text as certificates
from vagus_controller.core.detect.certificates.facts import Expiring
from vagus_controller.core.detect.quorum.facts import (
    CORRUPT,
    LOSS,
    NOSPACE,
    Absence,
    Alarm,
    Attention,
    Blamed,
    Causes,
    Impaired,
    Learner,
    MemberChange,
    Missing,
    NearQuota,
    Note,
    Outcome,
    PastChange,
    Split,
    Standing,
    Starved,
    Status,
    Stranger,
    Tally,
    Timers,
    Unmoved,
    Unnamed,
    Voter,
)
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import ms, some

_STATUS: Final = {
    Status.NEW_LEADER: "answers, and its leader has just changed",
    Status.NO_LEADER: "answers, but has no leader",
    Status.NO_LEADER_NO_READS: "no leader, and reads fail: {error}",
    Status.READS_FAIL: "reads fail: {error}",
    Status.READS_WAIT: "reads fail, perhaps because of an election: {error}",
    Status.UNTRIED: "answers, but no read was tried yet",
    Status.GONE: "does not answer: {reason}",
    Status.VACANT: "does not answer: {reason}",
    Status.UNASKED: "cannot be queried: {reason}",
    Status.STALE: "its last response is {age} old",
    Status.OTHER_MEMBER: "its node runs another member",
    Status.NODE_DOWN: "its agent is silent and no peer reaches the node",
    Status.NO_AGENT: "no agent of this fleet reports it",
    Status.AGENT_STOPPED: "its agent was stopped",
    Status.AGENT_STARTING: "its agent does not report etcd yet",
    Status.AGENT_SILENT: "its agent is silent",
    Status.AWAITED: "no report since the controller connected",
}
_WHY_MISSING: Final[dict[Status | Absence, str]] = {
    "stopped": "not running",
    "stuck": "frozen, short of CPU, or unable to join",
    Status.STALE: "frozen, or its agent is frozen",
    Status.OTHER_MEMBER: "runs another member",
    Status.NODE_DOWN: "missing",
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
_HEALTHY: Final = (Outcome.HEALTHY, Outcome.SINGLE)
_FAILING: Final = (Outcome.NO_MARGIN, Outcome.LEADERLESS, Outcome.LOST)


def reason(
    tally: Tally, voters: Sequence[Voter], causes: Causes, attentions: Iterable[Attention], *, finding_leads: bool
) -> str:
    parts = [_headline(tally, voters)]
    missing = [f"{each.voter.name}: {why}" for each in causes.missing if (why := _why_missing(each))]
    churning = tally.outcome is Outcome.CHURNING
    if missing and tally.outcome in (*_HEALTHY, *_FAILING):
        parts[0] += f" ({'; '.join(some(missing, 4))})"
    elif causes.blamed and (churning or tally.outcome in _FAILING):
        parts.append(f"{'; '.join(map(_blamed, causes.blamed[:2]))}: more than etcd's timers tolerate")
    elif churning:
        nothing = "the members' links, disks and load do not explain it: check etcd's log"
        parts.append(next(iter(_machines(causes)), nothing))
    findings = list(map(describe, attentions))
    first = 1 if finding_leads else 0
    return "; ".join((*findings[:first], *parts, *findings[first:]))


def evidence(
    voters: Sequence[Voter], causes: Causes, timers: Timers, notes: Iterable[Note], attentions: Iterable[Attention]
) -> tuple[str, ...]:
    limits = (
        f"etcd's heartbeat of {ms(timers.heartbeat_s)} and election timeout of {ms(timers.election_s)} tolerate "
        f"{ms(timers.round_trip_s)} and {LOSS:.0%}"
    )
    lines = [f"{voter.name}: {_status(voter)}" for voter in voters]
    lines += [f"{_blamed(each)}; {limits}" for each in causes.blamed]
    lines += [*_machines(causes), *map(describe, notes)]
    # The remedies come first, so that a long list does not cut them off.
    return some([*map(with_remedy, attentions), *lines], 24)


def with_remedy(found: Attention) -> str:
    return f"{describe(found)}: {remedy(found)}"


def state_summary(tally: Tally, voters: Sequence[Voter]) -> str:
    """Describe only the state of the quorum, for use after a more serious finding."""
    return _headline(tally, voters)


def impact(found: Attention | None) -> str:
    """Return what the finding means for etcd's clients, or "" if it does not affect them yet."""
    match found:
        case Alarm() if found.refuses_writes:
            return f"{WRITES_REFUSED}, so nothing that etcd stores can change"
        case NearQuota():
            return "etcd works, but will refuse writes when its database reaches the quota"
        case Stranger(node, _):
            return f"clients of etcd on {node} see other data than the rest of the cluster"
    return ""


def brief(tally: Tally, voters: Sequence[Voter], cause: Attention | None) -> str:
    """Return a short form of the quorum's reason. If `cause` is given, describe that instead of the members."""
    if cause is not None:
        return attention_brief(cause)
    return _trouble(voters) if tally.outcome in _HEALTHY else _headline(tally, voters)


def attention_brief(found: Attention) -> str:
    match found:
        case Alarm(name):
            return f"alarm {name}"
        case NearQuota():
            return "its database is close to its quota"
        case Unmoved(_, paths):
            whose = f"addresses that only {' or '.join(paths)} carries" if paths else "Tailscale addresses"
            return f"its members use {whose}, which cannot fail over"
        case Expiring():
            return certificates.brief(found)
    return describe(found)


def describe(note: Note) -> str:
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
            return f"{attention_brief(note)} ({', '.join(some(list(addresses), 3))})"
        case Unnamed(node, where, address):
            return f"the certificate of {node} at {where} does not include the service address {address}"
        case Expiring():
            return certificates.describe(note)
        case Impaired(subject, node, link, relayed):
            how = f"relayed ({link.relay.value})" if relayed and link.relay else link.state.value
            return f"{subject}: {node} sees it {how}" + (f": {link.reason}" if link.reason else "")
        case Learner(name, behind):
            how = "does not answer" if behind is None else f"{behind} entries behind"
            return f"{name} is a learner, {how}: it does not vote"
        case PastChange(change, age_s):
            return f"{member_change(change)}, {seconds(age_s)} ago"


def remedy(found: Attention | None) -> str:
    match found:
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
        case Expiring():
            return certificates.remedy(found)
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
        case Outcome.NO_ETCD:
            return "no node runs etcd"
        case Outcome.HEALTHY:
            return f"{read}, {tally.margin} more may fail, leader {leader}{tail}"
        case Outcome.SINGLE:
            return f"the only member serves reads, but a single member tolerates no failure{tail}"
        case Outcome.NO_MARGIN:
            return f"{read}: one more failure loses quorum{tail}"
        case Outcome.LEADERLESS:
            return (
                f"no leader for {seconds(tally.leaderless_s)}: an election is running, or quorum is being lost: "
                f"{trouble}"
            )
        case Outcome.CHURNING:
            every = seconds((churn[-1] - churn[0]) / (len(churn) - 1))
            return f"{len(churn)} leader changes in 5 min (one every {every}), now {leader}{tail}"
        case Outcome.LOST:
            return f"none of {total} members serves reads, and {total // 2 + 1} must agree: {trouble}"
        case Outcome.NONE_HEARD:
            return f"none of {total} members is reporting: {trouble}"
        case Outcome.FEW_HEARD:
            return f"only {total - len(_names(voters, 'unheard'))} of {total} members are reporting: {trouble}"
        case Outcome.FEW_READ:
            return f"reads work through {', '.join(readers)}, but most members are not reporting{tail}"
        case Outcome.MARGIN_UNKNOWN:
            return f"{read}; {'; '.join(_excuses(voters))}"


def _names(voters: Sequence[Voter], standing: Standing) -> list[str]:
    return [each.name for each in voters if each.standing == standing]


def _trouble(voters: Sequence[Voter]) -> str:
    """List the etcd members that do not contribute to the quorum, grouped by reason."""
    reads, vacant = bool(_names(voters, "reads")), [each.name for each in voters if each.status is Status.VACANT]
    killed = [each.name for each in voters if each.oom_killed]
    vacant = [name for name in vacant if name not in killed]
    wrong = (
        (killed, OOM_KILLED),
        ([name for name in _names(voters, "failing") if name not in killed] + vacant * reads, "failing"),
        (_names(voters, "electing"), "without a leader"),
        (vacant * (not reads), "never answered: etcd is down there, or etcd.endpoint is wrong"),
        ([each.name for each in voters if each.unreported], "unheard"),
    )
    return "; ".join((*(f"{', '.join(names)} {how}" for names, how in wrong if names), *_excuses(voters)))


def _excuses(voters: Sequence[Voter]) -> tuple[str, ...]:
    whose: dict[str, list[str]] = {}
    for voter in voters:
        if voter.excused:
            whose.setdefault(_status(voter), []).append(voter.name)
    return some([f"{', '.join(names)} {excuse}" for excuse, names in whose.items()], 2)


def _status(voter: Voter) -> str:
    etcd = voter.report
    if etcd is None:
        return _STATUS[voter.status]
    if voter.status is Status.READS:
        detail = f"; {etcd.reason}" if etcd.term is None else f", term {etcd.term}"
        return f"reads in {(etcd.read_s or 0.0) * 1000:.0f} ms{detail}"
    given = etcd.reason or "no reason given"
    return _STATUS[voter.status].format(error=etcd.read_error, reason=given, age=seconds(etcd.age_s))


def _blamed(link: Blamed) -> str:
    figures = [] if link.rtt_s is None else [f"RTT {ms(link.rtt_s)}"]
    figures += [] if link.loss is None else [f"{link.loss:.0%} lost"]
    return f"{link.subject}: {', '.join(figures + ['relayed'] * link.relayed)}"


def _machines(causes: Causes) -> list[str]:
    reached = [f"{each.voter.name}: {paths}" for each in causes.missing if (paths := _reach(each))]
    return [*map(_starved, causes.starved), *reached]


def _starved(found: Starved) -> str:
    match found.by:
        case "disk":
            return f"{found.node}: its disk {found.device} takes {ms(found.value)} per request"
        case "pressure":
            return f"{found.node}: all tasks wait for the disk {found.value:.0%} of the time"
        case "cpu":
            return f"{found.node}: {found.value:.0f} tasks are waiting per core"
        case "memory":
            return f"{found.node}: {found.value:.0%} of its memory is in use"


def _why_missing(found: Missing) -> str:
    full = f"its file system {found.full_mount} is full" if found.full_mount else ""
    return ", ".join(filter(None, (_WHY_MISSING.get(found.voter.absence or found.voter.status), full, _reach(found))))


def _reach(found: Missing) -> str:
    if found.reached:
        lost = f", but not via {' or '.join(found.unreached)}" if found.unreached else ""
        return f"peers reach its node via {' and '.join(found.reached)}{lost}"
    return f"no peer reaches its node via {' or '.join(found.unreached)}" if found.unreached else ""
