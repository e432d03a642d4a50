"""Tests sleeping pairs in virtual time, with the real probers and a model of Tailscale's handshakes."""

from __future__ import annotations

import re
from itertools import combinations

import pytest

from sim import layouts, storms
from sim.sleeping_fleet import Fleet
from support.seed_share import sixth
from vagus_agent.base.schedule import periods
from vagus_agent.links import sleep
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_controller.views.explain import explain_pair
from vagus_lab.soak.judge import judge
from vagus_lab.soak.schedule import TimedFault
from vagus_protocol.messages import Relay, Transport

_AUSTIN = ("pi4", "pi5", "pi6")
# An awake fleet can need this long to notice that Tailscale has failed under idle pairs.
_QUIET_S = 19.0


def test_idle_pairs_sleep_and_are_checked_without_disturbing_the_reports():
    fleet = Fleet(layout="large:named:pi1,pi4,pi7")
    asleep, engine = fleet.asleep(), fleet.controller.engine
    assert len(asleep) >= len(fleet.pairs) - 10
    assert not set(asleep) & set(combinations(fleet.layout.etcd, 2))
    before = {pair: fleet.links.sessions[frozenset(pair)].active_s for pair in asleep}
    reports = {name: agent.core._report_seq for name, agent in fleet.agents.items()}
    witnesses = [pair for pair in fleet.pairs if pair not in asleep and frozenset(pair) not in fleet.links.busy]
    sent = {pair: sum(link.sent for link in fleet.ends(pair)) for pair in witnesses}
    fleet.run(sleep.CHECK_S + 5)
    # One end of a witness pair mostly listens.
    for pair in witnesses:
        assert 1 < (sum(link.sent for link in fleet.ends(pair)) - sent[pair]) * sleep.WITNESS_S / sleep.CHECK_S < 1.7
    for pair in asleep:
        assert 0 < fleet.links.sessions[frozenset(pair)].active_s - before[pair] < 0.17 * sleep.CHECK_S, pair
        assert all(
            engine.links.status(engine.fleet, pair, path, fleet.controller.process.now).proven
            for path in ("overlay", "backup")
        )
    idle = [name for name in fleet.agents if name not in fleet.layout.etcd]
    assert all(fleet.agents[name].core._report_seq - reports[name] <= 62 for name in idle)
    assert (fleet.changes, fleet.titles()) == ([], [])


@pytest.mark.parametrize("layout", ["reference:named:", "large:named:"])
def test_small_fleet_and_the_setting_keep_every_pair_awake(layout, monkeypatch):
    monkeypatch.setattr(layouts.Layout, "sleeps", True)
    fleet = Fleet(layout=layout, keep_awake=layout.startswith("large"))
    assert {link.schedule.idle_interval for pair in fleet.pairs for link in fleet.ends(pair)} == {18.0}


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["node", "site", "everywhere"])
def test_fault_of_a_node_a_site_or_the_network_moves_sleeping_pairs_right_after_the_witnesses(fault):
    for seed in sixth(range(6)):
        fleet = Fleet(seed)
        pairs = {"node": fleet.leaving(["pi5"]), "site": fleet.leaving(_AUSTIN), "everywhere": set(fleet.pairs)}[fault]
        fleet.cut(pairs)
        assert fleet.run(_QUIET_S, fleet.moved) < sleep.WITNESS_S + 1.5
        assert fleet.run(_QUIET_S, lambda fleet=fleet, pairs=pairs: fleet.moved() >= pairs) < 2.5
        fleet.run(90)
        assert fleet.moved() == pairs
        subject = {"node": "of pi5 is down", "site": "of site austin is down", "everywhere": "across the fleet"}[fault]
        assert [subject in title for title in fleet.titles()] == [True]


def test_pairs_that_have_failed_back_cost_the_policy_no_more_than_before(monkeypatch):
    fleet = Fleet()
    policy, evaluated = fleet.controller.engine.failover, []
    propose = policy.propose
    monkeypatch.setattr(policy, "propose", lambda *arguments: evaluated.append(1) or propose(*arguments))

    def count_evaluations():
        evaluated.clear()
        fleet.run(360)
        return len(evaluated)

    before = count_evaluations()
    fleet.cut(fleet.pairs)
    fleet.run(60)
    for wire in fleet.network.wires:
        fleet.network.change(wire, cut=False)
    fleet.run(600)
    assert (len(policy.intents), fleet.moved()) == (len(fleet.pairs), set())
    assert count_evaluations() < 1.5 * before


def test_witnesses_that_take_the_relay_for_a_while_wake_no_other_pair():
    fleet = Fleet()
    plan, relays = fleet.controller.engine.leader._wakefulness.plan, fleet.agents["pi5"].relays
    links = [(peer, "overlay") for pair in plan.witnesses if "pi5" in pair for peer in pair if peer != "pi5"]
    direct = dict.fromkeys(links, TailscaleConnection(Relay.DIRECT, Transport.DIRECT))
    relayed = dict.fromkeys(links, TailscaleConnection(Relay.DERP, Transport.RELAYED))
    relays.update(direct)
    fleet.run(300)
    before = set(plan.sleeping)
    for connections, seconds in [(relayed, 40), (direct, 29)] * 2:
        relays.update(connections)
        fleet.run(seconds, lambda: plan.sleeping != before)
    assert plan.sleeping == before


