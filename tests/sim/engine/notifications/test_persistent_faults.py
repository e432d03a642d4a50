"""Tests that lasting problems are shown and notified with the default settings.

Examples are an agent that stays silent, a certificate or key that expires, and a node that overheats.
"""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import NODES
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.config import Window
from vagus_controller.models.records import CauseView, Severity
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Certificate, Etcd, Throttling, Unread

DAY_S = 86_400.0
NO_LEADER = build.member("a", "b", "c", read_s=None, read_error="timed out", leader_id="")
UNASKED = Etcd(answering=False, absence="unasked", reason="no permission")
HANGING = Etcd(answering=False, absence="never", fault="late", reason="no answer")


@pytest.mark.sampled
@pytest.mark.parametrize("restart_after_s", [None, 10, 200])
def test_an_agent_that_never_returns_is_notified_once(restart_after_s: int | None) -> None:
    harness = PagingHarness()
    harness.stop("a")
    if restart_after_s:
        harness.run(restart_after_s)
        harness.restart()
    harness.run(300)
    [notification] = harness.notifications
    assert notification.severity is Severity.WARNING
    assert notification.cause == CauseView(kind="liveness", scope="node", target="a", path="", state="offline")
    assert harness.summary == ("a has a stopped agent", Severity.WARNING)
    harness.revive("a")
    harness.run(90)
    assert (harness.notifications[-1].what, harness.summary[1]) == ("over", Severity.OK)


def test_a_fleet_whose_agents_all_stopped_is_notified() -> None:
    harness = PagingHarness()
    harness.stop(*NODES)
    assert harness.collect_notifications(180)


def test_agent_that_keeps_restarting_without_reporting_causes_only_one_notification() -> None:
    harness = PagingHarness()
    harness.mute.add("a")
    for _ in range(8):
        harness.stop("a")
        harness.run(20)
        harness.revive("a")
        harness.run(1)
    assert len(harness.notifications) == 1


@pytest.mark.parametrize("method", ["pause", "window"])
def test_stopped_agent_is_not_notified_until_maintenance_ends(method: str) -> None:
    harness = PagingHarness(
        windows=(Window(at="12:00-12:22", scope="node", target="a", reason="disk"),) * (method == "window")
    )
    if method == "pause":
        harness.commands.pause("node", "a", harness.now, who="ann", reason="new disk", for_s=300)
    harness.stop("a")
    assert not harness.collect_notifications(280)
    assert harness.summary[1] is Severity.INFO
    assert len(harness.collect_notifications(60)) == 1


def test_offline_incident_ends_when_the_node_is_removed() -> None:
    harness = PagingHarness()
    harness.stop("a")
    assert harness.collect_notifications(180)
    harness.config = replace(harness.config, nodes=("b", "c"))
    harness.restart()
    harness.run(400)
    assert [notification.what for notification in harness.notifications] == ["began", "over"]
    assert harness.notifications[-1].title.endswith(": a is no longer part of the fleet")


def test_a_silent_node_that_no_peer_probes_is_notified() -> None:
    harness = PagingHarness()
    harness.extra = {"b": {"links": build.links("c")}, "c": {"links": build.links("b")}}
    harness.mute.add("a")
    harness.run(120)
    [notification] = harness.notifications
    assert harness.engine.liveness.verdicts["a"].state == "unknown"
    assert notification.severity is Severity.WARNING
    assert notification.cause == CauseView(kind="liveness", scope="node", target="a", path="", state="unknown")


def test_a_node_that_is_never_installed_is_notified() -> None:
    harness = PagingHarness()
    harness.config = replace(harness.config, nodes=(*NODES, "d"))
    harness.restart()
    assert not harness.collect_notifications(800)
    assert len(harness.collect_notifications(200)) == 1


@pytest.mark.parametrize(
    ("members", "state", "severity"),
    [
        ((NO_LEADER, UNASKED, UNASKED), "unknown", Severity.CRITICAL),
        ((NO_LEADER, HANGING, HANGING), "lost", Severity.CRITICAL),
        ((HANGING, HANGING, HANGING), "unknown", Severity.CRITICAL),
        ((UNASKED, UNASKED, UNASKED), "unknown", Severity.WARNING),
        ((build.member(*"abc"), build.member(*"bac"), UNASKED), "unknown", Severity.WARNING),
        ((build.member(*"abc"), None, None), "unknown", Severity.WARNING),
    ],
)
def test_severity_of_a_quorum_notification_depends_on_whether_quorum_is_lost_or_unknown(
    members: tuple[Etcd | None, ...], state: str, severity: Severity
) -> None:
    harness = PagingHarness()
    harness.extra = {node: {"etcd": etcd} for node, etcd in zip(NODES, members, strict=True)}
    last = harness.collect_notifications(120)[-1]
    assert (harness.engine.quorum_verdict.state, harness.notifications[-1].severity) == (state, severity)
    assert severity is Severity.WARNING or "etcd works" not in last


