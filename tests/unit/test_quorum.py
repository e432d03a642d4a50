"""Tests the etcd quorum verdict, built from each member's own endpoint, for clusters of 1 to 7 members."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import wording
from vagus_agent.collectors import etcd_timers
from vagus_controller.config import Failover, Quality
from vagus_controller.core.detect.quorum import members
from vagus_controller.core.detect.quorum.detector import Quorum
from vagus_controller.core.detect.quorum.text import describe
from vagus_controller.core.detect.verdict import QuorumFacts, Verdict
from vagus_controller.core.incidents.incident_text import name as named
from vagus_controller.core.incidents.incident_text import why
from vagus_controller.core.incidents.scopes import Trouble, own_cause
from vagus_controller.models.records import Severity
from vagus_controller.models.views import QuorumView
from vagus_controller.views.snapshot import quorum_view
from vagus_lab.offline.messages import World, goodbye, link, links, member, presence, report, system
from vagus_protocol.messages import Certificate, Disk, DiskIo, Etcd, EtcdMember, PathOffer, Relay

DB = ("db-1", "db-2", "db-3")
TIMED_OUT: dict[str, Any] = {"read_s": None, "read_error": "timed out after 2 s", "leader_id": ""}


class Watch(World):
    def __init__(self, *names: str, **settings: Any) -> None:
        super().__init__(*names, **settings)
        self.quorum = Quorum(self.config)

    def etcd(self, node: str, **changes: Any) -> None:
        """Report the node's etcd member, which answers and serves reads unless `changes` overrides that."""
        told = changes.pop("links", links(*self.peers(node)))
        self.report(node, etcd=member(node, *self.peers(node), **changes), links=told)

    def silent_etcd(self, node: str, reason: str = "connection refused") -> None:
        self.report(node, etcd=Etcd(answering=False, reason=reason))

    def verdict(self) -> Verdict:
        return self.quorum.evaluate(self.fleet, self.now)

    def view(self) -> QuorumView:
        return quorum_view(self.quorum, self.verdict(), self.fleet, self.now)


def cluster(size: int) -> Watch:
    world = Watch(*(f"db-{number}" for number in range(1, size + 1)))
    for name in world.names:
        world.etcd(name)
    return world


def test_quorum_state_is_none_when_no_node_runs_etcd() -> None:
    world = Watch("a", "b")
    world.reports()
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("none", Severity.OK)
    assert world.view().margin is None


@pytest.mark.parametrize(("size", "margin"), [(1, 0), (3, 1), (5, 2), (7, 3)])
def test_healthy_cluster_reports_leader_voters_and_margin(size: int, margin: int) -> None:
    world = cluster(size)
    view = world.view()
    assert view.verdict.state == "healthy"
    assert view.verdict.severity is Severity.OK
    assert (view.leader, view.term, view.voters, view.answering, view.margin) == ("db-1", 2, size, size, margin)
    assert [each.node for each in view.members] == list(world.names)
    assert world.quorum.members(world.fleet) == frozenset(world.names)


def test_two_member_cluster_is_always_at_risk() -> None:
    assert cluster(2).verdict().state == "at-risk"


@pytest.mark.parametrize("size", [1, 3, 5, 7])
def test_quorum_state_and_margin_follow_the_number_of_failed_members(size: int) -> None:
    majority = size // 2 + 1
    for failed in range(1, size + 1):
        world = cluster(size)
        world.verdict()
        world.pass_time(2.0)
        quorate = size - failed >= majority
        for index, name in enumerate(world.names):
            if index < failed:
                world.silent_etcd(name)
            else:
                world.etcd(name, **({"leader_id": f"id-db-{size}"} if quorate else TIMED_OUT))
        view = world.view()
        if not quorate:
            assert view.verdict.state == "lost"
            assert view.margin == 0
            assert view.leader == ""
            assert "db-1" in view.verdict.reason
        else:
            margin = size - failed - majority
            assert view.verdict.state == ("healthy" if margin else "at-risk")
            assert view.verdict.severity is Severity.WARNING
            assert view.margin == margin
            assert "db-1" in view.verdict.reason
            assert any("db-1: does not answer: connection refused" in line for line in view.verdict.evidence)


def test_a_single_election_is_neither_churning_nor_lost() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(1.0)
    for name in DB:
        world.etcd(name, leader_id="", read_s=0.004)
    verdict = world.verdict()
    assert verdict.state == "at-risk"
    assert "an election" in verdict.reason
    world.pass_time(2.0)
    for name in DB:
        world.etcd(name, leader_id="id-db-2", term=3)
    assert world.verdict().state == "healthy"
    assert world.view().leader == "db-2"
    assert world.view().leader_changes_1h == 1


def test_quorum_is_lost_when_an_election_does_not_end() -> None:
    world = cluster(3)
    for _ in range(3):
        for name in DB:
            world.etcd(name, leader_id="", read_s=0.004)
        world.verdict()
        world.pass_time(2.0)
    assert world.verdict().state == "lost"


def test_lost_quorum_stays_lost_while_members_have_no_leader() -> None:
    world = cluster(3)
    for name in DB:
        world.etcd(name, **TIMED_OUT)
    lost = world.verdict()
    assert lost.state == "lost"
    world.pass_time(2.0)
    for name in DB:
        world.etcd(name, leader_id="", read_s=0.004)
    assert world.verdict().since == lost.since


