"""Tests that incident titles and the last notification about each subject are correct once the fleet is stable."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec
import pytest

from vagus_controller.core.detect.verdict import Facts, LinkFacts
from vagus_controller.core.incidents.notifications import Saved
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import IncidentWorld
from vagus_lab.offline.notifications import Desk, Feed, channel, whats
from vagus_protocol.messages import Link

PAIR = ("berlin-1", "tokyo-1")
OVERLAY = "berlin-1--tokyo-1/overlay"


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(("after_s", "restarts"), [(0, False), (10, False), (25, False), (10, True)])
def test_a_link_that_dies_as_its_node_returns_is_notified(stopped: bool, after_s: int, restarts: bool) -> None:
    desk = Desk(channel(), channel("network", kinds=("link",)))
    (desk.world.stop if stopped else desk.world.down.add)("tokyo-1")
    desk.run(40)
    desk.world.heal()
    desk.run(after_s)
    desk.world.dead.add((PAIR, "overlay"))
    desk.run(2)
    if restarts:
        desk.restart()
    assert desk.hear(60) == [f"began: link {OVERLAY} down"] * 2
    assert whats(desk.told) == ["began", "over", "began", "began"]
    assert desk.world.the_one().did == "moved 1 pair to backup"


def test_etcd_member_still_down_after_node_recovery_is_notified() -> None:
    desk = Desk(world=IncidentWorld({"": ("a", "b", "c")}, members=("a", "b", "c")))
    desk.world.down = {"a"}
    desk.run(40)
    desk.world.down, desk.world.etcd = set(), {"a": "fails"}
    assert desk.hear(60) == ["began: quorum at-risk"]


def test_second_overlay_outage_during_an_open_incident_is_notified() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    desk.run(20)
    desk.world.dead = {(PAIR, "overlay")}
    [better] = desk.run(130)
    assert (list(better.faults), len(better.recovered)) == ([f"link:{OVERLAY}"], 5)
    assert "Recovered: overlay between austin-1 and " in better.text
    desk.world.cut("overlay")
    [worse] = desk.run(40)
    assert worse.title == "[harbour] update, warning: overlay is dead everywhere"


def test_incident_title_follows_the_current_link_states() -> None:
    world = IncidentWorld({"x": ("a",), "y": ("b",), "z": ("c",)})
    for overlay, backup, title in (
        ("down", "down", "every path between a and c is dead"),
        ("down", "degraded", "overlay between a and c is dead, and backup is degraded"),
        ("degraded", "degraded", "every path between a and c is degraded"),
        ("up", "down", "backup between a and c is dead"),
        ("up", "up", "every path between a and c has recovered (was down)"),
    ):
        world.sick = {(("a", "c"), "overlay"): overlay, (("a", "c"), "backup"): backup}
        world.run(15)
        assert world.titles == [title]
    world.run(30)
    assert (world.told[-1].state, world.told[-1].title) == ("over", "every path between a and c is dead")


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
def test_a_fault_that_turns_into_another_is_notified(kind: str, subject: str, first: str, then: str) -> None:
    feed = Feed()
    for state in (first, then):
        feed.say(kind, subject, state)
        [notice] = feed.run(600)
        assert notice.cause is not None
        assert notice.cause.state == state


@pytest.mark.parametrize("state", ["blocked", "black-hole", "diverted"])
@pytest.mark.parametrize("severity", [Severity.WARNING, Severity.CRITICAL])
def test_notification_states_impact_when_active_path_passes_only_probes(state: str, severity: Severity) -> None:
    feed = Feed()
    feed.say("link", OVERLAY, state, severity, LinkFacts(brief="ufw on tokyo-1", remedy="run `ufw allow 2380`"))
    [notice] = feed.run(60)
    impact, _, todo, why, *_ = notice.text.splitlines()
    assert "between berlin-1 and tokyo-1" in impact
    assert todo == "To do: run `ufw allow 2380`"
    assert why.endswith("ufw on tokyo-1")


@pytest.mark.parametrize(
    ("path", "defect", "impact"),
    [
        (
            "backup",
            {"blocked_ports": (2380,), "obstacle": "ufw on b: run `ufw allow in on wg-vagus`"},
            "no traffic is lost, but",
        ),
        (
            "",
            {"blocked_ports": (2380,), "obstacle": "ufw on b: run `ufw allow 2380`"},
            "new connections between a and b fail",
        ),
        ("", {"diverted_to": "vpn0", "obstacle": "rule 100 comes first"}, "traffic between a and b takes a route"),
    ],
)
def test_an_agents_finding_reaches_the_notification(path: str, defect: dict[str, Any], impact: str) -> None:
    class World(IncidentWorld):
        def _links(self, name: str) -> tuple[Link, ...]:
            found = super()._links(name)
            broken = name == "a" and self.now > 125
            return tuple(
                msgspec.structs.replace(each, **defect) if broken and path in ("", each.path) else each
                for each in found
            )

    [notice] = Desk(world=World({"": ("a", "b")})).run(90)
    assert notice.text.startswith(f"Impact: {impact}")
    assert defect["obstacle"] in notice.text


def test_a_second_problem_under_the_same_state_is_notified_once() -> None:
    feed = Feed()
    for problems in (("undervoltage",), ("undervoltage", "disk-full")):
        feed.say("machine", "tokyo-1", "undervoltage", facts=Facts(problems=problems))
        [notice] = feed.run(600)
    assert "New: undervoltage, disk full on tokyo-1" in notice.text
    feed.restart()
    assert feed.run(600) == []


def test_link_flapping_during_open_incident_is_last_reported_as_down() -> None:
    feed = Feed()
    feed.say("link", OVERLAY, "down")
    for _ in range(20):
        for state, severity in (("down", Severity.WARNING), ("up", Severity.OK)):
            feed.say("link", "berlin-1--tokyo-1/backup", state, severity)
            feed.run(200)
    assert whats(feed.told) == ["began", "update", "update"]
    assert len(feed.told[-1].faults) == 2


# --- Restarts and takeovers ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ends_s", [10, 7200])
def test_recovery_notice_held_for_quiet_hours_survives_a_restart(ends_s: int) -> None:
    feed = Feed(channel(quiet=("* 12:05-15:00",)))
    feed.say("machine", "tokyo-1", "disk-full")
    feed.run(600)
    feed.say("machine", "tokyo-1", "well", Severity.OK)
    feed.run(ends_s)
    feed.restart()
    feed.leads = False
    assert feed.run(60) == []
    feed.leads = True
    assert whats(feed.run(3 * 3600)) == ["over"]


def test_short_outage_not_yet_notified_survives_a_restart() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    desk.run(3)
    desk.world.heal()
    assert desk.run(1) == []
    assert desk.world.incidents.unannounced()
    desk.restart()
    assert whats(desk.run(60)) == ["began", "over"]


def test_new_leader_sends_reminder_and_summary_of_open_incidents() -> None:
    feed = Feed()
    feed.leads = False
    feed.say("liveness", "tokyo-1", "node down", Severity.CRITICAL)
    assert feed.run(600) == []
    feed.leads, feed.epoch = True, 2
    assert feed.run(100) == []
    feed.restart()
    assert sorted(whats(feed.run(3600))) == ["lasts", "summary"]
    assert any("Incident 1: tokyo-1 is down" in each.text for each in feed.told)
    feed.restart()
    assert feed.run(3600) == []


def test_a_new_leader_sends_what_quiet_hours_held_back() -> None:
    feed = Feed(channel(quiet=("* 11:00-12:20",)))
    feed.leads = False
    feed.say("machine", "tokyo-1", "disk-full")
    feed.run(600)
    feed.leads = True
    assert whats(feed.run(700)) == ["began"]


def test_notification_dropped_by_a_full_queue_is_sent_again() -> None:
    feed = Feed()
    feed.say("machine", "tokyo-1", "disk-full")
    feed.notices.dropped(*feed.run(60), feed.world.now)
    assert whats(feed.run(3600)) == ["lasts", "summary"]


def test_the_incident_of_a_removed_node_ends() -> None:
    feed = Feed()
    feed.say("liveness", "sold", "node down")
    feed.run(60)
    feed.restart()
    assert whats(feed.run(120)) == ["over"]


def test_notifications_sent_by_release_0_2_are_not_repeated() -> None:
    feed = Feed()
    feed.say("machine", "tokyo-1", "disk-full")
    feed.run(60)
    old = b'{"told":[["ops",1,{"severity":"warning","at":50.0,"over":false}]],"ours":[1],"quorum":{}}'
    feed.notices, feed.epoch, now = feed.life(), 7, feed.world.now
    feed.notices.restore(msgspec.json.decode(old, type=Saved), feed.world.incidents.every(now), now)
    assert feed.run(3600) == []


# --- Random fault sequences ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(12))
def test_notifications_match_actual_faults_after_any_fault_sequence(seed: int) -> None:
    """Unlike in the simulation tests, faults here last for minutes, the fleet has sites, and nodes may stay down."""
    rng, desk = Random(seed), Desk()
    world = desk.world
    for _ in range(10):
        node, path = rng.choice(world.names), rng.choice(("overlay", "backup"))
        match rng.randrange(7):
            case 0:
                world.down = {node}
            case 1:
                world.down = set()
            case 2:
                world.cut(path, *rng.choice(((), (node,))))
            case 3 | 4:
                world.dead ^= {(rng.choice(world.pairs), path)}
            case 5:
                world.dead = {each for each in sorted(world.dead) if rng.random() < 0.3}
            case 6:
                desk.restart()
        desk.run(rng.choice((2, 10, 25, 70)))
    desk.run(30)
    desk.skip(2000)
    believed: set[str] = set()
    for notice in desk.told:
        believed = believed - set(notice.recovered) | notice.faults.keys()
    assert {node for node in world.names if f"liveness:{node}" in believed} == world.down
    last = {notice.incident: notice for notice in desk.told}.values()
    causes = [each.cause for each in last if each.what != "over" and each.cause and each.cause.kind == "link"]
    for pair in filter(world.down.isdisjoint, world.pairs):
        for path in ("overlay", "backup"):
            named = f"link:{'--'.join(pair)}/{path}" in believed
            places = ("", *pair, *map(world.site_of.get, pair))
            in_title = any(each.path in ("", path) and each.target in places for each in causes)
            assert named or in_title if (pair, path) in world.dead else not named, (pair, path)