@pytest.mark.parametrize("role", ["server", "ca", "client"])
def test_certificate_causes_a_warning_before_it_expires_and_is_blamed_for_a_later_outage(role: str) -> None:
    harness = PagingHarness()
    harness.extra["a"] = {"certificates": (Certificate(role=role, where="there", expires_s=14.5 * DAY_S),)}
    assert not harness.collect_notifications(60)
    harness.extra["a"] = {"certificates": (Certificate(role=role, where="there", expires_s=1.0),)}
    [warning] = harness.collect_notifications(60)
    assert "expires within 1 day" in warning
    assert harness.summary[1] is Severity.WARNING
    harness.mute.add("a")
    after = harness.collect_notifications(90)
    assert any("is not reporting" in notification for notification in after)
    assert all("has expired" in notification and "To do: Renew" in notification for notification in after)
    assert "has expired" in harness.summary[0]
    harness.extra.clear()
    harness.mute.clear()
    harness.run(90)
    assert not harness.incidents.open(harness.now)


def test_expiring_broker_certificate_is_notified_once_although_every_node_reports_it() -> None:
    harness = PagingHarness()
    harness.extra = {node: {"certificates": (Certificate(where="vps:8883", expires_s=DAY_S),)} for node in NODES}
    assert len(harness.collect_notifications(60)) == 1
    harness.mute.add("a")
    harness.extra.clear()
    harness.run(5)
    assert harness.engine.certificates.verdict.state == "valid"


def test_etcd_outage_is_blamed_on_an_expired_certificate_that_agents_can_no_longer_read() -> None:
    harness = PagingHarness()
    soon = (Certificate(where="10.0.0.1:2380", expires_s=1.0),)
    harness.extra = {node: {"etcd": build.member(node, *set(NODES) - {node}, certificates=soon)} for node in NODES}
    assert harness.collect_notifications(60)
    harness.extra = {node: {"etcd": HANGING} for node in NODES}
    assert "has expired" in harness.collect_notifications(180)[-1]


def report_key_obstacle(harness: PagingHarness, code: str, cause: str) -> None:
    obstacle = {"obstacle": f"{cause}: tailscale up --force-reauth", "obstacles": (code,)}
    links = (replace(link, **obstacle) if link.path == "overlay" else link for link in harness.links("a"))
    harness.extra["a"] = {"links": tuple(links)}


def test_notification_names_an_expired_tailscale_key() -> None:
    harness = PagingHarness()
    harness.cut("overlay", "a--b", "a--c")
    report_key_obstacle(harness, "tailscale-key-expired", "Tailscale's key has expired")
    first = harness.collect_notifications(60)[0]
    assert "Tailscale's key has expired" in first
    assert "--force-reauth" in first


@pytest.mark.parametrize(
    ("metrics", "duration_s", "state"),
    [
        ({"temperature_c": 84.0, "throttling": Throttling(heat_known=False)}, 300, "high-temperature"),
        ({"temperature_c": 84.0}, 300, "high-temperature"),
        ({"temperature_c": 84.0}, 180, None),
        ({"temperature_c": 78.0}, 300, None),
        ({"temperature_c": 95.0, "temperature_limit_c": 100.0}, 300, None),
        ({"temperature_c": 101.0, "temperature_limit_c": 100.0}, 300, "high-temperature"),
        ({"unread": (Unread(what="/srv", cause="hangs", since_s=70.0),)}, 30, "unresponsive-device"),
        ({"unread": (Unread(what="/srv", cause="hangs", since_s=5.0),)}, 30, None),
    ],
)
def test_overheating_and_hung_disks_are_notified_without_configured_thresholds(
    metrics: dict[str, Any], duration_s: int, state: str | None
) -> None:
    harness = PagingHarness()
    harness.extra["a"] = {"system": build.system(**metrics)}
    assert len(harness.collect_notifications(duration_s)) == (state is not None)
    assert state in (None, *(verdict.state for verdict in harness.engine.machines.verdicts("a")))
