"""Tests that pairs with traffic are probed quickly and idle pairs cheaply."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from support.seed_share import share
from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from unit.agent.links.network_harness import ProbeNetwork
from vagus_agent.config import Peer
from vagus_agent.diagnostics import volume
from vagus_agent.links.pace import MAX_WATCHED, PeerRanking
from vagus_protocol.messages import LinkState

NAMES = tuple(f"n{number:02}" for number in range(18))
DAY_S = 86400
# Size of a probe or echo, including its IP and UDP headers and WireGuard's encapsulation.
PACKET_BYTES = 176


def running_network(*pairs: tuple[str, str], names: tuple[str, ...] = NAMES, seed: int = 1) -> ProbeNetwork:
    """Return a fleet that has run for a minute, in which only `pairs` have traffic."""
    network = ProbeNetwork(names, seed)
    set_pace(network, *pairs)
    network.run(60)
    return network


def set_pace(network: ProbeNetwork, *pairs: tuple[str, str]) -> None:
    for name, prober in network.probers.items():
        watched = {a if b == name else b for a, b in pairs if name in (a, b)}
        prober.set_pace(watched, dict.fromkeys(network.probers, "overlay"), network.now)
        network.due[name] = network.now


def cut(network: ProbeNetwork, node: str, path: str, other: str = "") -> float:
    """Cut `path` between `node` and `other` (or all peers if `other` is ""), and return the time of the cut."""
    network.lost = lambda sender, to, via: via == path and node in (sender, to) and (not other or other in (sender, to))
    return network.now


def detection_times(network: ProbeNetwork, since: float, node: str) -> dict[str, float]:
    """Map each peer to the seconds after `since` at which `node` marked a link to that peer down."""
    return {
        change.link.peer: change.at - since
        for name, change in network.changes
        if name == node and change.new is LinkState.DOWN and change.at >= since
    }


@pytest.mark.slow
def test_eighteen_idle_nodes_come_up_quickly_and_use_little_bandwidth() -> None:
    network = ProbeNetwork(NAMES)
    set_pace(network)
    network.run(3)
    assert {link.state for prober in network.probers.values() for link in prober.links} == {LinkState.UP}
    network.run(60)
    before, seconds = network.sent, 600
    network.run(seconds)
    # Each packet counts twice: once for its sender and once for its receiver.
    daily_bytes_per_pair = 2 * (network.sent - before) / len(NAMES) / (len(NAMES) - 1) / seconds * DAY_S * PACKET_BYTES
    assert daily_bytes_per_pair < 5e6


@pytest.mark.parametrize("seed", share(range(6)))
def test_idle_pair_detects_dead_path_within_one_quiet_interval(seed: int) -> None:
    network = running_network(names=NAMES[:2], seed=seed)
    network.run(seed % 6 * 1.7)
    since = cut(network, NAMES[0], "overlay")
    network.run(30)
    assert detection_times(network, since, NAMES[0])[NAMES[1]] < 18.5
    network.lost = lambda *_: False
    set_pace(network)
    network.run(7)
    assert network.state(NAMES[0], NAMES[1], "overlay") is LinkState.UP


@pytest.mark.slow
def test_failed_link_to_one_peer_makes_the_node_probe_its_idle_peers_too() -> None:
    network = running_network((NAMES[0], NAMES[1]))
    since = cut(network, NAMES[0], "overlay")
    network.run(1)
    delays = detection_times(network, since, NAMES[0])
    assert delays.keys() == set(NAMES[1:])
    assert max(delays.values()) < 0.6


def test_links_return_to_shared_send_times_so_that_the_agent_wakes_up_rarely() -> None:
    network = running_network(names=NAMES[:5])
    for peer in NAMES[1:5]:
        network.doubt(NAMES[0], peer, "overlay")
        network.run(0.7)
    assert len({link.schedule.next_send for link in network.probers[NAMES[0]].links if link.path == "overlay"}) == 1


def test_pair_is_probed_immediately_when_it_gets_traffic() -> None:
    network = running_network(names=NAMES[:3])
    since = cut(network, NAMES[0], "overlay", NAMES[1])
    set_pace(network, NAMES[:2])
    network.run(0.5)
    assert detection_times(network, since, NAMES[0]).keys() == {NAMES[1]}


def test_standby_is_probed_immediately_when_primary_fails() -> None:
    network = running_network(NAMES[:2], names=NAMES[:2])
    network.run(2)
    cut(network, NAMES[0], "overlay")
    network.run(0.5)
    backup = next(link for link in network.probers[NAMES[0]].links if link.path == "backup")
    assert backup.last_reply is not None
    assert network.now - backup.last_reply < 0.5


def test_number_of_pairs_probed_at_full_rate_is_limited() -> None:
    watch = PeerRanking()
    watch.update({"n05": 0.0}, (), NAMES, 0.0)
    watch.update(dict.fromkeys(NAMES, 0.0), (), NAMES, 20.0)
    assert len(watch.watched) == MAX_WATCHED
    assert "n05" in watch.watched, "a watched peer must stay watched"
    assert watch.busy == set(NAMES) - watch.watched
    before = watch.watched
    watch.update({}, (), NAMES, 79.0)
    assert watch.watched == before
    watch.update({}, (), NAMES, 81.0)
    assert not watch.watched | watch.busy


def test_etcd_members_and_then_the_busiest_peers_are_probed_at_the_full_rate() -> None:
    watch, members = PeerRanking(), ("n16", "n17")
    traffic = {name: 1e6 - 1000 * abs(number - 7.4) for number, name in enumerate(NAMES[:14])}
    watch.update(traffic, (), NAMES, 0.0)
    watch.update(traffic, members, NAMES, 1.0)
    assert watch.watched == {*members, "n07", "n08"}
    watch.update(traffic | {"n01": 1.5e6}, members, NAMES, 2.0)
    assert watch.watched == {*members, "n07", "n08"}, "slightly more traffic must not displace a peer"
    watch.update(traffic | {"n01": 3e6}, members, NAMES, 3.0)
    assert watch.watched == {*members, "n07", "n01"}


@pytest.mark.parametrize("seed", range(8))
def test_busy_pair_detects_dead_path_within_a_second(seed: int) -> None:
    a, b = NAMES[:2]
    network = running_network(names=(a, b), seed=seed)
    for name, prober in network.probers.items():
        prober.set_pace((), {a: "overlay", b: "overlay"}, network.now, busy=(a, b))
        network.due[name] = network.now
    network.run(10 + seed / 8)
    since = cut(network, a, "overlay")
    network.run(2)
    assert detection_times(network, since, a)[b] < 1.0


def test_both_ends_probe_slower_when_one_has_too_many_busy_peers() -> None:
    server, worker = NAMES[:2]
    network = running_network(names=(server, worker))

    def intervals(watched: tuple[str, ...], busy: tuple[str, ...]) -> list[float]:
        for _ in range(4):
            network.probers[server].set_pace(watched, {worker: "overlay"}, network.now, busy)
            network.probers[worker].set_pace((server,), {server: "overlay"}, network.now)
            network.due = dict.fromkeys(network.due, network.now)
            network.run(1)
        return [network.probers[name].links[0].schedule.idle_interval for name in (server, worker)]

    assert intervals((), ()) == [18.0, 0.25], "the server has not seen the traffic yet"
    assert intervals((), (worker,)) == [0.5, 0.5]
    assert intervals((worker,), ()) == [0.25, 0.25]


@pytest.mark.parametrize(("overlay_s", "backup_s", "compared"), [(0.0012, 0.0004, False), (0.2, 0.1, True)])
def test_backup_is_probed_at_the_full_rate_only_if_it_is_clearly_faster_than_the_overlay(
    overlay_s, backup_s, compared
) -> None:
    network = ProbeNetwork(NAMES[:2])
    network.delay = lambda sender, to, path: (overlay_s if path == "overlay" else backup_s) / 2
    network.run(20)
    set_pace(network, NAMES[:2])
    assert [link.schedule.idle_interval for link in network.probers[NAMES[0]].links] == [
        0.25,
        0.25 if compared else 4.0,
    ]


def test_peer_that_left_the_fleet_is_no_longer_probed_at_full_rate() -> None:
    watch = PeerRanking()
    watch.update({"n05": 0.0}, ("n06",), NAMES, 0.0)
    watch.update({}, ("n06",), NAMES[:3], 1.0)
    assert not watch.watched


def test_daily_traffic_is_estimated_plausibly_for_a_fleet_of_18_nodes() -> None:
    config = replace(
        AGENT_CONFIG, peers=tuple(Peer(name=name, addresses=()) for name in NAMES[1:]), paths=AGENT_CONFIG.paths[:2]
    )
    idle_mb = volume.reports_mb(config) + sum(volume.probes_mb(config, peer, watched=False) for peer in config.peers)
    assert 50 < idle_mb < 200
    assert 230 < volume.probes_mb(config, config.peers[0], watched=True) < 290
    assert 20 < volume.probes_mb(config, config.peers[0], watched=True, protected=True) < 40


def test_raising_the_probe_rate_is_not_mistaken_for_a_late_event_loop() -> None:
    network = running_network(names=NAMES[:3])
    for prober in network.probers.values():
        prober.pop_worst_lag()
    set_pace(network, NAMES[:2])
    network.run(1)
    assert max(prober.pop_worst_lag() for prober in network.probers.values()) < 0.01


@pytest.mark.parametrize("seed", range(5))
def test_probes_delayed_by_an_outage_do_not_count_as_jitter_afterwards(seed: int) -> None:
    network = ProbeNetwork(("a", "b"), seed, delay=lambda *_: 0.06)

    def run(seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            for node, prober in network.probers.items():
                prober.set_pace((), dict.fromkeys(network.probers, "backup"), network.now)
                network.due[node] = network.now
            network.run(0.1)

    network.run(10)
    recovers_at = network.now + 4
    network.delay = lambda _, __, path: 0.06 + (max(recovers_at - network.now, 0.0) if path == "overlay" else 0.0)
    network.run(2)
    assert len(network.down_changes()) == 2
    run(40)
    links = [link for prober in network.probers.values() for link in prober.links if link.path == "overlay"]
    assert [(link.state, link.round_trip.variation <= 0.025) for link in links] == [(LinkState.UP, True)] * 2
    sent = [link.sent for link in links]
    run(15)
    assert all(link.sent - before <= 1 for link, before in zip(links, sent, strict=True))


def test_sustained_jitter_adds_few_probes_to_an_idle_link() -> None:
    network = ProbeNetwork(("a", "b"))
    network.delay = lambda *_: 0.03 + network.random.uniform(0.0, 0.2)
    network.run(10)
    set_pace(network)
    network.run(600)
    link = network.probers["a"].links[0]
    before = link.sent
    network.run(3600)
    assert link.round_trip.variation > 0.025
    assert link.sent - before < 3 * 3600 / 18


@pytest.mark.parametrize("wait_s", range(0, 54, 7))
@pytest.mark.parametrize("sender", NAMES[:2])
@pytest.mark.parametrize(("paths", "bound_s"), [("overlay", 18.5), ("overlay backup", 22)])
def test_both_ends_of_an_idle_pair_notice_a_failure_in_time_although_one_mostly_listens(
    paths: str, bound_s: float, sender: str, wait_s: int
) -> None:
    network = running_network(names=NAMES[:2])
    network.run(54 + wait_s)
    links = [prober.links[0] for prober in network.probers.values()]
    before = [link.sent for link in links]
    network.run(108)
    assert sorted(link.sent - sent for link, sent in zip(links, before, strict=True)) == [2, 6]
    assert all(network.now - link.proven_at <= 18 for link in links)
    network.lost = lambda source, to, path: source == sender and path in paths
    network.run(bound_s)
    assert [link.state for link in links] == [LinkState.DOWN] * 2
