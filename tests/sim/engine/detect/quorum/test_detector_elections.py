"""Tests that the time which vagus allows for an etcd election grows with etcd's own timers."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.detect.quorum.etcd_harness import K3S, K3S_NAMES, NO_LEADER, TIMED_OUT, EtcdHarness
from sim.engine.engine_harness import NODES
from vagus_controller.models.records import Severity
from vagus_protocol.messages import EtcdMember


@pytest.mark.parametrize(
    ("defaults", "election_s"),
    [(K3S, 5.0), (K3S_NAMES, 5.0), ({"election_s": 10.0}, 10.0), ({"reads_failing_s": 2.0}, 1.0)],
    ids=["k3s", "k3s with old agents", "k3s with a longer election timeout", "etcd's defaults"],
)
def test_election_with_a_split_vote_is_not_a_lost_quorum(defaults: dict[str, Any], election_s: float) -> None:
    cluster = EtcdHarness(defaults)
    cluster.stop_etcd("a")
    for phase in (TIMED_OUT, NO_LEADER):
        cluster.set("bc", **phase)
        assert cluster.seconds_until_lost(2 * election_s) is None
    cluster.set("bc", leader_id="id-b", term=4)
    assert cluster.seconds_until_lost(60) is None
    assert [(notification.what, notification.severity) for notification in cluster.notifications] == [
        ("began", Severity.WARNING)
    ]


def test_election_among_running_members_sends_no_notification() -> None:
    cluster = EtcdHarness(K3S)
    cluster.set("abc", **NO_LEADER)
    cluster.run(20)
    assert cluster.summary[1] is Severity.OK
    cluster.set("abc", leader_id="id-b", term=4)
    cluster.run(60)
    assert not cluster.notifications


def test_quorum_is_lost_immediately_when_a_majority_is_stopped() -> None:
    cluster = EtcdHarness(K3S)
    cluster.stop_etcd("ab")
    cluster.set("c", **TIMED_OUT)
    assert cluster.seconds_until_lost(60) == 0.5
    assert len(cluster.collect_notifications(6)) == 1
    assert cluster.notifications[-1].severity is Severity.CRITICAL
    [incident] = cluster.incidents.open(cluster.now)
    assert (incident.cause.kind, incident.cause.state) == ("quorum", "lost")
    assert cluster.notifications[-1].title.endswith(incident.title)


@pytest.mark.parametrize(("reported_s", "lost_after_s"), [(None, 22.5), (600.0, 0.5)])
def test_endless_election_counts_as_lost_quorum_after_the_deadline(
    reported_s: float | None, lost_after_s: float
) -> None:
    """If the agents report how long reads have been failing, that time counts towards the deadline.

    A controller that has just started therefore does not have to wait for the whole deadline.
    """
    cluster = EtcdHarness(K3S)
    cluster.set("abc", reads_failing_s=reported_s, **NO_LEADER)
    assert cluster.seconds_until_lost(60) == lost_after_s


def test_member_with_the_slowest_timers_sets_the_election_deadline() -> None:
    cluster = EtcdHarness(K3S)
    cluster.set("a", **NO_LEADER)
    cluster.set("bc", election_s=10.0, **NO_LEADER)
    assert cluster.seconds_until_lost(60) == 42.5


def test_k3s_is_still_recognized_while_an_unnamed_member_joins() -> None:
    cluster = EtcdHarness({"members": (*K3S_NAMES["members"], EtcdMember(id="new", name="", learner=True))})
    assert cluster.engine.quorum.election_timers == (0.5, 5.0)


def test_replaced_etcd_leader_gets_time_to_step_down_before_a_warning() -> None:
    cluster = EtcdHarness(K3S)
    cluster.set("bc", leader_id="id-b", term=3)
    cluster.run(20)
    assert cluster.engine.quorum_verdict.severity is Severity.OK
    cluster.run(5)
    assert cluster.engine.quorum_verdict.facts.problems == ("split",)


def test_summary_waits_out_the_election_timeout_before_it_states_that_etcd_kept_its_leader() -> None:
    cluster = EtcdHarness(K3S)
    cluster.cut("overlay", "a--b")
    cut_at = cluster.now
    for seconds, outcome in ((12, "moved to the backup"), (10, "etcd kept its leader")):
        for _ in range(seconds):
            for node in NODES:
                links = (replace(link, since_s=cluster.now - cut_at) for link in cluster.links(node))
                cluster.extra[node]["links"] = tuple(links)
            cluster.run(1)
            cluster.answer()
        assert cluster.summary[0].endswith(outcome)
