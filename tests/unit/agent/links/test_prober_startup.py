"""Tests that new links come up without a false alarm, and that a restarted agent still detects an outage quickly."""

from __future__ import annotations

import pytest

from unit.agent.links.network_harness import DOWN, KEY, SUSPECT, UNKNOWN, UP, ProbeNetwork, config, healthy_network
from vagus_agent.links.prober import Prober
from vagus_lab.offline.incidents import CITIES, IncidentHarness


def start_probers(network: ProbeNetwork, nodes: str = "ab", *, first: bool, carrier: str = "overlay") -> ProbeNetwork:
    """Start new probers on `nodes`, at the slow probe rate of an idle pair."""
    for node in nodes:
        peer = "ab".replace(node, "")
        prober = Prober(config(node, (peer,)), KEY, ord(node), network.now, 0.0)
        if first:
            prober.mark_new(prober.links, network.now)
        prober.set_pace((), {peer: carrier}, network.now)
        network.probers[node], network.due[node] = prober, network.now
    return network


def fresh_network(**works_after_s: float) -> ProbeNetwork:
    network = start_probers(ProbeNetwork(("a", "b")), first=True)
    started_at = network.now
    network.lost = lambda sender, to, path: network.now - started_at < works_after_s.get(path, 0)
    return network


@pytest.mark.parametrize(
    ("overlay", "backup"),
    [(10.7, 0), (0, 21.4), (15, 15), (25.4, 20), (20, 36)],
    ids=["two-handshakes", "four-through-a-relay", "late-peer", "late-peer-backup-first", "late-peer-slow-backup"],
)
def test_slow_tunnel_startup_is_not_reported_as_an_outage(overlay: float, backup: float) -> None:
    network = fresh_network(overlay=overlay, backup=backup)
    network.run(max(overlay, backup) + 2)
    assert DOWN not in {change.new for _, change in network.changes}
    assert {link.state for prober in network.probers.values() for link in prober.links} == {UP}


@pytest.mark.parametrize(("paths", "within_s"), [(["overlay"], 13), (["backup"], 26), (["overlay", "backup"], 26)])
def test_path_that_is_dead_from_the_start_is_marked_down_at_both_ends(paths: list[str], within_s: float) -> None:
    network = fresh_network(**dict.fromkeys(paths, 1e9))
    network.run(within_s)
    assert all(len(network.down_changes(path)) == 2 for path in paths)


def test_only_one_end_sends_the_first_probe_over_a_new_tunnel() -> None:
    network = fresh_network(backup=5)
    network.run(0.5)
    assert sorted(prober.links[1].sent for prober in network.probers.values()) == [0, 1]


@pytest.mark.parametrize(("nodes", "carrier"), [("ab", "overlay"), ("ab", "backup"), ("a", "overlay")])
def test_agent_that_restarts_during_an_outage_detects_it_within_seconds(nodes: str, carrier: str) -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == carrier
    network.run(2)
    start_probers(network, nodes, first=False, carrier=carrier).run(6.51)
    assert network.state("a", "b", carrier) is network.state("b", "a", carrier) is DOWN


def test_silence_on_all_paths_does_not_confirm_a_verdict_of_the_peer() -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: sender == "a"
    network.run(10)
    assert [link.state for link in network.probers["b"].links] == [DOWN, DOWN]
    assert [link.peer_state for link in network.probers["a"].links] == [SUSPECT, SUSPECT]


def test_new_link_goes_down_although_its_peer_vanishes_during_the_wait() -> None:
    network = fresh_network(overlay=1e9)
    network.run(3)
    network.lost = lambda sender, to, path: True
    network.run(24)
    assert {link.state for prober in network.probers.values() for link in prober.links} == {DOWN}


@pytest.mark.parametrize(("sent_after_s", "expected"), [(-0.1, UP), (0.1, UNKNOWN)], ids=["older", "newer"])
def test_lost_probe_delays_a_new_link_only_if_sent_after_the_first_answered_one(sent_after_s, expected):
    network = fresh_network()
    prober, first = network.probers["a"], network.now + 1
    link = prober.links[0]
    prober._in_flight.add(link, 1, first + sent_after_s, idle=False, alarm=False, hurried=False)
    link.on_reply(0.2, first, first + 0.2, idle=False)
    prober._in_flight.expire(first + 2)
    link.on_reply(0.2, first + 2, first + 2.2, idle=False)
    assert link.state is expected


def test_missing_tunnel_endpoint_is_tolerated_only_while_a_link_starts() -> None:
    network = fresh_network(backup=1e9)
    network.run(2)
    for path in ("overlay", "backup"):
        network.probers["a"].on_send_refused("b", path, "no endpoint", network.now, unconfigured=True)
    assert [link.state for link in network.probers["a"].links] == [DOWN, UNKNOWN]
    network.run(25)
    assert "no endpoint" in dict(network.down_changes("backup"))["a"].reason


@pytest.mark.parametrize("rtt", [0.07, 0.14])
def test_round_trip_time_is_measured_afresh_when_a_link_becomes_relayed(rtt: float) -> None:
    network = fresh_network()
    network.delay = lambda *_: 0.05
    network.run(10)
    network.delay = lambda *_: rtt / 2
    network.probers["a"].set_transports(lambda _: ("relayed", "vps"), network.now)
    network.run_iteration("a")
    network.run(1)
    assert network.probers["a"].links[1].round_trip.smoothed == pytest.approx(rtt)


def test_one_probe_that_overtakes_several_others_counts_as_one_reordering() -> None:
    link = healthy_network().probers["a"].links[0]
    for seq in (105, 101, 102, 103, 104, 107, 106):
        link.on_peer_probe(late=seq not in (105, 107), seq=seq)
    assert link.reordered == 2


@pytest.mark.slow
def test_link_of_unknown_state_neither_opens_nor_closes_an_incident() -> None:
    harness, link = IncidentHarness(CITIES), (("berlin-1", "tokyo-1"), "backup")
    harness.unknown_for_s = 20.0
    for state, incidents in (("unknown", 0), ("down", 1), ("unknown", 1)):
        harness.link_states[link] = state
        harness.run(40)
        assert len(harness.open) == incidents


def test_dead_link_at_startup_is_not_blamed_on_a_node_that_reports_late() -> None:
    class LateNode(IncidentHarness):
        def _send_reports(self) -> None:
            self.mute = {"tokyo-1"} if self.now < 104 else set()
            super()._send_reports()

    harness = LateNode(CITIES)
    harness.dead = {(("berlin-1", "tokyo-1"), "backup")}
    harness.run(10)
    assert harness.open_codes == ["link berlin-1--tokyo-1/backup down"]


@pytest.mark.parametrize(("install_s", "incidents"), [(300, 0), (1000, 1)])
@pytest.mark.slow
def test_newly_added_node_causes_no_incident_while_it_is_being_installed(install_s, incidents):
    harness = IncidentHarness({"home": ("a", "b")})
    harness.fleet._expected = frozenset(harness.names)
    harness.fleet.expect("c")
    harness.run(install_s)
    harness.fleet_harness.seq["c"] = 0
    harness.names, harness.peers["c"], harness.site_of["c"] = ("a", "b", "c"), [], "home"
    harness.fleet.on_presence(harness.presence("c"), harness.now)
    harness.run(60)
    assert harness.last_id == incidents
