"""Tests that large ("wide") probes detect a path that drops large packets in one direction, without side effects."""

from __future__ import annotations

from typing import Any

import pytest

from unit.agent.links.network_harness import KEY, ProbeNetwork, config
from vagus_agent.links.prober import ProbeDatagram, Prober
from vagus_protocol.messages import LinkState
from vagus_protocol.probe import MAX_PACKET


class BlackHoleNetwork(ProbeNetwork):
    """A network that can drop large packets.

    `black_holes` holds the `(sender, path)` pairs whose wide probes are dropped. `wide_sizes` records the size of each
    wide probe sent.
    """

    def __init__(self, **fields: Any) -> None:
        self.black_holes: set[tuple[str, str]] = set()
        self.wide_sizes: list[int] = []
        self.send_times: list[float] = []
        super().__init__(("a", "b"), **fields)
        for prober in self.probers.values():
            prober.wide_bytes = {"overlay": 1232, "backup": 1372}

    def transmit(self, sender: str, sends: list[ProbeDatagram]) -> None:
        if sends:
            self.send_times.append(self.now)
        passing = []
        for send in sends:
            if len(send.data) > MAX_PACKET:
                self.wide_sizes.append(len(send.data))
                if (sender, send.path) in self.black_holes:
                    continue
            passing.append(send)
        super().transmit(sender, passing)

    def lost_s(self, node: str, path: str) -> float | None:
        return next(link for link in self.probers[node].links if link.path == path).large_lost_s(self.now)


def test_sender_notices_when_a_path_starts_and_stops_dropping_large_packets() -> None:
    net = BlackHoleNetwork()
    net.run(30.0)
    net.black_holes = {("a", "overlay")}
    net.run(25.0)
    lost_s = net.lost_s("a", "overlay")
    assert lost_s is not None
    assert lost_s > 3.0
    assert net.lost_s("b", "overlay") is None
    assert net.lost_s("a", "backup") is None
    assert all(link.state is LinkState.UP for prober in net.probers.values() for link in prober.links)
    assert all(link.loss(net.now, 60) == 0.0 for prober in net.probers.values() for link in prober.links)
    net.black_holes.clear()
    net.run(21.0)
    assert net.lost_s("a", "overlay") is None


def test_idle_backup_that_drops_large_packets_is_detected_soon_after_the_start() -> None:
    net = BlackHoleNetwork()
    net.black_holes = {("a", "backup")}
    for name, prober in net.probers.items():
        prober.set_pace((), {"b" if name == "a" else "a": "overlay"}, net.now)
    net.run(15.0)
    assert net.lost_s("a", "backup") is not None
    assert net.lost_s("b", "backup") is None
    net.black_holes.clear()
    net.run(60.0)
    assert net.lost_s("a", "backup") is None


def test_backup_is_checked_with_large_probes_when_the_overlay_drops_them() -> None:
    net = BlackHoleNetwork()
    net.run(30.0)
    net.probers["a"].set_pace(("b",), {"b": "overlay"}, net.now)
    net.run(30.0)
    net.black_holes = {("a", "overlay"), ("a", "backup")}
    net.run(25.0)
    assert [link.wide.black_hole for link in net.probers["a"].links] == [True, True]


def test_large_probes_are_sent_rarely_and_together_with_regular_probes() -> None:
    net, plain = BlackHoleNetwork(), ProbeNetwork(("a", "b"))
    plain_send_times: list[float] = []
    transmit = plain.transmit

    def count(sender: str, sends: list[ProbeDatagram]) -> None:
        if sends:
            plain_send_times.append(plain.now)
        transmit(sender, sends)

    plain.transmit = count  # type: ignore[method-assign]
    net.run(60.0)
    plain.run(60.0)
    assert set(net.wide_sizes) == {1232, 1372}
    # Two nodes each send one wide probe per path every ten seconds.
    assert 16 <= len(net.wide_sizes) <= 24
    # A large probe is sent at the same time as a regular one, so only its reply adds an entry to `send_times`.
    assert len(net.send_times) <= len(plain_send_times) + len(net.wide_sizes)


