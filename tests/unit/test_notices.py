"""Tests that each event is notified once, to the right channels and at the right time.

Covers restarts, leader changes, quiet hours and maintenance windows.
"""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from share import examples
from vagus_controller.config import Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import CITIES, IncidentWorld
from vagus_lab.offline.notifications import NOON, Desk, channel, whats
from vagus_protocol.messages import Unprotected

HOUR = 3600.0


def test_fixture_clock_starts_at_noon_on_a_sunday() -> None:
    assert Windows((Window(at="sun 12:00-12:01", reason="x"),)).over("", "", NOON)


def test_dead_node_and_its_recovery_are_each_notified_once() -> None:
    desk = Desk()
    desk.world.down = {"tokyo-1"}
    [notice] = desk.run(120)
    assert notice.title == "[harbour] critical: tokyo-1 is down"
    assert notice.severity is Severity.CRITICAL
    lines = notice.text.splitlines()
    assert lines[:3] == [
        "Impact: tokyo-1 cannot be reached on any path",
        "vagus: no automatic action",
        "To do: check power, network and console of tokyo-1",
    ]
    assert lines[3].startswith("Why: tokyo-1 down since ")
    assert lines[-1] == f"https://v.example/incidents/{notice.incident}"
    desk.world.heal()
    [over] = desk.run(120)
    assert over.what == "over"
    assert over.title.startswith("[harbour] over after ")
    assert over.title.endswith(": tokyo-1 is down")
    assert over.severity is Severity.OK


def test_notification_states_the_automatic_action_taken() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    [notice] = desk.run(60)
    assert "vagus: moved 6 pairs to backup" in notice.text.splitlines()


@pytest.mark.parametrize("unprotected", [(Unprotected(code="masqueraded"),), None], ids=["containers", "not-checked"])
@pytest.mark.parametrize(("path", "claims_no_loss"), [("overlay", False), ("backup", True)])
def test_notification_claims_no_loss_only_when_all_traffic_is_protected(unprotected, path, claims_no_loss):
    desk = Desk(world=IncidentWorld(CITIES))
    desk.world.unprotected["tokyo-1"] = unprotected
    desk.world.cut(path, "tokyo-1")
    [notice] = desk.run(60)
    impact = notice.text.splitlines()[0]
    assert ("no traffic is lost" in impact, "tokyo-1" in impact) == (claims_no_loss, not claims_no_loss)


def test_successful_failover_is_a_warning_held_during_quiet_hours() -> None:
    desk = Desk(channel(quiet=("* 11:00-12:05",)), channel("day"), world=IncidentWorld(CITIES))
    desk.world.cut("overlay", "tokyo-1")
    desk.world.dead.add((("austin-1", "berlin-1"), "backup"))
    notices = desk.run(60)
    assert {(notice.channel, notice.severity) for notice in notices} == {("day", Severity.WARNING)}
    impact = "Impact: no traffic is lost, but there is no path to fail over to"
    assert [notice.text.splitlines()[0] for notice in notices] == [impact] * 2
    desk.world.cut("backup", "tokyo-1")
    lost = [notice for notice in desk.run(60) if notice.channel == "ops"]
    assert [notice.severity for notice in lost] == [Severity.CRITICAL]
    assert lost[0].text.startswith("Impact: no traffic between austin-1 and tokyo-1, austin-2 and tokyo-1, ")


def test_stopped_agent_is_not_critical_unless_quorum_is_lost() -> None:
    desk = Desk(channel(severities=("critical",)), world=IncidentWorld(THREE, members=("a", "b", "c")))
    desk.world.stop("a")
    assert desk.run(60) == []
    lose(desk.world)
    [lost] = desk.run(60)
    assert lost.title.startswith("[harbour] critical: etcd quorum is lost: ")
    assert lost.text.startswith("Impact: etcd accepts no writes")


@pytest.mark.parametrize(
    ("path", "nodes", "where"),
    [
        ("overlay", (), "any node"),
        ("overlay", ("tokyo-1",), "tokyo-1"),
        ("backup", ("tokyo-1", "tokyo-2"), "a node of"),
    ],
)
def test_notification_says_on_which_node_to_run_doctor(path: str, nodes: tuple[str, ...], where: str) -> None:
    desk = Desk()
    desk.world.cut(path, *nodes)
    [notice] = desk.run(30)
    assert f"To do: run `vagus-agent doctor` on {where}" in notice.text


