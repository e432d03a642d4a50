"""Tests the link state machine and the prober on simulated paths, in virtual time."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from support import wording
from support.seed_share import examples, share
from unit.agent.links.network_harness import (
    DEGRADED,
    DOWN,
    KEY,
    SUSPECT,
    UNKNOWN,
    UP,
    ProbeNetwork,
    config,
    healthy_network,
)
from vagus_agent.config import PathConfig
from vagus_agent.links.lag import is_cpu_starved
from vagus_agent.links.link import TRANSITIONS
from vagus_agent.links.move_checks import VerificationResult
from vagus_agent.links.prober import ProbeDatagram, Prober
from vagus_protocol.messages import LinkState, Pressure, System
from vagus_protocol.probe import MAX_PACKET, Kind, Packet, unpack


def exchange_probes(network: ProbeNetwork) -> list[tuple[str, bytes]]:
    """Send node a's next probes, which are due together, and return `(path, echo)` for each in path order."""
    network.now = network.probers["a"].deadline
    sends = network.probers["a"].poll(network.now)
    assert [send.path for send in sends] == ["overlay", "backup"]
    answers = [
        network.probers["b"].on_datagram(send.data, "a", send.path, network.now, network.now, 0.0) for send in sends
    ]
    return [(echo.path, echo.data) for answer in answers for echo in answer]


def test_prober_is_not_woken_until_all_expected_replies_have_arrived() -> None:
    network = healthy_network()
    prober, stale = network.probers["a"], []
    for path, echo in exchange_probes(network):
        prober.on_datagram(echo, "b", path, network.now, network.now, 0.0)
        stale.append(prober.stale)
    assert stale == [False, True]


def test_prober_is_woken_at_once_by_a_reply_on_a_dead_link() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(5)
    assert network.state("a", "b", "overlay") is DOWN
    (path, echo), _ = exchange_probes(network)
    network.probers["a"].on_datagram(echo, "b", path, network.now, network.now, 0.0)
    assert network.probers["a"].stale


def test_links_come_up_and_probe_at_the_idle_interval() -> None:
    network = healthy_network()
    network.run(10)
    before = network.sent
    network.run(100)
    # 2 nodes × 2 links × 4 probes per second, plus an echo for each probe.
    assert network.sent - before == pytest.approx(2 * 2 * 4 * 2 * 100, rel=0.02)
    assert network.changes == []


def metered_network(seed: int) -> ProbeNetwork:
    """Return a newly started network whose backup is a metered path."""
    network = ProbeNetwork(("a", "b"), seed)
    slow = PathConfig(name="backup", interface="b", metered=True, idle_interval_s=5.0)
    for boot, (node, peer) in enumerate((("a", "b"), ("b", "a")), 7):
        node_config = config(node, (peer,))
        node_config = msgspec.structs.replace(node_config, paths=(node_config.paths[0], slow))
        network.probers[node] = Prober(node_config, KEY, boot, network.now, network.random.random())
    return network


@pytest.mark.parametrize("seed", share(range(10)))
def test_metered_link_comes_up_quickly_and_is_then_probed_rarely(seed: int) -> None:
    """The link must come up quickly, or the controller would warn that the backup is not known to work."""
    network = metered_network(seed)
    network.run(1.5)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)
    network.changes.clear()
    network.run(10)
    before = network.sent
    network.run(100)
    # Each of the 2 nodes sends 4 overlay probes and 0.2 backup probes per second, and each probe gets an echo.
    assert network.sent - before == pytest.approx(2 * (4 + 0.2) * 2 * 100, rel=0.02)
    assert network.changes == []


@pytest.mark.parametrize("seed", share(range(10)))
def test_a_metered_path_is_up_soon_after_its_first_reply(seed: int) -> None:
    network = metered_network(seed)
    network.run(10)
    network.lost = lambda sender, to, path: path == "backup"
    network.run(20)
    assert network.state("a", "b", "backup") is network.state("b", "a", "backup") is DOWN
    network.changes.clear()
    network.lost = lambda sender, to, path: False
    healed = network.now
    network.run(30)
    ups = [change.at - healed for _, change in network.changes if change.new is UP]
    assert len(ups) == 2
    # Allow 5 s until the next probe on a metered path, and 0.26 s for each of the five replies that bring a link up.
    assert max(ups) <= 5.0 + 5 * 0.26


