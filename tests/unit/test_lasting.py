"""Tests that long-lasting unknown states, expiring credentials and overheating are shown and notified with default
settings.
"""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from unit.brain_world import NODES
from unit.pager_world import Pager
from vagus_controller.config import Window
from vagus_controller.models.records import Severity
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Certificate, Etcd, Throttling, Unread

DAY_S = 86_400.0
NO_LEADER = build.member("a", "b", "c", read_s=None, read_error="timed out", leader_id="")
UNASKED = Etcd(answering=False, absence="unasked", reason="no permission")
HANGING = Etcd(answering=False, absence="never", fault="late", reason="no answer")


@pytest.mark.parametrize("restart_after_s", [None, 10, 200])
def test_an_agent_that_never_returns_is_notified_once(restart_after_s: int | None) -> None:
    pager = Pager()
    pager.stop("a")
    if restart_after_s:
        pager.run(restart_after_s)
        pager.restart()
    pager.run(300)
    [notice] = pager.notices
    assert notice.severity is Severity.WARNING
    assert "a is offline" in notice.title
    assert pager.summary == ("a has a stopped agent", Severity.WARNING)
    pager.revive("a")
    pager.run(90)
    assert (pager.notices[-1].what, pager.summary[1]) == ("over", Severity.OK)


def test_a_fleet_whose_agents_all_stopped_is_notified() -> None:
    pager = Pager()
    pager.stop(*NODES)
    assert pager.wait(180)


def test_a_reboot_is_shown_and_not_notified() -> None:
    pager = Pager()
    pager.stop("a")
    pager.run(90)
    assert pager.summary == ("a has a stopped agent", Severity.INFO)
    pager.revive("a")
    pager.run(120)
    assert not pager.notices


def test_agent_restarting_without_reporting_does_not_count_as_recovered() -> None:
    pager = Pager()
    pager.mute.add("a")
    for _ in range(8):
        pager.stop("a")
        pager.run(20)
        pager.revive("a")
        pager.run(1)
    assert len(pager.notices) == 1


@pytest.mark.parametrize("how", ["pause", "window"])
def test_maintenance_excuses_a_stopped_agent_until_it_ends(how: str) -> None:
    pager = Pager(windows=(Window(at="12:00-12:22", scope="node", target="a", reason="disk"),) * (how == "window"))
    if how == "pause":
        pager.commands.pause("node", "a", pager.now, who="ann", reason="new disk", for_s=300)
    pager.stop("a")
    assert not pager.wait(280)
    assert pager.summary[1] is Severity.INFO
    assert len(pager.wait(60)) == 1


def test_offline_incident_ends_when_the_node_is_removed() -> None:
    pager = Pager()
    pager.stop("a")
    assert pager.wait(180)
    pager.config = replace(pager.config, nodes=("b", "c"))
    pager.restart()
    pager.run(400)
    assert [each.what for each in pager.notices] == ["began", "over"]


def test_a_silent_node_that_no_peer_probes_is_notified() -> None:
    pager = Pager()
    pager.extra = {"b": {"links": build.links("c")}, "c": {"links": build.links("b")}}
    pager.mute.add("a")
    [notice] = pager.wait(120)
    assert pager.brain.liveness.verdicts["a"].state == "unknown"
    assert "warning: a is silent" in notice


def test_a_node_that_is_never_installed_is_notified() -> None:
    pager = Pager()
    pager.config = replace(pager.config, nodes=(*NODES, "d"))
    pager.restart()
    assert not pager.wait(800)
    assert len(pager.wait(200)) == 1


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
def test_unknown_or_lost_quorum_is_notified_with_matching_severity(
    members: tuple[Etcd | None, ...], state: str, severity: Severity
) -> None:
    pager = Pager()
    pager.extra = {node: {"etcd": etcd} for node, etcd in zip(NODES, members, strict=True)}
    last = pager.wait(120)[-1]
    assert (pager.brain.quorum_verdict.state, pager.notices[-1].severity) == (state, severity)
    assert severity is Severity.WARNING or "etcd works" not in last


def test_an_outage_of_the_broker_is_not_blamed_on_nodes_or_quorum() -> None:
    pager = Pager()
    pager.extra = {node: {"etcd": build.member(node, *set(NODES) - {node})} for node in NODES}
    pager.run(10)
    pager.mute.update(NODES)
    pager.brain.on_session(False, "connection lost", pager.now)
    pager.run(300)
    pager.brain.on_session(True, "", pager.now)
    pager.run(9)
    pager.mute.clear()
    pager.run(90)
    assert [each.what for each in pager.notices] == ["began", "over"]


@pytest.mark.parametrize("role", ["server", "ca", "client"])
def test_expiring_certificate_is_announced_and_later_named_as_cause(role: str) -> None:
    pager = Pager()
    pager.extra["a"] = {"certificates": (Certificate(role=role, where="there", expires_s=14.5 * DAY_S),)}
    assert not pager.wait(60)
    pager.extra["a"] = {"certificates": (Certificate(role=role, where="there", expires_s=1.0),)}
    [ahead] = pager.wait(60)
    assert "expires within 1 day" in ahead
    assert pager.summary[1] is Severity.WARNING
    pager.mute.add("a")
    after = pager.wait(90)
    assert any("cut off" in each for each in after)
    assert all("has expired" in each and "To do: renew" in each for each in after)
    assert "has expired" in pager.summary[0]
    pager.extra.clear()
    pager.mute.clear()
    pager.run(90)
    assert not pager.incidents.open(pager.now)


def test_broker_certificate_warning_is_sent_once_and_ignores_silent_nodes() -> None:
    pager = Pager()
    pager.extra = {node: {"certificates": (Certificate(where="vps:8883", expires_s=DAY_S),)} for node in NODES}
    assert len(pager.wait(60)) == 1
    pager.mute.add("a")
    pager.extra.clear()
    pager.run(5)
    assert pager.brain.certificates.verdict.state == "valid"


def test_expired_etcd_certificate_stays_the_cause_when_it_becomes_unreadable() -> None:
    pager = Pager()
    soon = (Certificate(where="10.0.0.1:2380", expires_s=1.0),)
    pager.extra = {node: {"etcd": build.member(node, *set(NODES) - {node}, certificates=soon)} for node in NODES}
    assert pager.wait(60)
    pager.extra = {node: {"etcd": HANGING} for node in NODES}
    assert "has expired" in pager.wait(180)[-1]


@pytest.mark.parametrize(
    ("state", "code", "cause"),
    [
        ("up", "tailscale-key-expires", "Tailscale's key expires in 3 days"),
        ("down", "tailscale-key-expired", "Tailscale's key has expired"),
    ],
)
def test_notification_names_expiring_or_expired_tailscale_key(state: str, code: str, cause: str) -> None:
    pager = Pager()
    if state == "down":
        pager.kill("overlay", "a--b", "a--c")
    obstacle = {"obstacle": f"{cause}: tailscale up --force-reauth", "obstacles": (code,)}
    links = (replace(each, **obstacle) if each.path == "overlay" else each for each in pager.links("a"))
    pager.extra["a"] = {"links": tuple(links)}
    first = pager.wait(60)[0]
    assert cause in first
    assert "--force-reauth" in first


@pytest.mark.parametrize(
    ("figures", "lasts_s", "state"),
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
    figures: dict[str, Any], lasts_s: int, state: str | None
) -> None:
    pager = Pager()
    pager.extra["a"] = {"system": build.system(**figures)}
    assert len(pager.wait(lasts_s)) == (state is not None)
    assert state in (None, pager.brain.machines.verdicts["a"].state)
