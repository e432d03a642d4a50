"""Tests the burst that a distant pair sends as soon as the kernel reports unanswered traffic."""

from __future__ import annotations

import pytest

from unit.agent.links.protected_pair import PEER_OF, ProtectedPair

RTT_S = 0.16
# The kernel's first report comes this long after the last answer.
REPORT_S = 0.17
# FRR moves its route 0.36 s after a cut.
AIM_S = 1.7 * 0.36


def report(pair: ProtectedPair, nodes: str = "ab") -> None:
    for node in nodes:
        pair.doubt(node, PEER_OF[node], "overlay")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("senders", "doubting"), [("ab", "ab"), ("ab", "a"), ("a", "a"), ("a", "b")])
def test_distant_pair_is_ready_to_move_within_the_aim(senders: str, doubting: str, seed: int) -> None:
    pair = ProtectedPair(seed, RTT_S).settle()
    for _ in range(6):
        pair.cut(senders)
        pair.run(REPORT_S)
        report(pair, doubting)
        pair.run(AIM_S - REPORT_S - 0.03)
        assert (pair.uses_permit("a"), pair.uses_permit("b")) == (True, True)
        pair.cut("")
        pair.run(15)


def test_false_alarm_after_each_outage_does_not_delay_later_moves() -> None:
    pair = ProtectedPair(rtt_s=RTT_S).settle()
    for _ in range(8):
        pair.cut()
        pair.run(REPORT_S)
        report(pair, "a")
        pair.run(AIM_S - REPORT_S)
        assert (pair.uses_permit("a"), pair.uses_permit("b")) == (True, True)
        pair.cut("")
        pair.run(12)
        report(pair, "a")
        pair.run(3)


def test_one_way_traffic_before_a_cut_does_not_delay_the_move() -> None:
    pair = ProtectedPair(rtt_s=RTT_S).settle()
    for pause_s in (3, 3, 3, 3, 3, 1):
        pair.probers["a"].on_doubt("b", "overlay", pair.now, needs_answer=False)
        pair.run(pause_s)
    pair.cut()
    pair.run(REPORT_S)
    report(pair, "a")
    pair.run(AIM_S - REPORT_S)
    assert (pair.uses_permit("a"), pair.uses_permit("b")) == (True, True)


def test_peer_that_knows_no_early_burst_still_agrees_within_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = ProtectedPair(rtt_s=RTT_S).settle()
    monkeypatch.setattr(pair.probers["b"], "_on_fresh_probe", lambda *_: None)
    pair.cut()
    pair.run(REPORT_S)
    report(pair, "a")
    pair.run(0.7)
    assert (pair.uses_permit("a"), pair.uses_permit("b")) == (True, True)


def test_false_alarms_change_no_state_and_cost_few_probes() -> None:
    pair = ProtectedPair(rtt_s=RTT_S).settle()
    before = pair.sent
    for _ in range(200):
        report(pair, "a")
        pair.run(3)
    assert pair.changes == []
    # A calm pair sends up to 2.8 packets a second, and each report causes one probe and its echo.
    assert (pair.sent - before) / 600 < 2.8 + 2 / 3 + 0.4


@pytest.mark.parametrize(
    ("paths", "stall_s"), [("overlay", 0.3), *(("overlay backup", seconds) for seconds in (0.2, 0.3, 0.4, 0.6, 2.0))]
)
@pytest.mark.parametrize("doubting", ["a", "ab"])
def test_short_stall_of_one_path_or_long_stall_of_all_marks_no_link_down(paths, stall_s, doubting) -> None:
    pair = ProtectedPair(rtt_s=RTT_S).settle()
    ends_at = pair.now + stall_s
    pair.delay = lambda sender, to, path: RTT_S / 2 + (max(ends_at - pair.now, 0.0) if path in paths else 0.0)
    pair.run(REPORT_S)
    report(pair, doubting)
    pair.run(5)
    assert pair.down_changes() == pair.down_changes("backup") == []


@pytest.mark.slow
def test_false_alarms_on_lossy_paths_mark_no_link_down() -> None:
    pair = ProtectedPair(rtt_s=RTT_S).settle()
    pair.lost = lambda *_: pair.random.random() < 0.05
    for _ in range(100):
        report(pair)
        pair.run(3)
    assert pair.down_changes() == []
