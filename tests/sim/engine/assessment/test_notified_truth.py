"""Tests that the page and the notifications say the same, and only what has been measured."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.assessment.owner_harness import OwnerHarness, default_channel
from vagus_controller.config import Threshold, Window
from vagus_controller.core.assessment.kinds import KIND_ORDER
from vagus_controller.core.assessment.problem import ALERTING
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_protocol.messages import (
    Access,
    Certificate,
    Disk,
    Kubernetes,
    KubernetesNode,
    LinkState,
    PodLink,
    PodNetwork,
    Relay,
    Throttling,
)


def pods(state="up", **changes):
    links = (PodLink(peer="b", subnet="10.42.1.0/24", state=state),)
    return (PodNetwork(network="10.42.0.0/16", subnet="10.42.0.0/24", backend="tailscale", links=links, **changes),)


def kubernetes(not_ready=""):
    nodes = (
        KubernetesNode(name=name, ready=name != not_ready, pod_networks=(f"10.42.{index}.0/24",))
        for index, name in enumerate("abc")
    )
    return Kubernetes(nodes=tuple(nodes))


HEALTHY = {"kubernetes": kubernetes(), "pods": pods(), "system": build.system(throttling=Throttling())}


def reports(**fields):
    return lambda fleet: fleet.extra.update(a=HEALTHY | fields, b={"pods": (replace(pods()[0], links=()),)})


def failback_needs_approval(fleet):
    fleet.cut("overlay", "a--b")
    fleet.run(10)
    fleet.configure(failover=replace(fleet.config.failover, mode="recommend"))
    fleet.restore_links()


# For each kind of verdict: a fault that causes it, and words from its notification.
FAULTS = {
    "liveness": (lambda fleet: fleet.off.add("a"), "critical: a is unreachable"),
    "controller": (lambda fleet: fleet.mute.update("abc"), "critical: the controller lost contact"),
    "link": (lambda fleet: fleet.cut("backup", "a--b"), "warning: the backup between a and b is down"),
    "stuck": (failback_needs_approval, "vagusctl approve a--b"),
    "quorum": (lambda fleet: fleet.run_etcd(alarms=("NOSPACE on a",)), "critical: etcd needs attention"),
    "load": (reports(system=build.system(runnable=40)), "warning: load spike on a"),
    "machine": (reports(system=build.system(throttling=Throttling(undervoltage=True))), "under-voltage on a"),
    "store": (lambda fleet: fleet.engine.on_disk_problems(["the disk is full"], fleet.now), "cannot save"),
    "certificate": (reports(certificates=(Certificate(where="broker:8883", expires_s=5 * 86_400.0),)), "certificate"),
    "pods": (reports(pods=pods("down")), "critical: pods on a cannot reach those on b"),
    "kubelet": (reports(kubernetes=kubernetes("a")), "warning: a is reachable, but not Ready"),
    "cluster": (reports(pods=pods(other_subnets=("10.42.9.0/24",))), "a still routes 10.42.9.0/24"),
    "drift": (lambda fleet: fleet.extra.update({"a/observed": {"drift": ("a rule is gone",)}}), "a rule is gone"),
    "access": (reports(access=Access(state="enforced", read_error="permission denied")), "cannot read the tailnet's"),
}


@pytest.mark.parametrize("kind", KIND_ORDER)
def test_every_lasting_warning_on_the_page_is_an_incident_and_is_notified(kind):
    """A new kind of verdict fails here until it has an entry in `FAULTS`."""
    fleet, (inject, words) = OwnerHarness(), FAULTS[kind]
    inject(fleet)
    [notification] = fleet.collect_notifications(120)
    assert words in notification
    assert list(fleet.engine.assessment.of_kind(kind))
    warnings = [fault for fault in fleet.page.faults if fault.severity in ALERTING]
    assert {(fault.incident, fault.severity) for fault in warnings} == {
        (each.id, each.severity) for each in fleet.page.incidents
    }
    assert fleet.page.severity is fleet.notifications[0].severity


@pytest.mark.parametrize("kind", ["load", "machine", "pods", "kubelet", "cluster", "drift", "access"])
def test_fault_is_resolved_only_when_its_reporter_sees_it_end(kind):
    fleet = OwnerHarness()
    FAULTS[kind][0](fleet)
    fleet.run(120)
    fleet.restart()
    fleet.run(60)
    fleet.stop("a")
    fleet.run(100)
    fleet.revive("a")
    fleet.run(100)
    assert [each.what for each in fleet.notifications] == ["began"]
    fleet.extra.clear()
    reports(access=Access(state="enforced"))(fleet)
    [recovery] = fleet.collect_notifications(260)
    assert "This problem is over" in recovery


@pytest.mark.parametrize("restart", [False, True])
def test_fault_whose_threshold_is_removed_is_closed_but_not_called_resolved(restart):
    fleet = OwnerHarness()
    fleet.configure(thresholds=(Threshold(disk_used=0.5),))
    reports(system=build.system(omitted_mounts=0, disks=(Disk(mount="/", used=0.6, free_bytes=10**10),)))(fleet)
    assert fleet.collect_notifications(100)
    fleet.configure(thresholds=())
    if restart:
        fleet.restart()
    [closing] = fleet.collect_notifications(400)
    assert "a threshold for a was changed" in closing
    assert "has not seen it recover" in closing
    assert "resolved" not in closing


def test_node_that_shuts_down_and_never_returns_is_unreachable():
    fleet = OwnerHarness()
    fleet.stop("a")
    fleet.off.add("a")
    assert fleet.collect_notifications(118) == []
    [alert] = fleet.collect_notifications(10)
    assert "critical: a is unreachable" in alert
    assert "Check the power and network of a" in alert
    assert [fault.title for fault in fleet.page.faults] == ["a is unreachable"]
    fleet.restart()
    assert fleet.collect_notifications(100) == []
    assert fleet.page.summary.startswith("a is unreachable")


def test_stopped_node_that_refuses_its_peers_pings_is_not_called_unreachable():
    fleet = OwnerHarness()
    fleet.link_fields = {(pair, "overlay"): {"refuses_probes": True} for pair in ("a--b", "a--c")}
    fleet.run(4)
    fleet.stop("a")
    fleet.off.add("a")
    [warning] = fleet.collect_notifications(200)
    assert "warning: a has a stopped agent" in warning
    assert "cannot tell whether traffic gets through" in warning


def test_crashed_agent_is_not_critical_while_one_peer_has_yet_to_ping():
    fleet, down = OwnerHarness(), {"state": LinkState.DOWN, "proven_s": None}
    fleet.mute.add("a")
    for path in build.PATHS:
        fleet.link_fields["a--b", path] = down | {"since_s": 8.0, "pinged_s": 6.0}
        fleet.link_fields["a--c", path] = down | {"since_s": 0.5}
    fleet.run(20)
    assert (fleet.page.summary, fleet.page.severity) == ("a has a stopped agent", Severity.WARNING)


@pytest.mark.parametrize("pairs", [("a--b", "a--c", "b--c"), ("a--b",)])
def test_traffic_that_is_lost_beside_a_stopped_agent_is_critical(pairs):
    fleet = OwnerHarness()
    fleet.stop("a")
    [warning] = fleet.collect_notifications(130)
    assert "warning: a has a stopped agent" in warning
    fleet.cut("overlay", *pairs)
    sent = "\n".join(fleet.collect_notifications(100))
    assert "critical:" in sent
    assert "No traffic gets through for a ↔ b" in sent
    assert "No traffic is lost" not in sent
    assert "not urgent" not in sent
    assert fleet.page.severity is Severity.CRITICAL


@pytest.mark.parametrize("wait_s", [0, 60])
@pytest.mark.parametrize("stopped_s", [4, 100, 200])
def test_agent_restart_does_not_end_an_outage_of_its_tailscale(wait_s, stopped_s):
    fleet = OwnerHarness(default_channel(wait_s=wait_s))
    fleet.cut("overlay", "a--b", "a--c")
    [outage] = fleet.collect_notifications(wait_s + 20)
    assert "No traffic is lost" in outage
    fleet.stop("a")
    fleet.run(stopped_s)
    fleet.revive("a")
    fleet.run(150)
    assert [each.what for each in fleet.notifications if each.cause.kind == "link"] == ["began"]
    assert all("Still open: " in each.text for each in fleet.notifications if each.what == "over")
    assert [each.id for each in fleet.page.incidents] == [1]


@pytest.mark.parametrize("returning", "ab")
def test_one_of_two_stopped_agents_returns_without_a_critical_alert(returning):
    fleet = OwnerHarness()
    fleet.stop("a")
    fleet.run(130)
    fleet.stop("b")
    fleet.run(130)
    fleet.revive(returning)
    fleet.run(200)
    assert {each.severity for each in fleet.notifications} == {Severity.WARNING, Severity.OK}


@pytest.mark.parametrize("cluster_id", ["another", "one"])
@pytest.mark.parametrize("others_recover", [False, True])
def test_second_etcd_cluster_after_a_lost_quorum_is_notified(cluster_id, others_recover):
    """A reset with --force-new-cluster keeps the cluster's ID."""
    fleet = OwnerHarness()
    fleet.run_etcd()
    fleet.run(10)
    fleet.run_etcd(read_s=None, read_error="timed out", leader_id="")
    [alert] = fleet.collect_notifications(16)
    assert "critical: etcd has lost quorum" in alert
    if others_recover:
        fleet.run_etcd()
    fleet.extra["c"] = {"etcd": build.member("c", cluster_id=cluster_id, applied_index=200)}
    [alert] = fleet.collect_notifications(60)
    assert "critical" in alert
    assert "two separate clusters, so its clients on c" in alert
    assert "cluster" in fleet.page.summary


