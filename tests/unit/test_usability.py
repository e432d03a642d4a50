"""Tests that policy, commands, drills, reflex and web page agree about a path that passes only probes."""

from __future__ import annotations

import itertools

import pytest
from msgspec.structs import replace

from unit.brain_world import Floor
from unit.pair_world import DOWN, PAIR, UP, World
from vagus_agent.config import Probe
from vagus_agent.failover import reflex
from vagus_agent.links.link import Link
from vagus_controller.core.commands import Commands
from vagus_controller.core.failover.decision import Decision
from vagus_controller.models.records import DrillAsk, Refused, Severity
from vagus_controller.views.snapshot import Snapshot

# Link conditions and their report fields, ordered from worst to best.
REPORTS = {
    "down": {"state": DOWN},
    "black-hole": {"large_lost_s": 8.0},
    "blocked": {"blocked_ports": (2380,)},
    "up": {},
}
DEFECTS = ("black-hole", "blocked")


def agent_link(path, condition):
    link = Link("b", path, 0.2, Probe(), 0.0, [])
    link.state = link.peer_state = DOWN if condition == "down" else UP
    link.last_reply = 1.0 if condition == "down" else 2.0
    link.black_hole, link.blocked_ports = condition == "black-hole", REPORTS[condition].get("blocked_ports", ())
    return link


@pytest.mark.parametrize(("overlay", "backup"), list(itertools.product(REPORTS, repeat=2)))
def test_controller_and_reflex_take_the_more_usable_path_and_stay_there(overlay, backup):
    moves = list(REPORTS).index(backup) > list(REPORTS).index(overlay)
    world = World()
    world.figures = {"overlay": REPORTS[overlay], "backup": REPORTS[backup]}
    assert [each.urgent for each in world.pass_time(1) if each.moves] == [True] * moves
    assert not any(each.moves for each in world.pass_time(200))
    assert bool(world.failover.stuck()) == (overlay != "up" and not moves)

    links = [agent_link("overlay", overlay), agent_link("backup", backup)]
    step = reflex.decide("orphaned", True, "b", links, "overlay", None)
    assert (step and step.path) == ("backup" if moves else None)
    assert bool(reflex.heed({"b": "overlay"}, {"b": "backup"}, {"b": links})) == moves


@pytest.mark.parametrize("defect", DEFECTS)
def test_the_hold_before_failback_starts_when_the_defect_ends(defect):
    world = World()
    world.figures["overlay"] = REPORTS[defect]
    world.pass_time(100)
    world.figures.clear()
    assert not world.pass_time(59)
    assert [each.kind for each in world.pass_time(3)] == ["failback"]


@pytest.mark.parametrize(("defect", "path"), [("black-hole", "overlay"), ("blocked", "backup")])
def test_an_operator_can_hold_a_pair_on_blocked_ports_but_not_on_a_black_hole(defect, path):
    world = World()
    world.failover.record(
        Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason=""), world.now
    )
    world.figures["backup"] = REPORTS[defect]
    world.pass_time(5)
    assert world.path == path


@pytest.mark.parametrize(("lasts_s", "path"), [(3, "overlay"), (6, "backup")])
def test_a_path_that_only_one_end_calls_down_is_left_when_that_lasts(lasts_s, path):
    world = World()
    for _ in range(lasts_s):
        world.now += 1
        world.say("a", DOWN, peer_overlay=UP)
        world.say("b", UP)
        world.decide()
    assert world.path == path


def fleet_where_a_reports(path, **fields):
    floor = Floor()
    links = floor.links
    floor.links = lambda node: tuple(
        replace(link, **fields) if (node, link.peer, link.path) == ("a", "b", path) else link for link in links(node)
    )
    floor.run(6.0)
    return floor, Snapshot(floor.brain, floor.now)


@pytest.mark.parametrize("defect", DEFECTS)
def test_a_defective_standby_is_a_warning_and_refuses_switchovers_and_drills(defect):
    floor, view = fleet_where_a_reports("backup", obstacle="the remedy", **REPORTS[defect])
    backup = view.pair(PAIR).paths[1]
    assert (backup.verdict.state, backup.proven, backup.unusable) == (defect, False, True)
    assert view.head.severity is Severity.WARNING
    with pytest.raises(Refused, match="the remedy"):
        Commands(floor.brain).switchover("a--b", "backup", floor.now, who="ops", reason="")
    with pytest.raises(Refused, match="the remedy"):
        Commands(floor.brain).drill(DrillAsk(scope="pair", target="a--b"), floor.now, who="ops")


def test_diverted_traffic_is_critical_and_no_path_is_proven_or_tried():
    floor, view = fleet_where_a_reports("overlay", diverted_to="vpn0")
    pair = view.pair(PAIR)
    assert [(path.verdict.state, path.proven) for path in pair.paths] == [("diverted", False), ("up", False)]
    assert all("vpn0" in path.unproven for path in pair.paths)
    assert view.head.severity is Severity.CRITICAL
    assert not floor.brain.plans.views(floor.now)