@settings(max_examples=examples(25))
@given(seed=st.integers(0, 10_000), moment=st.floats(0, 0.2))
def test_both_ends_detect_a_cut_link_within_the_documented_time(seed: int, moment: float) -> None:
    network = healthy_network(seed)
    network.run(moment)
    cut = network.now
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(1)
    delays = {node: change.at - cut for node, change in network.down_changes()}
    assert set(delays) == {"a", "b"}
    # The limit applies to a round trip of 2 ms. Its four terms are, in order: the wait for the next probe; that probe's
    # timeout; the four pauses between five quick follow-up probes; a final wait for a late reply.
    assert max(delays.values()) <= 0.25 + 0.022 + 0.032 + 0.08 + 1e-6
    assert abs(delays["a"] - delays["b"]) < 0.02
    assert network.state("a", "b", "backup") is UP


def test_backup_has_a_fresh_reply_when_primary_is_declared_down() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(1)
    for node, change in network.down_changes():
        backup = next(link for link in network.probers[node].links if link.path == "backup")
        assert backup.last_reply is not None
        assert change.link.last_reply is not None
        assert backup.last_reply > change.link.last_reply
        assert change.link.peer_state is DOWN


def test_link_recovers_only_after_several_consecutive_replies() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(2)
    network.changes.clear()
    network.lost = lambda sender, to, path: False
    healed = network.now
    network.run(5)
    ups = [change.at - healed for _, change in network.changes if change.new is UP]
    assert len(ups) == 2
    assert all(0.75 <= up <= 1.3 for up in ups)


@pytest.mark.slow
def test_random_packet_loss_does_not_take_a_link_down() -> None:
    """With 5% loss in each direction for half an hour, the two ends never mark a link down at the same time."""
    network = healthy_network()
    network.lost = lambda sender, to, path: network.random.random() < 0.05
    network.run(1800)
    downs = sorted(
        (change.at, change.link.path, node) for node, change in network.down_changes() + network.down_changes("backup")
    )
    pairs = itertools.pairwise(downs)
    together = [1 for (t, path, n), (t2, path2, n2) in pairs if path == path2 and n != n2 and t2 - t < 1]
    assert together == []
    assert network.state("a", "b", "overlay") in (DEGRADED, SUSPECT)


def test_degraded_link_recovers_after_packet_loss_stops() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay" and network.random.random() < 0.06
    network.run(120)
    assert network.state("a", "b", "overlay") in (DEGRADED, SUSPECT)
    network.lost = lambda sender, to, path: False
    network.run(70)
    assert network.state("a", "b", "overlay") is UP


def test_degraded_link_still_reports_packet_loss_after_a_false_alarm() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay" and network.random.random() < 0.06
    network.run(120)
    entries = [change for _, change in network.changes if change.new is DEGRADED]
    assert [change for change in entries if change.old is SUSPECT], "precondition: a suspicion must have cleared"
    assert all("probes lost" in change.reason for change in entries)


def test_node_with_stalled_event_loop_marks_no_link_down() -> None:
    network = healthy_network()
    for _ in range(20):
        network.stalled_until["a"] = network.now + 0.4
        network.run(2)
    assert [change for node, change in network.down_changes() if node == "a"] == []


def stall_tunnel(network: ProbeNetwork, seconds: float) -> None:
    """Hold all packets on the overlay for `seconds`, then deliver them."""
    until = network.now + seconds
    network.delay = lambda sender, to, path: max(until - network.now, 0.001) if path == "overlay" else 0.001
    network.run(seconds + 2)


@pytest.mark.slow
def test_probe_rate_stays_bounded_when_all_links_are_unstable() -> None:
    """A link that misses a reply gets extra probes, whose load can make other links miss replies.

    The extra probes of pairs without traffic are therefore limited.
    """
    nodes = tuple("abcdefghijkl")
    network = healthy_network(nodes=nodes)
    for node in nodes:
        network.probers[node].set_pace(["b"] if node == "a" else [], {}, network.now)
    network.run(30)
    rng = random.Random(1)
    network.delay = lambda sender, to, path: rng.choice((0.001, 0.4))
    network.sent = 0
    network.run(30)
    assert network.sent / 30 / len(nodes) < 100, "the probe budget was exceeded"
    network.delay = lambda sender, to, path: 0.001
    network.run(60)
    network.lost = lambda sender, to, path: path == "overlay"
    network.changes.clear()
    network.run(0.5)
    assert "b" in {change.link.peer for node, change in network.down_changes() if node == "a"}, (
        "a failure must be detected quickly for a peer with traffic"
    )


