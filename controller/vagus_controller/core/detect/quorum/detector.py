"""Determines whether etcd has a quorum. Each agent queries the etcd member on its own node and reports the result.

The main test is a linearizable read, which succeeds only if there is a quorum. A "voter" is a voting etcd member. The
verdict has one of these states:

- "none": no node runs etcd.
- "healthy": a majority of the voters serve reads, and the quorum would survive one more failure. A working cluster with
  a single voter is healthy too.
- "at-risk": there is a quorum or an election is running, but the quorum would not survive one more failure.
- "churning": there is a quorum, but the leader or the Raft term changed 3 times in 5 minutes. The election that ends a
  loss of quorum does not count as a change, and neither does a planned one (see `elections.py`).
- "lost": no voter serves reads, and the voters that are not failing are too few to form a majority.
- "unknown": too few voters report, or too few agents can query their member. This state becomes a warning after a
  minute. It becomes critical instead if no member serves reads and at least one member is known to fail or hang.

One successful read proves that there is a quorum. Failed reads prove less. If the silent voters could form a majority
among themselves, the quorum may still exist (see `sight.py`). These rules decide whether a member counts as
failing:

- Reads also fail during a normal election. So a member that answers counts as failing only after its reads have failed
  for longer than an election takes. The cluster's timers determine this duration.
- A member that does not answer counts as failing at once, but only if its agent has reached the member before.
  Otherwise the agent may simply be querying the wrong endpoint.

The following problems are reported in every state:

- etcd alarms, and a database that is close to its quota;
- members that follow different leaders for longer than an election takes;
- nodes whose etcd belongs to another cluster;
- certificates that expire soon or lack the node's service address;
- members that use Tailscale addresses.

`members.py` finds the causes, and `quorum/ranking.py` decides which problem is named first.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

import msgspec

from vagus_controller.config import Config
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate, ExpiryStage
from vagus_controller.core.detect.liveness.evidence import check_peers, is_gone_after_shutdown
from vagus_controller.core.detect.quorum import members, ranking, sight, text
from vagus_controller.core.detect.quorum.elections import ElectionWatch
from vagus_controller.core.detect.quorum.facts import (
    NOSPACE,
    Alarm,
    EtcdError,
    EtcdFinding,
    EtcdNote,
    EtcdTimers,
    Learner,
    NearQuota,
    QuorumCauses,
    QuorumOutcome,
    Split,
    Stranger,
    Tally,
    Unmoved,
    Unnamed,
    Voter,
    VoterStatus,
)
from vagus_controller.core.detect.quorum.leftovers import LeftoverWatch
from vagus_controller.core.detect.quorum.quota import QuotaMonitor
from vagus_controller.core.detect.quorum.secession import SecessionWatch
from vagus_controller.core.detect.verdict import UNKNOWN_S, QuorumFacts, Verdict, next_verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.skipping import Results
from vagus_controller.models.records import SEVERITY_ORDER, Severity
from vagus_faults.oom import ETCD
from vagus_protocol.messages import Etcd, EtcdMember

_HISTORY_S: Final = 3600.0
# Maximum number of leader changes remembered. This bounds memory, and is far above the threshold for churning.
_MAX_CHANGES: Final = 1000
# The Raft term normally only grows, but it drops when a cluster is restored from a backup. The detector accepts a lower
# term after no member has reported the higher term for this many seconds.
_FORGET_TERM_S: Final = 60.0

_WELL: Final = ("healthy", Severity.OK)
_SEVERITY: Final = {
    "none": Severity.OK,
    "healthy": Severity.OK,
    "at-risk": Severity.WARNING,
    "churning": Severity.WARNING,
    "lost": Severity.CRITICAL,
    "unknown": Severity.UNKNOWN,
}
_STATE: Final = {
    QuorumOutcome.NO_ETCD: "none",
    QuorumOutcome.HEALTHY: "healthy",
    QuorumOutcome.SINGLE: "healthy",
    QuorumOutcome.NO_MARGIN: "at-risk",
    QuorumOutcome.LEADERLESS: "at-risk",
    QuorumOutcome.CHURNING: "churning",
    QuorumOutcome.LOST: "lost",
    QuorumOutcome.OUT_OF_SIGHT: "unknown",
    QuorumOutcome.NONE_HEARD: "unknown",
    QuorumOutcome.FEW_HEARD: "unknown",
    QuorumOutcome.FEW_READ: "unknown",
    QuorumOutcome.MARGIN_UNKNOWN: "unknown",
}


class QuorumFindings(msgspec.Struct, frozen=True):
    """The facts on which the quorum verdict is based.

    `margin` is the number of voting members that can still fail without losing quorum.
    """

    voters: tuple[Voter, ...] = ()
    leader: str = ""
    term: int | None = None
    margin: int | None = None
    # The node name of every member, including learners. A member without an agent appears under its own name.
    members: tuple[str, ...] = ()


class QuorumDetector:
    def __init__(self, config: Config) -> None:
        self._subject = config.fleet
        self._quality = config.failover.quality
        self._verdict: Verdict | None = None
        # The newest member list that any member of the cluster has reported.
        self._membership: tuple[EtcdMember, ...] = ()
        self._reported_timers: list[EtcdTimers] = []
        # When the reads of each member were first seen to fail.
        self._reads_failing_since: dict[str, float] = {}
        # Some etcd members use an address that exists on only one path, so their traffic cannot fail over. This maps
        # each such member's ID to that path.
        self._path_of: dict[str, str] = {}
        self._cluster = ""
        self._node_of: dict[str, str] = {}
        self._membership_log = members.MembershipLog()
        self._certificates = members.MemberCertificates()
        self._quota = QuotaMonitor()
        self._secession = SecessionWatch()
        self._leftovers = LeftoverWatch()
        self._member_nodes: frozenset[str] = frozenset()
        self._leadership: tuple[str, int] | None = None
        self._leadership_at = self._out_of_sight_at = 0.0
        self._changes: deque[float] = deque(maxlen=_MAX_CHANGES)
        self.elections = ElectionWatch()
        self._leaderless_since: float | None = None
        # The time since which some voting member has been waiting for an election.
        self._electing_since: float | None = None
        # The time since which members have been following different leaders.
        self._split_since: float | None = None
        self.findings = QuorumFindings()
        self._results: Results[str, Verdict] = Results()

    def members(self) -> frozenset[str]:
        """Return the nodes that run a voting etcd member, as of the last `evaluate`."""
        return self._member_nodes

    @property
    def timers(self) -> EtcdTimers:
        return members.effective_timers(self._quality, self._membership, min(self._reported_timers, default=None))

    @property
    def election_timers(self) -> EtcdTimers:
        """Return the heartbeat interval and election timeout that determine how long an etcd election may take."""
        return members.slowest_timers(self._quality, self._membership, self._reported_timers)

    def missing(self) -> frozenset[str]:
        """Return the nodes whose voting etcd member does not appear to be part of a quorum."""
        voters = self.findings.voters
        return frozenset(
            voter.node for voter in voters if voter.node and voter.condition != "reads" and not voter.excused
        )

    def evaluate(self, fleet: Fleet, now: float) -> Verdict:
        """Return the verdict. A healthy cluster is evaluated again only when a member reports or is late."""
        inputs = fleet.state_inputs, {node: fleet.nodes[node].revision for node in self._member_nodes}
        if (verdict := self._results.get(self._subject, inputs, now)) is not None:
            self._leadership_at = now
            self.elections.record_unchanged(now)
            return verdict
        verdict, until = self._evaluate(fleet, now)
        self._results.keep(self._subject, inputs, until, verdict)
        return verdict

    def _evaluate(self, fleet: Fleet, now: float) -> tuple[Verdict, float]:
        """Return the verdict, and until when it is valid if no member reports and no node's state changes."""
        self._quality = fleet.config.failover.quality
        hosts = [state for state in fleet.nodes.values() if state.runs_etcd]
        if not (hosts or self._membership) and self._verdict is not None and self._verdict.state == "none":
            return self._verdict, math.inf
        was_well = self._verdict is not None and (self._verdict.state, self._verdict.severity) == _WELL
        reports = {state.name: etcd for state in hosts if (etcd := _fresh_etcd_report(fleet, state, now)) is not None}
        # Pass all nodes, not only the nodes known to run etcd. A node that died before this controller started has
        # never reported that it runs etcd.
        self._update_membership(list(fleet.nodes.values()), reports, now)
        voters = self._allow_for_election(self._collect_voters(fleet, hosts, now), now)
        voters = sight.with_hidden_majority(fleet, voters, now)
        self._member_nodes = frozenset(voter.node for voter in voters if voter.node is not None)
        self._track_leadership(voters, now)
        self.elections.observe(fleet, voters, self.timers, now)
        tally = self._tally_voters(voters, now)
        state = _STATE[tally.outcome]
        severity = self._severity(fleet, state, voters, now)
        healthy = state in ("none", "healthy") and severity in (Severity.OK, Severity.INFO)
        causes = QuorumCauses() if healthy else members.find_causes(fleet, voters, self.timers, now)
        if tally.churn:
            causes = self.elections.with_past_causes(causes)
        strangers, split = self._find_strangers(reports, now), self._find_split(voters, now)
        findings = ranking.rank_findings(self._collect_findings(fleet, voters, split, strangers, now))
        facts = _build_facts(tally, voters, causes, findings, severity, self.election_timers, self._membership)
        listed = {self._name(member.id): member for member in self._membership}
        if (leftovers := self._leftovers.find(voters, listed, now)) and not facts.remedy:
            uninstalled = tuple(voter.name for voter, _ in leftovers if voter.status is VoterStatus.NOT_INSTALLED)
            facts = msgspec.structs.replace(facts, remedy=text.removal(leftovers[0]), uninstalled=uninstalled)
        severity = max((severity, *map(members.finding_severity, findings)), key=SEVERITY_ORDER.index)
        leader, term = self._leadership if self._leadership is not None else ("", None)
        self.findings = QuorumFindings(
            voters=tuple(voters),
            leader=self._name(leader) if any(voter.condition == "reads" for voter in voters) else "",
            term=term,
            margin=tally.margin,
            members=self._all_members(voters),
        )
        notes: list[EtcdNote] = [
            *strangers,
            *causes.impaired,
            *self._learners(reports),
            *self._membership_log.recent(now),
            *split,
        ]
        reason = text.reason(tally, voters, causes, findings, finding_leads=facts.finding_leads)
        evidence = text.evidence(voters, causes, self.timers, notes, findings)
        self._verdict = next_verdict(
            self._verdict, "quorum", self._subject, state, severity, reason, evidence, now, facts
        )
        is_well = was_well and (state, severity) == _WELL and not (findings or notes)
        return self._verdict, self._steady_until(fleet, hosts, voters, now) if is_well else now

    def _steady_until(self, fleet: Fleet, hosts: list[NodeState], voters: list[Voter], now: float) -> float:
        """Return until when a healthy cluster stays so without a message. Return `now` while any other timer runs."""
        is_steady = (
            all(voter.status is VoterStatus.READS for voter in voters)
            and self._member_nodes == {state.name for state in hosts}
            and self._leadership_at == now
            and self.elections.is_calm(now)
            and not self._secession.has_disagreement
        )
        return min(fleet.fresh_until((node, node), now) for node in self._member_nodes) if is_steady else now

    def _severity(self, fleet: Fleet, state: str, voters: list[Voter], now: float) -> Severity:
        conditions = {voter.condition for voter in voters}
        if self._is_election(voters, now) and state in ("healthy", "at-risk"):
            return Severity.INFO
        if state == "healthy" and conditions != {"reads"}:
            return Severity.WARNING
        if state == "unknown" and any(voter.status is VoterStatus.OUT_OF_SIGHT for voter in voters):
            # The unreachable nodes are critical themselves, once the usual wait has shown that this is no blip.
            self._out_of_sight_at = now
            return Severity.WARNING
        if state == "unknown" and self._unknown_s(fleet, now) >= UNKNOWN_S:
            broken = "failing" in conditions or any(voter.absence == "stuck" for voter in voters)
            return Severity.CRITICAL if broken and "reads" not in conditions else Severity.WARNING
        vacant = any(voter.status is VoterStatus.VACANT for voter in voters)
        if state == "unknown" and vacant and all(voter.etcd is None for voter in voters):
            # Either etcd is down or the configured endpoints are wrong. Both need an operator.
            return Severity.WARNING
        return _SEVERITY[state]

    def _unknown_s(self, fleet: Fleet, now: float) -> float:
        """Return for how many seconds the quorum state has been unknown while its members could report."""
        if self._verdict is None or self._verdict.state != "unknown" or not fleet.connected:
            return 0.0
        return now - max(self._verdict.since, fleet.session_at or 0.0, self._out_of_sight_at)

    def pop_updates(self) -> list[str]:
        """Return a description of each etcd membership change since the last call."""
        changes, self._membership_log.pending = self._membership_log.pending, []
        return [text.member_change(change) for change in changes]

    @property
    def leader_changed_at(self) -> float | None:
        return self._changes[-1] if self._changes else None

    def changes_1h(self, now: float) -> int:
        """Return the number of etcd leader changes in the last hour."""
        return sum(at > now - _HISTORY_S for at in self._changes)

    # --- Voting members ----------------------------------------------------------------------------------------------

    def _update_membership(self, nodes: list[NodeState], reports: dict[str, Etcd], now: float) -> None:
        lists = [etcd for etcd in reports.values() if etcd.answering and etcd.members]
        if lists:
            self._cluster = self._choose_cluster(lists)
            lists = [etcd for etcd in lists if not self._is_other_cluster(etcd)]
            self._reported_timers = members.reported_timers(lists)
            newest = max(lists, key=lambda etcd: (etcd.read_s is not None, etcd.applied_index or 0))
            self._membership = newest.members
            if newest.read_s is not None:
                # Log membership changes only if the list comes from a member that serves reads. Other members may have
                # an outdated list. Log the changes now, because the code below forgets which nodes the removed members
                # ran on.
                self._map_members_to_nodes(nodes)
                self._membership_log.observe(self._membership, self._name, now)
        # A member that stops answering no longer reports its ID. So remember each member's node until the member is
        # removed from the member list.
        listed = {member.id for member in self._membership}
        self._node_of = {member: node for member, node in self._node_of.items() if member in listed}
        # Each agent reports the path over which it reaches each other member, except for members on its own LAN. No
        # single report is complete, so merge the reports of all agents.
        self._path_of |= {member.id: member.path for etcd in lists for member in etcd.members if member.path}
        self._path_of = {member: path for member, path in self._path_of.items() if member in listed}
        self._map_members_to_nodes(nodes)

    def _choose_cluster(self, reports: list[Etcd]) -> str:
        """Return the ID of the etcd cluster that has the most answering members.

        On a tie, keep the current cluster, even if only the other cluster serves reads. A node that started a new
        cluster of its own can serve reads, but its reads prove nothing about the original cluster.
        """
        backing = Counter(etcd.cluster_id for etcd in reports)
        reading = Counter(etcd.cluster_id for etcd in reports if etcd.read_s is not None)
        return max(
            backing,
            key=lambda cluster_id: (backing[cluster_id], cluster_id == self._cluster, reading[cluster_id], cluster_id),
        )

    def _is_other_cluster(self, etcd: Etcd) -> bool:
        """Return whether a member reports a different cluster ID than the fleet's etcd cluster."""
        return bool(etcd.cluster_id and self._cluster and etcd.cluster_id != self._cluster)

    def _map_members_to_nodes(self, nodes: list[NodeState]) -> None:
        for state in nodes:
            etcd = _last_etcd_report(state)
            if etcd is not None and etcd.member_id and not self._is_other_cluster(etcd):
                self._node_of[etcd.member_id] = state.name
        for member in self._membership:
            if member.id not in self._node_of:
                node = _match_node(member, nodes)
                if node:
                    self._node_of[member.id] = node

    def _collect_voters(self, fleet: Fleet, hosts: list[NodeState], now: float) -> list[Voter]:
        """Return every voting member with its status.

        Until a member list is known, each node that runs etcd counts as a voter.
        """
        voters = []
        if not self._membership:
            for state in hosts:
                etcd = _last_etcd_report(state)
                if etcd is None or not etcd.learner:
                    voters.append(_classify_voter(fleet, state.name, state, now))
            return voters
        for member in self._membership:
            if not member.learner:
                node = self._node_of.get(member.id)
                state_or_none = fleet.nodes.get(node) if node is not None else None
                voter = _classify_voter(fleet, node or member.name or member.id, state_or_none, now)
                etcd = voter.etcd
                if etcd is not None and (self._is_other_cluster(etcd) or etcd.member_id not in ("", member.id)):
                    # The etcd member that now runs on this node is not the voter from the member list. Its reads
                    # therefore prove nothing about the voter.
                    voter = Voter(voter.name, node, VoterStatus.OTHER_MEMBER)
                voters.append(voter)
        return sorted(voters, key=lambda voter: voter.name)

    def _allow_for_election(self, voters: list[Voter], now: float) -> list[Voter]:
        """Keep voting members from counting as failed while an ordinary election could explain their failed reads.

        Return all voting members. The members that are given more time have the status `READS_WAIT`.
        """
        timers, previous = self.election_timers, self._reads_failing_since
        self._reads_failing_since = {}
        adjusted = []
        for voter in voters:
            waits = False
            if voter.etcd is not None and voter.condition == "failing":
                since = self._reads_failing_since[voter.name] = previous.get(voter.name, now)
                reported_s = voter.etcd.reads_failing_s
                # Failed reads are tolerated for as long as an election may take. If etcd's timers are short, an
                # election finishes before a single read times out. A failed read of unknown age then cannot be waiting.
                too_long = reported_s is None and timers.read_outlasts_election
                waits = not too_long and max(now - since, reported_s or 0.0) < timers.election_limit_s
            adjusted.append(voter._replace(status=VoterStatus.READS_WAIT) if waits else voter)
        return adjusted

    def _find_strangers(self, reports: dict[str, Etcd], now: float) -> list[Stranger]:
        """Return the nodes whose etcd is not a member of the fleet's cluster."""
        listed = {member.id for member in self._membership}
        same_id = {node: etcd for node, etcd in reports.items() if not self._is_other_cluster(etcd)}
        separate = (reports.keys() - same_id.keys()) | self._secession.check(same_id, now)
        return [
            Stranger(node, etcd.cluster_id if node in separate else None)
            for node, etcd in reports.items()
            if listed and etcd.member_id and (node in separate or etcd.member_id not in listed)
        ]

    def _all_members(self, voters: list[Voter]) -> tuple[str, ...]:
        if not self._membership:
            return tuple(voter.name for voter in voters)
        return tuple(sorted(self._name(member.id) for member in self._membership))

    def _name(self, member_id: str) -> str:
        """Return the name of the node that runs the member.

        If the node is not known, return the member's etcd name. If the member has no name, return its ID.
        """
        node = self._node_of.get(member_id)
        if node is not None:
            return node
        names = (member.name for member in self._membership if member.id == member_id)
        return next(names, "") or member_id

    def _learners(self, reports: dict[str, Etcd]) -> list[Learner]:
        newest_index = max((etcd.applied_index or 0 for etcd in reports.values()), default=0)
        learners = []
        for member in self._membership:
            if member.learner:
                name = self._name(member.id)
                etcd = reports.get(self._node_of.get(member.id, ""))
                behind = newest_index - (etcd.applied_index or 0) if etcd is not None and etcd.answering else None
                learners.append(Learner(name, behind))
        return learners

    # --- Additional problems -----------------------------------------------------------------------------------------

    def _find_split(self, voters: list[Voter], now: float) -> list[Split]:
        follows: dict[tuple[int, str], list[str]] = {}
        for voter in voters:
            if voter.etcd is not None and voter.etcd.leader_id:
                follows.setdefault((voter.etcd.term or 0, voter.etcd.leader_id), []).append(voter.name)
        splits = members.find_splits(follows, self._name)
        self._split_since = (now if self._split_since is None else self._split_since) if splits else None
        return splits

    def _collect_findings(
        self, fleet: Fleet, voters: list[Voter], split: list[Split], strangers: list[Stranger], now: float
    ) -> list[EtcdFinding]:
        """Return the etcd problems that matter in every quorum state, such as alarms and expiring certificates."""
        alarms = {alarm for voter in voters if voter.etcd is not None for alarm in voter.etcd.alarms}
        findings: list[EtcdFinding] = [Alarm(finding) for finding in sorted(alarms)]
        findings += [finding for finding in strangers if finding.cluster is not None]
        # Report that members follow different leaders only if the disagreement lasts. The members' reports arrive up to
        # two seconds apart, so a brief disagreement is normal.
        if self._split_since is not None and now - self._split_since >= self.election_timers.split_limit_s:
            findings.append(split[-1])
        unmoved = members.find_pinned_addresses(fleet, self._membership, self._path_of, self._node_of)
        findings += unmoved
        # Check the certificates of all members, including learners and members that do not answer. A bad certificate
        # may be the reason why a member does not answer.
        reports: dict[str, Etcd | None] = {}
        for name in self._all_members(voters):
            state = fleet.nodes.get(name)
            etcd = reports[name] = _fresh_etcd_report(fleet, state, now) if state is not None else None
            if etcd is not None:
                findings += self._certificates.check(name, etcd, now)
        near_quota = self._quota.check(reports)
        if not any(isinstance(finding, Alarm) and finding.kind == NOSPACE for finding in findings):
            findings += near_quota
        return findings

    # --- Leader changes ----------------------------------------------------------------------------------------------

    def _track_leadership(self, voters: list[Voter], now: float) -> None:
        """Count changes of etcd's leader and term, as seen by the member with the highest term."""
        views = [
            (voter.etcd.term, voter.etcd.leader_id)
            for voter in voters
            if voter.etcd is not None and voter.etcd.leader_id and voter.etcd.term is not None
        ]
        if not views:
            return
        current = self._leadership
        if current is not None and (current[1], current[0]) in views:
            self._leadership_at = now
        term, leader = max(views)
        if current is None:
            self._leadership, self._leadership_at = (leader, term), now
        elif term > current[1] or (term == current[1] and (current[1], current[0]) not in views):
            self._leadership, self._leadership_at = (leader, term), now
            self._changes.append(now)
            if self._verdict is None or self._verdict.state != "lost":
                self.elections.add(now)
        elif term < current[1] and now - self._leadership_at > _FORGET_TERM_S:
            self._leadership, self._leadership_at = (leader, term), now

    def _is_election(self, voters: list[Voter], now: float) -> bool:
        """Return whether an ordinary election explains why some members cannot serve reads.

        This is the case if all those members are waiting for a leader, and have not waited longer than an election
        takes.
        """
        missing = {voter.condition for voter in voters} - {"reads"}
        if "electing" not in missing:
            self._electing_since = None
            return False
        if self._electing_since is None:
            self._electing_since = now
        return missing == {"electing"} and now - self._electing_since < self.election_timers.election_limit_s

    # --- Quorum state ------------------------------------------------------------------------------------------------

    def _tally_voters(self, voters: list[Voter], now: float) -> Tally:
        if not voters:
            return Tally(QuorumOutcome.NO_ETCD)
        count, counts = len(voters), Counter(voter.condition for voter in voters)
        majority = count // 2 + 1
        leaderless_since, self._leaderless_since = self._leaderless_since, None
        if not counts["reads"]:
            if any(voter.status is VoterStatus.OUT_OF_SIGHT for voter in voters):
                return Tally(QuorumOutcome.OUT_OF_SIGHT, doubt="majority")
            if not any(voter.etcd is not None or voter.status is VoterStatus.GONE for voter in voters):
                # No member is reporting, so the state is unknown. A peer may report that the members' machines are
                # dead, but that proves nothing: the peer itself may be cut off.
                return Tally(QuorumOutcome.NONE_HEARD)
            # Members with an unknown state might still form a working majority. But a member that accepts connections
            # and has never answered is still starting up, and needs a quorum to finish. Do not count such a member
            # towards that majority.
            hanging = sum(voter.status is VoterStatus.VACANT and voter.absence == "stuck" for voter in voters)
            if counts["unheard"] - hanging >= majority:
                return Tally(QuorumOutcome.FEW_HEARD)
            self._leaderless_since = now if leaderless_since is None else leaderless_since
            leaderless_s = now - self._leaderless_since
            was_lost = self._verdict is not None and self._verdict.state == "lost"
            lost = (
                count - counts["failing"] < majority
                or leaderless_s >= self.election_timers.election_limit_s
                or was_lost
            )
            return Tally(QuorumOutcome.LOST if lost else QuorumOutcome.LEADERLESS, 0, leaderless_s=leaderless_s)
        if count - counts["unheard"] < majority:
            return Tally(QuorumOutcome.FEW_READ)
        margin = max(counts["reads"] - majority, 0)
        leader = self._name(self._leadership[0]) if self._leadership is not None else None
        churn = tuple(election.at for election in self.elections.recent)
        if self.elections.is_churning:
            return Tally(QuorumOutcome.CHURNING, margin, leader, churn)
        if margin or count == 1:
            return Tally(QuorumOutcome.HEALTHY if margin else QuorumOutcome.SINGLE, margin, leader)
        if any(voter.excused for voter in voters):
            return Tally(QuorumOutcome.MARGIN_UNKNOWN)
        may_have_margin = counts["reads"] + sum(voter.unreported for voter in voters) > majority
        return Tally(QuorumOutcome.NO_MARGIN, 0, doubt="margin" if may_have_margin else "")