@pytest.mark.slow
def test_random_packet_loss_is_not_mistaken_for_an_mtu_problem() -> None:
    net = BlackHoleNetwork(seed=3)
    net.lost = lambda sender, to, path: net.random.random() < 0.1
    samples = []
    for _ in range(300):
        net.run(1.0)
        samples.append(net.lost_s("a", "overlay"))
    assert sum(lost_s is not None for lost_s in samples) == 0


@pytest.mark.slow
@pytest.mark.parametrize("small_loss", [0.0, 0.5])
def test_large_probes_lost_before_an_outage_count_only_if_they_had_proven_a_black_hole(small_loss: float) -> None:
    net = BlackHoleNetwork(seed=1)
    net.run(30.0)
    link = net.probers["a"].links[0]
    net.black_holes = {("a", "overlay")}
    net.lost = lambda sender, to, path: sender == "a" and not link.burst.running and net.random.random() < small_loss
    net.run(25.0)
    assert net.lost_s("a", "overlay") is not None
    assert link.wide.black_hole == (small_loss == 0)

    net.lost = lambda sender, to, path: path == "overlay"
    net.run(2.0)
    assert link.state is LinkState.DOWN
    net.lost = lambda sender, to, path: False
    net.run(3.0)
    assert link.state is (LinkState.DEGRADED if small_loss else LinkState.UP)
    assert link.wide.black_hole == (net.lost_s("a", "overlay") is not None) == (small_loss == 0)
    net.run(10.0)
    assert link.wide.black_hole


@pytest.mark.parametrize("end", ["a", "b"])
def test_sender_and_receiver_count_the_same_number_of_probes(end: str) -> None:
    net = ProbeNetwork(("a", "b"))
    net.run(20.0)
    other = "b" if end == "a" else "a"
    sent = {link.path: link.sent for link in net.probers[end].links}
    received = {link.path: link.heard for link in net.probers[other].links}
    assert sent.keys() == received.keys()
    assert all(abs(sent[path] - received[path]) <= 1 for path in sent)
    assert all(link.reordered == 0 for link in net.probers[end].links)


def test_repeated_peer_restarts_do_not_count_as_reordering() -> None:
    net = ProbeNetwork(("a", "b"))
    net.run(60.0)
    for run in range(2, 12):
        net.probers["b"] = Prober(config("b", ("a",)), KEY, 100 + run, net.now, 0.5)
        net.due["b"] = net.now
        # Restart at short intervals, so that some runs end before their probes are answered.
        net.run(0.2 * run)
    net.run(5.0)
    for prober in net.probers.values():
        assert all(link.heard > 0 and link.reordered == 0 for link in prober.links)


def test_large_probes_are_sent_again_when_the_tunnel_endpoint_changes() -> None:
    net = BlackHoleNetwork()
    for name, prober in net.probers.items():
        prober.set_pace((), {"b" if name == "a" else "a": "overlay"}, net.now)
    net.run(30.0)
    link = net.probers["a"].links[1]
    net.black_holes = {("a", "backup")}
    assert link.set_endpoint("IPv6", net.now)
    net.due["a"] = net.now
    net.run(8.0)
    assert link.wide.black_hole
    assert link.lost_by_size(net.now) == 5
    assert not link.set_endpoint("IPv6", net.now)

    assert link.set_endpoint("IPv4", net.now)
    net.due["a"] = net.now
    net.run(1.0)
    assert link.lost_by_size(net.now) == 0
    assert link.wide.black_hole, "only a reply proves that the new endpoint works"


@pytest.mark.slow
def test_randomly_lost_large_probes_are_not_blamed_on_their_size() -> None:
    net = BlackHoleNetwork(seed=3)
    net.lost = lambda sender, to, path: net.random.random() < 0.15
    net.run(10.0)
    lost = by_size = 0
    for _ in range(300):
        net.run(1.0)
        lost += sum(link.wide.lost_at_endpoint for link in net.probers["a"].links)
        by_size += sum(link.lost_by_size(net.now) for link in net.probers["a"].links)
    assert lost > 0
    assert by_size == 0