def test_leader_returning_in_the_same_term_is_no_leader_change() -> None:
    world = cluster(3)
    world.verdict()
    for leader in ("", "id-db-1", "", "id-db-1"):
        world.pass_time(2.0)
        for name in DB:
            world.etcd(name, leader_id=leader)
        world.verdict()
    assert world.view().leader_changes_1h == 0


def test_repeated_leader_changes_count_as_churning_until_they_stop() -> None:
    world = cluster(3)
    world.verdict()
    for term in range(3, 6):
        world.pass_time(20.0)
        for name in DB:
            world.etcd(name, leader_id=f"id-db-{term % 3 + 1}", term=term)
        state = world.verdict().state
        assert state == ("churning" if term == 5 else "healthy")
    assert world.verdict().facts.leader_changes == 3
    for _ in range(70):
        world.pass_time(4.0)
        for name in DB:
            world.etcd(name, leader_id="id-db-3", term=5)
        world.verdict()
    assert world.verdict().state == "healthy"
    assert world.view().leader_changes_1h == 3


def test_election_that_restores_quorum_does_not_count_as_churn() -> None:
    world = cluster(3)
    world.verdict()
    for term in (3, 4, 5, 6):
        world.pass_time(2.0)
        for name in DB[1:]:
            world.silent_etcd(name)
        world.etcd(DB[0], **TIMED_OUT)
        assert world.verdict().state == "lost"
        world.pass_time(2.0)
        for name in DB:
            world.etcd(name, leader_id="id-db-2", term=term)
        assert world.verdict().state == "healthy"
    assert world.view().leader_changes_1h == 4


def test_member_reporting_an_old_term_is_no_leader_change() -> None:
    world = cluster(3)
    world.verdict()
    for turn in range(20):
        world.pass_time(2.0)
        world.etcd(DB[turn % 3], leader_id="id-db-2", term=3)
        assert world.verdict().state == "healthy"
    assert world.view().leader_changes_1h == 1


def test_members_following_different_leaders_appear_in_the_evidence() -> None:
    world = cluster(3)
    world.etcd("db-3", leader_id="id-db-3", term=2)
    assert any("split view" in line and "db-3 follows db-3" in line for line in world.verdict().evidence)


def test_quorum_is_not_healthy_until_enough_members_report() -> None:
    world = Watch(*DB)
    world.etcd("db-1")
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("unknown", Severity.UNKNOWN)
    assert "reads work through db-1" in verdict.reason
    assert world.view().margin is None
    world.etcd("db-2")
    world.report("db-3")
    assert world.verdict().state == "at-risk", "db-3 is not proven"
    world.etcd("db-3")
    assert world.verdict().state == "healthy"


def test_quorum_is_unknown_when_all_agents_are_silent() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(30.0)
    assert world.verdict().state == "unknown"
    assert world.view().leader == ""


def test_members_on_unreachable_hosts_count_as_failed() -> None:
    world = cluster(3)
    for _ in range(5):
        world.pass_time(2.0)
        world.etcd("db-1", links=links("db-2", "db-3", state="down"), **TIMED_OUT)
    verdict = world.verdict()
    assert verdict.state == "lost"
    assert any("db-2: its agent is silent and no peer reaches the node" in line for line in verdict.evidence)


def test_quorum_is_unknown_when_majority_is_silent_but_reachable() -> None:
    world = cluster(3)
    for _ in range(5):
        world.pass_time(2.0)
        world.etcd("db-1", **TIMED_OUT)
    assert world.verdict().state == "unknown"


def test_stopped_agent_leaves_its_etcd_member_unheard_not_failed() -> None:
    world = cluster(3)
    world.tell(goodbye("db-3"))
    verdict = world.verdict()
    assert verdict.state == "at-risk"
    assert "db-3 unheard" in verdict.reason


def test_outdated_response_from_frozen_member_does_not_count() -> None:
    world = cluster(3)
    world.etcd("db-3", age_s=9.0)
    verdict = world.verdict()
    assert verdict.state == "at-risk"
    assert any("its last response is 9.0 s old" in line for line in verdict.evidence)


def test_etcd_read_not_yet_attempted_is_not_a_failure() -> None:
    world = Watch(*DB)
    for name in DB:
        world.etcd(name, read_s=None, read_error="not tried yet")
    assert world.verdict().state == "unknown"


def test_etcd_learners_do_not_count_towards_quorum() -> None:
    world = Watch(*DB, "db-4")
    for name in DB:
        world.report(name, etcd=member(name, *(other for other in DB if other != name), learners=("db-4",)))
    world.report("db-4", etcd=member("db-4", *DB, learner=True, learners=()))
    world.report("db-4", etcd=Etcd(answering=False, reason="frozen"))
    view = world.view()
    assert (view.voters, view.margin, view.verdict.state) == (3, 1, "healthy")
    assert [each.node for each in view.members] == [*DB, "db-4"]
    assert world.quorum.members(world.fleet) == frozenset(DB)


def test_removed_etcd_member_does_not_count_towards_quorum() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(2.0)
    for name, other in (("db-1", "db-2"), ("db-2", "db-1")):
        world.report(name, etcd=member(name, other, applied_index=200))
    world.etcd("db-3", applied_index=150, **TIMED_OUT)
    view = world.view()
    assert (view.voters, view.verdict.state) == (2, "at-risk")
    assert any("db-3: its etcd is not a member" in line for line in view.verdict.evidence)


