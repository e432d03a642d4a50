"""Tests which path the agent chooses when its peer's agent is gone, and only pings can test the paths."""

from __future__ import annotations

import pytest

from vagus_agent.config import ProbeConfig
from vagus_agent.failover.selection.reflex import decide, remaining_moves
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.pings import INTERVAL_S
from vagus_protocol.messages import LinkState


def pinged(path, results):
    """Return a link whose probes are lost. `results` has "+" for each answered ping, and "-" for each lost one."""
    link = LinkMonitor("b", path, 0.2, ProbeConfig(), 0.0, [])
    link.state, link.peer_state = LinkState.DOWN, LinkState.UP
    for number, result in enumerate(results):
        link.pings.on_sent(number * INTERVAL_S)
        if result == "+":
            link.pings.on_reply()
    return link


def target(*links, mode="orphaned", held=None):
    move = decide(mode, False, "b", links, "backup", held)
    return move and move.path


@pytest.mark.parametrize(
    ("overlay", "backup", "expected"),
    [
        ("++++", "----", "overlay"),
        ("+-+-", "+----", "overlay"),
        ("+" * 31, "+" * 31, "overlay"),
        ("+" * 30, "+" * 30, None),
        ("++++", "+---", None),
        ("---+", "----", None),
        ("++----", "------", None),
        ("-" * 99, "+" * 99, None),
    ],
)
def test_traffic_returns_to_the_primary_only_if_that_answers_pings(overlay, backup, expected):
    assert target(pinged("overlay", overlay), pinged("backup", backup)) == expected


def test_traffic_goes_back_to_the_assigned_path_if_the_primary_fails_again():
    assert target(pinged("overlay", "++----"), pinged("backup", "++++++"), held="overlay") == "backup"
    assert target(pinged("overlay", "+" * 99), pinged("backup", "+" * 99), held="overlay") is None


def test_primary_that_drops_large_packets_is_used_only_if_nothing_else_answers():
    overlay = pinged("overlay", "+" * 99)
    overlay.wide.black_hole = True
    assert target(overlay, pinged("backup", "+" * 99)) is None
    assert target(overlay, pinged("backup", "----")) == "overlay"


def test_nothing_moves_if_the_operator_has_turned_reflexes_off():
    assert target(pinged("overlay", "++++"), pinged("backup", "----"), mode="off") is None


def test_peer_that_stays_silent_is_pinged_less_often_until_it_answers():
    link = pinged("overlay", "-" * 30)
    assert link.pings.due - link.pings.sent_at == 10.0
    link.pings.on_reply()
    assert link.pings.due - link.pings.sent_at == INTERVAL_S


def test_repeated_assignment_does_not_send_traffic_back_into_the_dead_backup():
    links = {"b": (pinged("overlay", "++++"), pinged("backup", "----"))}
    assert remaining_moves({"b": "backup"}, {"b": "overlay"}, links) == {"b": "overlay"}
    assert remaining_moves({"b": "overlay"}, {"b": "overlay"}, links) == {}


@pytest.mark.parametrize(
    ("drops", "blocked", "path"), [(True, (), "overlay"), (False, (80,), "overlay"), (False, (), None)]
)
def test_pair_without_the_peers_agent_does_not_wait_on_a_backup_that_drops_traffic(drops, blocked, path):
    links = pinged("overlay", "--++"), pinged("backup", "++++")
    links[1].blocked_ports = blocked
    move = decide("orphaned", False, "b", links, "backup", None, drops=drops)
    assert (move and move.path) == path
