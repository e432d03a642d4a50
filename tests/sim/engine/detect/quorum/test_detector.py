"""Tests how the controller judges etcd's quorum, for clusters of 1 to 7 members.

The judgement is based on what each node's agent reports about the etcd member on that node.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from sim.engine.detect.quorum.etcd_harness import STOPPED
from support import wording
from vagus_agent.collectors import etcd_timers
from vagus_controller.config import FailoverConfig, QualityConfig
from vagus_controller.core.detect.quorum import members
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.quorum.facts import QuorumCauses, Split, StarvedMember, Stranger, Voter, VoterStatus
from vagus_controller.core.detect.quorum.text import describe
from vagus_controller.core.detect.verdict import QuorumFacts, Verdict
from vagus_controller.core.incidents.incident_text import cause_chain, describe_cause
from vagus_controller.core.incidents.scopes import Trouble, own_cause
from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.records import Severity
from vagus_controller.models.views import QuorumView
from vagus_controller.views.snapshot import quorum_view
from vagus_lab.offline.messages import FleetHarness, goodbye, link, links, member, presence, report, system
from vagus_protocol.messages import Certificate, Disk, DiskIo, Etcd, EtcdMember, PathOffer, Relay

DB = ("db-1", "db-2", "db-3")
TIMED_OUT: dict[str, Any] = {"read_s": None, "read_error": "timed out after 2 s", "leader_id": ""}


class QuorumHarness(FleetHarness):
    def __init__(self, *names: str, **settings: Any) -> None:
        super().__init__(*names, **settings)
        self.quorum = QuorumDetector(self.config)

    def report_etcd(self, node: str, **changes: Any) -> None:
        """Send a report about the node's etcd member. By default the member is healthy; `changes` overrides fields."""
        link_reports = changes.pop("links", links(*self.peers(node)))
        self.report(node, etcd=member(node, *self.peers(node), **changes), links=link_reports)

    def report_silent_etcd(self, node: str, reason: str = "connection refused") -> None:
        fault = "refused" if "refused" in reason else "late"
        self.report(node, etcd=Etcd(answering=False, reason=reason, absence="gone", fault=fault))

    def verdict(self) -> Verdict:
        return self.quorum.evaluate(self.fleet, self.now)

    def facts(self) -> QuorumFacts:
        facts = self.verdict().facts
        assert isinstance(facts, QuorumFacts)
        return facts

    def voter(self, name: str) -> Voter:
        self.verdict()
        return next(voter for voter in self.quorum.findings.voters if voter.name == name)

    def causes(self) -> QuorumCauses:
        self.verdict()
        return members.find_causes(self.fleet, self.quorum.findings.voters, self.quorum.timers, self.now)

    def view(self) -> QuorumView:
        return quorum_view(self.quorum, self.verdict(), self.fleet, self.now)


def cluster(size: int) -> QuorumHarness:
    harness = QuorumHarness(*(f"db-{number}" for number in range(1, size + 1)))
    for name in harness.names:
        harness.report_etcd(name)
    return harness


def test_quorum_state_is_none_when_no_node_runs_etcd() -> None:
    harness = QuorumHarness("a", "b")
    harness.report_all()
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("none", Severity.OK)
    assert harness.view().margin is None


@pytest.mark.parametrize(("size", "margin"), [(1, 0), (3, 1), (5, 2), (7, 3)])
def test_healthy_cluster_shows_its_leader_and_how_many_members_may_fail(size: int, margin: int) -> None:
    harness = cluster(size)
    view = harness.view()
    assert view.verdict.state == "healthy"
    assert view.verdict.severity is Severity.OK
    assert (view.leader, view.term, view.voters, view.answering, view.margin) == ("db-1", 2, size, size, margin)
    assert [row.node for row in view.members] == list(harness.names)
    assert harness.quorum.members() == frozenset(harness.names)


def test_two_member_cluster_is_always_at_risk() -> None:
    assert cluster(2).verdict().state == "at-risk"


@pytest.mark.parametrize("size", [1, 3, 5, 7])
def test_quorum_state_depends_on_how_many_members_have_failed(size: int) -> None:
    majority = size // 2 + 1
    for failed in range(1, size + 1):
        harness = cluster(size)
        harness.verdict()
        harness.advance(2.0)
        quorate = size - failed >= majority
        for index, name in enumerate(harness.names):
            if index < failed:
                harness.report_silent_etcd(name)
            else:
                harness.report_etcd(name, **({"leader_id": f"id-db-{size}"} if quorate else TIMED_OUT))
        view = harness.view()
        assert harness.facts().stopped == harness.names[:failed]
        assert harness.voter("db-1").status is VoterStatus.GONE
        assert "db-1" in view.verdict.reason
        if not quorate:
            assert view.verdict.state == "lost"
            assert view.margin == 0
            assert view.leader == ""
        else:
            margin = size - failed - majority
            assert view.verdict.state == ("healthy" if margin else "at-risk")
            assert view.verdict.severity is Severity.WARNING
            assert view.margin == margin


def test_single_election_is_not_reported_as_instability_or_lost_quorum() -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(1.0)
    for name in DB:
        harness.report_etcd(name, leader_id="", read_s=0.004)
    verdict = harness.verdict()
    assert verdict.state == "at-risk"
    assert {harness.voter(name).status for name in DB} == {VoterStatus.NO_LEADER}
    assert verdict.severity is Severity.INFO
    harness.advance(2.0)
    for name in DB:
        harness.report_etcd(name, leader_id="id-db-2", term=3)
    assert harness.verdict().state == "healthy"
    assert harness.view().leader == "db-2"
    assert harness.view().leader_changes_1h == 1


def test_quorum_is_lost_when_an_election_does_not_end() -> None:
    harness = cluster(3)
    for _ in range(3):
        for name in DB:
            harness.report_etcd(name, leader_id="", read_s=0.004)
        harness.verdict()
        harness.advance(2.0)
    assert harness.verdict().state == "lost"


def test_lost_quorum_stays_lost_while_members_have_no_leader() -> None:
    harness = cluster(3)
    for name in DB:
        harness.report_etcd(name, **TIMED_OUT)
    lost = harness.verdict()
    assert lost.state == "lost"
    harness.advance(2.0)
    for name in DB:
        harness.report_etcd(name, leader_id="", read_s=0.004)
    assert harness.verdict().since == lost.since