def test_short_tunnel_stall_takes_no_link_down_while_the_node_is_short_of_cpu() -> None:
    network = healthy_network()
    network.probers["b"].set_starved(True)
    network.run(1)
    for _ in range(20):
        stall_tunnel(network, 0.45)
    assert network.down_changes() == []
    network.probers["b"].set_starved(False)
    network.run(1)
    stall_tunnel(network, 0.45)
    assert {node for node, _ in network.down_changes()} == {"a", "b"}


@pytest.mark.parametrize("seed", share(range(10)))
def test_node_that_is_short_of_cpu_detects_a_dead_path_400_ms_later(seed: int) -> None:
    network = healthy_network(seed)
    network.probers["b"].set_starved(True)
    network.run(1)
    cut = network.now
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(2)
    downs = network.down_changes()
    assert {node for node, _ in downs} == {"a", "b"}
    assert max(change.at for _, change in downs) - cut <= 0.385 + 0.4 + 1e-6
    reasons = {node: change.reason for node, change in downs}
    assert reasons["b"].endswith(", waited 400 ms longer because this node was late")
    assert reasons["a"].endswith(", waited 400 ms longer because the peer was late")


def test_new_link_is_not_declared_down_before_the_tunnel_retries_its_handshake() -> None:
    """If both ends of a tunnel start a handshake at once, neither succeeds, and both retry after 5.33 s."""
    network = ProbeNetwork(("a", "b"))
    started_at = network.now
    network.lost = lambda sender, to, path: path == "overlay" and network.now < started_at + 5.4
    network.probers["a"].set_starved(True)
    network.run(8)
    assert {change.new for _, change in network.changes} == {UP}
    dead = ProbeNetwork(("a", "b"))
    dead.lost = lambda sender, to, path: path == "overlay"
    dead.probers["a"].set_starved(True)
    dead.run(8)
    assert {change.reason for _, change in dead.down_changes()} == {f"5 of 5 {wording.BURST_LOST}"}


@pytest.mark.parametrize(
    ("psi", "runnable", "expected"),
    [
        (0.95, 1, True),
        (0.35, 25, True),
        (0.1, 25, False),
        (0.5, 8, False),
        (None, 24, True),
        (None, 23, False),
        (None, None, False),
    ],
)
def test_cpu_shortage_is_detected_from_cpu_pressure_or_waiting_tasks(
    psi: float | None, runnable: int | None, expected: bool
) -> None:
    pressure = None if psi is None else Pressure(some=psi)
    system = System(cores=4, load1=25.0, load5=9.0, load15=4.0, uptime_s=1.0, psi_cpu=pressure, runnable=runnable)
    assert is_cpu_starved(system) is expected


@pytest.mark.parametrize(("mean", "expected"), [(25.0, True), (8.0, False)])
def test_brief_peak_of_waiting_tasks_does_not_count_as_a_cpu_shortage(mean: float, expected: bool) -> None:
    system = System(cores=4, load1=1.0, load5=1.0, load15=1.0, uptime_s=1.0, runnable=26, active_mean=mean)
    assert is_cpu_starved(system) is expected


def test_verification_waits_longer_for_a_peer_that_is_short_of_cpu() -> None:
    network = healthy_network()
    network.probers["b"].set_starved(True)
    network.run(1)
    network.delay = lambda sender, to, path: 0.9
    network.verify("a", "b", "backup")
    network.run(3)
    assert [proof.ok for proof in network.probers["a"].proofs] == [True]


def test_latency_increase_does_not_take_a_link_down() -> None:
    """The round trip grows from 38 ms (direct) to 120 ms (relayed), and neither end marks the link down."""
    network = ProbeNetwork(("a", "b"), delay=lambda sender, to, path: 0.019)
    network.run(10)
    network.delay = lambda sender, to, path: 0.06
    network.changes.clear()
    network.run(30)
    assert network.down_changes() == []
    assert network.state("a", "b", "overlay") is UP


def test_one_way_packet_loss_marks_link_down_at_both_ends() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay" and sender == "a"
    network.run(2)
    assert {node for node, _ in network.down_changes()} == {"a", "b"}


def test_kernel_send_error_marks_link_down_and_notifies_peer() -> None:
    network = healthy_network()
    prober = network.probers["a"]
    sends = prober.on_send_refused("b", "overlay", "interface o is gone", network.now)
    assert network.state("a", "b", "overlay") is DOWN
    assert [(send.peer, send.path) for send in sends] == [("b", "backup")]
    assert prober.changes[-1].reason == "interface o is gone"