def _build_facts(
    tally: Tally,
    voters: list[Voter],
    causes: QuorumCauses,
    findings: list[EtcdFinding],
    severity: Severity,
    timers: EtcdTimers,
    listed: Iterable[EtcdMember],
) -> QuorumFacts:
    """Build the structured data of the quorum verdict: its cause, its remedy and the affected members.

    `findings` holds the other etcd problems, such as alarms, sorted by `ranking.rank_findings`. `severity` is the
    severity of the quorum's state alone, without those problems.
    """
    cause = leading = ranking.leading_finding(severity, findings)
    if leading is None and not any(each.status is VoterStatus.NODE_DOWN for each in voters):
        cause = next(
            (each for each in findings if isinstance(each, ExpiringCertificate) and each.stage is ExpiryStage.EXPIRED),
            None,
        )
    others = [text.with_remedy(each) for each in findings if each is not cause]
    if leading is not None and severity is Severity.WARNING:
        others.insert(0, text.state_summary(tally, voters))
    known = text.election_cause(causes) if tally.churn and cause is None else None
    brief, remedy = known or (text.brief(tally, voters, cause), text.remedy(cause))
    if not remedy and tally.outcome is QuorumOutcome.NO_MARGIN and [each.condition for each in voters] == ["reads"] * 2:
        remedy = text.ADD_MEMBER
    impact = text.impact(leading or next((each for each in findings if isinstance(each, Stranger)), None))
    return QuorumFacts(
        brief=brief,
        remedy=remedy,
        problems=tuple(sorted(set(map(ranking.finding_code, findings)))),
        leader_changes=len(tally.churn),
        unexplained=bool(tally.churn) and not causes.found,
        stopped=tuple(each.name for each in voters if each.absence == "stopped"),
        stuck=tuple(each.name for each in voters if each.absence == "stuck"),
        unheard=tuple(each.name for each in voters if each.unreported),
        unmoved=next((text.finding_brief(each) for each in findings if isinstance(each, Unmoved)), ""),
        alone=isinstance(leading, Alarm | NearQuota | Unmoved | Unnamed | ExpiringCertificate),
        finding_leads=leading is not None,
        others=tuple(others),
        impact=text.out_of_sight(voters) if tally.doubt == "majority" else impact,
        doubt=tally.doubt,
        write_alarms=tuple(sorted({each.kind for each in findings if isinstance(each, Alarm) and each.refuses_writes})),
        oom_killed=tuple(each.name for each in voters if each.oom_killed),
        member_problems=tuple(text.member_problems(voters)),
        has_running_member=any(each.etcd is not None for each in voters),
        is_k3s=members.is_k3s(listed),
        election_limit_s=timers.election_limit_s,
    )