def test_leader_returning_in_the_same_term_is_no_leader_change() -> None:
    harness = cluster(3)
    harness.verdict()
    for leader in ("", "id-db-1", "", "id-db-1"):
        harness.advance(2.0)
        for name in DB:
            harness.report_etcd(name, leader_id=leader)
        harness.verdict()
    assert harness.view().leader_changes_1h == 0


def test_cluster_is_unstable_while_its_leader_keeps_changing() -> None:
    harness = cluster(3)
    harness.verdict()
    for term in range(3, 6):
        harness.advance(20.0)
        for name in DB:
            harness.report_etcd(name, leader_id=f"id-db-{term % 3 + 1}", term=term)
        state = harness.verdict().state
        assert state == ("churning" if term == 5 else "healthy")
    assert harness.verdict().facts.leader_changes == 3
    for _ in range(70):
        harness.advance(4.0)
        for name in DB:
            harness.report_etcd(name, leader_id="id-db-3", term=5)
        harness.verdict()
    assert harness.verdict().state == "healthy"
    assert harness.view().leader_changes_1h == 3


def test_election_that_restores_quorum_does_not_count_as_instability() -> None:
    harness = cluster(3)
    harness.verdict()
    for term in (3, 4, 5, 6):
        harness.advance(2.0)
        for name in DB[1:]:
            harness.report_silent_etcd(name)
        harness.report_etcd(DB[0], **TIMED_OUT)
        assert harness.verdict().state == "lost"
        harness.advance(2.0)
        for name in DB:
            harness.report_etcd(name, leader_id="id-db-2", term=term)
        assert harness.verdict().state == "healthy"
    assert harness.view().leader_changes_1h == 4


def test_member_reporting_an_old_term_is_no_leader_change() -> None:
    harness = cluster(3)
    harness.verdict()
    for index in range(20):
        harness.advance(2.0)
        harness.report_etcd(DB[index % 3], leader_id="id-db-2", term=3)
        assert harness.verdict().state == "healthy"
    assert harness.view().leader_changes_1h == 1


def test_quorum_evidence_shows_when_members_follow_different_leaders() -> None:
    harness = cluster(3)
    harness.report_etcd("db-3", leader_id="id-db-3", term=2)
    assert any("split view" in line and "db-3 follows db-3" in line for line in harness.verdict().evidence)


def test_quorum_is_not_healthy_until_enough_members_report() -> None:
    harness = QuorumHarness(*DB)
    harness.report_etcd("db-1")
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("unknown", Severity.UNKNOWN)
    assert [harness.voter(name).condition for name in DB] == ["reads", "unheard", "unheard"]
    assert harness.view().margin is None
    harness.report_etcd("db-2")
    harness.report("db-3")
    assert harness.verdict().state == "at-risk", "db-3 has not reported on its member yet"
    harness.report_etcd("db-3")
    assert harness.verdict().state == "healthy"


def test_quorum_is_unknown_when_all_agents_are_silent() -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(30.0)
    assert harness.verdict().state == "unknown"
    assert harness.view().leader == ""


def _spread(harness: QuorumHarness) -> None:
    harness.fleet.set_profiles({name: NodeProfile(site=name) for name in harness.names})


@pytest.mark.parametrize(
    ("is_spread", "is_online", "state", "status"),
    [
        (True, True, "lost", VoterStatus.NODE_DOWN),
        (True, False, "unknown", VoterStatus.OUT_OF_SIGHT),
        (False, True, "unknown", VoterStatus.OUT_OF_SIGHT),
    ],
)
def test_unreachable_members_count_as_failed_unless_they_may_be_together(is_spread, is_online, state, status) -> None:
    harness = cluster(3)
    if is_spread:
        _spread(harness)
    for _ in range(5):
        harness.advance(2.0)
        harness.report_etcd("db-1", links=links("db-2", "db-3", state="down"), **TIMED_OUT)
    if is_online:
        harness.fleet.online_at = harness.now
    assert (harness.verdict().state, harness.voter("db-2").status) == (state, status)


def test_quorum_is_unknown_when_most_agents_are_silent_but_their_hosts_answer() -> None:
    harness = cluster(3)
    for _ in range(5):
        harness.advance(2.0)
        harness.report_etcd("db-1", **TIMED_OUT)
    assert harness.verdict().state == "unknown"


def test_etcd_member_does_not_count_as_failed_when_its_agent_stops() -> None:
    harness = cluster(3)
    harness.deliver(goodbye("db-3"))
    verdict = harness.verdict()
    assert verdict.state == "at-risk"
    assert harness.voter("db-3").status is VoterStatus.AGENT_STOPPED
    assert harness.facts().unheard == ("db-3",)


def test_etcd_member_counts_as_stale_if_its_last_response_is_too_old() -> None:
    harness = cluster(3)
    harness.report_etcd("db-3", age_s=9.0)
    verdict = harness.verdict()
    assert verdict.state == "at-risk"
    assert harness.voter("db-3").status is VoterStatus.STALE


def test_etcd_read_not_yet_attempted_is_not_a_failure() -> None:
    harness = QuorumHarness(*DB)
    for name in DB:
        harness.report_etcd(name, read_s=None, read_error="not tried yet")
    assert harness.verdict().state == "unknown"


def test_etcd_learners_do_not_count_towards_quorum() -> None:
    harness = QuorumHarness(*DB, "db-4")
    for name in DB:
        harness.report(name, etcd=member(name, *(other for other in DB if other != name), learners=("db-4",)))
    harness.report("db-4", etcd=member("db-4", *DB, learner=True, learners=()))
    harness.report("db-4", etcd=Etcd(answering=False, reason="frozen"))
    view = harness.view()
    assert (view.voters, view.margin, view.verdict.state) == (3, 1, "healthy")
    assert [row.node for row in view.members] == [*DB, "db-4"]
    assert harness.quorum.members() == frozenset(DB)


def test_removed_etcd_member_does_not_count_towards_quorum() -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(2.0)
    for name, other in (("db-1", "db-2"), ("db-2", "db-1")):
        harness.report(name, etcd=member(name, other, applied_index=200))
    harness.report_etcd("db-3", applied_index=150, **TIMED_OUT)
    view = harness.view()
    assert (view.voters, view.verdict.state) == (2, "at-risk")
    assert describe(Stranger("db-3", None)) in view.verdict.evidence


