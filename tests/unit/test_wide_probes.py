"""Tests that large ("wide") probes detect a path that drops large packets in one direction, without side effects."""

from __future__ import annotations

from typing import Any

import pytest

from unit.link_world import KEY, Network, config
from vagus_agent.links.prober import Prober, Send
from vagus_protocol.messages import LinkState
from vagus_protocol.probe import MAX_PACKET, unpack


class Narrow(Network):
    """A network that can drop large packets.

    `hole` holds the `(sender, path)` pairs whose wide probes are dropped. `wide` records the size of each wide probe
    sent.
    """

    def __init__(self, **fields: Any) -> None:
        self.hole: set[tuple[str, str]] = set()
        self.wide: list[int] = []
        self.moments: list[float] = []
        super().__init__(("a", "b"), **fields)
        for prober in self.probers.values():
            prober.wide_bytes = {"overlay": 1232, "backup": 1372}

    def transmit(self, sender: str, sends: list[Send]) -> None:
        if sends:
            self.moments.append(self.now)
        passing = []
        for send in sends:
            if len(send.data) > MAX_PACKET:
                self.wide.append(len(send.data))
                if (sender, send.path) in self.hole:
                    continue
            passing.append(send)
        super().transmit(sender, passing)

    def lost_s(self, node: str, path: str) -> float | None:
        return next(link for link in self.probers[node].links if link.path == path).large_lost_s(self.now)


def test_mtu_black_hole_is_detected_by_the_sender_and_clears() -> None:
    net = Narrow()
    net.run(30.0)
    net.hole = {("a", "overlay")}
    net.run(25.0)
    lost_s = net.lost_s("a", "overlay")
    assert lost_s is not None
    assert lost_s > 3.0
    assert net.lost_s("b", "overlay") is None
    assert net.lost_s("a", "backup") is None
    assert all(link.state is LinkState.UP for prober in net.probers.values() for link in prober.links)
    assert all(link.loss(net.now, 60) == 0.0 for prober in net.probers.values() for link in prober.links)
    net.hole.clear()
    net.run(21.0)
    assert net.lost_s("a", "overlay") is None


def test_black_hole_on_idle_backup_is_detected_soon_after_start() -> None:
    net = Narrow()
    net.hole = {("a", "backup")}
    for name, prober in net.probers.items():
        prober.set_pace((), {"b" if name == "a" else "a": "overlay"}, net.now)
    net.run(15.0)
    assert net.lost_s("a", "backup") is not None
    assert net.lost_s("b", "backup") is None
    net.hole.clear()
    net.run(60.0)
    assert net.lost_s("a", "backup") is None


def test_black_hole_on_primary_triggers_a_check_of_the_standby() -> None:
    net = Narrow()
    net.run(30.0)
    net.probers["a"].set_pace(("b",), {"b": "overlay"}, net.now)
    net.run(30.0)
    net.hole = {("a", "overlay"), ("a", "backup")}
    net.run(25.0)
    assert [link.black_hole for link in net.probers["a"].links] == [True, True]


def test_wide_probes_are_rare_full_size_and_need_no_extra_wakeups() -> None:
    net, plain = Narrow(), Network(("a", "b"))
    plain_moments: list[float] = []
    transmit = plain.transmit

    def count(sender: str, sends: list[Send]) -> None:
        if sends:
            plain_moments.append(plain.now)
        transmit(sender, sends)

    plain.transmit = count  # type: ignore[method-assign]
    net.run(60.0)
    plain.run(60.0)
    assert set(net.wide) == {1232, 1372}
    # Two nodes each send one wide probe per path every ten seconds.
    assert 16 <= len(net.wide) <= 24
    # Each wide probe adds one reply, but is itself sent together with a regular probe.
    assert len(net.moments) <= len(plain_moments) + len(net.wide)


def test_size_independent_loss_is_not_a_black_hole() -> None:
    net = Narrow(seed=3)
    net.lost = lambda sender, to, path: net.random.random() < 0.1
    seen = []
    for _ in range(300):
        net.run(1.0)
        seen.append(net.lost_s("a", "overlay"))
    assert sum(each is not None for each in seen) == 0


def test_wide_probes_are_not_sent_to_peers_without_support() -> None:
    net = Narrow()

    def old(sender: str, sends: list[Send]) -> None:
        """Act like an older agent, which does not announce support for wide probes."""
        for send in sends:
            packet = unpack(send.data, KEY)
            assert not isinstance(packet, str)
        net.probers["a"]._peers["b"].answers_wide = False
        net.probers["b"]._peers["a"].answers_wide = False
        Network.transmit(net, sender, [send for send in sends if len(send.data) <= MAX_PACKET])
        net.wide += [len(send.data) for send in sends if len(send.data) > MAX_PACKET]

    net.transmit = old  # type: ignore[method-assign]
    net.run(1.0)
    net.wide.clear()
    net.run(60.0)
    assert net.wide == []


@pytest.mark.parametrize("end", ["a", "b"])
def test_sent_and_received_probe_counters_match_across_both_ends(end: str) -> None:
    net = Network(("a", "b"))
    net.run(20.0)
    other = "b" if end == "a" else "a"
    sent = {link.path: link.sent for link in net.probers[end].links}
    heard = {link.path: link.heard for link in net.probers[other].links}
    assert sent.keys() == heard.keys()
    assert all(abs(sent[path] - heard[path]) <= 1 for path in sent)
    assert all(link.reordered == 0 for link in net.probers[end].links)


def test_repeated_peer_restarts_do_not_count_as_reordering() -> None:
    net = Network(("a", "b"))
    net.run(60.0)
    for life in range(2, 12):
        net.probers["b"] = Prober(config("b", ("a",)), KEY, 100 + life, net.now, 0.5)
        net.due["b"] = net.now
        # Restart at short intervals, so that some runs end before their probes are answered.
        net.run(0.2 * life)
    net.run(5.0)
    for prober in net.probers.values():
        assert all(link.heard > 0 and link.reordered == 0 for link in prober.links)


def test_endpoint_change_triggers_wide_probes_and_resets_their_loss_count() -> None:
    net = Narrow()
    for name, prober in net.probers.items():
        prober.set_pace((), {"b" if name == "a" else "a": "overlay"}, net.now)
    net.run(30.0)
    link = net.probers["a"].links[1]
    net.hole = {("a", "backup")}
    assert link.set_endpoint("IPv6", net.now)
    net.due["a"] = net.now
    net.run(8.0)
    assert link.black_hole
    assert link.lost_by_size(net.now) == 5
    assert not link.set_endpoint("IPv6", net.now)

    assert link.set_endpoint("IPv4", net.now)
    net.due["a"] = net.now
    net.run(1.0)
    assert link.lost_by_size(net.now) == 0
    assert link.black_hole, "only an answer proves the new endpoint"


def test_ordinary_loss_is_not_attributed_to_size() -> None:
    net = Narrow(seed=3)
    net.lost = lambda sender, to, path: net.random.random() < 0.15
    net.run(10.0)
    lost = by_size = 0
    for _ in range(300):
        net.run(1.0)
        lost += sum(link.wide_lost_at_endpoint for link in net.probers["a"].links)
        by_size += sum(link.lost_by_size(net.now) for link in net.probers["a"].links)
    assert lost > 0
    assert by_size == 0