def _last_etcd_report(state: NodeState) -> Etcd | None:
    return state.report.etcd if state.report is not None else None


def _fresh_etcd_report(fleet: Fleet, state: NodeState, now: float) -> Etcd | None:
    """Return the node's report on its etcd member, or None if the node is not reporting on time."""
    return _last_etcd_report(state) if fleet.is_fresh(state, now) else None


def _classify_voter(fleet: Fleet, name: str, state: NodeState | None, now: float) -> Voter:
    """Determine the status of one voting member."""
    if state is None:
        return Voter(name, None, VoterStatus.NO_AGENT)
    node, etcd = state.name, _fresh_etcd_report(fleet, state, now)
    if etcd is None:
        return Voter(name, node, _unreported_status(fleet, state, now))
    if etcd.answering:
        return Voter(name, node, _answering_status(etcd), etcd)
    if etcd.absence == "unasked":
        return Voter(name, node, VoterStatus.UNASKED, etcd)
    status = VoterStatus.GONE if etcd.absence == "gone" else VoterStatus.VACANT
    return Voter(name, node, status, etcd, members.absence_reason(etcd), state.oom.is_still_down(ETCD))


def _unreported_status(fleet: Fleet, state: NodeState, now: float) -> VoterStatus:
    if state.stopped_cleanly:
        return VoterStatus.NODE_DOWN if is_gone_after_shutdown(fleet, state, now) else VoterStatus.AGENT_STOPPED
    if fleet.is_fresh(state, now):
        is_absent = state.presence is not None and state.presence.online and not state.presence.etcd_member
        return VoterStatus.NOT_INSTALLED if is_absent else VoterStatus.AGENT_STARTING
    since = fleet.session_at
    if since is not None and (state.report_at or 0.0) < since and now - since <= fleet.silent_after(state):
        return VoterStatus.AWAITED
    return VoterStatus.NODE_DOWN if check_peers(fleet, state.name, now)[0] is False else VoterStatus.AGENT_SILENT


