"""Tests that the most serious etcd problem comes first in `why quorum`, the headline and the notification."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from typing import Any, NamedTuple, get_args

import pytest
from msgspec.structs import replace

from sim.engine.detect.quorum.etcd_harness import K3S, NO_LEADER, EtcdHarness
from sim.engine.engine_harness import NODES
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate, ExpiryStage
from vagus_controller.core.detect.quorum.facts import EtcdFinding, Learner
from vagus_controller.core.detect.quorum.text import describe
from vagus_controller.models.phrases import sentence
from vagus_controller.models.records import CauseView, Severity
from vagus_protocol.messages import Certificate, Etcd, EtcdMember

DAY, GIB = 86_400.0, 2**30
CRITICAL, WARNING = Severity.CRITICAL, Severity.WARNING
SETTLED_S = 7.0
FaultStep = Callable[[EtcdHarness], None]
MEMBERS = tuple(EtcdMember(id=f"id-{name}", name=name) for name in NODES)
ON_TAILSCALE = tuple(replace(each, peer_urls=(f"https://100.64.0.{n}:2380",)) for n, each in enumerate(MEMBERS, 1))


def change(nodes: str, **fields: Any) -> FaultStep:
    def apply(cluster: EtcdHarness) -> None:
        for node in nodes:
            cluster.add_report_fields(node, etcd=replace(cluster.extra[node]["etcd"], **fields))

    return apply


def add(field: str, item: object) -> FaultStep:
    return lambda cluster: change("a", **{field: (*getattr(cluster.extra["a"]["etcd"], field), item)})(cluster)


def certificate(port: int, days: float, missing: str = "") -> FaultStep:
    return add("certificates", Certificate(where=f"a:{port}", expires_s=days * DAY, missing=missing))


def churn(cluster: EtcdHarness) -> None:
    for term in (3, 4, 5):
        change("abc", term=term)(cluster)
        cluster.run(0.5)


def unknown(fields: dict[str, Any]) -> FaultStep:
    """Return a test step that leaves the state of the etcd members b and c unknown. Member a reports `fields`."""

    def apply(cluster: EtcdHarness) -> None:
        change("bc", answering=False, absence="unasked", reason="no certificate")(cluster)
        change("a", **fields)(cluster)

    return apply


class EtcdProblemCase(NamedTuple):
    """One etcd problem, with the step that causes it and the expected texts.

    If this is the most serious problem, `title` appears in the headline and the notification's title, and `why quorum`
    starts with `reason`. `code` is the finding's code, or "" for a quorum state. `wait_s` is how long the problem takes
    to reach its severity.
    """

    name: str
    apply: FaultStep
    severity: Severity
    title: str
    reason: str
    code: str = ""
    wait_s: float = SETTLED_S


# The etcd problems, ordered from most to least serious.
PROBLEMS = (
    EtcdProblemCase("lost", change("abc", **NO_LEADER), CRITICAL, "lost", "etcd has lost quorum"),
    EtcdProblemCase(
        "unknown, failing", unknown(NO_LEADER), CRITICAL, "is unknown", "etcd's state is unknown", wait_s=70
    ),
    EtcdProblemCase("corrupt", add("alarms", "CORRUPT on a"), CRITICAL, "alarm CORRUPT", "alarm CORRUPT", "alarm"),
    EtcdProblemCase("nospace", add("alarms", "NOSPACE on a"), CRITICAL, "alarm NOSPACE", "alarm NOSPACE", "alarm"),
    EtcdProblemCase("other alarm", add("alarms", "BROKEN on a"), CRITICAL, "alarm BROKEN", "alarm BROKEN", "alarm"),
    EtcdProblemCase(
        "stranger", change("c", cluster_id="c2"), CRITICAL, "another cluster", "etcd on c belongs", "stranger"
    ),
    EtcdProblemCase("expired", certificate(1, -3), CRITICAL, "has expired", "the certificate of a at a:1", "expired"),
    EtcdProblemCase(
        "expires now", certificate(2, 0.9), CRITICAL, "within 1 day", "the certificate of a at a:2", "expiring"
    ),
    EtcdProblemCase("churning", churn, WARNING, "keeps changing its leader", "etcd had 3 leader changes"),
    EtcdProblemCase(
        "at risk", lambda cluster: cluster.stop_etcd("b"), WARNING, "is at risk", "etcd has quorum with 2 of 3"
    ),
    EtcdProblemCase("unknown", unknown({}), WARNING, "is unknown", "etcd works on a", wait_s=70),
    EtcdProblemCase("split", change("c", leader_id="id-c"), WARNING, "split view", "split view", "split", 15),
    EtcdProblemCase(
        "quota", change("a", db_bytes=int(1.7 * GIB)), WARNING, "its quota", "the database of a", "nearquota"
    ),
    EtcdProblemCase(
        "expiring", certificate(3, 9.9), WARNING, "within 10 days", "the certificate of a at a:3", "expiring"
    ),
    EtcdProblemCase(
        "clock", certificate(4, -9999), WARNING, "probably wrong", "the certificate of a at a:4", "wrong_clock"
    ),
    EtcdProblemCase(
        "unmoved", change("abc", members=ON_TAILSCALE), WARNING, "cannot fail over", "its members use", "unmoved"
    ),
    EtcdProblemCase(
        "unnamed", certificate(5, 90, "10.9.0.1"), WARNING, "service address", "the certificate of a", "unnamed"
    ),
)
# Pairs of problems that cannot occur together in a cluster of three members. Pairs of quorum states are not listed: the
# cluster has only one state at a time, although it can have frequent elections ("churning") while a member is missing.
EXCLUSIVE = (
    *({state, "split"} for state in ("lost", "unknown, failing", "unknown", "stranger")),
    *({state, "stranger"} for state in ("unknown, failing", "unknown")),
)
PAIRS = [
    (first, second)
    for first, second in combinations(PROBLEMS, 2)
    if (first.code or second.code or (first.name, second.name) == ("churning", "at risk"))
    and {first.name, second.name} not in EXCLUSIVE
]


def healthy_cluster() -> EtcdHarness:
    return EtcdHarness({"cluster_id": "c1"})


def assert_ranked_first(cluster: EtcdHarness, problem: EtcdProblemCase) -> None:
    verdict, (headline, severity), notification = (
        cluster.engine.quorum_verdict,
        cluster.summary,
        cluster.notifications[-1],
    )
    assert verdict.facts.finding_leads is bool(problem.code)
    assert not problem.code or problem.code in verdict.facts.problems
    assert verdict.reason.startswith(problem.reason)
    assert problem.title in headline.partition(";")[0]
    assert problem.title in notification.title.partition(";")[0]
    assert verdict.severity is severity is notification.severity is problem.severity


def test_problem_table_covers_every_kind_of_etcd_finding() -> None:
    kinds = {item.__name__ for item in get_args(EtcdFinding) if item is not ExpiringCertificate} | {
        item.name for item in ExpiryStage
    }
    assert {item.code for item in PROBLEMS} - {""} == {item.lower() for item in kinds}


@pytest.mark.slow
@pytest.mark.parametrize("problem", PROBLEMS, ids=lambda each: each.name)
def test_each_etcd_problem_alone_sets_headline_and_notification(problem: EtcdProblemCase) -> None:
    cluster = healthy_cluster()
    problem.apply(cluster)
    cluster.run(problem.wait_s)
    assert_ranked_first(cluster, problem)
    if problem.code:
        assert f"To do: {sentence(cluster.engine.quorum_verdict.facts.remedy)}\n" in cluster.notifications[-1].text


@pytest.mark.sampled
@pytest.mark.parametrize(("first", "second"), PAIRS, ids=lambda each: each.name)
@pytest.mark.slow
def test_more_serious_of_two_etcd_problems_is_reported_first(first: EtcdProblemCase, second: EtcdProblemCase) -> None:
    cluster = healthy_cluster()
    for problem in sorted((second, first), key=lambda case: case.name != "churning"):
        problem.apply(cluster)
    wait_s = max(first.wait_s, second.wait_s)
    if wait_s > SETTLED_S:
        # A problem that appears after the first notification is sent as an update, which takes longer while etcd keeps
        # changing its leader.
        wait_s += 120 if first.name == "churning" else 30
    cluster.run(wait_s)
    assert_ranked_first(cluster, first)
    if second.code and (first.name, second.name) != ("nospace", "quota"):
        assert second.code in cluster.engine.quorum_verdict.facts.problems
        assert second.reason.lower() in cluster.engine.quorum_verdict.reason.lower()
        assert second.reason.lower() in cluster.notifications[-1].text.lower()


@pytest.mark.slow
@pytest.mark.parametrize("node_dies_first", [False, True])
def test_etcd_refusing_writes_is_reported_ahead_of_a_dead_node(node_dies_first: bool) -> None:
    def node_dies(cluster: EtcdHarness) -> None:
        cluster.mute.add("c")
        for path in ("overlay", "backup"):
            cluster.cut(path, "a--c", "b--c")

    cluster, steps = healthy_cluster(), (add("alarms", "NOSPACE on a"), node_dies)
    for step in steps[::-1] if node_dies_first else steps:
        step(cluster)
        cluster.run(40)
    title = "etcd refuses writes, and c is unreachable" if node_dies_first else "etcd needs attention: alarm NOSPACE"
    assert cluster.summary[0].startswith(title)
    assert all(
        part in cluster.summary[0].lower() for part in ("nospace on a", "writes are refused", "c is unreachable")
    )
    assert CauseView(kind="liveness", scope="node", target="c", path="", state="node down") in [
        sent.cause for sent in cluster.notifications
    ]
    notification = next(sent for sent in cluster.notifications if f"critical: {title}" in sent.title)
    assert "alarm NOSPACE on a" in notification.title + notification.text
    assert "Impact: Writes are refused" in notification.text
    assert "`etcdctl defrag` on one member at a time" in notification.text
    assert "`etcdctl alarm disarm`" in notification.text


def test_etcd_election_does_not_replace_an_existing_warning() -> None:
    cluster = EtcdHarness(K3S | {"members": ON_TAILSCALE})
    cluster.set("abc", **NO_LEADER)
    cluster.run(10)
    warning = "etcd needs attention: its members use Tailscale addresses, which cannot fail over."
    assert cluster.summary[0].startswith(warning)


def test_unresponsive_etcd_learner_is_mentioned_but_raises_no_warning() -> None:
    cluster = EtcdHarness({"learners": ("d",)})
    assert describe(Learner("d", None)) in cluster.engine.quorum_verdict.evidence
    assert cluster.summary[1] is Severity.OK


@pytest.mark.slow
@pytest.mark.parametrize(
    ("db_gib", "quota_gib", "expected"),
    [
        (1.5, None, ""),
        (1.7, None, "1741 MiB, 85% of the default quota of 2048 MiB"),
        (1.7, 8, ""),
        (7, 8, "7168 MiB, 88% of its quota of 8192 MiB"),
        (3, None, ""),
    ],
)
def test_etcd_database_size_is_compared_with_the_configured_quota(
    db_gib: float, quota_gib: int | None, expected: str
) -> None:
    cluster = EtcdHarness({"db_bytes": int(db_gib * GIB), "quota_bytes": quota_gib and quota_gib * GIB})
    assert cluster.summary[1] is (WARNING if expected else Severity.OK)
    assert cluster.engine.quorum_verdict.facts.problems == (("nearquota",) if expected else ())
    assert expected in cluster.engine.quorum_verdict.reason


def test_quota_warning_does_not_flap() -> None:
    cluster = healthy_cluster()
    for share, warned in ((0.78, False), (0.81, True), (0.78, True), (None, True), (0.7, False)):
        if share is None:
            cluster.add_report_fields("a", etcd=Etcd(answering=False))
        else:
            cluster.set("a", db_bytes=int(share * 2 * GIB))
        cluster.run(1)
        assert ("nearquota" in cluster.engine.quorum_verdict.facts.problems) is warned