def test_member_without_an_agent_is_listed_by_its_etcd_name() -> None:
    world = Watch("db-1", "db-2")
    for name in world.names:
        others = [other for other in (*world.names, "elsewhere") if other != name]
        world.report(name, etcd=member(name, *others))
    view = world.view()
    assert (view.voters, view.verdict.state) == (3, "at-risk")
    assert [each.node for each in view.members] == ["db-1", "db-2", "elsewhere"]
    assert any("elsewhere: no agent" in line for line in view.verdict.evidence)


def test_a_member_that_never_answered_is_found_by_its_peer_address() -> None:
    world = Watch("pi-1", "pi-2", "pi-3")
    members = tuple(
        EtcdMember(id=f"id-{number}", name=f"m{number}", peer_urls=(f"http://10.9.0.{number}:2380",))
        for number in (1, 2, 3)
    )
    for number in (1, 2, 3):
        name = f"pi-{number}"
        world.tell(presence(name, *world.peers(name), addresses=(f"10.9.0.{number}/32",), etcd_member=True))
        answer = Etcd(answering=True, member_id=f"id-{number}", leader_id="id-1", term=2, read_s=0.01, members=members)
        world.report(name, etcd=answer if number < 3 else Etcd(answering=False, reason="frozen"))
    view = world.view()
    assert [each.node for each in view.members] == ["pi-1", "pi-2", "pi-3"]
    assert view.verdict.state == "at-risk"
    assert any("pi-3: does not answer: frozen" in line for line in view.verdict.evidence)


@pytest.mark.parametrize("alarm", ["NOSPACE on db-2", "CORRUPT on db-2"])
def test_etcd_alarm_is_critical_even_with_healthy_quorum(alarm: str) -> None:
    world = cluster(3)
    world.etcd("db-1", alarms=(alarm,))
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("healthy", Severity.CRITICAL)
    assert alarm in verdict.reason


def test_lost_quorum_evidence_names_dead_links_between_members() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(2.0)
    for name in DB:
        told = tuple(
            link(peer, path, "down" if path == "overlay" else "up", reason="burst lost" if path == "overlay" else "")
            for peer in world.peers(name)
            for path in ("overlay", "backup")
        )
        world.etcd(name, links=told, **TIMED_OUT)
    verdict = world.verdict()
    assert verdict.state == "lost"
    assert f"db-1--db-2/overlay: db-1 {wording.SEES_DOWN}: burst lost" in verdict.evidence
    assert not any("/backup" in line for line in verdict.evidence)
    assert world.quorum.findings.impaired


def test_quorum_evidence_names_relayed_link_between_members() -> None:
    world = cluster(3)
    world.etcd("db-3", links=(link("db-1", relay=Relay.DERP),), **TIMED_OUT)
    assert "db-1--db-3/overlay: db-3 sees it relayed (derp)" in world.verdict().evidence


# --- Agents that cannot query their etcd member ----------------------------------------------------------------------

UNASKED = Etcd(answering=False, absence="unasked", reason="etcd3 cannot be imported; install it: …")
# Release 0.1 reports the same situation without the `absence` field.
UNASKED_0_1 = Etcd(answering=False, reason="etcd3 cannot be imported, install vagus[etcd]: No module named 'etcd3'")
NEVER = Etcd(answering=False, absence="never", reason="127.0.0.1:2379 refused the connection")
GONE = Etcd(answering=False, absence="gone", reason="127.0.0.1:2379 refused the connection")


@pytest.mark.parametrize(
    ("told", "severity"),
    [(UNASKED, Severity.UNKNOWN), (UNASKED_0_1, Severity.WARNING), (NEVER, Severity.WARNING)],
    ids=["cannot ask", "release 0.1 cannot ask", "nothing answers there"],
)
@pytest.mark.parametrize("size", [1, 3])
def test_quorum_is_unknown_when_no_agent_ever_reached_its_member(told: Etcd, severity: Severity, size: int) -> None:
    world = Watch(*DB[:size])
    for _ in range(10):
        world.pass_time(2.0)
        for name in world.names:
            world.report(name, etcd=told)
        verdict = world.verdict()
        assert (verdict.state, verdict.severity) == ("unknown", severity)
    assert told.reason in " ".join(verdict.evidence)
    if told is UNASKED:
        assert f"cannot be queried: {told.reason}" in verdict.reason


@pytest.mark.parametrize("size", [1, 3])
def test_new_controller_reports_lost_quorum_when_all_members_are_gone(size: int) -> None:
    world = Watch(*DB[:size])
    for name in world.names:
        world.report(name, etcd=GONE)
    assert (world.verdict().state, world.verdict().severity) == ("lost", Severity.CRITICAL)


def test_new_controller_reports_lost_quorum_when_members_have_no_leader() -> None:
    world = Watch(*DB)
    for name in DB:
        world.etcd(name, **TIMED_OUT)
    assert world.verdict().state == "lost"


@pytest.mark.parametrize("suffix", ["", "-3f2a91bc"])
def test_new_controller_counts_members_that_died_before_it_started(suffix: str) -> None:
    """Members are matched to nodes by name, to which k3s appends a suffix."""
    members = tuple(EtcdMember(id=f"id-{name}", name=f"{name}{suffix}") for name in DB)
    world = Watch(*DB)
    for _ in range(10):
        world.pass_time(2.0)
        world.etcd("db-1", members=members, links=links("db-2", "db-3", state="down"), **TIMED_OUT)
    assert world.verdict().state == "lost"


