"""Tests that a pair that cannot fail over is probed rarely, and that its faults are found all the same."""

from __future__ import annotations

import statistics

import pytest
from msgspec.structs import replace

from unit.agent.links.network_harness import DEGRADED, DOWN, UP, ProbeNetwork, config
from vagus_agent.config import Peer, SteeringConfig
from vagus_agent.links import pace
from vagus_agent.links.link import LinkMonitor
from vagus_agent.loop.core.pings import next_ping
from vagus_agent.uplink.batching import SETTLE_S, ReportBatcher
from vagus_agent.uplink.report import describe_link
from vagus_protocol.messages import LinkState

HOUR_S = 3600
# Size of a probe or echo on the wire, inside Tailscale.
PACKET_BYTES = 190
PEERS = {"a": "b", "b": "a"}


class MonitoredPair(ProbeNetwork):
    """Node a could fail over, but its peer b is only monitored. The round trip takes 40 ms."""

    def __init__(self, seed: int = 0, *, busy: bool = False) -> None:
        super().__init__(("a", "b"), seed, delay=lambda *_: 0.02)
        for node, peer in PEERS.items():
            settings = replace(
                config(node, ()),
                peers=(Peer(name=peer, addresses=(), paths=("overlay",)),),
                steering=SteeringConfig(enabled=node == "a"),
            )
            self.probers[node].reconfigure(settings, self.now, 0.0)
            self.probers[node].set_pace((), {peer: "overlay"}, self.now, (peer,) if busy else ())
        self.run(60)
        self.changes.clear()

    @property
    def link(self) -> LinkMonitor:
        return self.probers["a"].links[0]

    def lose(self, share: float) -> None:
        self.lost = lambda *_: self.random.random() < share

    def retransmit(self) -> None:
        self.probers["a"].on_retransmissions({"b"}, self.now)
        self.due["a"] = self.now

    def mb_per_day(self, seconds: float) -> float:
        before = self.sent
        self.run(seconds)
        return (self.sent - before) * PACKET_BYTES * 86400 / seconds / 1e6

    def seconds_until(self, state: LinkState, limit_s: float, *, retransmits: bool = False) -> float:
        """Return how long it takes until either end's link is in `state`."""
        began = self.now
        while all(self.state(node, peer, "overlay") is not state for node, peer in PEERS.items()):
            assert self.now - began < limit_s
            if retransmits:
                self.retransmit()
            self.run(1)
        return self.now - began

    def entered(self, state: LinkState) -> int:
        return sum(change.new is state and change.old is not LinkState.SUSPECT for _, change in self.changes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "busy", "most_mb"),
    [(0.0, False, 2.6), (0.01, False, 4.5), (0.1, False, 9), (0.01, True, 14)],
)
def test_probes_stay_cheap_whatever_the_loss_and_the_traffic(loss: float, busy: bool, most_mb: float) -> None:
    pair = MonitoredPair(busy=busy)
    pair.lose(loss)
    pair.run(HOUR_S / 2)
    assert pair.mb_per_day(HOUR_S) < most_mb


def test_endless_retransmissions_on_a_healthy_link_cost_little() -> None:
    pair = MonitoredPair()
    for _ in range(300):
        pair.retransmit()
        pair.run(6)
    costs = []
    for _ in range(300):
        pair.retransmit()
        costs.append(pair.mb_per_day(2))
    assert statistics.mean(costs) < 14
    assert not pair.changes


@pytest.mark.slow
def test_one_percent_loss_raises_no_alarm_in_six_hours() -> None:
    pair = MonitoredPair()
    pair.lose(0.01)
    pair.run(6 * HOUR_S)
    assert (pair.entered(DEGRADED), pair.down_changes()) == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "busy", "retransmits", "median_s"), [(0.1, True, True, 20), (0.1, True, False, 40), (0.03, True, True, 90)]
)
def test_serious_loss_is_found_quickly(loss: float, busy: bool, retransmits: bool, median_s: float) -> None:
    delays = []
    for seed in range(9):
        pair = MonitoredPair(seed, busy=busy)
        pair.lose(loss)
        delays.append(pair.seconds_until(DEGRADED, 1200, retransmits=retransmits))
    assert statistics.median(delays) < median_s


@pytest.mark.slow
def test_hours_of_slight_loss_leave_enough_probes_to_find_serious_loss() -> None:
    pair = MonitoredPair()
    pair.lose(0.01)
    pair.run(5 * HOUR_S)
    pair.lose(0.1)
    assert pair.seconds_until(DEGRADED, 600) < 300


