"""Tests that a slow agent's late answers do not cause more probes than it can process."""

from __future__ import annotations

import pytest

from unit.agent.links.network_harness import DOWN
from unit.agent.links.protected_pair import ProtectedPair

SOCKET_PACKETS = 200
# While packets are unread, the agent postpones its timeout checks by up to this many seconds, as links/udp.py does.
BACKLOG_WAIT_S = 0.5


class SlowPair(ProtectedPair):
    """A pair whose node b needs `packet_s` on average to process each packet."""

    packet_s = 0.0
    longest_queue = 0
    _polled_at = 0.0

    def run_iteration(self, node: str) -> None:
        if node == "a" or not self.packet_s:
            super().run_iteration(node)
            return
        queue = self.waiting["b"][:SOCKET_PACKETS]
        self.longest_queue = max(self.longest_queue, len(queue))
        for at, sender, path, data in queue[:1]:
            self.transmit("b", self.probers["b"].on_datagram(data, sender, path, at, self.now, self.now - at))
        self.waiting["b"] = []
        if len(queue) <= 1 or self.now >= self._polled_at + BACKLOG_WAIT_S:
            self._polled_at, self.due["b"] = self.now, self.now
            super().run_iteration("b")
        if queue:
            self.waiting["b"], self.due["b"] = queue[1:], self.now
            self.stalled_until["b"] = self.now + self.random.expovariate(1 / self.packet_s)

    def stall(self, seconds: float) -> None:
        """Freeze node `b` for `seconds`, and make node `a` probe it during that time."""
        self.stalled_until["b"], self.due["b"] = self.now + seconds, self.now
        self.doubt("a", "b", "overlay")
        self.run(seconds)


def slow_pair(seed: int, packet_s: float, copying: str = "ab") -> SlowPair:
    pair = SlowPair(seed)
    pair.copying = copying
    pair.settle()
    pair.packet_s = packet_s
    pair.stall(0.5)
    return pair


@pytest.mark.slow
@pytest.mark.parametrize(("packet_s", "copying"), [(0.02, ""), (0.04, ""), (0.04, "ab"), (0.1, "ab")])
@pytest.mark.parametrize("seed", range(3))
def test_slow_agent_keeps_up_and_no_link_goes_down(seed, packet_s, copying):
    pair = slow_pair(seed, packet_s, copying)
    pair.run(60)
    assert pair.down_changes() == pair.down_changes("backup") == []
    assert pair.longest_queue < SOCKET_PACKETS / 4


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_slow_agent_catches_up_after_a_stall_that_took_its_links_down(seed):
    pair = slow_pair(seed, 0.1)
    pair.stall(10)
    assert pair.overlay("a").state is DOWN
    pair.run(60)
    pair.changes.clear()
    pair.run(30)
    assert pair.overlay("a").state is not DOWN
    assert pair.down_changes() == []


@pytest.mark.parametrize("seed", range(3))
def test_cut_to_a_slow_agent_is_still_detected(seed):
    pair = slow_pair(seed, 0.04)
    pair.run(2)
    pair.cut()
    pair.doubt("a", "b", "overlay")
    pair.run(5)
    assert pair.overlay("a").state is pair.overlay("b").state is DOWN
    assert pair.down_changes("backup") == []


@pytest.mark.parametrize("stall_s", [0.3, 2.5])
def test_detection_has_its_usual_speed_ten_seconds_after_a_stall(stall_s):
    pair = SlowPair().settle()
    pair.stall(stall_s)
    pair.run(10)
    cut_at = pair.cut()
    pair.doubt("a", "b", "overlay")
    pair.run(1)
    assert pair.detection_s(cut_at) <= 0.385


@pytest.mark.parametrize(("stall_s", "overloaded"), [(5, True), (35, False)])
def test_echo_of_a_forgotten_probe_shows_overload_unless_it_is_old_enough_to_be_a_replay(stall_s, overloaded):
    pair = SlowPair().settle()
    delivered_until = pair.now + 0.5
    pair.lost = lambda sender, to, path: sender == "a" and pair.now > delivered_until
    pair.stall(stall_s)
    pair.run(0.1)
    assert pair.probers["a"]._peers["b"].delay.is_overloaded(pair.now) is overloaded