def test_member_without_an_agent_is_listed_by_its_etcd_name() -> None:
    harness = QuorumHarness("db-1", "db-2")
    for name in harness.names:
        others = [other for other in (*harness.names, "elsewhere") if other != name]
        harness.report(name, etcd=member(name, *others))
    view = harness.view()
    assert (view.voters, view.verdict.state) == (3, "at-risk")
    assert [row.node for row in view.members] == ["db-1", "db-2", "elsewhere"]
    assert harness.voter("elsewhere") == Voter("elsewhere", None, VoterStatus.NO_AGENT)


def test_member_that_never_answered_is_matched_to_its_node_by_address() -> None:
    harness = QuorumHarness("pi-1", "pi-2", "pi-3")
    members = tuple(
        EtcdMember(id=f"id-{number}", name=f"m{number}", peer_urls=(f"http://10.9.0.{number}:2380",))
        for number in (1, 2, 3)
    )
    for number in (1, 2, 3):
        name = f"pi-{number}"
        harness.deliver(presence(name, *harness.peers(name), addresses=(f"10.9.0.{number}/32",), etcd_member=True))
        etcd = Etcd(answering=True, member_id=f"id-{number}", leader_id="id-1", term=2, read_s=0.01, members=members)
        harness.report(
            name, etcd=etcd if number < 3 else Etcd(answering=False, reason="frozen", absence="never", fault="late")
        )
    view = harness.view()
    assert [row.node for row in view.members] == ["pi-1", "pi-2", "pi-3"]
    assert view.verdict.state == "at-risk"
    voter = harness.voter("pi-3")
    assert (voter.node, voter.status, voter.absence) == ("pi-3", VoterStatus.VACANT, "stuck")


@pytest.mark.parametrize("alarm", ["NOSPACE on db-2", "CORRUPT on db-2"])
def test_etcd_alarm_is_critical_even_with_healthy_quorum(alarm: str) -> None:
    harness = cluster(3)
    harness.report_etcd("db-1", alarms=(alarm,))
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("healthy", Severity.CRITICAL)
    assert (harness.facts().problems, harness.facts().write_alarms) == (("alarm",), (alarm.split()[0],))
    assert alarm in verdict.reason


def test_lost_quorum_evidence_names_dead_links_between_members() -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(2.0)
    for name in DB:
        link_reports = tuple(
            link(peer, path, "down" if path == "overlay" else "up", reason="burst lost" if path == "overlay" else "")
            for peer in harness.peers(name)
            for path in ("overlay", "backup")
        )
        harness.report_etcd(name, links=link_reports, **TIMED_OUT)
    verdict = harness.verdict()
    assert verdict.state == "lost"
    assert "db-1 reports the link db-1 ↔ db-2 over the overlay as down" in verdict.evidence
    assert not any("/backup" in line for line in verdict.evidence)


def test_quorum_evidence_names_relayed_link_between_members() -> None:
    harness = cluster(3)
    harness.report_etcd("db-3", links=(link("db-1", relay=Relay.DERP),), **TIMED_OUT)
    assert "db-3 reports the link db-1 ↔ db-3 over the overlay as relayed (derp)" in harness.verdict().evidence


# --- Agents that cannot query their etcd member ----------------------------------------------------------------------

NOT_QUERIED = Etcd(answering=False, absence="unasked", reason="etcd3 cannot be imported; install it: …")
NEVER = Etcd(answering=False, absence="never", reason="127.0.0.1:2379 refused the connection")
GONE = Etcd(answering=False, absence="gone", reason="127.0.0.1:2379 refused the connection")


@pytest.mark.parametrize(
    ("etcd", "severity"),
    [(NOT_QUERIED, Severity.UNKNOWN), (NEVER, Severity.WARNING)],
    ids=["agent cannot query", "endpoint never answered"],
)
@pytest.mark.parametrize("size", [1, 3])
def test_quorum_is_unknown_when_no_agent_ever_reached_its_member(etcd: Etcd, severity: Severity, size: int) -> None:
    harness = QuorumHarness(*DB[:size])
    for _ in range(10):
        harness.advance(2.0)
        for name in harness.names:
            harness.report(name, etcd=etcd)
        verdict = harness.verdict()
        assert (verdict.state, verdict.severity) == ("unknown", severity)
    assert etcd.reason in " ".join(verdict.evidence)
    if etcd is NOT_QUERIED:
        assert {harness.voter(name).status for name in harness.names} == {VoterStatus.UNASKED}
        assert etcd.reason in verdict.reason


@pytest.mark.parametrize("size", [1, 3])
def test_new_controller_reports_lost_quorum_when_all_members_are_gone(size: int) -> None:
    harness = QuorumHarness(*DB[:size])
    for name in harness.names:
        harness.report(name, etcd=GONE)
    assert (harness.verdict().state, harness.verdict().severity) == ("lost", Severity.CRITICAL)


def test_new_controller_reports_lost_quorum_when_members_have_no_leader() -> None:
    harness = QuorumHarness(*DB)
    for name in DB:
        harness.report_etcd(name, **TIMED_OUT)
    assert harness.verdict().state == "lost"


@pytest.mark.parametrize("suffix", ["", "-3f2a91bc"])
def test_new_controller_counts_members_that_died_before_it_started(suffix: str) -> None:
    """Members are matched to nodes by name, to which k3s appends a suffix."""
    members = tuple(EtcdMember(id=f"id-{name}", name=f"{name}{suffix}") for name in DB)
    harness = QuorumHarness(*DB)
    for _ in range(10):
        harness.advance(2.0)
        harness.report_etcd("db-1", members=members, links=links("db-2", "db-3", state="down"), **TIMED_OUT)
    _spread(harness)
    harness.fleet.online_at = harness.now
    assert harness.verdict().state == "lost"


def test_member_that_cannot_be_queried_does_not_count_as_failed() -> None:
    harness = cluster(3)
    harness.report("db-3", etcd=NOT_QUERIED)
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("unknown", Severity.UNKNOWN)
    assert [harness.voter(name).status for name in DB] == [VoterStatus.READS, VoterStatus.READS, VoterStatus.UNASKED]
    assert harness.quorum.missing() == frozenset()
    harness = cluster(5)
    harness.report("db-3", etcd=NOT_QUERIED)
    assert harness.verdict().state == "healthy"


