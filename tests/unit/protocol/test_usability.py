"""Tests that controller and agent treat a path alike when it passes probes but not the pair's real traffic.

This covers automatic moves by either of them, operator commands, drills and the web page.
"""

from __future__ import annotations

import itertools

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import ControllerHarness
from unit.controller.core.failover.policy_harness import DOWN, PAIR, UP, PolicyHarness
from vagus_agent.config import ProbeConfig
from vagus_agent.failover.selection import reflex
from vagus_agent.links.link import LinkMonitor
from vagus_controller.core.commands import Commands
from vagus_controller.core.failover.decision import Decision
from vagus_controller.models.records import DrillRequest, Refused, Severity
from vagus_controller.views.snapshot import EngineSnapshot

# The conditions that a link can be in, from worst to best, each with the fields that a report has for it.
REPORTS = {
    "down": {"state": DOWN},
    "black-hole": {"large_lost_s": 8.0},
    "blocked": {"blocked_ports": (2380,)},
    "up": {},
}
DEFECTS = ("black-hole", "blocked")


def agent_link(path, condition):
    link = LinkMonitor("b", path, 0.2, ProbeConfig(), 0.0, [])
    link.state = link.peer_state = DOWN if condition == "down" else UP
    link.last_reply = 1.0 if condition == "down" else 2.0
    link.wide.black_hole, link.blocked_ports = condition == "black-hole", REPORTS[condition].get("blocked_ports", ())
    return link


@pytest.mark.slow
@pytest.mark.parametrize(("overlay", "backup"), list(itertools.product(REPORTS, repeat=2)))
def test_controller_and_agent_both_choose_the_more_usable_path_and_stay_there(overlay, backup):
    moves = list(REPORTS).index(backup) > list(REPORTS).index(overlay)
    harness = PolicyHarness()
    harness.link_fields = {"overlay": REPORTS[overlay], "backup": REPORTS[backup]}
    assert [decision.urgent for decision in harness.run(1) if decision.moves] == [True] * moves
    assert not any(decision.moves for decision in harness.run(200))
    assert bool(harness.failover.stuck()) == (overlay != "up" and not moves)

    links = [agent_link("overlay", overlay), agent_link("backup", backup)]
    step = reflex.decide("orphaned", True, "b", links, "overlay", None)
    assert (step and step.path) == ("backup" if moves else None)
    assert bool(reflex.remaining_moves({"b": "overlay"}, {"b": "backup"}, {"b": links})) == moves


@pytest.mark.parametrize("defect", DEFECTS)
def test_wait_before_failback_starts_when_the_primary_path_is_usable_again(defect):
    harness = PolicyHarness()
    harness.link_fields["overlay"] = REPORTS[defect]
    harness.run(100)
    harness.link_fields.clear()
    assert not harness.run(59)
    assert [decision.kind for decision in harness.run(3)] == ["failback"]


@pytest.mark.parametrize(("defect", "path"), [("black-hole", "overlay"), ("blocked", "backup")])
def test_pair_leaves_a_path_chosen_by_an_operator_if_it_drops_large_packets(defect, path):
    harness = PolicyHarness()
    harness.failover.record(
        Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason=""), harness.now
    )
    harness.link_fields["backup"] = REPORTS[defect]
    harness.run(5)
    assert harness.path == path


@pytest.mark.parametrize(("duration_s", "path"), [(3, "overlay"), (6, "backup")])
def test_pair_leaves_a_path_that_only_one_end_keeps_reporting_as_down(duration_s, path):
    harness = PolicyHarness()
    for _ in range(duration_s):
        harness.now += 1
        harness.report("a", DOWN, peer_overlay=UP)
        harness.report("b", UP)
        harness.decide()
    assert harness.path == path


def fleet_where_a_reports(path, **fields):
    harness = ControllerHarness()
    links = harness.links
    harness.links = lambda node: tuple(
        replace(link, **fields) if (node, link.peer, link.path) == ("a", "b", path) else link for link in links(node)
    )
    harness.run(6.0)
    return harness, EngineSnapshot(harness.engine, harness.now)


@pytest.mark.parametrize("defect", DEFECTS)
def test_unusable_standby_path_blocks_manual_moves_and_drills(defect):
    harness, view = fleet_where_a_reports("backup", obstacle="the remedy", **REPORTS[defect])
    backup = view.pair(PAIR).paths[1]
    assert (backup.verdict.state, backup.proven, backup.unusable) == (defect, False, True)
    assert view.head.severity is Severity.WARNING
    with pytest.raises(Refused, match="the remedy"):
        Commands(harness.engine).switchover("a--b", "backup", harness.now, who="ops", reason="")
    with pytest.raises(Refused, match="the remedy"):
        Commands(harness.engine).drill(DrillRequest(scope="pair", target="a--b"), harness.now, who="ops")


def test_traffic_diverted_to_an_unknown_interface_is_critical_but_causes_no_move():
    harness, view = fleet_where_a_reports("overlay", diverted_to="vpn0")
    pair = view.pair(PAIR)
    assert [(path.verdict.state, path.proven) for path in pair.paths] == [("diverted", False), ("up", False)]
    assert all("vpn0" in path.unproven for path in pair.paths)
    assert view.head.severity is Severity.CRITICAL
    assert not harness.engine.plans.views(harness.now)