def test_probe_from_a_new_node_of_the_fleet_is_ignored_but_not_counted_as_foreign() -> None:
    network = healthy_network()
    prober = network.probers["a"]
    probe = network.probers["b"].poll(network.now + 1)[0]
    prober._by_hash.clear()
    assert prober.on_datagram(probe.data, None, probe.path, network.now, network.now, 0.0) == []
    assert prober.rejected == 0


def test_forged_replayed_or_malformed_probes_do_not_change_the_state_of_a_link() -> None:
    network = healthy_network()
    prober = network.probers["a"]
    before = [(link.state, link.round_trip.smoothed, link.peer_state) for link in prober.links]
    genuine = network.probers["b"].poll(network.now + 1)[0]
    forged = genuine.data[:-1] + bytes([genuine.data[-1] ^ 1])
    for data, source in ((forged, "b"), (genuine.data, None), (genuine.data, "c"), (b"", "b"), (b"x" * 2000, "b")):
        assert prober.on_datagram(data, source, "overlay", network.now, network.now, 0.0) == []
    assert prober.rejected == 5
    first = prober.on_datagram(genuine.data, "b", genuine.path, network.now, network.now, 0.0)
    assert len(first) == 1
    replayed = prober.on_datagram(genuine.data, "b", genuine.path, network.now, network.now, 0.0)
    assert len(replayed) == 1  # Echoing a replayed probe is harmless and does not change the link.
    assert [(link.state, link.round_trip.smoothed, link.peer_state) for link in prober.links] == before


@given(st.binary(max_size=MAX_PACKET * 2))
def test_prober_ignores_arbitrary_datagrams_without_raising(data: bytes) -> None:
    prober = Prober(config("a", ("b",)), KEY, 1, 0.0, 0.0)
    assert prober.on_datagram(data, "b", "overlay", 0.0, 0.0, 0.0) == []


def test_an_echo_is_never_larger_than_its_probe() -> None:
    network = healthy_network()
    for probe in network.probers["a"].poll(network.now + 1):
        (echo,) = network.probers["b"].on_datagram(probe.data, "a", probe.path, network.now, network.now, 0.0)
        assert len(echo.data) <= len(probe.data)
        packet = unpack(echo.data, KEY)
        assert packet.kind is Kind.ECHO  # type: ignore[union-attr]


def test_every_link_state_can_be_entered_and_left() -> None:
    for state in LinkState:
        assert any(old is state for old, _ in TRANSITIONS)
        assert state is UNKNOWN or state in TRANSITIONS.values()


@pytest.mark.slow
@settings(max_examples=examples(10))
@given(st.integers(0, 2**32), st.lists(st.tuples(st.floats(0.01, 3), st.floats(0, 1), st.booleans()), max_size=8))
def test_links_recover_after_any_sequence_of_packet_loss(seed: int, outages: list[tuple[float, float, bool]]) -> None:
    network = healthy_network(seed)
    for seconds, loss, both in outages:
        network.lost = lambda sender, to, path, loss=loss, both=both: (  # type: ignore[misc]
            (both or path == "overlay") and network.random.random() < loss
        )
        network.run(seconds)
    network.lost = lambda sender, to, path: False
    network.run(75)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)


@pytest.mark.slow
def test_finished_outage_does_not_count_as_packet_loss() -> None:
    network = healthy_network()
    network.run(120)
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(15)
    overlay = next(link for link in network.probers["a"].links if link.path == "overlay")
    assert (overlay.loss(network.now, 10) or 0.0) > 0.9, "an ongoing outage counts as loss"
    network.lost = lambda sender, to, path: False
    network.changes.clear()
    network.run(5)
    assert overlay.state is UP
    assert (overlay.loss(network.now, 10), overlay.loss(network.now, 60)) == (0.0, 0.0)
    network.run(115)
    assert [change.new for _, change in network.changes if change.link.path == "overlay"] == [UP, UP]


# --- Verification with packets that follow the kernel's route --------------------------------------------------------


def run_verification(
    network: ProbeNetwork, route: str, seconds: float = 5.0, lost: Callable[[str], bool] = lambda path: False
) -> tuple[list[VerificationResult], int]:
    """Let node "a" verify the backup to "b", and return the results and the number of verification packets sent.

    Verification packets follow the kernel's route, and `route` is the path that it leads over. `lost` decides whether
    such a packet is dropped.
    """
    prober = network.probers["a"]
    unpinned = 0

    def transmit(sender: str, sends: list[ProbeDatagram]) -> None:
        nonlocal unpinned
        for send in sends:
            if not send.pinned:
                unpinned += 1
                if lost(route):
                    continue
                send = msgspec.structs.replace(send, path=route)
            ProbeNetwork.transmit(network, sender, [send])

    network.transmit = transmit  # type: ignore[method-assign]
    network.verify("a", "b", "backup")
    network.run(seconds)
    return prober.proofs, unpinned


