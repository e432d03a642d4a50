"""Tests in virtual time that traffic does not wait for a sleeping pair, and that faults wake only the right pairs."""

from __future__ import annotations

import re

import pytest

from sim import previous_agent
from sim.sleeping_fleet import Fleet
from support.seed_share import sixth
from vagus_controller.api.metrics import render_metrics
from vagus_controller.history.availability import AvailabilityMeter
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.soak.schedule import TimedFault

# TCP repeats its first SYN after this many seconds.
_SYN_S = 1.0
_OLD_NODES = {"pi2", "pi4", "pi6", "pi8"}


def connects(fleet, pair):
    """Return whether the pair's packets get through in both directions."""
    routes = {(a, b): fleet._route(a, b) for a, b in (pair, pair[::-1])}
    has_session = "overlay" not in routes.values() or fleet.links._is_open(*pair)
    return has_session and all(fleet.network.carries(*ends, path) for ends, path in routes.items())


def first_connection_s(fleet, pair):
    fleet.links.start_traffic(*pair)
    return fleet.run(30, lambda: connects(fleet, pair))


def stop_controller(fleet):
    fleet._inject(TimedFault("controller-kill", (), 0, 9999))
    fleet.run(30)


def restore(fleet):
    for wire in fleet.network.wires:
        fleet.network.change(wire, cut=False)


def assert_nothing_was_counted(fleet):
    policy, now = fleet.controller.engine.failover, fleet.controller.process.now
    saved = policy.snapshot(now)
    assert (policy.intents, saved.damped, saved.moves_s, fleet.titles(), fleet.downs()) == ({}, [], [], [], [])


def test_both_ends_open_the_link_while_tailscales_relay_is_down():
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.links.has_relay = False
    fleet.links.start_traffic(*pair)
    assert fleet.run(30, lambda: fleet.links._is_open(*pair)) < _SYN_S
    fleet.run(20)
    assert (fleet.changes, fleet.moved()) == ([], set())


@pytest.mark.parametrize("has_controller", [True, False])
def test_traffic_takes_the_backup_while_handshakes_stall_and_returns_with_the_first_answers(has_controller):
    fleet = Fleet()
    if not has_controller:
        stop_controller(fleet)
    pair = fleet.cold_pair()
    fleet.links.sessions[frozenset(pair)].stalls = 4
    assert first_connection_s(fleet, pair) < _SYN_S
    assert fleet.moved() == {pair}
    assert fleet.run(30, lambda: not connects(fleet, pair) or fleet.links._is_open(*pair)) > 5
    assert fleet.run(30, lambda: not connects(fleet, pair) or not fleet.moved()) < 2
    assert connects(fleet, pair)
    fleet.run(100)
    assert (fleet.changes, fleet.moved()) == ([], set())
    if has_controller:
        assert_nothing_was_counted(fleet)


@pytest.mark.sampled
@pytest.mark.parametrize("has_controller", [True, False])
def test_provisional_move_becomes_a_failover_without_a_gap(has_controller):
    fleet = Fleet()
    if not has_controller:
        stop_controller(fleet)
    pair = fleet.cold_pair()
    fleet.cut([pair])
    assert first_connection_s(fleet, pair) < _SYN_S
    fleet.run(100, lambda: not connects(fleet, pair))
    assert (connects(fleet, pair), fleet.moved()) == (True, {pair})
    if has_controller:
        assert [all(node in title for node in pair) for title in fleet.titles()] == [True]
        assert fleet.controller.engine.failover.intents[pair].path == "backup"
    else:
        assert all(fleet.agents[node].selector.state.reflex for node in pair)


def move_provisionally(fleet):
    """Return a pair whose traffic takes the backup, because its handshakes stall for about 10 s."""
    pair = fleet.cold_pair()
    fleet.links.sessions[frozenset(pair)].stalls = 4
    first_connection_s(fleet, pair)
    fleet.run(0.2)
    assert fleet.moved() == {pair}
    return pair


def assert_returns_with_the_first_answers(fleet, pair):
    fleet.run(30, lambda: not connects(fleet, pair) or fleet.links._is_open(*pair))
    assert fleet.run(30, lambda: not connects(fleet, pair) or not fleet.on_backup()) < 2
    assert connects(fleet, pair)
    assert fleet.run(100, fleet.on_backup) == pytest.approx(100)


@pytest.mark.parametrize("stored", ["kept", "lost"])
def test_controller_that_takes_over_does_not_adopt_a_provisional_move(stored):
    fleet = Fleet()
    fleet.controller.crash()
    fleet.broker_stops()
    fleet.broker_starts(stored)
    fleet.run(30)
    pair = move_provisionally(fleet)
    fleet.controller.start(stored)
    fleet.run(30, lambda: fleet.controller.leads)
    assert (fleet.moved(), fleet.links._is_open(*pair)) == ({pair}, False)
    assert_returns_with_the_first_answers(fleet, pair)
    assert_nothing_was_counted(fleet)