def test_maintenance_of_a_relay_does_not_hide_the_pairs_that_lose_their_last_path():
    fleet = OwnerHarness(windows=(Window(scope="node", target="c", at="* 00:00-23:59", reason="new disk"),))
    fleet.link_fields["a--b", "backup"] = {"transport": "relayed", "relayed_by": "c"}
    fleet.run(20)
    fleet.off.add("c")
    fleet.cut("backup", "a--b")
    assert fleet.collect_notifications(118) == []
    assert "maintenance window" in fleet.incidents.find(1, fleet.now).not_notified[0]
    fleet.cut("overlay", "a--b")
    assert fleet.collect_notifications(60) == []
    assert any("c is unreachable, and 1 pair is cut off" in alert for alert in fleet.collect_notifications(40))


def test_pair_whose_paths_fail_in_two_incidents_causes_one_critical_alert():
    fleet = OwnerHarness()
    fleet.cut("backup", "a--b")
    fleet.run(320)
    fleet.cut("overlay", "a--b")
    [alert] = fleet.collect_notifications(200)
    assert "No traffic gets through for a ↔ b" in alert
    assert [each.severity for each in fleet.page.incidents] == [Severity.CRITICAL] * 2


def test_request_for_approval_is_sent_while_the_link_keeps_changing_state():
    fleet = OwnerHarness(mode="recommend")
    fleet.link_fields["a--b", "backup"] = {"rtt_s": 0.01, "loss_10s": 0.0, "loss_60s": 0.0}
    lossy = {"state": LinkState.DEGRADED, "rtt_s": 0.01, "loss_10s": 0.15, "loss_60s": 0.15}
    states = set()
    for turn in range(12):
        fleet.link_fields["a--b", "overlay"] = lossy | {"relay": Relay.RIDING_BACKUP if turn % 2 else None}
        fleet.run(10)
        states.add(fleet.engine.links.verdicts[("a", "b"), "overlay"].state)
    assert states == {"degraded", "riding-backup"}
    assert sum("vagusctl approve a--b" in each.text for each in fleet.notifications) == 1