def test_notification_of_already_ended_outage_has_no_to_do() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    desk.run(3)
    desk.world.heal()
    notice = desk.run(10)[0]
    assert notice.severity is Severity.WARNING
    assert notice.text.startswith("Impact: already resolved\nvagus: moved 6 pairs to backup\nWhy: ")


def test_recovery_notice_gives_duration_of_the_latest_occurrence() -> None:
    desk = Desk()
    for lasts in (100, 50):
        desk.world.down = {"tokyo-1"}
        desk.run(lasts)
        desk.world.heal()
        over = desk.run(200)[-1]
        assert over.what == "over"
    assert over.title == "[harbour] over after 50 s: tokyo-1 is down"


def test_worsening_incident_is_notified_once_and_improvement_is_not() -> None:
    desk = Desk()
    pair = ("austin-1", "tokyo-1")
    desk.world.sick = {(pair, "overlay"): "degraded"}
    assert whats(desk.run(20)) == ["began"]
    desk.world.sick = {(pair, path): "down" for path in ("overlay", "backup")}
    [worse] = desk.run(20)
    assert worse.title.startswith("[harbour] worse, critical: ")
    desk.world.sick = {(pair, "overlay"): "degraded"}
    assert desk.run(20) == []
    desk.world.sick = {(pair, path): "down" for path in ("overlay", "backup")}
    assert desk.run(20) == [], "that was told"


def test_recurring_incident_is_notified_as_happening_again() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    desk.run(20)
    desk.world.heal()
    desk.run(60)
    desk.world.cut("overlay")
    desk.run(20)
    assert whats(desk.told) == ["began", "over", "back"]
    assert desk.told[-1].title.startswith("[harbour] again, ")
    assert len({notice.incident for notice in desk.told}) == 1


def test_flapping_node_is_notified_until_acknowledged() -> None:
    desk = Desk()

    def turns(count: int) -> list[str]:
        heard = []
        for _ in range(count):
            desk.world.down = {"tokyo-1"}
            heard += desk.hear(20)
            desk.world.down = set()
            heard += desk.hear(40)
        return [each.partition(":")[0] for each in heard]

    assert turns(4) == ["began", "back", "back", "back"]
    desk.world.incidents.acknowledge(desk.told[0].incident, "ines", desk.world.now, 0.0)
    assert turns(3) == []


def test_open_incident_reminders_repeat_until_acknowledged() -> None:
    desk = Desk(channel(repeat_s=60.0), channel("never", repeat_s=0.0))
    desk.world.down = {"tokyo-1"}
    desk.run(30)
    again = desk.run(130)
    assert [(notice.channel, notice.what) for notice in again] == [("ops", "lasts")] * 2
    desk.world.incidents.acknowledge(again[0].incident, "ines", desk.world.now, 0.0)
    assert desk.run(300) == []


@pytest.mark.parametrize(
    ("routing", "found"),
    [
        ({"severities": ("critical",)}, ["began: liveness tokyo-1 node down"]),
        ({"severities": ("warning",)}, ["began: load berlin-1 spike"]),
        ({"kinds": ("load", "quorum")}, ["began: load berlin-1 spike"]),
        ({"sites": ("tokyo",)}, ["began: liveness tokyo-1 node down"]),
        ({"sites": ("austin",)}, []),
    ],
)
def test_channel_filters_notifications_by_severity_kind_and_site(routing: dict[str, Any], found: list[str]) -> None:
    desk = Desk(channel(**routing))
    desk.world.down, desk.world.busy = {"tokyo-1"}, {"berlin-1"}
    assert desk.hear(60) == found


def test_fleet_wide_incident_is_sent_to_every_site_channel() -> None:
    desk = Desk(channel(sites=(" Tokyo",)), channel("a", sites=("austin",)))
    desk.world.cut("overlay")
    assert sorted(notice.channel for notice in desk.run(60)) == ["a", "ops"]


