"""Tests the provisional move of an awake pair, with two real probers in virtual time."""

from __future__ import annotations

import pytest

from unit.agent.links.protected_pair import PEER_OF, ProtectedPair
from vagus_agent.failover.selection import provisional

# The kernel's first report comes this long after the last answer.
_REPORT_S = 0.17
_STEP_S = 0.005
_RTT_S = 0.16


class MovingPair(ProtectedPair):
    """`offering` names the nodes that may move. `moved` collects those that have."""

    def __init__(self, seed=0, rtt_s=_RTT_S, offering="ab"):
        super().__init__(seed, rtt_s)
        self.rtt_s, self.held, self.moved = rtt_s, dict.fromkeys("ab"), set()
        for node in offering:
            self.probers[node].offers_move = lambda _peer: True
        self.settle()

    def report(self, nodes):
        for node in nodes:
            self.doubt(node, PEER_OF[node], "overlay")

    def follow(self, seconds):
        for _ in range(round(seconds / _STEP_S)):
            self.run(_STEP_S)
            for node, prober in self.probers.items():
                if prober.peer_changed or any(changed == node for changed, _ in self.changes):
                    prober.peer_changed = False
                    self.held[node] = provisional.choose_path(prober.links, self.held[node])
            self.moved |= {node for node, path in self.held.items() if path}

    def stall(self, paths, seconds):
        ends_at = self.now + seconds
        self.delay = lambda sender, to, path: _RTT_S / 2 + (max(ends_at - self.now, 0.0) if path in paths else 0.0)

    def report_after_silence(self, nodes="a"):
        """The packets that are already on their way still arrive, so the silence begins half a round trip later."""
        self.run(self.rtt_s / 2 + _REPORT_S)
        self.report(nodes)


@pytest.mark.parametrize("rtt_s", [0.04, 0.16, 0.28])
@pytest.mark.parametrize(("reporting", "round_trips"), [("a", 1.0), ("ab", 0.5)])
def test_both_ends_move_before_the_link_is_down(reporting, round_trips, rtt_s):
    pair = MovingPair(rtt_s=rtt_s)
    pair.cut()
    pair.report_after_silence(reporting)
    pair.follow(round_trips * rtt_s + 0.07)
    assert (pair.held, pair.down_changes()) == ({"a": "backup", "b": "backup"}, [])
    pair.follow(3)
    assert pair.held == {"a": "backup", "b": "backup"}
    assert len(pair.down_changes()) == 2


def test_traffic_returns_when_a_stall_ends_before_the_verdict():
    pair = MovingPair()
    pair.stall("overlay", 0.35)
    pair.report_after_silence("ab")
    pair.follow(0.4)
    assert (pair.moved, pair.held, pair.down_changes()) == ({"a", "b"}, {"a": None, "b": None}, [])


@pytest.mark.parametrize("offering", ["a", "b"])
@pytest.mark.parametrize("reporting", ["a", "ab"])
def test_neither_end_moves_unless_both_offer_it(reporting, offering):
    pair = MovingPair(offering=offering)
    pair.cut()
    pair.report_after_silence(reporting)
    pair.follow(1)
    assert pair.moved == set()


@pytest.mark.parametrize("starved", ["a", "b"])
def test_pair_with_a_starved_machine_waits_for_the_verdict(starved):
    pair = MovingPair()
    pair.probers[starved].set_starved(True)
    pair.cut()
    pair.report_after_silence("ab")
    pair.follow(2)
    assert (pair.moved, len(pair.down_changes())) == (set(), 2)


@pytest.mark.parametrize("stall_s", [0.3, 0.4, 0.6, 2.0])
@pytest.mark.parametrize("reporting", ["a", "ab"])
def test_stall_of_both_paths_moves_nothing(reporting, stall_s):
    pair = MovingPair()
    pair.stall("overlay backup", stall_s)
    pair.report_after_silence(reporting)
    pair.follow(3)
    assert pair.moved == set()


@pytest.mark.slow
@pytest.mark.parametrize("backup_s", [0.002, 0.16, 0.4])
@pytest.mark.parametrize("later_s", [0.0, 0.05, 0.12, 0.18, 0.3])
def test_false_alarms_move_nothing_whichever_path_is_faster(later_s, backup_s):
    pair = MovingPair()
    pair.delay = lambda sender, to, path: (backup_s if path == "backup" else _RTT_S) / 2
    pair.run(120)
    pair.report("a")
    pair.follow(later_s)
    pair.report("b")
    pair.follow(1)
    assert pair.moved == set()
    assert [pair.overlay(node).wait for node in "ab"] == [None, None]


@pytest.mark.slow
def test_false_alarms_at_the_start_of_loss_move_nothing():
    pair = MovingPair()
    for number in range(60):
        pair.lost = lambda *_: pair.random.random() < 0.05
        pair.report("ab" if number % 2 else "a")
        pair.follow(0.6)
        pair.cut("")
        pair.run(125)
    assert pair.moved == set()