@pytest.mark.sampled
@pytest.mark.parametrize("has_controller", [True, False])
@pytest.mark.parametrize("end", [0, 1])
def test_provisional_move_stays_provisional_when_an_agent_restarts(end, has_controller):
    fleet = Fleet()
    if not has_controller:
        stop_controller(fleet)
    pair = move_provisionally(fleet)
    fleet.agents[pair[end]].crash()
    fleet.agents[pair[end]].start()
    assert_returns_with_the_first_answers(fleet, pair)
    if has_controller:
        assert_nothing_was_counted(fleet)


@pytest.mark.sampled
@pytest.mark.parametrize("has_controller", [True, False])
def test_provisional_move_becomes_a_failover_although_an_agent_restarts(has_controller):
    fleet = Fleet()
    if not has_controller:
        stop_controller(fleet)
    fleet.cut([fleet.cold_pair()])
    pair = move_provisionally(fleet)
    fleet.agents[pair[0]].crash()
    fleet.agents[pair[0]].start()
    fleet.run(100, lambda: not connects(fleet, pair))
    assert (connects(fleet, pair), fleet.moved()) == (True, {pair})
    assert not any(fleet.agents[node].selector.state.provisional for node in pair)


@pytest.mark.sampled
@pytest.mark.parametrize("end", [0, 1])
@pytest.mark.parametrize("obstacle", ["bound server", "masquerading", "pause"])
def test_neither_end_moves_early_if_a_move_could_do_harm_at_one_of_them(obstacle, end):
    fleet = Fleet()
    pair = fleet.cold_pair()
    agent = fleet.agents[pair[end]]
    if obstacle == "bound server":
        agent.bound = agent.name
    elif obstacle == "masquerading":
        agent.core.on_masquerading(True)
    else:
        fleet.controller.command("pause", agent.name)
    fleet.run(3)
    fleet.links.sessions[frozenset(pair)].stalls = 2
    fleet.links.start_traffic(*pair)
    assert fleet.run(30, lambda: any(fleet.agents[node].selector.moved for node in pair)) == pytest.approx(30)
    assert connects(fleet, pair)


@pytest.mark.parametrize(
    ("has_traffic", "is_bound", "expected_s"), [(True, False, 0.7), (True, True, 6.3), (False, False, 0)]
)
def test_traffic_down_counts_the_time_that_traffic_waited(has_traffic, is_bound, expected_s):
    fleet = Fleet()
    pair, meter, total_s = fleet.cold_pair(), AvailabilityMeter(), 0.0
    fleet.agents[pair[0]].bound = pair[0] * is_bound
    fleet.run(10)
    fleet.cut([pair])
    if has_traffic:
        fleet.links.start_traffic(*pair)
    while not fleet.titles():
        total_s += meter.sample(fleet.controller.engine, fleet.controller.process.now).traffic_down_s
        fleet.run(1)
        assert fleet.scheduler.now < 2000
    assert total_s == pytest.approx(expected_s, abs=0.25)


def test_metrics_give_the_age_of_a_sleeping_links_proof():
    fleet = Fleet()
    view = EngineSnapshot(fleet.controller.engine, fleet.controller.process.now).full_view()
    found = re.findall(
        r'vagus_link_check_age_seconds{pair="(.*)",path="overlay"} (.*)', render_metrics(view, 0, 0).decode()
    )
    ages = {tuple(name.split("--")): float(age) for name, age in found}
    assert ages.keys() == set(fleet.asleep())
    assert 100 < ages[fleet.cold_pair()] < fleet.scheduler.now


@pytest.mark.parametrize("has_controller", [True, False])
def test_cut_between_two_homes_moves_all_their_pairs(has_controller):
    for seed in sixth(range(6)):
        fleet = Fleet(seed)
        if not has_controller:
            stop_controller(fleet)
        between = {pair for pair in fleet.pairs if {fleet.layout.sites[node] for node in pair} == {"tokyo", "austin"}}
        uninvolved = set(fleet.asleep()) - between
        fleet.cut(between)
        assert fleet.run(700, lambda fleet=fleet, between=between: fleet.moved() >= between) < 14
        assert fleet.moved() == between
        assert has_controller or uninvolved <= set(fleet.asleep())