def test_page_shows_a_move_that_began_after_the_last_assessment():
    fleet = OwnerHarness()
    fleet.link_fields["a--b", "overlay"] = {"state": LinkState.DEGRADED}
    fleet.run(2)
    fleet.plan("operator", path="backup", pairs=("a--b",))
    assert "is on the backup" in fleet.page.summary


def test_node_that_answers_pings_before_its_agent_is_installed_opens_no_incident():
    fleet = OwnerHarness()
    fleet.config = replace(fleet.config, nodes=tuple("abcd"))
    fleet.restart()
    pinged = tuple(build.link("d", path, "down", since_s=9.0, pinged_s=6.0) for path in build.PATHS)
    fleet.receive("a", "presence", build.presence("a", "b", "c", "d"))
    fleet.extra["a"] = {"links": (*fleet.links("a"), *pinged)}
    fleet.run(60)
    assert fleet.engine.liveness.verdicts["d"].state == "offline"
    assert fleet.outbox.incident_views == {}


@pytest.mark.parametrize(("cut", "is_lost"), [("overlay", True), ("backup", False)])
def test_pair_of_a_stopped_agent_is_rated_like_the_headline(cut, is_lost):
    fleet = OwnerHarness()
    fleet.stop("a")
    fleet.run(130)
    fleet.cut(cut, "a--b")
    fleet.run(20)
    pair = EngineSnapshot(fleet.engine, fleet.now).pair(("a", "b"))
    assert pair.cut_off == is_lost
    assert pair.severity is fleet.page.severity is (Severity.CRITICAL if is_lost else Severity.WARNING)


def test_quorum_is_not_claimed_while_only_a_minority_serves_reads():
    fleet = OwnerHarness()
    fleet.run_etcd()
    fleet.run(10)
    fleet.off.add("c")
    fleet.extra["b"]["etcd"] = replace(fleet.extra["b"]["etcd"], read_s=None, read_error="timed out")
    texts = [*fleet.collect_notifications(100), fleet.page.summary, fleet.engine.quorum_verdict.reason]
    assert "reads work on only 1 of 3 members" in texts[-1]
    assert "has quorum" not in " ".join(texts)