def test_one_reply_over_the_expected_path_is_enough_to_verify_it() -> None:
    network = healthy_network()
    [proof], packets = run_verification(network, "backup", 0.1)
    assert (proof.peer, proof.path, proof.ok) == ("b", "backup", True)
    assert "on the kernel's route came back via backup in 2.0 ms" in proof.reason
    assert packets == 1


def test_verification_fails_when_kernel_routes_over_another_path() -> None:
    network = healthy_network()
    [proof], packets = run_verification(network, "overlay", 1.01)
    assert not proof.ok
    assert proof.reason == "packets on the kernel's route went via overlay, not via backup"
    assert packets == 5


@pytest.mark.parametrize("missing", [1, 4])
def test_verification_tolerates_lost_packets(missing: int) -> None:
    network = healthy_network()
    drops = iter([True] * missing)
    [proof], packets = run_verification(network, "backup", lost=lambda _: next(drops, False))
    assert proof.ok
    assert packets == missing + 1


def test_verification_without_replies_fails_and_states_how_many_packets_were_sent() -> None:
    network = healthy_network()
    [proof], packets = run_verification(network, "backup", lost=lambda _: True)
    assert not proof.ok
    assert proof.reason == "none of 5 packets on the kernel's route came back via backup"
    assert packets == 5


def test_verification_fails_with_the_kernels_error_if_there_is_no_route() -> None:
    network = healthy_network()
    prober = network.probers["a"]

    def refuse(route: str) -> bool:
        prober.on_unroutable("b", f"no route to b by {route}")
        return True

    [proof], _ = run_verification(network, "backup", lost=refuse)
    assert (proof.ok, proof.reason) == (False, "no route to b by backup")


def test_verification_waits_longer_on_a_slow_path() -> None:
    network = ProbeNetwork(("a", "b"), delay=lambda sender, to, path: 0.45)
    network.run(30)
    prober = network.probers["a"]
    backup = next(link for link in prober.links if link.path == "backup")
    started = network.now
    assert 3 * backup.round_trip.timeout > 2
    network.delay = lambda sender, to, path: 0.95
    proofs, _ = run_verification(network, "backup", 2.0)
    assert [proof.ok for proof in proofs] == [True]
    assert network.now - started < 2.1


def test_new_path_verification_cancels_the_previous_one_for_the_same_peer() -> None:
    network = healthy_network()
    network.verify("a", "b", "overlay")
    proofs, _ = run_verification(network, "backup")
    assert [(proof.path, proof.ok) for proof in proofs] == [("backup", True)]


@pytest.mark.parametrize("echoed", [True, False])
def test_verification_packets_do_not_affect_link_loss_or_state(echoed: bool) -> None:
    network = healthy_network()
    for _ in range(20):
        run_verification(network, "backup", 2.0, lost=lambda _: not echoed)
    for prober in network.probers.values():
        for link in prober.links:
            assert (link.state, link.loss(network.now, 60)) == (UP, 0.0)
    assert network.changes == []


def test_replies_to_verification_packets_do_not_bring_a_dead_link_up() -> None:
    """Five replies in a row normally bring a link up, but only replies to that link's own probes count."""
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "backup"
    network.run(2)
    network.changes.clear()
    prober = network.probers["a"]
    seqs: set[int] = set()

    def transmit(sender: str, sends: list[ProbeDatagram]) -> None:
        """Let only verification packets and their echoes through the dead path."""
        for send in sends:
            packet = unpack(send.data, KEY)
            assert isinstance(packet, Packet)
            if not send.pinned:
                seqs.add(packet.seq)
            passes = not send.pinned or (sender == "b" and packet.kind is Kind.ECHO and packet.seq in seqs)
            network.lost = lambda sender, to, path: path == "backup" and not passes  # noqa: B023
            ProbeNetwork.transmit(network, sender, [send])

    network.transmit = transmit  # type: ignore[method-assign]
    for _ in range(10):
        network.verify("a", "b", "backup")
        network.run(1.5)
    assert [proof.ok for proof in prober.proofs] == [True] * 10
    assert network.state("a", "b", "backup") is DOWN