def test_node_that_has_lost_its_witnesses_does_not_cross_the_handshake_of_a_healthy_peer():
    fleet = Fleet(2)
    between = {pair for pair in fleet.pairs if {fleet.layout.sites[node] for node in pair} == {"tokyo", "austin"}}
    fleet.cut(between)
    fleet.run(20)
    failed = {change.link for change in fleet.changes if change.new == "down"}
    assert failed == {end for pair in between for end in fleet.ends(pair)}


def test_node_whose_tailscale_flaps_lets_the_other_pairs_sleep():
    fleet = Fleet()
    flapping, samples = fleet.leaving(["pi5"]), []
    before = len(set(fleet.asleep()) - flapping)
    for _ in range(3):
        fleet.cut(flapping)
        fleet.run(20)
        assert fleet.moved() == flapping
        restore(fleet)
        for _ in range(10):
            fleet.run(20)
            samples.append(len(set(fleet.asleep()) - flapping))
    # The node's witnesses need other witnesses meanwhile.
    assert min(samples[10:]) >= before - 3


def set_loss(fleet, share):
    for wire in fleet.network.wires:
        fleet.network.change(wire, loss=share)


def cold_pairs(fleet):
    return [pair for pair in fleet.asleep() if not fleet.links._is_open(*pair)]


def wake_with_loss(fleet, wakings):
    """Wake cold pairs in rounds, and return how long each connection waited."""
    waits_s, open_pairs = [], []

    def are_connected():
        return all(connects(fleet, pair) for pair in open_pairs)

    for _ in range(wakings // 10):
        fleet.run(300)
        set_loss(fleet, 0.05)
        cold = cold_pairs(fleet)
        started = {pair[:: (-1) ** number]: fleet.scheduler.now + number / 4 for number, pair in enumerate(cold)}
        for pair, at in started.items():
            fleet.scheduler.at(at, fleet.links.start_traffic, *pair)
        for _ in range(400):
            fleet.run(0.05)
            assert are_connected()
            for pair in [pair for pair, at in started.items() if at <= fleet.scheduler.now and connects(fleet, pair)]:
                waits_s.append(fleet.scheduler.now - started.pop(pair))
                open_pairs.append(pair)
            fleet.links.busy &= set(map(frozenset, [*started, *open_pairs[-4:]]))
        assert not started
        set_loss(fleet, 0)
        fleet.links.busy.clear()
        open_pairs.clear()
        if len(waits_s) >= wakings:
            break
    return waits_s


def mixed_fleet(old_nodes, tmp_path):
    fleet = Fleet(is_fast=True)
    if old_nodes:
        modules = previous_agent.load(tmp_path)
        for node in sorted(old_nodes):
            previous_agent.restart(fleet.agents[node], modules)
            fleet.run(10)
        fleet.run(200)
    return fleet


@pytest.mark.sampled
@pytest.mark.parametrize("old_nodes", [set(), _OLD_NODES])
def test_fleet_with_loss_wakes_its_pairs_a_hundred_times_without_an_incident(old_nodes, tmp_path):
    fleet = mixed_fleet(old_nodes, tmp_path)
    waits_s = wake_with_loss(fleet, 100)
    fleet.run(100)
    assert len(waits_s) >= 100
    assert max(waits_s) < 2 * _SYN_S
    assert_nothing_was_counted(fleet)


def test_hundred_short_connections_under_lasting_loss_cause_no_incident(tmp_path):
    """A pair with more traffic measures the loss, which is a fault of its own; see `test_lossy_pairs.py`."""
    fleet, wakings = mixed_fleet(_OLD_NODES, tmp_path), 0
    set_loss(fleet, 0.05)
    for _ in range(10):
        fleet.run(300)
        cold = cold_pairs(fleet)
        for pair in cold:
            fleet.links.send_slight_traffic(*pair)
            assert fleet.run(30, lambda pair=pair: connects(fleet, pair)) < 30
        if (wakings := wakings + len(cold)) >= 100:
            break
    fleet.run(100)
    assert wakings >= 100
    assert_nothing_was_counted(fleet)


@pytest.mark.parametrize("obstacle", ["", "bound server"])
def test_awake_pair_moves_before_the_verdict_only_if_both_ends_can(obstacle):
    fleet = Fleet()
    pair = fleet.cold_pair()
    if obstacle:
        fleet.agents[pair[1]].bound = pair[1]
    fleet.links.start_traffic(*pair)
    fleet.run(60)
    fleet.cut([pair])
    fleet.run(5, fleet.on_backup)
    assert (fleet.on_backup(), bool(fleet.downs())) == ({pair}, bool(obstacle))
    fleet.run(1)
    assert fleet.run(30, lambda: not connects(fleet, pair)) == pytest.approx(30)
    assert fleet.controller.engine.failover.intents[pair].path == "backup"