def test_release_0_1_agents_without_etcd_library_make_quorum_unknown() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(2.0)
    for name in DB:
        world.tell(presence(name, *world.peers(name), session=f"{name}-s2", etcd_member=True))
        world.report(name, etcd=UNASKED_0_1, session=f"{name}-s2")
    assert world.verdict().state == "unknown"


def test_member_that_cannot_be_queried_does_not_count_as_failed() -> None:
    world = cluster(3)
    world.report("db-3", etcd=UNASKED)
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("unknown", Severity.UNKNOWN)
    assert verdict.reason.startswith("2 of 3 members serve reads; db-3 cannot be queried: etcd3 cannot be imported")
    assert world.quorum.missing() == frozenset()
    world = cluster(5)
    world.report("db-3", etcd=UNASKED)
    assert world.verdict().state == "healthy"


@pytest.mark.parametrize(("gone", "state"), [(1, "unknown"), (2, "lost")])
def test_quorum_is_lost_only_if_unqueried_members_cannot_form_majority(gone: int, state: str) -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(10.0)
    for index, name in enumerate(DB):
        world.etcd(name, **TIMED_OUT) if index < gone else world.report(name, etcd=UNASKED)
    assert world.verdict().state == state


def test_dead_hosts_alone_do_not_prove_lost_quorum() -> None:
    world = cluster(3)
    for _ in range(5):
        world.pass_time(2.0)
        world.report("db-1", etcd=UNASKED, links=links("db-2", "db-3", state="down"))
    verdict = world.verdict()
    assert any("db-2: its agent is silent and no peer reaches the node" in line for line in verdict.evidence)
    assert verdict.state == "unknown"


def test_quorum_is_healthy_when_reads_work_but_status_is_refused() -> None:
    world = Watch(*DB)
    for name in DB:
        world.report(name, etcd=Etcd(answering=True, reason="the status request was refused: …", read_s=0.004))
    assert (world.verdict().state, world.verdict().severity) == ("healthy", Severity.OK)


def test_cluster_restored_at_a_lower_term_is_eventually_accepted() -> None:
    world = cluster(3)
    for name in DB:
        world.etcd(name, term=50)
    world.verdict()
    for _ in range(40):
        world.pass_time(2.0)
        for name in DB:
            world.etcd(name, term=2)
        world.verdict()
    assert world.view().term == 2
    assert world.verdict().state == "healthy"


