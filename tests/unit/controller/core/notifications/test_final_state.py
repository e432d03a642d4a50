"""Tests that once faults stop changing, incident titles and the latest notifications match the fleet's real state."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec
import pytest

from vagus_controller.core.detect.verdict import LinkFacts
from vagus_controller.core.notifications.saved import NotificationState
from vagus_controller.models.records import CauseView, Severity
from vagus_lab.offline.incidents import IncidentHarness
from vagus_lab.offline.notifications import NotificationHarness, VerdictFeedHarness, channel, notification_kinds
from vagus_protocol.messages import Link

pytestmark = pytest.mark.slow

PAIR = ("berlin-1", "tokyo-1")
OVERLAY = "berlin-1--tokyo-1/overlay"


@pytest.mark.sampled
@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(("after_s", "restarts"), [(0, False), (10, False), (25, False), (10, True)])
def test_a_link_that_dies_as_its_node_returns_is_notified(stopped: bool, after_s: int, restarts: bool) -> None:
    harness = NotificationHarness(channel(), channel("network", kinds=("link",)))
    (harness.incident_harness.stop if stopped else harness.incident_harness.down.add)("tokyo-1")
    harness.run(130 if stopped else 40)
    harness.incident_harness.heal()
    harness.run(after_s)
    harness.incident_harness.dead.add((PAIR, "overlay"))
    harness.run(2)
    if restarts:
        harness.restart()
    assert harness.collect_codes(60) == [f"began: link {OVERLAY} down"] * 2
    assert notification_kinds(harness.sent) == ["began", "began", "began", "over"]
    assert "Still open: the overlay between berlin-1 and tokyo-1 is down" in harness.sent[-1].text
    assert harness.incident_harness.only_incident().did == "1 pair moved to the backup"


def test_etcd_member_still_down_after_node_recovery_is_notified() -> None:
    harness = NotificationHarness(incident_harness=IncidentHarness({"": ("a", "b", "c")}, members=("a", "b", "c")))
    harness.incident_harness.down = {"a"}
    harness.run(40)
    harness.incident_harness.down, harness.incident_harness.etcd = set(), {"a": "fails"}
    assert harness.collect_codes(60) == ["began: quorum at-risk"]


def test_second_overlay_outage_during_an_open_incident_is_notified() -> None:
    harness = NotificationHarness()
    harness.incident_harness.cut("overlay")
    harness.run(20)
    harness.incident_harness.dead = {(PAIR, "overlay")}
    [better] = harness.run(130)
    assert (list(better.faults), len(better.recovered)) == ([f"link:{OVERLAY}"], 5)
    assert "Recovered: the overlay between austin-1 and " in better.text
    harness.incident_harness.cut("overlay")
    [worse] = harness.run(40)
    assert worse.cause == CauseView(kind="link", scope="fleet", target="", path="overlay", state="down")
    assert worse.title.startswith("[harbour] update, warning: ")


def test_incident_title_follows_the_current_link_states() -> None:
    harness = IncidentHarness({"x": ("a",), "y": ("b",), "z": ("c",)})
    for overlay, backup, title in (
        ("down", "down", "every path between a and c is down"),
        ("down", "degraded", "the overlay between a and c is down"),
        ("degraded", "degraded", "every path between a and c loses packets"),
        ("up", "down", "the backup between a and c is down"),
        ("up", "up", "every path between a and c has recovered"),
    ):
        harness.link_states = {(("a", "c"), "overlay"): overlay, (("a", "c"), "backup"): backup}
        harness.run(15)
        assert harness.titles == [title]
    harness.run(30)
    assert (harness.published[-1].state, harness.published[-1].title) == ("over", "every path between a and c was down")


@pytest.mark.parametrize(
    ("kind", "subject", "first", "then"),
    [
        ("machine", "tokyo-1", "undervoltage", "disk-full"),
        ("quorum", "test", "lost", "at-risk"),
        ("liveness", "tokyo-1", "node down", "cut off"),
        ("link", OVERLAY, "down", "blocked"),
        ("link", OVERLAY, "down", "slow"),
    ],
)
def test_new_notification_is_sent_when_a_fault_turns_into_a_different_fault(
    kind: str, subject: str, first: str, then: str
) -> None:
    harness = VerdictFeedHarness()
    for state in (first, then):
        harness.set_verdict(kind, subject, state)
        [notification] = harness.run(600)
        assert notification.cause is not None
        assert notification.cause.state == state


@pytest.mark.parametrize("state", ["blocked", "black-hole", "diverted"])
@pytest.mark.parametrize("severity", [Severity.WARNING, Severity.CRITICAL])
def test_notification_states_the_impact_of_a_path_that_passes_probes_but_not_traffic(
    state: str, severity: Severity
) -> None:
    harness = VerdictFeedHarness()
    harness.set_verdict(
        "link", OVERLAY, state, severity, LinkFacts(brief="ufw on tokyo-1", remedy="run `ufw allow 2380`")
    )
    [notification] = harness.run(60)
    impact, todo, details, *_ = notification.text.splitlines()
    assert "berlin-1 ↔ tokyo-1" in impact
    assert todo == "To do: Run `ufw allow 2380`."
    assert details.lower().endswith("ufw on tokyo-1.")


@pytest.mark.parametrize(
    ("path", "defect", "impact"),
    [
        (
            "backup",
            {"blocked_ports": (2380,), "obstacle": "ufw on b: run `ufw allow in on wg-vagus`"},
            "No traffic is lost, but",
        ),
        (
            "",
            {"blocked_ports": (2380,), "obstacle": "ufw on b: run `ufw allow 2380`"},
            "New connections fail on the blocked ports for a ↔ b",
        ),
        ("", {"diverted_to": "vpn0", "obstacle": "rule 100 comes first"}, "The traffic of a ↔ b takes a route"),
    ],
)
def test_notification_includes_the_cause_that_an_agent_found(path: str, defect: dict[str, Any], impact: str) -> None:
    class DefectHarness(IncidentHarness):
        def _links(self, name: str) -> tuple[Link, ...]:
            links = super()._links(name)
            broken = name == "a" and self.now > 125
            return tuple(
                msgspec.structs.replace(link, **defect) if broken and path in ("", link.path) else link
                for link in links
            )

    [notification] = NotificationHarness(incident_harness=DefectHarness({"": ("a", "b")})).run(90)
    assert notification.text.startswith(f"Impact: {impact}")
    assert defect["obstacle"] in notification.text


def test_last_notification_about_a_flapping_link_states_that_it_is_down() -> None:
    harness = VerdictFeedHarness()
    harness.set_verdict("link", OVERLAY, "down")
    for _ in range(20):
        for state, severity in (("down", Severity.WARNING), ("up", Severity.OK)):
            harness.set_verdict("link", "berlin-1--tokyo-1/backup", state, severity)
            harness.run(200)
    assert notification_kinds(harness.sent) == ["began", "update", "update"]
    assert len(harness.sent[-1].faults) == 2


# --- Restarts and takeovers ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ends_s", [10, 7200])
def test_recovery_notification_delayed_by_quiet_hours_survives_a_restart(ends_s: int) -> None:
    harness = VerdictFeedHarness(channel(quiet=("* 12:05-15:00",)))
    harness.set_verdict("machine", "tokyo-1", "disk-full")
    harness.run(600)
    harness.set_verdict("machine", "tokyo-1", "well", Severity.OK)
    harness.run(ends_s)
    harness.restart()
    harness.leads = False
    assert harness.run(60) == []
    harness.leads = True
    assert notification_kinds(harness.run(3 * 3600)) == ["over"]


def test_short_outage_just_before_a_controller_restart_is_notified_after_the_restart() -> None:
    harness = NotificationHarness()
    harness.incident_harness.cut("overlay")
    harness.run(3)
    harness.incident_harness.heal()
    assert harness.run(1) == []
    assert harness.incident_harness.incidents.unannounced()
    harness.restart()
    assert notification_kinds(harness.run(60)) == ["over"]


def test_new_leader_sends_reminder_and_summary_of_open_incidents() -> None:
    harness = VerdictFeedHarness()
    harness.leads = False
    harness.set_verdict("liveness", "tokyo-1", "node down", Severity.CRITICAL)
    assert harness.run(600) == []
    harness.leads, harness.epoch = True, 2
    assert harness.run(100) == []
    harness.restart()
    assert sorted(notification_kinds(harness.run(3600))) == ["lasts", "summary"]
    assert any("Incident 1: tokyo-1 is unreachable" in notification.text for notification in harness.sent)
    harness.restart()
    assert harness.run(3600) == []


def test_new_leader_sends_the_notifications_that_quiet_hours_delayed() -> None:
    harness = VerdictFeedHarness(channel(quiet=("* 11:00-12:20",)))
    harness.leads = False
    harness.set_verdict("machine", "tokyo-1", "disk-full")
    harness.run(600)
    harness.leads = True
    assert notification_kinds(harness.run(700)) == ["began"]


def test_notification_dropped_by_a_full_queue_is_sent_again() -> None:
    harness = VerdictFeedHarness()
    harness.set_verdict("machine", "tokyo-1", "disk-full")
    harness.notifier.on_dropped(*harness.run(60), harness.incident_harness.now)
    assert notification_kinds(harness.run(3600)) == ["lasts", "summary"]


def test_incident_ends_when_its_node_is_removed_from_the_fleet() -> None:
    harness = VerdictFeedHarness()
    harness.set_verdict("liveness", "sold", "node down")
    harness.run(60)
    harness.restart()
    assert notification_kinds(harness.run(120)) == ["over"]


def test_notifications_sent_by_release_0_2_are_not_repeated() -> None:
    harness = VerdictFeedHarness()
    harness.set_verdict("machine", "tokyo-1", "disk-full")
    harness.run(60)
    old = b'{"told":[["ops",1,{"severity":"warning","at":50.0,"over":false}]],"ours":[1],"quorum":{}}'
    harness.notifier, harness.epoch, now = harness.new_notifier(), 7, harness.incident_harness.now
    harness.notifier.restore(
        msgspec.json.decode(old, type=NotificationState), harness.incident_harness.incidents.reports(now), now
    )
    assert harness.run(3600) == []


# --- Random fault sequences ------------------------------------------------------------------------------------------


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(12))
def test_notifications_match_actual_faults_after_any_fault_sequence(seed: int) -> None:
    """Covers what the simulation tests do not: faults that last minutes, several sites, and nodes that stay down."""
    rng, harness = Random(seed), NotificationHarness()
    incident_harness = harness.incident_harness
    for _ in range(10):
        node, path = rng.choice(incident_harness.names), rng.choice(("overlay", "backup"))
        match rng.randrange(7):
            case 0:
                incident_harness.down = {node}
            case 1:
                incident_harness.down = set()
            case 2:
                incident_harness.cut(path, *rng.choice(((), (node,))))
            case 3 | 4:
                incident_harness.dead ^= {(rng.choice(incident_harness.pairs), path)}
            case 5:
                incident_harness.dead = {item for item in sorted(incident_harness.dead) if rng.random() < 0.3}
            case 6:
                harness.restart()
        harness.run(rng.choice((2, 10, 25, 70)))
    harness.run(30)
    harness.skip(2000)
    reported_faults: set[str] = set()
    for notification in harness.sent:
        reported_faults = reported_faults - set(notification.recovered) | notification.faults.keys()
    assert {node for node in incident_harness.names if f"liveness:{node}" in reported_faults} == incident_harness.down
    last = {notification.incident: notification for notification in harness.sent}.values()
    causes = [item.cause for item in last if item.what != "over" and item.cause and item.cause.kind == "link"]
    for pair in filter(incident_harness.down.isdisjoint, incident_harness.pairs):
        for path in ("overlay", "backup"):
            named = f"link:{'--'.join(pair)}/{path}" in reported_faults
            places = ("", *pair, *map(incident_harness.site_of.get, pair))
            in_title = any(item.path in ("", path) and item.target in places for item in causes)
            assert named or in_title if (pair, path) in incident_harness.dead else not named, (pair, path)


@pytest.mark.parametrize("paths", [("overlay",), ("overlay", "backup")])
def test_recovery_of_the_whole_network_excepts_the_links_of_a_dead_node(paths: tuple[str, ...]) -> None:
    harness = NotificationHarness()
    harness.incident_harness.down = {"tokyo-1"}
    harness.run(60)
    for path in paths:
        harness.incident_harness.cut(path)
    harness.run(60)
    harness.incident_harness.dead = set()
    [end] = harness.run(90)
    assert end.title.endswith(", except for links with another fault")
    assert "Still open: tokyo-1 is unreachable" in end.text