@pytest.mark.parametrize(("gone", "state"), [(1, "unknown"), (2, "lost")])
def test_quorum_is_not_called_lost_while_members_of_unknown_state_could_be_a_majority(gone: int, state: str) -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(10.0)
    for index, name in enumerate(DB):
        harness.report_etcd(name, **TIMED_OUT) if index < gone else harness.report(name, etcd=NOT_QUERIED)
    assert harness.verdict().state == state


def test_quorum_is_unknown_if_most_hosts_are_down_and_the_last_member_cannot_be_queried() -> None:
    harness = cluster(3)
    for _ in range(5):
        harness.advance(2.0)
        harness.report("db-1", etcd=NOT_QUERIED, links=links("db-2", "db-3", state="down"))
    verdict = harness.verdict()
    assert harness.voter("db-2").status is VoterStatus.OUT_OF_SIGHT
    assert verdict.state == "unknown"


def test_quorum_is_healthy_when_etcd_serves_reads_but_refuses_status_requests() -> None:
    harness = QuorumHarness(*DB)
    for name in DB:
        harness.report(name, etcd=Etcd(answering=True, reason="the status request was refused: …", read_s=0.004))
    assert (harness.verdict().state, harness.verdict().severity) == ("healthy", Severity.OK)


def test_lower_raft_term_of_a_restored_etcd_cluster_is_eventually_accepted() -> None:
    harness = cluster(3)
    for name in DB:
        harness.report_etcd(name, term=50)
    harness.verdict()
    for _ in range(40):
        harness.advance(2.0)
        for name in DB:
            harness.report_etcd(name, term=2)
        harness.verdict()
    assert harness.view().term == 2
    assert harness.verdict().state == "healthy"


ETCD_REPORTS = st.one_of(
    st.none(),
    st.builds(
        Etcd,
        answering=st.booleans(),
        age_s=st.sampled_from((0.0, 3.0, 100.0)),
        member_id=st.sampled_from(("", "id-db-1", "id-db-2", "x")),
        leader_id=st.sampled_from(("", "id-db-1", "id-db-2", "x")),
        term=st.sampled_from((None, 0, 2, 3, 2**63 - 1)),
        applied_index=st.sampled_from((None, 1, 2)),
        learner=st.booleans(),
        alarms=st.sampled_from(((), ("NOSPACE on db-1",), ("odd",))),
        members=st.lists(
            st.builds(EtcdMember, id=st.sampled_from(("id-db-1", "id-db-2", "y")), name=st.sampled_from(("", "db-1"))),
            max_size=3,
        ).map(tuple),
        read_s=st.sampled_from((None, 0.01)),
        read_error=st.sampled_from(("", "timed out", "not tried yet")),
        certificates=st.sampled_from(((), (Certificate(where="a:1", expires_s=-1e12, missing="b"),))),
    ),
)


@hypothesis_settings(deadline=None, database=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(st.tuples(st.sampled_from(DB), ETCD_REPORTS, st.sampled_from((0.0, 2.0, 9.0))), max_size=30))
def test_quorum_is_never_healthy_unless_a_member_serves_reads(steps: list[Any]) -> None:
    harness = QuorumHarness(*DB)
    for node, etcd, pause in steps:
        harness.advance(pause)
        harness.seq[node] += 1
        harness.deliver(report(node, harness.seq[node], etcd=etcd))
        view = harness.view()
        voters = harness.quorum.findings.voters
        reads = sum(voter.condition == "reads" for voter in voters)
        if view.verdict.state in ("healthy", "churning"):
            assert reads >= 1
        if view.verdict.state == "healthy" and view.voters > 1:
            assert reads > view.voters // 2
        if view.verdict.state == "lost":
            assert reads == 0
        assert view.margin is None or 0 <= view.margin <= max(view.voters - 1, 0)


# --- Causes of quorum problems ---------------------------------------------------------------------------------------


def churn(harness: QuorumHarness, elections: int = 4, interval_s: float = 20.0, **changes: Any) -> Verdict:
    """Elect a new leader `elections` times, `interval_s` seconds apart, and return the last verdict."""
    harness.verdict()
    for election in range(1, elections + 1):
        harness.advance(interval_s)
        for name in harness.names:
            fields = {key: value(name) if callable(value) else value for key, value in changes.items()}
            harness.report_etcd(
                name, leader_id=f"id-{harness.names[election % len(harness.names)]}", term=2 + election, **fields
            )
        verdict = harness.verdict()
    return verdict


def link_builder(harness: QuorumHarness, slow: str, **overrides: Any) -> Any:
    """Return a function that builds a node's links. Overlay links to or from the node `slow` get `overrides`."""
    defaults = {"rtt_s": 0.03, "loss_10s": 0.0, "loss_60s": 0.0, "current": True}

    def build_links(name: str) -> Any:
        return tuple(
            link(peer, **(defaults | (overrides if slow in (name, peer) else {}))) for peer in harness.peers(name)
        ) + tuple(link(peer, "backup", rtt_s=5.0) for peer in harness.peers(name))

    return build_links


def blamed_links(harness: QuorumHarness) -> tuple[str, ...]:
    return tuple(line.partition(" (")[0] for line in harness.verdict().evidence if "election timeout of" in line)


def test_reason_for_frequent_elections_gives_their_rate_and_the_slow_links() -> None:
    harness = cluster(3)
    verdict = churn(harness, links=link_builder(harness, "db-3", rtt_s=0.21))
    assert verdict.state == "churning"
    assert f"4 {wording.LEADER_CHANGES} 5 min (one every 20 s)" in verdict.reason
    assert "db-1 ↔ db-3 over the overlay (RTT 210 ms" in verdict.reason
    assert "db-1--db-2" not in verdict.reason
    assert "backup" not in verdict.reason, "the backup carries no etcd traffic"
    assert any("heartbeat of 100 ms and election timeout of 1000 ms" in line for line in verdict.evidence)
    assert blamed_links(harness) == ("db-1 ↔ db-3 over the overlay", "db-2 ↔ db-3 over the overlay")


