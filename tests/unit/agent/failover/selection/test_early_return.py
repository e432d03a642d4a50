"""Tests that the agent by itself leaves a backup that drops traffic, as soon as the primary path works."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG, REPORT_S, SelectorHarness
from vagus_agent.failover.unprotected import dropping
from vagus_agent.links.obstacle import Obstacle
from vagus_protocol.drops import NodeFindings
from vagus_protocol.messages import Assignment, Desired, Unprotected, UnprotectedCode


def assign(agent, **fields):
    message = {"v": 1, "fleet": "t", "node": "a", "controller": "x", "epoch": 1, "generation": 1}
    agent.selector.on_desired(Desired(**message, assignments={"b": Assignment(**fields)}), agent.now)
    agent.apply_actions()


def break_tailscale(agent):
    agent.break_link("b", "overlay")
    agent.run(REPORT_S)


def lose_controller(agent, drops=True):
    agent.selector.dropping = frozenset({"b"} if drops else ())
    agent.set_leader(False)
    agent.run(10)


@pytest.mark.parametrize(("drops", "path"), [(True, "overlay"), (False, "backup")])
def test_agent_without_a_controller_follows_a_flapping_tailscale_only_if_the_backup_drops_traffic(drops, path):
    agent = SelectorHarness()
    lose_controller(agent, drops)
    for _ in range(3):
        break_tailscale(agent)
        assert agent.paths["b"] == "backup"
        agent.restore_link("b", "overlay")
        assert agent.paths["b"] == path


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("origin", "is_automatic", "mode", "path"),
    [
        ("auto", True, "orphaned", "overlay"),
        ("operator", True, "orphaned", "backup"),
        ("auto", False, "orphaned", "backup"),
        ("auto", True, "off", "backup"),
    ],
    ids=["automatic move", "switchover", "pause", "reflex is off"],
)
def test_agent_without_a_controller_leaves_an_assigned_backup_unless_the_owner_forbids_it(
    origin, is_automatic, mode, path, restarts
):
    agent = SelectorHarness(replace(AGENT_CONFIG, reflex=mode))
    assign(agent, path="backup", origin=origin, copy=is_automatic)
    if restarts:
        agent.restart()
    lose_controller(agent)
    assert agent.paths["b"] == path


def test_agent_accepts_that_the_leading_controller_moves_a_pair_off_a_working_path():
    agent = SelectorHarness()
    agent.selector.dropping = frozenset({"b"})
    assign(agent, path="backup", origin="auto", copy=True)
    agent.run(30)
    assert agent.paths["b"] == "backup"


@pytest.mark.parametrize("assigned", ["overlay", "backup"])
def test_agent_returns_after_an_outage_if_the_leading_controller_does_not_act(assigned):
    agent = SelectorHarness()
    agent.selector.dropping = frozenset({"b"})
    assign(agent, path=assigned, permit=True, copy=True)
    break_tailscale(agent)
    agent.link("b", "overlay").since = agent.now
    agent.restore_link("b", "overlay")
    agent.run(4)
    assert agent.paths["b"] == "backup"
    agent.run(5)
    assert agent.paths["b"] == "overlay"


def test_agent_finds_the_peers_for_which_a_backup_drops_traffic():
    links = SelectorHarness().links

    def peers(*findings, obstructed=()):
        def obstacles(link):
            return [Obstacle("rp-filter", "", "", "")] * ((link.peer, link.path) in obstructed)

        return list(dropping.find_peers(NodeFindings(findings), links, obstacles))

    assert peers(Unprotected(code=UnprotectedCode.BOUND_SERVICE)) == ["b", "c"]
    assert peers(Unprotected(code=UnprotectedCode.SUBNET_ROUTE, peer="c")) == ["c"]
    assert peers(obstructed=[("b", "backup"), ("c", "backup"), ("c", "overlay")]) == ["b"]