def test_quiet_hours_pass_critical_notifications_and_delay_the_rest() -> None:
    desk = Desk(channel(quiet=("* 11:00-12:05",)))
    desk.world.busy = {"berlin-1"}
    desk.world.sick = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    assert desk.run(60) == []
    desk.world.down = {"tokyo-2"}
    assert desk.hear(60) == ["began: liveness tokyo-2 node down"]
    desk.world.sick.clear()
    assert desk.run(90) == []
    assert desk.hear(180) == ["began: load berlin-1 spike"]


def test_maintenance_window_delays_notifications_until_it_ends() -> None:
    windows = (Window(at="sun 12:00-12:03", reason="new power", scope="site", target="tokyo"),)
    desk = Desk(windows=windows)
    desk.world.down = {"tokyo-1"}
    desk.world.busy = {"berlin-1"}
    assert desk.hear(60) == ["began: load berlin-1 spike"]
    assert whats(desk.run(150)) == ["began"]


def test_incident_entirely_within_maintenance_window_is_never_notified() -> None:
    desk = Desk(windows=(Window(at="sun 12:00-12:05", reason="new power", scope="node", target="tokyo-1"),))
    desk.world.down = {"tokyo-1"}
    desk.run(60)
    desk.world.heal()
    assert desk.run(600) == []


def test_channel_can_turn_off_recovery_notifications() -> None:
    desk = Desk(channel(recovery=False))
    desk.world.down = {"tokyo-1"}
    desk.run(30)
    desk.world.heal()
    desk.run(90)
    assert whats(desk.told) == ["began"]


def test_resolved_incident_is_notified_with_the_operator_note() -> None:
    desk = Desk()
    desk.world.down = {"tokyo-1"}
    [began] = desk.run(30)
    desk.world.incidents.resolve(began.incident, "it is sold", "ines", desk.world.now, 0.0)
    [over] = desk.run(30)
    assert over.title.startswith("[harbour] resolved by ines after ")
    assert "Note: it is sold" in over.text
    assert desk.run(300) == []


# --- Recurring, simultaneous and nested faults -----------------------------------------------------------------------

# Each step has a duration in seconds, the active faults, and the expected notifications. A fault is a node name (the
# node is down), "path" or "a--b/path" (the path is dead), or "+node" (the node is under load).
STORIES: dict[str, list[tuple[int, str, list[str]]]] = {
    "a node, three times": [
        (60, "tokyo-1", ["began: liveness tokyo-1 node down"]),
        (100, "", []),
        (60, "tokyo-1", ["back: liveness tokyo-1 node down"]),
        (100, "", []),
        (60, "tokyo-1", ["back: liveness tokyo-1 node down"]),
    ],
    "two nodes at once, and one again while the incident of the other lasts": [
        (60, "tokyo-1 berlin-1", ["began: liveness berlin-1 node down", "began: liveness tokyo-1 node down"]),
        (60, "tokyo-1", []),
        (60, "tokyo-1 berlin-1", ["back: liveness berlin-1 node down"]),
    ],
    "a node of the same site, later": [
        (60, "tokyo-1", ["began: liveness tokyo-1 node down"]),
        (60, "tokyo-1 tokyo-2", ["worse: liveness tokyo node down"]),
        (60, "tokyo-2", []),
        (60, "tokyo-1 tokyo-2", ["back: liveness tokyo node down"]),
    ],
    "a node while the overlay is dead": [
        (60, "overlay", ["began: link */overlay down"]),
        (60, "overlay tokyo-1", ["began: liveness tokyo-1 node down"]),
        (60, "overlay", []),
        (60, "overlay tokyo-1", ["back: liveness tokyo-1 node down"]),
    ],
    "a pair without any path while the overlay is dead, twice": [
        (60, "overlay", ["began: link */overlay down"]),
        (60, "overlay austin-1--berlin-1/backup", ["began: link austin-1--berlin-1 down + 1 stuck"]),
        (60, "overlay", []),
        (60, "overlay austin-1--berlin-1/backup", ["back: link austin-1--berlin-1 down + 1 stuck"]),
    ],
    "both networks, one after the other, twice": [
        (60, "overlay", ["began: link */overlay down"]),
        (60, "overlay backup", ["worse: link * down + 15 stuck"]),
        (60, "overlay", []),
        (60, "overlay backup", ["back: link * down + 15 stuck"]),
    ],
    "the controller's own site is cut off": [(90, "tokyo-1 tokyo-2 berlin-1 berlin-2", ["began: controller * blind"])],
    "a member, then another, and that one again; a load spike beside it": [
        (60, "austin-1", ["began: liveness austin-1 node down + quorum at-risk"]),
        (
            60,
            "austin-1 tokyo-1 +austin-2",
            ["began: liveness tokyo-1 node down + quorum lost", "began: load austin-2 spike"],
        ),
        (60, "austin-1", []),
        (
            60,
            "austin-1 tokyo-1 +austin-2",
            ["back: liveness tokyo-1 node down + quorum lost"],
        ),
    ],
}