def test_frequent_elections_are_blamed_on_links_too_lossy_or_slow_for_etcd() -> None:
    harness = cluster(3)
    assert "12% lost" in churn(harness, links=link_builder(harness, "db-3", loss_10s=0.1, loss_60s=0.12)).reason
    assert blamed_links(harness) == ("db-1 ↔ db-3 over the overlay", "db-2 ↔ db-3 over the overlay")
    tolerant = QuorumHarness(
        *DB, failover=FailoverConfig(quality=QualityConfig(etcd_heartbeat_s=0.5, etcd_election_s=5.0))
    )
    for name in DB:
        tolerant.report_etcd(name)
    tolerant.verdict()
    assert churn(tolerant, links=link_builder(tolerant, "db-3", rtt_s=0.21)).state == "churning"
    assert blamed_links(tolerant) == ()


@pytest.mark.parametrize(
    ("names", "settings", "timers"),
    [
        (DB, QualityConfig(), (0.1, 1.0)),
        ((), QualityConfig(), (0.1, 1.0)),
        (("db-1-3f2a91bc", "db-2-77c0d1e2"), QualityConfig(), (0.5, 5.0)),
        (("db-1-3f2a91bc", "db-2"), QualityConfig(), (0.1, 1.0)),
        (("db-1-3f2a91bc",), QualityConfig(etcd_heartbeat_s=0.2, etcd_election_s=2.0), (0.2, 2.0)),
    ],
)
def test_longer_etcd_timers_are_assumed_when_member_names_look_like_k3s(
    names: tuple[str, ...], settings: QualityConfig, timers: tuple[float, float]
) -> None:
    member_list = tuple(EtcdMember(id=str(number), name=name) for number, name in enumerate(names))
    assert members.effective_timers(settings, member_list) == timers
    harness = QuorumHarness("db-1", failover=FailoverConfig(quality=settings))
    harness.report_etcd("db-1", members=member_list)
    harness.verdict()
    assert harness.quorum.timers == timers


@pytest.mark.parametrize(
    ("reported", "settings", "timers"),
    [
        (((0.3, 3.0), (None, None)), QualityConfig(), (0.3, 3.0)),
        (((None, 3.0), (0.3, 4.0)), QualityConfig(), (0.1, 3.0)),
        (((0.3, 3.0), (0.3, 3.0)), QualityConfig(etcd_heartbeat_s=0.2, etcd_election_s=2.0), (0.2, 2.0)),
    ],
)
def test_shortest_reported_etcd_timers_are_used_unless_configured(
    reported: tuple[tuple[float | None, float | None], ...], settings: QualityConfig, timers: tuple[float, float]
) -> None:
    harness = QuorumHarness("db-1", "db-2", failover=FailoverConfig(quality=settings))
    for name, (heartbeat_s, election_s) in zip(("db-1", "db-2"), reported, strict=True):
        harness.report_etcd(name, heartbeat_s=heartbeat_s, election_s=election_s)
    harness.verdict()
    assert harness.quorum.timers == timers
    harness.report_silent_etcd("db-1")
    harness.report_silent_etcd("db-2")
    harness.verdict()
    assert harness.quorum.timers == timers


@pytest.mark.parametrize(
    ("command", "timers"),
    [
        ("/usr/bin/etcd --name a --heartbeat-interval=300 --election-timeout 3000", (0.3, 3.0)),
        ("etcd -election-timeout=5000", (None, 5.0)),
        ("etcd --heartbeat-interval=what --config-file /etc/etcd.yml", (None, None)),
    ],
)
def test_etcd_timers_are_read_from_the_command_line_of_the_etcd_process(
    command: str, timers: tuple[float | None, float | None], tmp_path: Path
) -> None:
    for number, name, line in ((7, "etcd", command), (8, "bash", "bash --heartbeat-interval=1")):
        (tmp_path / str(number)).mkdir()
        (tmp_path / str(number) / "comm").write_text(f"{name}\n")
        (tmp_path / str(number) / "cmdline").write_text("\0".join([*line.split(), ""]))
    assert etcd_timers.read(str(tmp_path)) == timers


def test_frequent_elections_are_unexplained_until_a_member_reports_a_slow_disk() -> None:
    harness = cluster(3)
    slow = {"db-2": system(disk_io=(DiskIo(device="mmcblk0", await_s=0.4),))}
    verdict = churn(harness, links=link_builder(harness, ""))
    assert verdict.facts.unexplained
    for _ in range(3):
        harness.advance(2.0)
        for name in DB:
            fields = {"etcd": member(name, *harness.peers(name), term=6), "system": slow.get(name)}
            harness.report(name, links=link_builder(harness, "")(name), **fields)
        verdict = harness.verdict()
    assert not verdict.facts.unexplained
    assert harness.causes().starved == (StarvedMember("db-2", "disk", 0.4, "mmcblk0"),)
    assert "mmcblk0" in verdict.reason


def test_a_dead_link_between_members_is_not_called_relayed() -> None:
    harness = cluster(2)
    for state, description in (("up", "relayed (derp)"), ("down", "down")):
        harness.report_etcd("db-1", links=(link("db-2", state=state, relay=Relay.DERP),))
        [impairment] = members.find_impaired_links(harness.fleet, ["db-1", "db-2"], harness.now)
        assert describe(impairment) == f"db-1 reports the link db-1 ↔ db-2 over the overlay as {description}"