ANSWERS = st.one_of(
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


@given(st.lists(st.tuples(st.sampled_from(DB), ANSWERS, st.sampled_from((0.0, 2.0, 9.0))), max_size=30))
def test_quorum_is_never_healthy_without_reads_for_any_report_sequence(story: list[Any]) -> None:
    world = Watch(*DB)
    for node, answer, pause in story:
        world.pass_time(pause)
        world.seq[node] += 1
        world.tell(report(node, world.seq[node], etcd=answer))
        view = world.view()
        voters = world.quorum.findings.voters
        reads = sum(voter.standing == "reads" for voter in voters)
        if view.verdict.state in ("healthy", "churning"):
            assert reads >= 1
        if view.verdict.state == "healthy" and view.voters > 1:
            assert reads > view.voters // 2
        if view.verdict.state == "lost":
            assert reads == 0
        assert view.margin is None or 0 <= view.margin <= max(view.voters - 1, 0)


# --- Causes of quorum trouble ----------------------------------------------------------------------------------------


def churn(world: Watch, turns: int = 4, every: float = 20.0, **changes: Any) -> Verdict:
    """Elect a new leader `turns` times, `every` seconds apart, and return the last verdict."""
    world.verdict()
    for turn in range(1, turns + 1):
        world.pass_time(every)
        for name in world.names:
            told = {key: each(name) if callable(each) else each for key, each in changes.items()}
            world.etcd(name, leader_id=f"id-{world.names[turn % len(world.names)]}", term=2 + turn, **told)
        verdict = world.verdict()
    return verdict


def trips(world: Watch, slow: str, **figures: Any) -> Any:
    """Return a function that builds a node's links. Overlay links to or from the node `slow` get `figures`."""
    usual = {"rtt_s": 0.03, "loss_10s": 0.0, "loss_60s": 0.0, "current": True}

    def told(name: str) -> Any:
        return tuple(
            link(peer, **(usual | (figures if slow in (name, peer) else {}))) for peer in world.peers(name)
        ) + tuple(link(peer, "backup", rtt_s=5.0) for peer in world.peers(name))

    return told


def test_churn_reason_gives_frequency_and_links_too_slow_for_etcd() -> None:
    world = cluster(3)
    verdict = churn(world, links=trips(world, "db-3", rtt_s=0.21))
    assert verdict.state == "churning"
    assert f"4 {wording.LEADER_CHANGES} 5 min (one every 20 s)" in verdict.reason
    assert "db-1--db-3/overlay: RTT 210 ms" in verdict.reason
    assert "db-1--db-2" not in verdict.reason
    assert "backup" not in verdict.reason, "nothing goes by it"
    assert any("heartbeat of 100 ms and election timeout of 1000 ms" in line for line in verdict.evidence)
    assert world.quorum.findings.blamed == ("db-1--db-3/overlay", "db-2--db-3/overlay")


def test_churn_is_blamed_on_loss_and_longer_timers_tolerate_latency() -> None:
    world = cluster(3)
    assert "12% lost" in churn(world, links=trips(world, "db-3", loss_10s=0.1, loss_60s=0.12)).reason
    patient = Watch(*DB, failover=Failover(quality=Quality(etcd_heartbeat_s=0.5, etcd_election_s=5.0)))
    for name in DB:
        patient.etcd(name)
    patient.verdict()
    assert "RTT" not in churn(patient, links=trips(patient, "db-3", rtt_s=0.21)).reason


@pytest.mark.parametrize(
    ("names", "settings", "timers"),
    [
        (DB, Quality(), (0.1, 1.0)),
        ((), Quality(), (0.1, 1.0)),
        (("db-1-3f2a91bc", "db-2-77c0d1e2"), Quality(), (0.5, 5.0)),
        (("db-1-3f2a91bc", "db-2"), Quality(), (0.1, 1.0)),
        (("db-1-3f2a91bc",), Quality(etcd_heartbeat_s=0.2, etcd_election_s=2.0), (0.2, 2.0)),
    ],
)
def test_k3s_member_names_select_longer_default_etcd_timers(
    names: tuple[str, ...], settings: Quality, timers: tuple[float, float]
) -> None:
    listed = tuple(EtcdMember(id=str(number), name=name) for number, name in enumerate(names))
    assert members.timers(settings, listed) == timers
    world = Watch("db-1", failover=Failover(quality=settings))
    world.etcd("db-1", members=listed)
    world.verdict()
    assert world.quorum.timers == timers


@pytest.mark.parametrize(
    ("told", "settings", "timers"),
    [
        (((0.3, 3.0), (None, None)), Quality(), (0.3, 3.0)),
        (((None, 3.0), (0.3, 4.0)), Quality(), (0.1, 3.0)),
        (((0.3, 3.0), (0.3, 3.0)), Quality(etcd_heartbeat_s=0.2, etcd_election_s=2.0), (0.2, 2.0)),
    ],
)
def test_shortest_reported_etcd_timers_are_used_unless_configured(
    told: tuple[tuple[float | None, float | None], ...], settings: Quality, timers: tuple[float, float]
) -> None:
    world = Watch("db-1", "db-2", failover=Failover(quality=settings))
    for name, (heartbeat_s, election_s) in zip(("db-1", "db-2"), told, strict=True):
        world.etcd(name, heartbeat_s=heartbeat_s, election_s=election_s)
    world.verdict()
    assert world.quorum.timers == timers
    world.silent_etcd("db-1")
    world.silent_etcd("db-2")
    world.verdict()
    assert world.quorum.timers == timers


@pytest.mark.parametrize(
    ("command", "timers"),
    [
        ("/usr/bin/etcd --name a --heartbeat-interval=300 --election-timeout 3000", (0.3, 3.0)),
        ("etcd -election-timeout=5000", (None, 5.0)),
        ("etcd --heartbeat-interval=what --config-file /etc/etcd.yml", (None, None)),
    ],
)
def test_etcd_timers_are_read_from_its_command_line(
    command: str, timers: tuple[float | None, float | None], tmp_path: Path
) -> None:
    for number, name, line in ((7, "etcd", command), (8, "bash", "bash --heartbeat-interval=1")):
        (tmp_path / str(number)).mkdir()
        (tmp_path / str(number) / "comm").write_text(f"{name}\n")
        (tmp_path / str(number) / "cmdline").write_text("\0".join([*line.split(), ""]))
    assert etcd_timers.read(str(tmp_path)) == timers


def test_churn_is_blamed_on_slow_disk_or_marked_unexplained() -> None:
    world = cluster(3)
    slow = {"db-2": system(disk_io=(DiskIo(device="mmcblk0", await_s=0.4),))}
    verdict = churn(world, links=trips(world, ""))
    assert verdict.facts.unexplained
    assert "check etcd's log" in verdict.reason
    for _ in range(3):
        world.pass_time(2.0)
        for name in DB:
            told = {"etcd": member(name, *world.peers(name), term=6), "system": slow.get(name)}
            world.report(name, links=trips(world, "")(name), **told)
        verdict = world.verdict()
    assert "db-2: its disk mmcblk0 takes 400 ms per request" in verdict.reason


def test_a_dead_link_between_members_is_not_called_relayed() -> None:
    world = cluster(2)
    for state, how in (("up", "relayed (derp)"), ("down", "down")):
        world.etcd("db-1", links=(link("db-2", state=state, relay=Relay.DERP),))
        [found] = members.impaired(world.fleet, ["db-1", "db-2"], world.now)
        assert describe(found) == f"db-1--db-2/overlay: db-1 sees it {how}"


@pytest.mark.parametrize("size", [3, 5, 7])
def test_lost_quorum_names_missing_members_and_paths_that_reach_them(size: int) -> None:
    world = cluster(size)
    gone = world.names[size // 2 :]
    for _ in range(6):
        world.pass_time(2.0)
        for name in world.names[: size // 2]:
            told = tuple(
                link(peer, path, "down" if peer in gone[:-1] or (peer in gone and path == "overlay") else "up")
                for peer in world.peers(name)
                for path in ("overlay", "backup")
            )
            world.etcd(name, links=told, **TIMED_OUT)
        frozen = Etcd(answering=False, reason="no answer from 127.0.0.1:2379 in 2 s")
        world.report(gone[-1], etcd=frozen, links=links(*gone[:-1], state="down"))
        world.verdict()
    verdict = world.verdict()
    assert verdict.state == "lost"
    lines = "\n".join(verdict.evidence)
    assert f"{gone[0]}: no peer reaches its node via overlay or backup" in lines
    assert f"{gone[-1]}: peers reach its node via backup, but not via overlay" in lines
    if size == 3:
        assert f"{gone[0]}: missing, no peer reaches its node via overlay or backup" in verdict.reason
        assert f"{gone[-1]}: frozen, short of CPU, or unable to join, peers reach its node via backup" in verdict.reason


def test_older_reply_on_metered_path_shows_member_host_is_reachable() -> None:
    world = cluster(3)
    paths = (PathOffer(name="overlay"), PathOffer(name="backup", metered=True, idle_interval_s=5.0))
    for name in ("db-1", "db-2"):
        world.tell(presence(name, *world.peers(name), paths=paths))
        ways = (link("db-3", "overlay", "down"), link("db-3", "backup", proven_s=9.0))
        world.etcd(name, links=ways)
    world.silent_etcd("db-3", "no answer in 2 s")
    assert "db-3: peers reach its node via backup, but not via overlay" in world.verdict().evidence


@pytest.mark.parametrize(
    ("reason", "words"), [("127.0.0.1:2379 refused the connection", "not running"), ("no answer in 2 s", "frozen")]
)
def test_frozen_and_stopped_etcd_members_get_different_reasons(reason: str, words: str) -> None:
    world = cluster(3)
    world.silent_etcd("db-3", reason)
    assert f"db-3: {words}" in world.verdict().reason


def test_nospace_alarm_explains_that_writes_are_refused() -> None:
    world = cluster(5)
    world.etcd("db-1", alarms=("NOSPACE on db-2",))
    assert "alarm NOSPACE on db-2 (its disk quota is full: writes are refused)" in world.verdict().reason
    world.etcd("db-1")
    assert world.verdict().severity is Severity.OK


def test_lasting_disagreement_about_the_leader_is_a_warning() -> None:
    world = cluster(5)
    severities = []
    for _ in range(8):
        world.pass_time(2.0)
        for name in world.names:
            world.etcd(name, **({"leader_id": "id-db-5"} if name == "db-5" else {}))
        severities.append(world.verdict().severity)
    assert severities[0] is Severity.OK
    assert severities[-1] is Severity.WARNING
    assert "split view: db-5 follows db-5" in world.verdict().reason
    for name in world.names:
        world.etcd(name)
    assert world.verdict().severity is Severity.OK


def test_etcd_membership_changes_are_each_reported_once() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(2.0)
    for name in DB:
        world.report(name, etcd=member(name, *world.peers(name), learners=("db-4",)))
    world.verdict()
    assert world.quorum.take_news() == ["db-4 joined as a learner (id-db-4)"]
    assert any("db-4 is a learner" in line for line in world.verdict().evidence)
    world.pass_time(2.0)
    for name in DB:
        world.report(name, etcd=member(name, *world.peers(name), "db-4"))
    world.verdict()
    assert world.quorum.take_news() == ["db-4 was promoted from learner to voter"]
    world.pass_time(2.0)
    for name in ("db-1", "db-2"):
        world.report(name, etcd=member(name, "db-4", "db-1" if name == "db-2" else "db-2", applied_index=500))
    world.verdict()
    assert world.quorum.take_news() == ["db-3 was removed from the cluster (member id-db-3)"]
    assert world.quorum.take_news() == []
    assert any("db-3 was removed from the cluster" in line for line in world.verdict().evidence)


def test_member_returning_with_new_id_is_reported_as_replaced() -> None:
    world = cluster(3)
    world.verdict()
    world.pass_time(2.0)
    new = tuple(EtcdMember(id="new" if name == "db-3" else f"id-{name}", name=name) for name in DB)
    for name in ("db-1", "db-2"):
        world.etcd(name, members=new)
    world.etcd("db-3", members=new, member_id="new")
    world.verdict()
    assert world.quorum.take_news() == ["db-3 was replaced: member id-db-3 became new"]


DAY = 86_400.0


@pytest.mark.parametrize(
    ("certificate", "severity", "words"),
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
def test_etcd_certificate_severity_depends_on_expiry_and_addresses(
    certificate: Certificate, severity: Severity, words: str
) -> None:
    world = cluster(3)
    world.etcd("db-2", certificates=(certificate,))
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("healthy", severity)
    assert words in verdict.reason
    if words:
        assert "the certificate of db-2" in verdict.reason
        world.etcd("db-2")
        assert world.verdict().severity is Severity.OK


@given(st.lists(st.tuples(st.sampled_from(DB), ANSWERS, st.sampled_from((0.0, 2.0, 9.0))), max_size=20))
def test_quorum_verdict_is_deterministic_and_recovers_from_any_sequence(story: list[Any]) -> None:
    worlds = Watch(*DB), Watch(*DB)
    for world in worlds:
        for node, answer, pause in story:
            world.pass_time(pause)
            world.seq[node] += 1
            world.tell(report(node, world.seq[node], etcd=answer))
            world.verdict()
    assert worlds[0].verdict() == worlds[1].verdict()
    world = worlds[0]
    for _ in range(400):
        world.pass_time(2.0)
        for name in DB:
            world.etcd(name)
        verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("healthy", Severity.OK), verdict.reason


# --- Foreign clusters, full disks and normal elections ---------------------------------------------------------------


def of_cluster(world: Watch, name: str, cluster_id: str, *others: str, **changes: Any) -> None:
    """Report that the etcd on node `name` belongs to cluster `cluster_id`, together with `others`."""
    world.report(name, etcd=member(name, *others, cluster_id=cluster_id, **changes))


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("new_id", ["id-db-3", "new"])
def test_member_that_started_its_own_cluster_is_not_counted(known: bool, new_id: str) -> None:
    """The member lost its data and started a new cluster, so it answers, serves reads and is its own leader."""
    world = Watch(*DB)
    if known:
        for name in DB:
            of_cluster(world, name, "c1", *world.peers(name))
        assert world.verdict().state == "healthy"
    alone = (EtcdMember(id=new_id, name="db-3"),)
    for _ in range(3):
        world.pass_time(2.0)
        of_cluster(world, "db-1", "c1", "db-2", "db-3")
        of_cluster(world, "db-2", "c1", "db-1", "db-3")
        of_cluster(world, "db-3", "c2", member_id=new_id, members=alone, leader_id=new_id, term=9, applied_index=4)
        view = world.view()
    assert (view.voters, view.margin, view.verdict.state) == (3, 0, "at-risk")
    assert view.verdict.severity is Severity.CRITICAL
    assert view.leader == "db-1"
    assert "db-3: its etcd belongs to another cluster (c2)" in view.verdict.reason
    assert view.leader_changes_1h == 0


def test_member_of_another_cluster_does_not_hide_lost_quorum() -> None:
    world = Watch(*DB)
    for name in DB:
        of_cluster(world, name, "c1", *world.peers(name))
    world.verdict()
    for _ in range(3):
        world.pass_time(2.0)
        of_cluster(world, "db-1", "c1", "db-2", "db-3", **TIMED_OUT)
        world.silent_etcd("db-2")
        alone = (EtcdMember(id="id-db-3", name="db-3"),)
        of_cluster(world, "db-3", "c2", members=alone, leader_id="id-db-3")
        state = world.verdict().state
    assert state == "lost"


def test_new_cluster_id_is_accepted_when_most_nodes_report_it() -> None:
    world = Watch(*DB)
    for name in DB:
        of_cluster(world, name, "c1", *world.peers(name))
    world.verdict()
    world.pass_time(2.0)
    of_cluster(world, "db-1", "c2", "db-2")
    of_cluster(world, "db-2", "c2", "db-1")
    of_cluster(world, "db-3", "c1", "db-1", "db-2", **TIMED_OUT)
    view = world.view()
    assert (view.voters, view.verdict.state) == (2, "at-risk")
    assert "db-3: its etcd belongs to another cluster (c1)" in view.verdict.reason


def test_agents_reporting_no_cluster_id_are_not_treated_as_foreign() -> None:
    world = Watch(*DB)
    for name, cluster_id in (("db-1", "c1"), ("db-2", ""), ("db-3", "")):
        of_cluster(world, name, cluster_id, *world.peers(name))
    assert world.verdict().severity is Severity.OK


def test_stopped_member_reason_names_its_full_file_system() -> None:
    world = cluster(3)
    full = system(disks=(Disk(mount="/var", used=1.0, free_bytes=0),))
    world.report("db-3", etcd=Etcd(answering=False, reason="127.0.0.1:2379 refused the connection"), system=full)
    assert "db-3: not running, its file system /var is full" in world.verdict().reason


@pytest.mark.parametrize("every", [2.0, 30.0, 300.0])
def test_maximum_etcd_response_age_follows_the_agent_poll_interval(every: float) -> None:
    world = cluster(3)
    world.etcd("db-3", age_s=every + 1.0, patience_s=every + 6.0)
    assert world.verdict().severity is Severity.OK
    world.etcd("db-3", age_s=every + 7.0, patience_s=every + 6.0)
    assert "frozen" in world.verdict().reason


CHANGED: dict[str, Any] = {"read_s": None, "read_error": "127.0.0.1:2379: leader changed"}


@pytest.mark.parametrize("size", [3, 5, 7])
def test_normal_etcd_election_raises_no_warning(size: int) -> None:
    """During a leader change, pending reads fail once and some members have no leader for a few seconds."""
    world = cluster(size)
    world.verdict()
    world.pass_time(1.0)
    leader = {"leader_id": f"id-db-{size}", "term": 3}
    for number, name in enumerate(world.names):
        world.etcd(name, **CHANGED, **({"leader_id": ""} if number % 2 else leader))
    assert world.verdict().state == "at-risk"
    assert world.verdict().severity is Severity.INFO
    for name in world.names:
        world.pass_time(0.5)
        world.etcd(name, **leader)
        assert world.verdict().severity in (Severity.OK, Severity.INFO), world.verdict().reason
    assert (world.verdict().state, world.verdict().severity) == ("healthy", Severity.OK)


def test_election_while_a_member_is_down_warns_immediately() -> None:
    world = cluster(3)
    world.etcd("db-2", **CHANGED)
    world.silent_etcd("db-3")
    assert (world.verdict().state, world.verdict().severity) == ("at-risk", Severity.WARNING)


def test_expired_certificate_is_named_for_a_member_that_stopped_answering() -> None:
    """The expired certificate is why neither the member's agent nor its peers can connect to it."""
    world = cluster(3)
    over = Certificate(where="10.1.0.3:2380", expires_s=-3600.0)
    refused = Etcd(answering=False, reason="127.0.0.1:2379: its certificate is out of date", certificates=(over,))
    world.report("db-3", etcd=refused)
    verdict = world.verdict()
    assert (verdict.state, verdict.severity) == ("at-risk", Severity.CRITICAL)
    assert "the certificate of db-3 at 10.1.0.3:2380 expired" in verdict.reason


def test_expiring_certificate_of_an_etcd_learner_is_reported() -> None:
    world = Watch(*DB, "db-4")
    for name in DB:
        world.report(name, etcd=member(name, *(other for other in DB if other != name), learners=("db-4",)))
    soon = Certificate(where="10.1.0.4:2380", expires_s=5 * DAY)
    world.report("db-4", etcd=member("db-4", *DB, learner=True, members=(), certificates=(soon,)))
    assert "the certificate of db-4 at 10.1.0.4:2380 expires in 5 days" in world.verdict().reason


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
    world = Watch(*names)
    world.tell(presence("db-1", *world.peers("db-1"), addresses=service))
    listed = tuple(
        EtcdMember(id=f"id-{name}", name=f"{name}-3f2a91bc", peer_urls=(f"https://{host}:2380",))
        for name, host in zip(names, hosts, strict=True)
    )
    for name in names:
        world.etcd(name, members=listed)
    verdict = world.verdict()
    told = f"its members use Tailscale addresses, which cannot fail over {stuck}"
    assert (told in verdict.reason) is bool(stuck), verdict.reason
    assert any("at a time with their service addresses" in line for line in verdict.evidence) is bool(stuck)
    if stuck:
        assert verdict.severity is Severity.WARNING
        for name in names:
            world.etcd(name, members=listed, **TIMED_OUT)
        world.verdict()
        world.pass_time(world.quorum.election_timers.election_limit_s)
        for name in names:
            world.etcd(name, members=listed, **TIMED_OUT)
        lost = Trouble(world.verdict(), world.now)
        assert lost.state == "lost"
        assert told in world.verdict().reason
        chain = why(own_cause(lost.key), [lost], lambda _: True, lambda _: "now")
        assert "its members use Tailscale addresses, which cannot fail over since now" in chain


def test_member_address_reachable_over_one_path_only_is_reported() -> None:
    world = Watch(*DB[:3])

    def listed(far: str) -> tuple[EtcdMember, ...]:
        urls = {name: f"https://192.168.7.{number}:2380" for number, name in enumerate(DB[:3])}
        return tuple(
            EtcdMember(id=f"id-{name}", name=name, peer_urls=(url,), path="backup" if name == far else "")
            for name, url in urls.items()
        )

    # db-3 is on a different LAN from the other two members.
    for name, far in zip(DB[:3], ("db-3", "db-3", ""), strict=True):
        world.etcd(name, members=listed(far))
    verdict = world.verdict()
    told = "its members use addresses that only backup carries, which cannot fail over"
    assert f"{told} (192.168.7.2)" in verdict.reason
    assert isinstance(verdict.facts, QuorumFacts)
    assert verdict.facts.unmoved == told
    for name in DB[:2]:
        world.silent_etcd(name)
    assert told in world.verdict().reason


@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize(
    ("told", "title"),
    [
        ({"alarms": ("NOSPACE on db-1",)}, "etcd needs attention: alarm NOSPACE on db-1"),
        (
            {"certificates": (Certificate(where="10.1.0.1:2380", expires_s=5 * DAY),)},
            "etcd needs attention: the certificate of db-1 at 10.1.0.1:2380 expires within 5 days",
        ),
    ],
)
def test_etcd_alarm_or_expiry_appears_in_incident_title_and_explanation(
    size: int, told: dict[str, Any], title: str
) -> None:
    world = cluster(size)
    world.etcd("db-1", **told)
    trouble = Trouble(world.verdict(), world.now)
    assert named(own_cause(trouble.key), trouble.state, 1, trouble) == title
    chain = why(own_cause(trouble.key), [trouble], lambda _: True, lambda _: "now")
    assert chain.startswith(f"etcd: {title.partition(': ')[2]}"), chain


@pytest.mark.parametrize(
    ("hosts", "warned"),
    [
        (("192.168.1.1", "192.168.1.2", "192.168.1.3"), False),
        (("[fd00::1]", "[fd00::2]", "[fd00::3]"), False),
        (("100.64.0.1",), False),
        (("10.99.0.1", "10.99.0.2", "10.99.0.3"), True),
        (("192.168.1.1", "10.99.0.2", "192.168.1.3"), True),
        (("100.64.0.1", "100.64.0.2", "100.64.0.3"), True),
    ],
)
def test_certificate_needs_service_address_only_if_members_use_it(hosts: tuple[str, ...], warned: bool) -> None:
    world = Watch(*DB[: len(hosts)])
    listed = tuple(
        EtcdMember(id=f"id-{name}", name=name, peer_urls=(f"https://{host}:2380",))
        for name, host in zip(world.names, hosts, strict=True)
    )
    for number, name in enumerate(world.names, 1):
        world.tell(presence(name, *world.peers(name), addresses=(f"10.99.0.{number}",)))
        world.etcd(name, members=listed)
    certificate = Certificate(where=f"{hosts[0]}:2380", expires_s=90 * DAY, missing="10.99.0.1")
    world.etcd("db-1", members=listed, certificates=(certificate,))
    verdict = world.verdict()
    assert ("unnamed" in verdict.facts.problems) is warned
    assert (verdict.state, verdict.severity) == ("healthy", Severity.WARNING if warned else Severity.OK)