@pytest.mark.parametrize("story", STORIES)
def test_each_fault_is_notified_once_per_occurrence_by_its_cause(story: str) -> None:
    members = ("austin-1", "berlin-1", "tokyo-1") if "member" in story else ()
    desk = Desk(world=IncidentWorld(CITIES, members=members))
    world = desk.world
    for lasts, what, told in STORIES[story]:
        things = what.split()
        world.down = set(things) & set(world.names)
        world.busy = {each[1:] for each in things if each.startswith("+")}
        world.dead = {(pair, path) for path in {"overlay", "backup"} & set(things) for pair in world.pairs}
        world.dead |= {((*each.split("/")[0].split("--"),), each.split("/")[1]) for each in things if "/" in each}
        alive = [name for name in members if name not in world.down]
        world.etcd = dict.fromkeys(alive, "fails") if members and len(alive) < 2 else {}
        assert sorted(desk.hear(lasts)) == told
    world.heal()
    began = {notice.incident for notice in desk.told}
    while world.open:
        desk.run(10)
    assert {notice.incident for notice in desk.told if notice.what == "over"} == began


# --- Lost quorum -----------------------------------------------------------------------------------------------------

THREE = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
FIVE = {"austin": ("a", "d"), "berlin": ("b", "e"), "tokyo": ("c",)}


def lose(world: IncidentWorld, *dead: str) -> None:
    """Break the quorum: the `dead` members go down, and all other members get stuck."""
    world.down = set(dead)
    world.etcd = {name: "stuck" for name in world.members if name not in dead}


@pytest.mark.parametrize(("sites", "busy"), list(product((THREE, FIVE), ("", "abc", "c"))))
def test_each_quorum_loss_is_blamed_on_dead_members_not_load(sites: dict[str, tuple[str, ...]], busy: str) -> None:
    desk = Desk(world=IncidentWorld(sites, members=("a", "b", "c")))
    desk.world.busy = set(busy)
    desk.run(40)
    for _ in range(3):
        lose(desk.world, "a", "b")
        heard = [each.partition(": ")[2] for each in desk.hear(60)]
        assert sorted(heard) == ["liveness a node down + quorum lost", "liveness b node down"]
        desk.world.down, desk.world.etcd = set(), {}
        assert desk.hear(60) == []


def test_each_quorum_loss_is_notified_within_an_already_critical_incident() -> None:
    desk = Desk(world=IncidentWorld(THREE, members=("a", "b", "c")))
    desk.world.down = {"a"}
    [first] = desk.run(60)
    desk.world.incidents.acknowledge(first.incident, "ines", desk.world.now, 0.0)
    for what in ("worse", "back", "back"):
        lose(desk.world, "a")
        assert whats(desk.run(60)) == [what]
        desk.world.etcd = {}
        assert desk.run(60) == []
    lose(desk.world, "a")
    assert whats(desk.run(20)) == ["back"]
    for _ in range(5):
        desk.world.etcd = {}
        desk.run(10)
        lose(desk.world, "a")
        desk.run(10)
    assert len(desk.told) == 5, "what comes back for seconds was not back"


def test_quorum_loss_in_a_resolved_incident_is_notified() -> None:
    desk = Desk(world=IncidentWorld(THREE, members=("a", "b", "c")))
    lose(desk.world, "a")
    [first] = desk.run(60)
    desk.world.etcd = {}
    desk.run(60)
    desk.world.incidents.resolve(first.incident, "known", "ines", desk.world.now, 0.0)
    assert whats(desk.run(60)) == ["over"]
    lose(desk.world, "a")
    assert desk.hear(60) == ["back: liveness a node down + quorum lost"]