@pytest.mark.sampled
@pytest.mark.parametrize(
    "fault", [TimedFault("power-cut", ("pi5",), 0, 999), TimedFault("agent-kill", ("pi4",), 0, 999)]
)
def test_controller_that_leaves_out_ticks_notifies_as_soon(fault, monkeypatch):
    sent, rests = [], []
    for may_rest in (False, True):
        fleet = Fleet()
        engine = fleet.controller.engine

        def tick(now, wall, engine=engine, tick=engine.tick):
            rests.append(engine.skip_tick(now))
            if not rests[-1]:
                tick(now, wall)

        if may_rest:
            monkeypatch.setattr(engine, "tick", tick)
        fleet.run(60)
        calm_ticks = len(rests)
        assert engine.fleet.timeout_factor < 1.001
        fleet._inject(fault)
        fleet.run(100)
        sent.append([(each.title, round(each.at, 3)) for each in fleet._sent])
    assert sent[0] == sent[1] != []
    assert 0.45 < sum(rests[:calm_ticks]) / calm_ticks <= 0.5
    assert not any(rests[-100:])


def test_sleeping_pairs_fail_over_without_a_controller():
    fleet = Fleet()
    fleet._inject(TimedFault("controller-kill", (), 0, 999))
    fleet.run(30)
    assert fleet.asleep()
    fleet.cut(fleet.pairs)
    assert fleet.run(_QUIET_S, lambda: len(fleet.moved()) == len(fleet.pairs)) < sleep.WITNESS_S + 4


@pytest.mark.sampled
@pytest.mark.parametrize(("kind", "nodes"), [("power-cut", ("pi5",)), ("power-cut", _AUSTIN), ("agent-kill", ("pi5",))])
def test_silent_node_is_reported_as_soon_as_in_an_awake_fleet(kind, nodes):
    sent = []
    for keep_awake in (True, False):
        fleet = Fleet(keep_awake=keep_awake)
        fleet._inject(TimedFault(kind, nodes, 0, 999))
        fleet.run(100)
        assert not fleet.moved()
        sent += fleet._sent
    awake, asleep = sent
    assert asleep.title == awake.title
    # The first missed probe can come up to one interval later.
    assert asleep.at <= awake.at + sleep.WITNESS_S


@pytest.mark.parametrize("stalls", [0, 1])
def test_traffic_wakes_a_pair_and_its_handshake_is_no_cut(stalls):
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.links.sessions[frozenset(pair)].stalls = stalls
    fleet.links.start_traffic(*pair)
    # The kernel reports traffic that gets no answer. The agent finds other traffic with its next glance.
    limit_s = 0.5 if stalls else periods.TRAFFIC_GLANCE.calm_s
    assert fleet.run(10, lambda: not fleet.ends(pair)[0].sleep.asleep) < limit_s
    fleet.run(30)
    assert not any(link.sleep.has_slept for link in fleet.ends(pair))
    assert (fleet.changes, fleet.moved()) == ([], set())
    fleet.links.busy.clear()
    assert fleet.run(200, lambda: pair in fleet.asleep()) < 100


def test_one_packet_wakes_a_pair_briefly():
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.run(100)
    fleet.links.send_slight_traffic(*pair)
    assert fleet.run(60, lambda: pair not in fleet.asleep()) <= 30
    assert fleet.run(300, lambda: pair in fleet.asleep()) <= 150
    assert fleet.changes == []


def test_pair_with_slight_but_steady_traffic_is_watched_as_in_an_awake_fleet():
    fleet = Fleet()
    pair = fleet.cold_pair()
    for _ in range(40):
        fleet.links.send_slight_traffic(*pair)
        fleet.run(10)
    assert pair not in fleet.asleep()
    assert not any(link.sleep.is_cold(link.schedule.last_sent) for link in fleet.ends(pair))
    fleet.cut([pair])
    fleet.links.start_traffic(*pair)
    assert fleet.run(_QUIET_S, fleet.moved) < 1.0


def test_jitter_that_a_sleeping_link_last_measured_is_no_reason_to_move():
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.ends(pair)[0].round_trip.variation = 0.07
    fleet.run(300)
    assert fleet.titles() == []
    assert fleet.ends(pair)[0].round_trip.variation < 0.03
    assert pair in fleet.asleep()


def test_sleeping_pair_whose_path_has_become_slow_is_reported_after_its_next_check():
    fleet = Fleet()
    pair = fleet.cold_pair()
    for a, b in (pair, pair[::-1]):
        fleet.network.change((a, b, "overlay"), delay=0.45)
    assert fleet.run(2 * sleep.CHECK_S, fleet.titles) < sleep.CHECK_S + 330
    assert [all(node in title for node in pair) for title in fleet.titles()] == [True]


