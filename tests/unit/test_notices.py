"""One event, one notice: what is told to whom and when, over restarts, other leaders, quiet hours and maintenance."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from share import examples
from unit.incident_world import CITIES, IncidentWorld
from unit.notice_world import NOON, Desk, channel, whats
from vagus_controller.config import Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.records import Severity
from vagus_protocol.messages import Unprotected

HOUR = 3600.0


def test_the_clock_is_a_sunday_noon() -> None:
    assert Windows((Window(at="sun 12:00-12:01", reason="x"),)).over("", "", NOON)


def test_a_dead_node_is_told_once_and_its_return_once_with_how_long_it_took() -> None:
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


def test_what_vagus_did_is_told() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    [notice] = desk.run(60)
    assert "vagus: moved 6 pairs to backup" in notice.text.splitlines()


@pytest.mark.parametrize("unprotected", [(Unprotected(code="masqueraded"),), None], ids=["containers", "not-checked"])
@pytest.mark.parametrize(("path", "claims_no_loss"), [("overlay", False), ("backup", True)])
def test_no_loss_is_claimed_only_for_traffic_that_is_known_to_survive(unprotected, path, claims_no_loss):
    desk = Desk(world=IncidentWorld(CITIES))
    desk.world.unprotected["tokyo-1"] = unprotected
    desk.world.cut(path, "tokyo-1")
    [notice] = desk.run(60)
    impact = notice.text.splitlines()[0]
    assert ("no traffic is lost" in impact, "tokyo-1" in impact) == (claims_no_loss, not claims_no_loss)


def test_what_vagus_has_handled_is_a_warning_and_waits_for_the_morning() -> None:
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


def test_a_stopped_agent_wakes_nobody_unless_quorum_goes_with_it() -> None:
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
def test_a_notice_says_where_to_look(path: str, nodes: tuple[str, ...], where: str) -> None:
    desk = Desk()
    desk.world.cut(path, *nodes)
    [notice] = desk.run(30)
    assert f"To do: run `vagus-agent doctor` on {where}" in notice.text


def test_a_cut_that_was_over_before_it_was_told_asks_for_nothing() -> None:
    desk = Desk()
    desk.world.cut("overlay")
    desk.run(3)
    desk.world.heal()
    notice = desk.run(10)[0]
    assert notice.severity is Severity.WARNING
    assert notice.text.startswith("Impact: already resolved\nvagus: moved 6 pairs to backup\nWhy: ")


def test_what_comes_back_is_over_after_the_time_that_it_lasted_this_time() -> None:
    desk = Desk()
    for lasts in (100, 50):
        desk.world.down = {"tokyo-1"}
        desk.run(lasts)
        desk.world.heal()
        over = desk.run(200)[-1]
        assert over.what == "over"
    assert over.title == "[harbour] over after 50 s: tokyo-1 is down"


def test_worse_is_told_better_is_not() -> None:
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


def test_what_comes_back_is_told_as_such() -> None:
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


def test_a_node_that_comes_and_goes_is_told_until_somebody_acknowledges_it() -> None:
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


def test_what_lasts_is_repeated_until_somebody_acknowledges_it() -> None:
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
def test_routing(routing: dict[str, Any], found: list[str]) -> None:
    desk = Desk(channel(**routing))
    desk.world.down, desk.world.busy = {"tokyo-1"}, {"berlin-1"}
    assert desk.hear(60) == found


def test_what_is_about_the_whole_fleet_is_told_to_every_sites_channel() -> None:
    desk = Desk(channel(sites=(" Tokyo",)), channel("a", sites=("austin",)))
    desk.world.cut("overlay")
    assert sorted(notice.channel for notice in desk.run(60)) == ["a", "ops"]


def test_quiet_hours_let_only_the_critical_pass_and_the_rest_waits_if_it_lasts() -> None:
    desk = Desk(channel(quiet=("* 11:00-12:05",)))
    desk.world.busy = {"berlin-1"}
    desk.world.sick = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    assert desk.run(60) == []
    desk.world.down = {"tokyo-2"}
    assert desk.hear(60) == ["began: liveness tokyo-2 node down"]
    desk.world.sick.clear()
    assert desk.run(90) == []
    assert desk.hear(180) == ["began: load berlin-1 spike"]


def test_in_maintenance_nothing_is_told_and_afterwards_what_lasts() -> None:
    windows = (Window(at="sun 12:00-12:03", reason="new power", scope="site", target="tokyo"),)
    desk = Desk(windows=windows)
    desk.world.down = {"tokyo-1"}
    desk.world.busy = {"berlin-1"}
    assert desk.hear(60) == ["began: load berlin-1 spike"]
    assert whats(desk.run(150)) == ["began"]


def test_what_maintenance_began_and_ended_is_never_told() -> None:
    desk = Desk(windows=(Window(at="sun 12:00-12:05", reason="new power", scope="node", target="tokyo-1"),))
    desk.world.down = {"tokyo-1"}
    desk.run(60)
    desk.world.heal()
    assert desk.run(600) == []


def test_no_recovery_where_none_is_wanted() -> None:
    desk = Desk(channel(recovery=False))
    desk.world.down = {"tokyo-1"}
    desk.run(30)
    desk.world.heal()
    desk.run(90)
    assert whats(desk.told) == ["began"]


def test_a_resolved_one_is_told_with_its_note() -> None:
    desk = Desk()
    desk.world.down = {"tokyo-1"}
    [began] = desk.run(30)
    desk.world.incidents.resolve(began.incident, "it is sold", "ines", desk.world.now, 0.0)
    [over] = desk.run(30)
    assert over.title.startswith("[harbour] resolved by ines after ")
    assert "Note: it is sold" in over.text
    assert desk.run(300) == []


# --- faults that come again, at once, or one inside another -----------------------------------------------------------

# Seconds, what is so from then on, and what is told of it within a minute; all else is as it was before. A node that is
# down, "path" or "a--b/path" that is dead, "+" for load on a node.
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
def test_each_fault_is_told_once_by_its_cause_also_when_it_comes_again(story: str) -> None:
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


# --- a lost quorum --------------------------------------------------------------------------------------------------

THREE = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
FIVE = {"austin": ("a", "d"), "berlin": ("b", "e"), "tokyo": ("c",)}


def lose(world: IncidentWorld, *dead: str) -> None:
    """Of three members these die, or with none all are stuck."""
    world.down = set(dead)
    world.etcd = {name: "stuck" for name in world.members if name not in dead}


@pytest.mark.parametrize(("sites", "busy"), list(product((THREE, FIVE), ("", "abc", "c"))))
def test_each_loss_of_quorum_is_told_with_the_dead_members_and_never_blamed_on_load(
    sites: dict[str, tuple[str, ...]], busy: str
) -> None:
    desk = Desk(world=IncidentWorld(sites, members=("a", "b", "c")))
    desk.world.busy = set(busy)
    desk.run(40)
    for _ in range(3):
        lose(desk.world, "a", "b")
        heard = [each.partition(": ")[2] for each in desk.hear(60)]
        assert sorted(heard) == ["liveness a node down + quorum lost", "liveness b node down"]
        desk.world.down, desk.world.etcd = set(), {}
        assert desk.hear(60) == []


def test_quorum_that_is_lost_in_an_incident_that_is_critical_already_is_told_each_time() -> None:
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


def test_quorum_that_is_lost_in_a_resolved_incident_is_told() -> None:
    desk = Desk(world=IncidentWorld(THREE, members=("a", "b", "c")))
    lose(desk.world, "a")
    [first] = desk.run(60)
    desk.world.etcd = {}
    desk.run(60)
    desk.world.incidents.resolve(first.incident, "known", "ines", desk.world.now, 0.0)
    assert whats(desk.run(60)) == ["over"]
    lose(desk.world, "a")
    assert desk.hear(60) == ["back: liveness a node down + quorum lost"]


def test_a_lost_quorum_reaches_who_asked_for_quorum_or_for_another_site_in_maintenance_too() -> None:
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
def test_a_new_leader_tells_of_a_loss_that_the_former_may_not_have_told(lost_s: float, what: list[str]) -> None:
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


# --- other leaders --------------------------------------------------------------------------------------------------


def test_a_standby_tells_nothing_and_does_not_repeat_when_it_leads() -> None:
    desk = Desk()
    desk.leads = False
    desk.world.down = {"tokyo-1"}
    assert desk.run(120) == []
    desk.leads = True
    assert desk.run(120) == []
    desk.world.heal()
    assert whats(desk.run(120)) == ["over"]


def test_what_began_as_the_leader_died_is_told_by_the_next() -> None:
    desk = Desk()
    desk.leads = False
    desk.world.down = {"tokyo-1"}
    desk.run(25)
    assert desk.world.open
    desk.leads = True
    assert whats(desk.run(60)) == ["began"]


# --- restarts -------------------------------------------------------------------------------------------------------


@settings(max_examples=examples(30), suppress_health_check=[HealthCheck.too_slow])
@given(
    st.sampled_from(("down", "overlay", "node overlay", "busy")),
    st.lists(st.floats(0.5, 90.0), min_size=1, max_size=4),
    st.booleans(),
)
def test_a_restart_at_any_moment_tells_nothing_twice(kind: str, moments: list[float], heals: bool) -> None:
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


def test_what_waits_for_the_morning_is_told_after_a_restart_too() -> None:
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