def _answering_status(etcd: Etcd) -> VoterStatus:
    if etcd.age_s > etcd.patience_s:
        # The agent's last result from its etcd member is too old. If only the member were frozen, the agent would have
        # reported a timeout by now. So the agent itself must be stuck.
        return VoterStatus.STALE
    fails = etcd.read_s is None and etcd.read_error not in ("", EtcdError.UNTRIED)
    if fails and etcd.read_error.endswith(EtcdError.ELECTED):
        return VoterStatus.NEW_LEADER
    if not etcd.leader_id and etcd.term is not None:
        return VoterStatus.NO_LEADER_NO_READS if fails else VoterStatus.NO_LEADER
    if etcd.read_s is None:
        return VoterStatus.READS_FAIL if fails else VoterStatus.UNTRIED
    return VoterStatus.READS


def _match_node(member: EtcdMember, nodes: list[NodeState]) -> str:
    """Return the name of the node that matches the member's name or peer address, or "" if no node matches.

    This is the fallback for a member whose ID no agent has reported.
    """
    for state in nodes:
        if state.name in (member.name, members.k3s_node(member)):
            return state.name
    for state in nodes:
        for address in state.presence.addresses if state.presence is not None else ():
            bare = address.split("/")[0]
            host = f"[{bare}]" if ":" in bare else bare
            if any(f"//{host}:" in url or url.endswith(f"//{host}") for url in member.peer_urls):
                return state.name
    return ""