def test_handshakes_do_not_cross_when_the_backup_of_sleeping_pairs_fails():
    fleet = Fleet()
    for wire in fleet.network.wires:
        if wire[2] == "backup":
            fleet.network.change(wire, cut=True)
    fleet.run(100)
    assert {path for _, path, _ in fleet.downs()} == {"backup"}
    assert ["the backup" in title for title in fleet.titles()] == [True]


def test_check_survives_three_lost_handshakes():
    fleet = Fleet()
    pair = fleet.cold_pair()
    session = fleet.links.sessions[frozenset(pair)]
    session.stalls = 3
    fleet.run(sleep.CHECK_S + 30, lambda: not session.stalls)
    fleet.run(30)
    assert fleet.links._is_open(*pair)
    assert (fleet.changes, pair in fleet.asleep()) == ([], True)


@pytest.mark.sampled
@pytest.mark.parametrize("end", [0, 1])
def test_session_that_breaks_right_after_a_check_is_no_cut(end):
    """A peer may answer two copies of one handshake. WireGuard then needs 15 s to notice that the keys differ."""
    fleet = Fleet()
    pair = fleet.cold_pair()
    link, agent = fleet.ends(pair)[end], fleet.agents[pair[end]]
    fleet.run(sleep.CHECK_S + 60, lambda: not link.sleep.is_cold(agent.process.now))
    fleet.links.sessions[frozenset(pair)].broken_until = fleet.scheduler.now + 15.4
    agent.core.prober.probe_soon(link.peer, link.path, agent.process.now)
    agent.poll_prober()
    fleet.run(300)
    assert (fleet.changes, fleet.titles(), pair in fleet.asleep()) == ([], [], True)


def test_one_end_of_a_sleeping_pair_mostly_listens_on_the_backup():
    fleet = Fleet()
    pair = fleet.cold_pair()
    backups = [fleet.agents[node]._links[peer][1] for node, peer in (pair, pair[::-1])]
    before = [link.sent for link in backups]
    fleet.run(9 * 54)
    assert sorted(link.sent - sent for link, sent in zip(backups, before, strict=True)) == [3, 9]
    for a, b in (pair, pair[::-1]):
        fleet.network.change((a, b, "backup"), cut=True)
    assert fleet.run(120, lambda: all(link.state == "down" for link in backups)) < 60


@pytest.mark.parametrize(("has_traffic", "limit_s"), [(True, 8.0), (False, sleep.CHECK_S + 20)])
def test_fault_of_one_sleeping_pair_is_found_and_reported(has_traffic, limit_s):
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.cut([pair])
    if has_traffic:
        fleet.links.start_traffic(*pair)
    assert fleet.run(2 * limit_s, fleet.moved) < limit_s
    fleet.run(100)
    assert fleet.moved() == {pair}
    assert [all(node in title for node in pair) for title in fleet.titles()] == [True]


@pytest.mark.parametrize("failed_end", [0, 1])
def test_traffic_does_not_wait_for_a_handshake_with_a_node_that_has_lost_tailscale(failed_end):
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.cut(fleet.leaving([pair[failed_end]]))
    fleet.links.start_traffic(*pair)
    assert fleet.run(_QUIET_S, lambda: pair in fleet.moved()) < 1.6


def test_drill_waits_until_its_pair_is_awake():
    fleet = Fleet()
    pair = fleet.cold_pair()
    fleet.links.sessions[frozenset(pair)].stalls = 2
    fleet.controller.command("drill", "--".join(pair))
    fleet.run(40)
    assert fleet.controller.engine.drills.last[pair].ok
    assert (fleet.downs(), fleet.moved()) == ([], set())


def test_older_agent_that_keeps_probing_does_no_harm():
    fleet = Fleet()
    old = fleet.agents["pi5"].core
    old._allow_sleep({}, fleet.agents["pi5"].process.now)
    old._allow_sleep = lambda *_: None
    fleet.run(300)
    assert (fleet.changes, fleet.titles()) == ([], [])
    pair = next(pair for pair in fleet.leaving(["pi5"]) if any(link.sleep.asleep for link in fleet.ends(pair)))
    fleet.cut([pair])
    assert fleet.run(2 * _QUIET_S, fleet.moved) < _QUIET_S + 1


def test_why_gives_the_age_of_the_last_check():
    fleet = Fleet()
    pair = fleet.cold_pair()
    checks = explain_pair(fleet.controller.engine, "--".join(pair), fleet.controller.process.now)
    [text] = [check.text for check in checks if check.what == "overlay proven"]
    assert re.fullmatch(r"the pair is idle and sleeps, and .+ was last checked \d+ (s|min).* ago", text)


@pytest.mark.sampled
@pytest.mark.parametrize("layout", ["large", "large-two-homes", "large-home"])
def test_notifications_are_true_in_a_storm(layout):
    for seed in sixth(range(100, 106)):
        storm = storms.prepare(seed, layout)
        assert [storm.explain(failure) for failure in judge(storm.play())] == []