@pytest.mark.parametrize("size", [3, 5, 7])
def test_lost_quorum_names_each_missing_member_and_the_paths_that_still_reach_it(size: int) -> None:
    harness = cluster(size)
    gone = harness.names[size // 2 :]
    for _ in range(6):
        harness.advance(2.0)
        for name in harness.names[: size // 2]:
            link_reports = tuple(
                link(peer, path, "down" if peer in gone[:-1] or (peer in gone and path == "overlay") else "up")
                for peer in harness.peers(name)
                for path in ("overlay", "backup")
            )
            harness.report_etcd(name, links=link_reports, **TIMED_OUT)
        frozen = Etcd(answering=False, absence="gone", fault="late", reason="no answer from 127.0.0.1:2379 in 2 s")
        harness.report(gone[-1], etcd=frozen, links=links(*gone[:-1], state="down"))
        harness.verdict()
    verdict = harness.verdict()
    assert verdict.state == "lost"
    lines = "\n".join(verdict.evidence)
    assert f"{gone[0]}: no peer reaches its node via the overlay or the backup" in lines
    assert f"{gone[-1]}: peers reach its node via the backup, but not via the overlay" in lines
    if size == 3:
        assert f"etcd on {gone[0]} is unreachable" in verdict.reason
        assert f"etcd on {gone[-1]} is frozen, short of CPU or unable to join" in verdict.reason


def test_host_counts_as_reachable_over_a_metered_path_that_is_rarely_probed() -> None:
    harness = cluster(3)
    paths = (PathOffer(name="overlay"), PathOffer(name="backup", metered=True, idle_interval_s=5.0))
    for name in ("db-1", "db-2"):
        harness.deliver(presence(name, *harness.peers(name), paths=paths))
        link_reports = (link("db-3", "overlay", "down"), link("db-3", "backup", proven_s=9.0))
        harness.report_etcd(name, links=link_reports)
    harness.report_silent_etcd("db-3", "no answer in 2 s")
    [missing] = harness.causes().missing
    assert (missing.voter.name, missing.reached, missing.unreached) == ("db-3", ("backup",), ("overlay",))


@pytest.mark.parametrize(
    ("reason", "expected_text"),
    [
        ("127.0.0.1:2379 refused the connection", "etcd is not running on db-3"),
        ("no answer in 2 s", "etcd on db-3 is frozen"),
    ],
)
def test_frozen_and_stopped_etcd_members_get_different_reasons(reason: str, expected_text: str) -> None:
    harness = cluster(3)
    harness.report_silent_etcd("db-3", reason)
    assert expected_text in harness.verdict().reason


def test_nospace_alarm_explains_that_writes_are_refused() -> None:
    harness = cluster(5)
    harness.report_etcd("db-1", alarms=("NOSPACE on db-2",))
    assert "alarm NOSPACE on db-2 (its disk quota is full: writes are refused)" in harness.verdict().reason
    harness.report_etcd("db-1")
    assert harness.verdict().severity is Severity.OK


def test_persistent_disagreement_about_the_leader_is_a_warning() -> None:
    harness = cluster(5)
    severities = []
    for _ in range(8):
        harness.advance(2.0)
        for name in harness.names:
            harness.report_etcd(name, **({"leader_id": "id-db-5"} if name == "db-5" else {}))
        severities.append(harness.verdict().severity)
    assert severities[0] is Severity.OK
    assert severities[-1] is Severity.WARNING
    assert harness.facts().problems == ("split",)
    assert describe(Split(2, "db-5", ("db-5",))) in harness.verdict().reason
    for name in harness.names:
        harness.report_etcd(name)
    assert harness.verdict().severity is Severity.OK


def test_etcd_membership_changes_are_each_reported_once() -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(2.0)
    for name in DB:
        harness.report(name, etcd=member(name, *harness.peers(name), learners=("db-4",)))
    harness.verdict()
    assert harness.quorum.pop_updates() == ["db-4 joined as a learner (id-db-4)"]
    assert any("db-4 is a learner" in line for line in harness.verdict().evidence)
    harness.advance(2.0)
    for name in DB:
        harness.report(name, etcd=member(name, *harness.peers(name), "db-4"))
    harness.verdict()
    assert harness.quorum.pop_updates() == ["db-4 was promoted from learner to voter"]
    harness.advance(2.0)
    for name in ("db-1", "db-2"):
        harness.report(name, etcd=member(name, "db-4", "db-1" if name == "db-2" else "db-2", applied_index=500))
    harness.verdict()
    assert harness.quorum.pop_updates() == ["db-3 was removed from the cluster (member id-db-3)"]
    assert harness.quorum.pop_updates() == []
    assert any("db-3 was removed from the cluster" in line for line in harness.verdict().evidence)


def test_member_returning_with_new_id_is_reported_as_replaced() -> None:
    harness = cluster(3)
    harness.verdict()
    harness.advance(2.0)
    new = tuple(EtcdMember(id="new" if name == "db-3" else f"id-{name}", name=name) for name in DB)
    for name in ("db-1", "db-2"):
        harness.report_etcd(name, members=new)
    harness.report_etcd("db-3", members=new, member_id="new")
    harness.verdict()
    assert harness.quorum.pop_updates() == ["db-3 was replaced: member id-db-3 became new"]


DAY = 86_400.0


@pytest.mark.parametrize(
    ("certificate", "severity", "expected_text"),
    [
        (Certificate(where="10.1.0.2:2380", expires_s=15 * DAY), Severity.OK, ""),
        (Certificate(where="10.1.0.2:2380", expires_s=13 * DAY), Severity.WARNING, "10.1.0.2:2380 expires in 13 days"),
        (Certificate(where="10.1.0.2:2380", expires_s=1 * DAY), Severity.CRITICAL, "expires in 1 d"),
        (Certificate(where="10.1.0.2:2380", expires_s=-3 * DAY), Severity.CRITICAL, " expired 3 days ago"),
        (
            Certificate(where="x:2380", expires_s=90 * DAY, missing="10.1.0.2"),
            Severity.WARNING,
            "does not include the service address 10.1.0.2",
        ),
        (Certificate(where="x:2380"), Severity.OK, ""),
    ],
)
def test_etcd_certificate_that_expires_soon_or_lacks_an_address_is_reported(
    certificate: Certificate, severity: Severity, expected_text: str
) -> None:
    harness = cluster(3)
    harness.report_etcd("db-2", certificates=(certificate,))
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("healthy", severity)
    assert expected_text in verdict.reason
    if expected_text:
        assert "the certificate of db-2" in verdict.reason
        harness.report_etcd("db-2")
        assert harness.verdict().severity is Severity.OK


@hypothesis_settings(deadline=None, database=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(st.tuples(st.sampled_from(DB), ETCD_REPORTS, st.sampled_from((0.0, 2.0, 9.0))), max_size=20))
def test_quorum_is_healthy_again_after_healthy_reports_whatever_reports_came_before(steps: list[Any]) -> None:
    harnesses = QuorumHarness(*DB), QuorumHarness(*DB)
    for harness in harnesses:
        for node, etcd, pause in steps:
            harness.advance(pause)
            harness.seq[node] += 1
            harness.deliver(report(node, harness.seq[node], etcd=etcd))
            harness.verdict()
    assert harnesses[0].verdict() == harnesses[1].verdict()
    harness = harnesses[0]
    for _ in range(400):
        harness.advance(2.0)
        for name in DB:
            harness.report_etcd(name)
        verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("healthy", Severity.OK), verdict.reason


# --- Members of other clusters, full disks and normal elections ------------------------------------------------------


def report_cluster_member(harness: QuorumHarness, name: str, cluster_id: str, *others: str, **changes: Any) -> None:
    """Report that the etcd on node `name` belongs to cluster `cluster_id`, together with `others`."""
    harness.report(name, etcd=member(name, *others, cluster_id=cluster_id, **changes))


@pytest.mark.parametrize("seen_before", [True, False])
@pytest.mark.parametrize("new_id", ["id-db-3", "new"])
def test_member_that_started_its_own_cluster_is_not_counted(seen_before: bool, new_id: str) -> None:
    """The member lost its data and started a new cluster, so it answers, serves reads and is its own leader."""
    harness = QuorumHarness(*DB)
    if seen_before:
        for name in DB:
            report_cluster_member(harness, name, "c1", *harness.peers(name))
        assert harness.verdict().state == "healthy"
    sole_member = (EtcdMember(id=new_id, name="db-3"),)
    for _ in range(3):
        harness.advance(2.0)
        report_cluster_member(harness, "db-1", "c1", "db-2", "db-3")
        report_cluster_member(harness, "db-2", "c1", "db-1", "db-3")
        report_cluster_member(
            harness, "db-3", "c2", member_id=new_id, members=sole_member, leader_id=new_id, term=9, applied_index=4
        )
        view = harness.view()
    assert (view.voters, view.margin, view.verdict.state) == (3, 0, "at-risk")
    assert view.verdict.severity is Severity.CRITICAL
    assert view.leader == "db-1"
    assert harness.facts().problems == ("stranger",)
    assert harness.voter("db-3").status is VoterStatus.OTHER_MEMBER
    assert describe(Stranger("db-3", "c2")) in view.verdict.reason
    assert view.leader_changes_1h == 0


def test_member_of_another_cluster_does_not_hide_lost_quorum() -> None:
    harness = QuorumHarness(*DB)
    for name in DB:
        report_cluster_member(harness, name, "c1", *harness.peers(name))
    harness.verdict()
    for _ in range(3):
        harness.advance(2.0)
        report_cluster_member(harness, "db-1", "c1", "db-2", "db-3", **TIMED_OUT)
        harness.report_silent_etcd("db-2")
        sole_member = (EtcdMember(id="id-db-3", name="db-3"),)
        report_cluster_member(harness, "db-3", "c2", members=sole_member, leader_id="id-db-3")
        state = harness.verdict().state
    assert state == "lost"


def test_new_cluster_id_is_accepted_when_most_nodes_report_it() -> None:
    harness = QuorumHarness(*DB)
    for name in DB:
        report_cluster_member(harness, name, "c1", *harness.peers(name))
    harness.verdict()
    harness.advance(2.0)
    report_cluster_member(harness, "db-1", "c2", "db-2")
    report_cluster_member(harness, "db-2", "c2", "db-1")
    report_cluster_member(harness, "db-3", "c1", "db-1", "db-2", **TIMED_OUT)
    view = harness.view()
    assert (view.voters, view.verdict.state) == (2, "at-risk")
    assert harness.facts().problems == ("stranger",)
    assert describe(Stranger("db-3", "c1")) in view.verdict.reason


def test_member_that_reports_no_cluster_id_is_assumed_to_be_in_the_cluster() -> None:
    harness = QuorumHarness(*DB)
    for name, cluster_id in (("db-1", "c1"), ("db-2", ""), ("db-3", "")):
        report_cluster_member(harness, name, cluster_id, *harness.peers(name))
    assert harness.verdict().severity is Severity.OK


def test_full_file_system_is_named_as_the_reason_why_a_member_stopped() -> None:
    harness = cluster(3)
    full = system(disks=(Disk(mount="/var", used=1.0, free_bytes=0),))
    harness.report("db-3", etcd=STOPPED, system=full)
    assert "etcd is not running on db-3. On db-3, /var is full" in harness.verdict().reason


@pytest.mark.parametrize("interval_s", [2.0, 30.0, 300.0])
def test_etcd_response_stays_valid_for_longer_when_the_agent_polls_less_often(interval_s: float) -> None:
    harness = cluster(3)
    harness.report_etcd("db-3", age_s=interval_s + 1.0, patience_s=interval_s + 6.0)
    assert harness.verdict().severity is Severity.OK
    harness.report_etcd("db-3", age_s=interval_s + 7.0, patience_s=interval_s + 6.0)
    assert harness.voter("db-3").status is VoterStatus.STALE


LEADER_CHANGED: dict[str, Any] = {"read_s": None, "read_error": "127.0.0.1:2379: leader changed"}


@pytest.mark.parametrize("size", [3, 5, 7])
def test_normal_etcd_election_raises_no_warning(size: int) -> None:
    """During a leader change, pending reads fail once and some members have no leader for a few seconds."""
    harness = cluster(size)
    harness.verdict()
    harness.advance(1.0)
    leader = {"leader_id": f"id-db-{size}", "term": 3}
    for number, name in enumerate(harness.names):
        harness.report_etcd(name, **LEADER_CHANGED, **({"leader_id": ""} if number % 2 else leader))
    assert harness.verdict().state == "at-risk"
    assert harness.verdict().severity is Severity.INFO
    for name in harness.names:
        harness.advance(0.5)
        harness.report_etcd(name, **leader)
        assert harness.verdict().severity in (Severity.OK, Severity.INFO), harness.verdict().reason
    assert (harness.verdict().state, harness.verdict().severity) == ("healthy", Severity.OK)


def test_election_while_a_member_is_down_warns_immediately() -> None:
    harness = cluster(3)
    harness.report_etcd("db-2", **LEADER_CHANGED)
    harness.report_silent_etcd("db-3")
    assert (harness.verdict().state, harness.verdict().severity) == ("at-risk", Severity.WARNING)


def test_expired_certificate_is_named_as_the_reason_why_a_member_stopped_answering() -> None:
    """Once a certificate has expired, neither the agent nor the other members can connect to that etcd member."""
    harness = cluster(3)
    expired = Certificate(where="10.1.0.3:2380", expires_s=-3600.0)
    refused = Etcd(answering=False, reason="127.0.0.1:2379: its certificate is out of date", certificates=(expired,))
    harness.report("db-3", etcd=refused)
    verdict = harness.verdict()
    assert (verdict.state, verdict.severity) == ("at-risk", Severity.CRITICAL)
    assert harness.facts().problems == ("expired",)
    assert "db-3 at 10.1.0.3:2380" in verdict.reason


def test_expiring_certificate_of_an_etcd_learner_is_reported() -> None:
    harness = QuorumHarness(*DB, "db-4")
    for name in DB:
        harness.report(name, etcd=member(name, *(other for other in DB if other != name), learners=("db-4",)))
    expiring = Certificate(where="10.1.0.4:2380", expires_s=5 * DAY)
    harness.report("db-4", etcd=member("db-4", *DB, learner=True, members=(), certificates=(expiring,)))
    assert harness.facts().problems == ("expiring",)
    assert "db-4 at 10.1.0.4:2380" in harness.verdict().reason
    assert "5 days" in harness.verdict().reason


@pytest.mark.parametrize(
    ("hosts", "service", "stuck"),
    [
        (("100.64.0.1", "100.64.0.2", "100.64.0.3"), ("10.99.0.1",), "(100.64.0.1, 100.64.0.2, 100.64.0.3)"),
        (("100.64.0.1", "10.99.0.2", "db-3.example"), ("10.99.0.1",), "(100.64.0.1)"),
        (("[fd7a:115c:a1e0::1]", "[fd7a:115c:a1e0::2]"), ("fd99::1",), "(fd7a:115c:a1e0::1, fd7a:115c:a1e0::2)"),
        (("100.64.0.1", "100.64.0.2"), ("100.64.0.1", "100.64.0.2"), ""),
        (("10.99.0.1", "192.168.1.2", "db-3.example"), ("10.99.0.1",), ""),
        (("100.64.0.1",), ("10.99.0.1",), ""),
    ],
)
def test_members_on_addresses_that_cannot_fail_over_raise_a_warning(
    hosts: tuple[str, ...], service: tuple[str, ...], stuck: str
) -> None:
    names = DB[: len(hosts)]
    harness = QuorumHarness(*names)
    harness.deliver(presence("db-1", *harness.peers("db-1"), addresses=service))
    member_list = tuple(
        EtcdMember(id=f"id-{name}", name=f"{name}-3f2a91bc", peer_urls=(f"https://{host}:2380",))
        for name, host in zip(names, hosts, strict=True)
    )
    for name in names:
        harness.report_etcd(name, members=member_list)
    verdict = harness.verdict()
    warning = f"members use Tailscale addresses, which cannot fail over {stuck}"
    assert harness.facts().problems == (("unmoved",) if stuck else ())
    if stuck:
        assert warning in verdict.reason
        assert any("at a time with their service addresses" in line for line in verdict.evidence)
        assert verdict.severity is Severity.WARNING
        for name in names:
            harness.report_etcd(name, members=member_list, **TIMED_OUT)
        harness.verdict()
        harness.advance(harness.quorum.election_timers.election_limit_s)
        for name in names:
            harness.report_etcd(name, members=member_list, **TIMED_OUT)
        lost = Trouble(harness.verdict(), harness.now)
        assert lost.state == "lost"
        assert warning in harness.verdict().reason
        chain = cause_chain(own_cause(lost.key), [lost], lambda _: True, lambda _: "now")
        assert "Its members use Tailscale addresses, which cannot fail over." in chain


def test_member_address_that_only_one_path_carries_raises_a_warning() -> None:
    harness = QuorumHarness(*DB[:3])

    def member_list(remote: str) -> tuple[EtcdMember, ...]:
        urls = {name: f"https://192.168.7.{number}:2380" for number, name in enumerate(DB[:3])}
        return tuple(
            EtcdMember(id=f"id-{name}", name=name, peer_urls=(url,), path="backup" if name == remote else "")
            for name, url in urls.items()
        )

    # db-3 is on a different LAN from the other two members.
    for name, remote in zip(DB[:3], ("db-3", "db-3", ""), strict=True):
        harness.report_etcd(name, members=member_list(remote))
    verdict = harness.verdict()
    warning = "members use addresses that only backup carries, which cannot fail over"
    assert f"{warning} (192.168.7.2)" in verdict.reason
    assert isinstance(verdict.facts, QuorumFacts)
    assert verdict.facts.unmoved == f"its {warning}"
    for name in DB[:2]:
        harness.report_silent_etcd(name)
    assert harness.facts().unmoved == f"its {warning}"
    assert warning in harness.verdict().reason


@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize(
    ("fields", "title"),
    [
        ({"alarms": ("NOSPACE on db-1",)}, "etcd needs attention: alarm NOSPACE on db-1"),
        (
            {"certificates": (Certificate(where="10.1.0.1:2380", expires_s=5 * DAY),)},
            "etcd needs attention: the certificate of db-1 at 10.1.0.1:2380 expires within 5 days",
        ),
    ],
)
def test_etcd_alarm_or_certificate_expiry_appears_in_the_title_of_the_incident(
    size: int, fields: dict[str, Any], title: str
) -> None:
    harness = cluster(size)
    harness.report_etcd("db-1", **fields)
    trouble = Trouble(harness.verdict(), harness.now)
    assert describe_cause(own_cause(trouble.key), trouble.state, 1, trouble) == title
    chain = cause_chain(own_cause(trouble.key), [trouble], lambda _: True, lambda _: "now")
    assert chain.startswith(f"{title}."), chain


def test_certificate_that_lacks_the_service_address_is_a_warning() -> None:
    hosts = ("10.99.0.1", "10.99.0.2", "10.99.0.3")
    harness = QuorumHarness(*DB[: len(hosts)])
    member_list = tuple(
        EtcdMember(id=f"id-{name}", name=name, peer_urls=(f"https://{host}:2380",))
        for name, host in zip(harness.names, hosts, strict=True)
    )
    for number, name in enumerate(harness.names, 1):
        harness.deliver(presence(name, *harness.peers(name), addresses=(f"10.99.0.{number}",)))
        harness.report_etcd(name, members=member_list)
    certificate = Certificate(where=f"{hosts[0]}:2380", expires_s=90 * DAY, missing="10.99.0.1")
    harness.report_etcd("db-1", members=member_list, certificates=(certificate,))
    verdict = harness.verdict()
    assert "unnamed" in verdict.facts.problems
    assert (verdict.state, verdict.severity) == ("healthy", Severity.WARNING)