def test_quorum_loss_during_maintenance_reaches_quorum_and_site_channels() -> None:
    desk = Desk(
        channel("quorum", kinds=("quorum",)),
        channel("tokyo", sites=("tokyo",)),
        channel("load", kinds=("load",)),
        windows=(Window(at="sun 12:00-12:30", reason="new power", scope="node", target="a"),),
        world=IncidentWorld(FIVE, members=("a", "b", "c")),
    )
    desk.world.down = {"a"}
    assert desk.run(60) == []
    lose(desk.world, "a")
    assert sorted(notice.channel for notice in desk.run(60)) == ["quorum", "tokyo"]


@pytest.mark.parametrize(("lost_s", "what"), [(120, []), (15, ["worse"])])
def test_new_leader_notifies_only_a_recent_quorum_loss(lost_s: float, what: list[str]) -> None:
    desk = Desk(world=IncidentWorld(THREE, members=("a", "b", "c")))
    desk.leads = False
    desk.world.down = {"a"}
    desk.run(120)
    lose(desk.world, "a")
    desk.run(lost_s)
    desk.leads = True
    assert whats(desk.run(60)) == what
    desk.restart()
    assert desk.run(60) == []


# --- Leader changes --------------------------------------------------------------------------------------------------


def test_standby_sends_nothing_and_repeats_nothing_after_takeover() -> None:
    desk = Desk()
    desk.leads = False
    desk.world.down = {"tokyo-1"}
    assert desk.run(120) == []
    desk.leads = True
    assert desk.run(120) == []
    desk.world.heal()
    assert whats(desk.run(120)) == ["over"]


def test_incident_starting_during_takeover_is_notified_by_new_leader() -> None:
    desk = Desk()
    desk.leads = False
    desk.world.down = {"tokyo-1"}
    desk.run(25)
    assert desk.world.open
    desk.leads = True
    assert whats(desk.run(60)) == ["began"]


# --- Restarts --------------------------------------------------------------------------------------------------------


@settings(max_examples=examples(30), suppress_health_check=[HealthCheck.too_slow])
@given(
    st.sampled_from(("down", "overlay", "node overlay", "busy")),
    st.lists(st.floats(0.5, 90.0), min_size=1, max_size=4),
    st.booleans(),
)
def test_restart_at_any_moment_sends_no_duplicate_notification(kind: str, moments: list[float], heals: bool) -> None:
    desk = Desk()
    world = desk.world
    if kind == "down":
        world.down = {"tokyo-1"}
    elif kind == "busy":
        world.busy = {"tokyo-1"}
    else:
        world.cut("overlay", *(("tokyo-1",) if kind == "node overlay" else ()))
    for moment in moments:
        desk.run(moment)
        desk.restart()
    desk.run(60)
    assert whats(desk.told) == ["began"]
    if heals:
        world.heal()
        desk.run(10)
        desk.restart()
        desk.run(10)
        desk.restart()
        desk.run(90)
        assert whats(desk.told) == ["began", "over"]


def test_notification_held_for_quiet_hours_is_sent_after_restart() -> None:
    desk = Desk(channel(quiet=("* 11:00-12:05",)))
    desk.world.busy = {"berlin-1"}
    desk.run(60)
    desk.restart()
    assert desk.run(60) == []
    desk.restart()
    assert whats(desk.run(240)) == ["began"]


def test_an_incident_that_spreads_link_by_link_sends_one_update() -> None:
    desk = Desk(world=IncidentWorld(CITIES))
    for peer in ("austin-1", "austin-2", "berlin-1", "berlin-2", "tokyo-1"):
        desk.world.dead.add(((min(peer, "tokyo-2"), "tokyo-2"), "overlay"))
        desk.run(20)
    first = desk.told[0].incident
    desk.run(60)
    assert desk.found == ["began: link austin-1--tokyo-2/overlay down", "update: link tokyo-2/overlay down"]
    assert desk.world.the_one().id == first
    desk.world.heal()
    assert [(notice.what, notice.incident) for notice in desk.run(60)] == [("over", first)]