@pytest.mark.slow
@pytest.mark.parametrize(("lossy_s", "recovers_within_s"), [(600, 90), (2 * HOUR_S, 360)])
def test_lossy_link_stays_degraded_until_the_loss_ends(lossy_s: float, recovers_within_s: float) -> None:
    pair = MonitoredPair()
    pair.lose(0.1)
    pair.run(lossy_s)
    assert pair.entered(UP) == len(pair.down_changes())
    assert pair.link.state is DEGRADED
    assert pair.link.loss(pair.now, 60) == pytest.approx(0.19, abs=0.1)
    pair.lose(0.0)
    pair.run(recovers_within_s)
    assert {pair.state(node, peer, "overlay") for node, peer in PEERS.items()} == {UP}


@pytest.mark.parametrize(("busy", "retransmits", "within_s"), [(False, False, 23), (True, False, 11), (False, True, 5)])
def test_cut_is_found_and_does_not_count_as_loss_afterwards(busy: bool, retransmits: bool, within_s: float) -> None:
    pair = MonitoredPair(busy=busy)
    pair.lose(1.0)
    assert pair.seconds_until(DOWN, 60, retransmits=retransmits) <= within_s
    pair.run(60)
    pair.lose(0.0)
    assert pair.seconds_until(UP, 60) <= 6
    pair.run(300)
    assert not pair.entered(DEGRADED)


def test_pause_of_two_seconds_is_no_outage() -> None:
    pair = MonitoredPair()
    pair.lose(1.0)
    pair.retransmit()
    pair.run(2)
    pair.lose(0.0)
    pair.run(60)
    assert (pair.entered(DEGRADED), pair.down_changes()) == (0, [])


def test_peer_that_stays_dead_costs_less_than_a_live_one_and_is_found_when_it_returns() -> None:
    pair = MonitoredPair(busy=True)
    pair.lose(1.0)
    pair.run(2 * pace.LONG_OUTAGE_S)
    assert pair.mb_per_day(HOUR_S) < 2
    pair.lose(0.0)
    assert pair.seconds_until(UP, 60) <= 20


def test_machine_whose_agent_stays_stopped_is_pinged_rarely_until_a_ping_is_lost() -> None:
    link, now = MonitoredPair().link, 0.0
    gaps = []
    for answered in [True] * 200 + [False] * 4:
        link.pings.on_sent(now)
        if answered:
            link.pings.on_reply()
        gaps.append(next_ping(link) - now)
        now += gaps[-1]
    assert (gaps[0], gaps[199], gaps[200], link.pings.has_failed) == (2, 10, 2, True)


def test_node_with_a_degraded_monitored_link_reports_calmly() -> None:
    pair, batcher = MonitoredPair(), ReportBatcher()
    pair.lose(0.1)
    pair.run(600)
    assert pair.link.state is DEGRADED
    for now in (pair.now, pair.now + SETTLE_S):
        batcher.observe(1.0, [pair.link], None, None, now)
    assert batcher.is_calm(now)


def test_monitored_peers_take_no_place_from_peers_that_fail_over() -> None:
    ranking, traffic = pace.PeerRanking(), {"db": 1e4, **dict.fromkeys("klmno", 1e9)}
    ranking.update(traffic, ("k",), traffic, 0.0, monitored=set("klmno"))
    assert (ranking.watched, ranking.busy) == ({"db"}, set("klmno"))


def test_pair_that_gains_a_backup_is_probed_at_the_full_rate() -> None:
    pair = MonitoredPair(busy=True)
    pair.probers["a"].reconfigure(config("a", ("b",)), pair.now, 0.0)
    pair.probers["a"].set_pace(("b",), {"b": "overlay"}, pair.now)
    assert (pair.link.is_monitored, pair.link.schedule.idle_interval) == (False, 0.25)


@pytest.mark.parametrize("busy", [False, True])
def test_dead_link_reports_whether_it_had_traffic_even_after_the_application_gives_up(busy: bool) -> None:
    pair = MonitoredPair(busy=busy)
    assert describe_link(pair.link, pair.now, "overlay", {}).has_traffic is (busy or None)
    pair.lose(1.0)
    pair.run(60)
    pair.probers["a"].set_pace((), {"b": "overlay"}, pair.now)
    assert describe_link(pair.link, pair.now, "overlay", {}).has_traffic is busy

    pair.lose(0.0)
    pair.run(30)
    pair.probers["a"].set_pace((), {"b": "overlay"}, pair.now)
    assert not pair.link.has_traffic
