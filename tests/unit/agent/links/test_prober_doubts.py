"""Tests pairs that packet copies protect. They are probed rarely, and at once when traffic gets no answer."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from support.seed_share import share
from unit.agent.links.network_harness import DEGRADED, KEY, config
from unit.agent.links.protected_pair import DOUBT_S, PEER_OF, ProtectedPair
from vagus_agent.links.budget import Priority
from vagus_agent.links.prober import Prober
from vagus_protocol.messages import LinkState


@pytest.mark.slow
@pytest.mark.parametrize("seed", share(range(9)))
@pytest.mark.parametrize(("senders", "doubting"), [("ab", "ab"), ("ab", "a"), ("a", "a"), ("a", "b")])
@pytest.mark.parametrize(("rtt_s", "bound_s"), [(0.002, 0.45), (0.04, 0.55), (0.16, 1.0), (0.28, 1.5)])
def test_both_ends_are_ready_to_move_soon_after_the_kernel_reports_unanswered_traffic(
    rtt_s: float, bound_s: float, senders: str, doubting: str, seed: int
) -> None:
    pair = ProtectedPair(seed, rtt_s).settle()
    assert pair.intervals() == [4.0, 4.0]
    pair.cut(senders)
    pair.run(DOUBT_S)
    for node in doubting:
        pair.doubt(node, PEER_OF[node], "overlay")
    pair.run(bound_s - DOUBT_S)
    assert pair.uses_permit("a")
    assert pair.uses_permit("b")


@pytest.mark.parametrize("seed", share(range(6)))
def test_routine_probes_find_a_cut_that_the_kernel_does_not_report(seed: int) -> None:
    pair = ProtectedPair(seed).settle()
    cut_at = pair.cut()
    pair.run(5)
    assert pair.detection_s(cut_at) < 4.2


@pytest.mark.slow
@pytest.mark.parametrize("rtt_s", [0.002, 0.28])
def test_protected_pair_sends_about_two_packets_a_second(rtt_s: float) -> None:
    pair = ProtectedPair(rtt_s=rtt_s).settle()
    before = pair.sent
    pair.run(600)
    # Each end probes two paths every 4 s, and each probe has an echo. Full-size probes add a few more.
    assert 2.0 <= (pair.sent - before) / 600 < 2.8
    assert pair.changes == []


def test_faster_standby_of_a_protected_pair_is_probed_rarely_too() -> None:
    pair = ProtectedPair()
    pair.delay = lambda sender, to, path: 0.14 if path == "overlay" else 0.02
    assert [link.schedule.idle_interval for link in pair.settle().probers["a"].links] == [4.0, 4.0]


@pytest.mark.slow
@pytest.mark.parametrize("rtt_s", [0.002, 0.28])
def test_constant_reports_about_a_healthy_link_change_nothing_and_cause_at_most_the_full_rate(rtt_s: float) -> None:
    """The kernel sends such reports for a stream that flows in only one direction."""
    pair = ProtectedPair(rtt_s=rtt_s).settle()
    before = pair.overlay("a").sent
    for _ in range(6000):
        pair.doubt("a", "b", "overlay")
        pair.run(0.01)
    assert pair.overlay("a").sent - before == pytest.approx(60 / 0.25, rel=0.1)
    assert pair.changes == []
    assert pair.intervals() == [4.0, 4.0]
    assert pair.probers["a"].pop_worst_lag() < 0.01


def test_report_about_a_link_that_no_longer_exists_is_ignored() -> None:
    pair = ProtectedPair().settle()
    deadline = pair.probers["a"].deadline
    pair.doubt("a", "z", "overlay")
    pair.doubt("a", "b", "lte")
    assert pair.probers["a"].deadline == deadline


def test_unanswered_traffic_lets_an_idle_pair_use_its_permit() -> None:
    pair = ProtectedPair()
    pair.watching = ""
    assert pair.settle().intervals() == [18.0, 18.0]
    pair.cut()
    pair.doubt("a", "b", "overlay")
    pair.run(2)
    assert (pair.uses_permit("a"), pair.uses_permit("b")) == (True, False)


@pytest.mark.parametrize(("watching", "busy", "interval_s"), [("ab", "", 0.25), ("b", "a", 0.5)])
def test_end_without_copies_keeps_its_plain_interval_and_warns_the_other_end(
    watching: str, busy: str, interval_s: float
) -> None:
    pair = ProtectedPair()
    pair.copying, pair.watching, pair.busy = "a", watching, busy
    assert pair.settle().intervals() == [4.0, interval_s]
    cut_at = pair.cut()
    pair.run(1)
    assert pair.detection_s(cut_at) < interval_s + 0.15


def test_pair_returns_to_the_full_rate_when_copies_stop() -> None:
    pair = ProtectedPair().settle()
    pair.copying = ""
    pair.run(1)
    assert pair.intervals() == [0.25, 0.25]
    assert pair.changes == []


@pytest.mark.parametrize("seed", share(range(6)))
def test_changing_the_probe_rate_causes_no_false_alarm(seed: int) -> None:
    pair = ProtectedPair(seed, 0.04).settle()
    for _ in range(60):
        pair.copying, pair.watching, pair.busy = pair.random.choices(["ab", "a", "b", ""], k=3)
        pair.run(pair.random.uniform(0, 5))
    assert pair.changes == []


def test_one_lost_probe_brings_back_the_full_rate_for_20_seconds_and_counts_as_little_loss() -> None:
    pair = ProtectedPair().settle()
    pair.run(60)
    link = pair.overlay("a")
    pair.run(link.schedule.next_send - pair.now - 0.001)
    pair.cut("a")
    pair.run(0.002)
    pair.cut("")
    pair.run(4)
    assert link.loss(pair.now, 60) == pytest.approx(1 / 240, abs=0.001)
    pair.run(10)
    assert pair.intervals() == [0.25, 4.0]
    pair.run(10)
    assert pair.intervals() == [4.0, 4.0]


@pytest.mark.slow
@pytest.mark.parametrize("seed", share(range(3)))
@pytest.mark.parametrize(("loss", "degraded"), [(0.003, set()), (0.08, {"a", "b"})])
def test_only_serious_loss_marks_a_protected_link_degraded(seed: int, loss: float, degraded: set[str]) -> None:
    pair = ProtectedPair(seed).settle()
    pair.lost = lambda sender, to, path: path == "overlay" and pair.random.random() < loss
    pair.run(180 if degraded else 3600)
    assert sum(pair.overlay(node).sent - pair.overlay(node).heard for node in "ab") > 2, "probes were lost"
    assert {node for node, change in pair.changes if change.new is DEGRADED} == degraded


@pytest.mark.parametrize("seed", share(range(6)))
def test_path_that_drops_large_packets_is_found_without_much_delay(seed: int) -> None:
    pair = ProtectedPair(seed).settle()
    pair.drops_large_packets = True
    pair.run(25)
    assert [pair.overlay(node).wide.black_hole for node in "ab"] == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("idle_interval_s", "quiet_interval_s", "expected_s"),
    [(0.1, 18.0, 0.1), (0.25, 18.0, 4.0), (1.0, 18.0, 4.0), (10.0, 18.0, 10.0), (0.25, 0.25, 0.25), (0.25, 2.0, 2.0)],
)
def test_configured_intervals_limit_the_interval_of_a_protected_pair(
    idle_interval_s: float, quiet_interval_s: float, expected_s: float
) -> None:
    pair = ProtectedPair()
    for boot, (node, peer) in enumerate(PEER_OF.items()):
        settings = config(node, (peer,), quiet_interval_s=quiet_interval_s)
        paths = tuple(replace(path, idle_interval_s=idle_interval_s) for path in settings.paths)
        pair.probers[node] = Prober(replace(settings, paths=paths), KEY, boot, pair.now, 0.0)
    assert pair.settle().intervals() == [expected_s, expected_s]


def test_warning_is_heeded_right_after_the_peer_has_changed_what_it_announces_about_copies() -> None:
    pair = ProtectedPair().settle()
    pair.probers["a"].announce_copies(True)
    cut_at = pair.cut()
    pair.doubt("a", "b", "overlay")
    pair.run(1)
    assert pair.probers["b"].peer_accepts_copies("a")
    assert pair.detection_s(cut_at) < 0.7


@pytest.mark.slow
def test_lasting_slight_loss_is_still_reported_while_its_probes_are_rationed() -> None:
    pair = ProtectedPair().settle()
    pair.lost = lambda sender, to, path: path == "overlay" and pair.random.random() < 0.02
    before, reported = pair.sent, []
    for _ in range(60):
        pair.run(60)
        reported.append(pair.overlay("a").loss(pair.now, 60))
    assert (pair.sent - before) / 3600 < 2 * 2.8
    assert 0.02 < sum(reported) / len(reported) < 0.06


@pytest.mark.slow
def test_heavy_loss_is_measured_at_the_full_rate_for_as_long_as_it_lasts() -> None:
    pair = ProtectedPair().settle()
    pair.lost = lambda sender, to, path: path == "overlay" and pair.random.random() < 0.1
    pair.run(300)
    assert [link.schedule.idle_interval for link in pair.probers["a"].links] == [0.25, 0.25]
    pair.cut("")
    pair.run(60)
    assert pair.intervals() == [4.0, 4.0]


def test_spent_budget_keeps_the_configured_interval_and_the_failover_time_of_a_pair_with_traffic() -> None:
    pair = ProtectedPair()
    pair.copying = ""
    before = pair.settle().overlay("a").sent
    for step in range(1040):
        for prober in pair.probers.values():
            while prober.budget.allows(Priority.NORMAL, pair.now):
                prober.budget.spend(pair.now, 10)
        if step == 1000:
            assert pair.overlay("a").sent - before == pytest.approx(40, abs=1)
            cut_at = pair.cut()
        pair.run(0.01)
    assert pair.detection_s(cut_at) <= 0.385


def test_failure_is_confirmed_although_the_end_of_an_earlier_suspicion_went_unheard():
    pair = ProtectedPair().settle()
    pair.overlay("b").peer_state = LinkState.SUSPECT
    cut_at = pair.cut()
    pair.probers["a"].on_doubt("b", "overlay", pair.now)
    pair.due["a"] = pair.now
    pair.run(5)
    assert pair.detection_s(cut_at) < 0.7
