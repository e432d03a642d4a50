"""Tests low memory and OOM kills, from the agent's report to the headline, incident and notification."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.detect.quorum.etcd_harness import K3S, TIMED_OUT, EtcdHarness
from vagus_controller.config import Threshold
from vagus_controller.models.records import CauseView, Severity
from vagus_faults.oom import AGENT, OomHistory
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd, Process, Service, System, Tailscale

TOTAL = 2 * 2**30
KILLED = "probably killed for lack of memory"
RUNNING, DEAD = Tailscale(backend_state="Running"), Tailscale(backend_state="", error="connection refused")


def memory(used: float = 0.5, kills: int | None = 0, **changes: Any) -> System:
    return build.system(memory_bytes=TOTAL, memory_available_bytes=int(TOTAL * (1 - used)), oom_kills=kills, **changes)


@pytest.fixture
def cluster() -> EtcdHarness:
    cluster = EtcdHarness(K3S)
    cluster.add_report_fields("a", system=memory(), tailscale=RUNNING)
    cluster.run(2)
    return cluster


def test_low_memory_is_a_warning_that_does_not_flap(cluster: EtcdHarness) -> None:
    cluster.add_report_fields("a", system=memory(0.99))
    [opened] = cluster.collect_notifications(40)
    assert opened.startswith("[test] warning: low memory on a\n")
    assert "use reached 99%, with 20 MiB available (threshold 95%)" in opened
    for used, seconds in ((0.94, 120), (0.5, 20), (0.96, 20)):
        cluster.add_report_fields("a", system=memory(used))
        assert not cluster.collect_notifications(seconds)
        assert cluster.summary == ("Low memory on a", Severity.WARNING)
    cluster.add_report_fields("a", system=memory())
    assert len(cluster.collect_notifications(100)) == 1
    assert cluster.notifications[-1].what == "over"


def test_short_memory_peak_raises_no_warning(cluster: EtcdHarness) -> None:
    cluster.add_report_fields("a", system=memory(0.99))
    cluster.run(20)
    cluster.add_report_fields("a", system=memory())
    assert not cluster.collect_notifications(60)


@pytest.mark.parametrize(("threshold", "used", "severity"), [(0.8, 0.85, Severity.WARNING), (1.0, 0.99, Severity.OK)])
def test_configured_memory_threshold_replaces_the_default(
    cluster: EtcdHarness, threshold: float, used: float, severity: Severity
) -> None:
    cluster.engine.reconfigure(replace(cluster.config, thresholds=(Threshold(memory_used=threshold),)))
    cluster.add_report_fields("a", system=memory(used))
    cluster.run(40)
    assert cluster.summary[1] is severity


def test_incident_about_an_oom_kill_ends_by_itself(cluster: EtcdHarness) -> None:
    cluster.add_report_fields("a", system=memory(kills=2))
    [opened] = cluster.collect_notifications(10)
    assert (cluster.notifications[-1].what, cluster.notifications[-1].severity) == ("began", Severity.WARNING)
    assert cluster.notifications[-1].cause == CauseView(
        kind="machine", scope="node", target="a", path="", state="out-of-memory"
    )
    assert "The kernel killed 2 processes" in opened
    assert "journalctl -k" in opened
    [ended] = cluster.collect_notifications(330)
    assert cluster.notifications[-1].what == "over"
    # Nothing was seen to recover.
    assert ended.startswith("[test] closed: no more processes")
    assert "vagus cannot tell whether its cause is fixed" in ended


@pytest.mark.sampled
@pytest.mark.parametrize("low_before", [False, True])
@pytest.mark.parametrize("counter_lag_s", [-10.0, 0.0, 2.0, 10.0])
def test_oom_kill_is_named_as_the_cause_of_a_stopped_member(
    cluster: EtcdHarness, counter_lag_s: float, low_before: bool
) -> None:
    if low_before:
        cluster.add_report_fields("a", system=memory(0.99))
        cluster.run(90)
    steps = [lambda: cluster.stop_etcd("a"), lambda: cluster.add_report_fields("a", system=memory(kills=1))]
    first, second = steps if counter_lag_s >= 0 else steps[::-1]
    first()
    cluster.run(abs(counter_lag_s))
    second()
    cluster.run(40)
    incident, *older = cluster.incidents.open(cluster.now)
    assert [each.title for each in older] == ["low memory on a"] * low_before
    assert incident.title == "out of memory on a, and etcd quorum is at risk"
    assert "which is probably why etcd stopped" in incident.why
    assert not incident.doubts
    assert cluster.notifications[-1].title.endswith(incident.title)
    assert f"etcd on a was {KILLED}" in cluster.notifications[-1].text
    assert cluster.engine.quorum_verdict.facts.oom_killed == ("a",)
    assert f"etcd on a was {KILLED}" in cluster.engine.quorum_verdict.reason
    assert all(part in cluster.summary[0].lower() for part in (incident.title, f"etcd on a was {KILLED}"))


def test_oom_kill_stays_the_cause_until_etcd_member_recovers(cluster: EtcdHarness) -> None:
    cluster.stop_etcd("a")
    cluster.add_report_fields("a", system=memory(kills=1))
    assert len(cluster.collect_notifications(400)) == 1
    assert cluster.engine.quorum_verdict.facts.oom_killed == ("a",)
    cluster.set("a")
    [ended] = cluster.collect_notifications(40)
    assert ended.startswith("[test] resolved after")
    assert cluster.notifications[-1].what == "over"
    cluster.stop_etcd("a")
    cluster.run(10)
    assert cluster.engine.quorum_verdict.facts.oom_killed == ()


def test_lost_quorum_notification_names_the_oom_kill(cluster: EtcdHarness) -> None:
    cluster.stop_etcd("b")
    cluster.run(60)
    cluster.stop_etcd("a")
    cluster.set("c", **TIMED_OUT)
    cluster.add_report_fields("a", system=memory(kills=1))
    [notification] = cluster.collect_notifications(6)
    assert "critical: etcd has lost quorum, and out of memory on a" in notification


@pytest.mark.parametrize(("node", "apart_s"), [("b", 0.0), ("a", 60.0)], ids=["another node", "a minute later"])
def test_unrelated_etcd_stop_is_not_blamed_on_oom_kill(cluster: EtcdHarness, node: str, apart_s: float) -> None:
    cluster.add_report_fields("a", system=memory(kills=1))
    cluster.run(apart_s)
    cluster.stop_etcd(node)
    cluster.run(10)
    assert cluster.engine.quorum_verdict.facts.oom_killed == ()
    assert {view.cause.kind for view in cluster.incidents.open(cluster.now)} == {"machine", "quorum"}


@pytest.mark.parametrize("seen_after_s", [0.0, 10.0])
def test_dead_overlay_incident_names_oom_kill_of_tailscaled(cluster: EtcdHarness, seen_after_s: float) -> None:
    cluster.cut("overlay", "a--b", "a--c")
    cluster.run(seen_after_s)
    cluster.add_report_fields("a", system=memory(kills=1), tailscale=DEAD)
    assert any("probably why tailscaled stopped" in item for item in cluster.collect_notifications(10))
    [link_incident] = [item for item in cluster.incidents.open(cluster.now) if item.cause.kind == "link"]
    assert link_incident.why.startswith(f"tailscaled on a was {KILLED}. The overlay of a is down")
    cluster.run(90)
    alerts = [each.text for each in cluster.notifications if each.incident == link_incident.id]
    assert any(f"tailscaled on a was {KILLED}" in alert for alert in alerts)


def test_failed_service_is_blamed_on_an_oom_kill_on_its_node(cluster: EtcdHarness) -> None:
    cluster.add_report_fields("b", services=(Service(name="db", peer="a", ok=True),))
    cluster.run(2)
    cluster.add_report_fields("a", system=memory(kills=1))
    cluster.add_report_fields("b", services=(Service(name="db", peer="a", ok=False),))
    [notification] = cluster.collect_notifications(10)
    assert "probably why service db stopped" in notification


@pytest.mark.parametrize("goodbye", [False, True])
def test_agent_restart_is_blamed_on_oom_unless_stopped_cleanly(cluster: EtcdHarness, goodbye: bool) -> None:
    if goodbye:
        cluster.stop("a")
        cluster.revive("a")
    cluster.add_report_fields("a", system=memory(kills=1), session="a-s2")
    cluster.run(2)
    [verdict] = cluster.engine.machines.verdicts("a")
    assert verdict.state == "out-of-memory"
    assert (AGENT in verdict.reason) is not goodbye


K3S_PROCESS = (Process(name="k3s", count=1, cpu=0.1, rss_bytes=1),)
ANSWERS, HANGS = Etcd(answering=True), Etcd(answering=False, fault="late")
REBOOTED: dict[str, Any] = {"boot_id": "b2", "session": "s2"}


@pytest.mark.parametrize(
    ("before", "after", "gap_s", "kills", "victims"),
    [
        ({"system": memory(kills=7)}, {"system": memory(kills=7)}, 2, 0, []),
        ({"system": memory(kills=7)}, {"system": memory(kills=6)}, 2, 0, []),
        ({"system": memory(kills=None)}, {"system": memory(kills=7)}, 2, 0, []),
        ({"system": memory(kills=7)}, {"system": memory(kills=None)}, 2, 0, []),
        ({"system": memory(kills=7)}, {"system": memory(kills=7), "session": "s2"}, 2, 0, []),
        ({"system": memory(kills=7)}, {"system": memory(kills=8)}, 86_400, 0, []),
        ({"system": memory(kills=7)}, {"system": memory(kills=0, uptime_s=40)} | REBOOTED, 60, 0, []),
        ({"system": memory(kills=7)}, {"system": memory(kills=1, uptime_s=40)} | REBOOTED, 60, 1, []),
        ({"system": memory(processes=K3S_PROCESS)}, {"system": memory(kills=1)}, 2, 1, ["k3s"]),
        (
            {"system": memory(processes=K3S_PROCESS)},
            {"system": memory(kills=1), "session": "s2"},
            4,
            1,
            ["vagus-agent"],
        ),
        ({"system": memory(), "etcd": ANSWERS}, {"system": memory(kills=1), "etcd": HANGS}, 2, 1, []),
        ({"system": memory(), "tailscale": DEAD}, {"system": memory(kills=1), "tailscale": DEAD}, 2, 1, []),
        (
            {"system": memory(), "tailscale": RUNNING},
            {"system": memory(kills=1), "tailscale": DEAD},
            300,
            1,
            ["tailscaled"],
        ),
    ],
    ids=[
        *("old kills", "report out of order", "agent upgraded", "no counter", "agent restarted", "long absence"),
        *("reboot", "kill after a reboot", "process", "agent", "etcd hangs", "stopped before", "slow reports"),
    ],
)
def test_oom_kills_are_detected_by_comparing_two_consecutive_reports(
    before: dict[str, Any], after: dict[str, Any], gap_s: float, kills: int, victims: list[str]
) -> None:
    history = OomHistory()
    history.observe(build.report("a", **before), 0.0)
    history.observe(build.report("a", **after), gap_s)
    assert (history.kills, list(history.victims), history.is_recent(gap_s)) == (kills, victims, kills > 0)
