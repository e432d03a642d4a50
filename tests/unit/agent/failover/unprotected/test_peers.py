"""Tests traffic that would not survive a move: how agents query each other about it, and the controller's warnings."""

from __future__ import annotations

from ipaddress import ip_network

import msgspec
import pytest

from sim.engine.engine_harness import ControllerHarness
from sim.engine.survival.survival_harness import SurvivalHarness
from vagus_agent import config
from vagus_agent.failover.unprotected import findings
from vagus_agent.failover.unprotected.peers import PeerExchange, unforwarded
from vagus_controller.core.fleet import unprotected_text as text
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.records import DrillRequest, Severity
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.messages import FirewallRule, Report, Unprotected
from vagus_protocol.messages import UnprotectedCode as Code
from vagus_protocol.ports import MAX_PORTS, MAX_PREFIXES, MAX_UNFORWARDED, TrafficAnswer, TrafficQuery

LAN = [ip_network("192.168.30.0/24")]
NO_PORTS = frozenset()
ANSWERS = dict.fromkeys(Code, "partly") | {
    Code.TAILSCALE_SSH: "yes",
    Code.CLIENT_ADDRESS: "yes",
    Code.TAILSCALE_DNS: "yes",
    Code.NAMES_ELSEWHERE: "yes",
    Code.FORWARDING_UNCHECKED: "unknown",
    Code.FORWARDING_RETURN_ROUTE: "unknown",
}
SESSION = Unprotected(code=Code.TAILSCALE_SESSION, peer="b", ports=(22,))


def finding(code):
    rule = FirewallRule(table="ip filter", chain="FORWARD", manager="ufw")
    return Unprotected(code=code, networks=("172.17.0.0/16",), ports=(443,), path="backup", rule=rule)


def query_times(exchange, prefixes, ports, *, answers):
    times = []
    for now in range(0, 400, 5):
        if exchange.next_query(prefixes, ports, now):
            times.append(now)
            if answers:
                exchange.on_answer(TrafficAnswer())
    return times


@pytest.mark.parametrize(
    ("prefixes", "ports", "answers", "times"),
    [
        ([], NO_PORTS, True, []),
        ([], frozenset({6443}), True, [0, 300]),
        ([], frozenset({6443}), False, [*range(0, 50, 5), *range(345, 395, 5)]),
        (LAN, NO_PORTS, True, [0, 60, 120, 180, 240, 300, 360]),
    ],
    ids=["idle", "connected", "peer-never-answers", "prefix"],
)
def test_peers_are_queried_rarely_and_only_if_there_is_traffic(prefixes, ports, answers, times):
    assert query_times(PeerExchange(), prefixes, ports, answers=answers) == times


def test_a_connection_to_a_port_inside_tailscaled_is_reported_while_it_is_open():
    exchange, ports = PeerExchange(), frozenset({22, 6443})
    assert exchange.next_query([], frozenset({6443}), 0)
    exchange.on_answer(TrafficAnswer())
    assert exchange.next_query([], ports, 5), "a new port triggers a query at once"
    exchange.on_answer(TrafficAnswer(tailscale_ports=(22, 443)))
    assert list(exchange.findings("b", [], ports)) == [SESSION]
    assert list(exchange.findings("b", [], frozenset({6443}))) == []


def test_forwarding_to_a_peers_lan_is_reported_as_unchecked_until_the_peer_answers():
    querying, forwarding = PeerExchange(), PeerExchange()
    forwarding.on_query(querying.next_query(LAN, NO_PORTS, 0), 0)
    assert [entry.code for entry in querying.findings("b", LAN, NO_PORTS)] == [Code.FORWARDING_UNCHECKED]
    querying.on_answer(TrafficAnswer())
    assert list(querying.findings("b", LAN, NO_PORTS)) == []

    forwarding.on_query(TrafficQuery(prefixes=("not a network",)), 1)
    assert forwarding.own_prefixes(1) == tuple(LAN)
    forwarding.on_query(querying.next_query([], NO_PORTS, 2), 2)
    assert forwarding.own_prefixes(2) == (), "a removed prefix is withdrawn"


def test_answer_shows_which_subnets_the_peer_forwards():
    exchange, subnet = PeerExchange(), str(LAN[0])
    exchange.on_answer(TrafficAnswer())
    exchange.next_query(LAN, NO_PORTS, 0)
    assert exchange.forwards(subnet) is None, "the earlier answer was not about this subnet"
    assert exchange.on_answer(TrafficAnswer(unforwarded=(subnet,)))
    assert exchange.forwards(subnet) is False
    assert not exchange.on_answer(TrafficAnswer(unforwarded=(subnet,)))
    assert exchange.on_answer(TrafficAnswer())
    assert exchange.forwards(subnet) is True


@pytest.mark.parametrize(
    ("code", "path", "backups", "is_dropped"),
    [
        (Code.FORWARDING_BLOCKED, "backup", ["backup"], True),
        (Code.FORWARDING_BLOCKED, "lte", ["backup", "lte"], False),
        (Code.FORWARDING_OFF, "", ["backup", "lte"], True),
        (Code.FORWARDING_UNCHECKED, "", ["backup"], False),
    ],
)
def test_subnet_is_unforwarded_only_if_every_backup_drops_it(code, path, backups, is_dropped):
    found = [Unprotected(code=code, networks=(str(LAN[0]),), path=path)]
    assert unforwarded([*LAN, ip_network("10.9.0.0/16")], backups, found) == (str(LAN[0]),) * is_dropped


def test_peer_learns_that_the_backup_drops_traffic_also_after_its_restart():
    own, peer = PeerExchange(), PeerExchange()
    peer.on_query(own.next_query([], NO_PORTS, 0, drops=True), 0)
    own.on_answer(TrafficAnswer())
    assert peer.peer_drops(0)
    assert own.next_query([], NO_PORTS, 500, drops=True) is None, "a pair on the primary path needs no repeats"
    assert own.next_query([], NO_PORTS, 505, drops=True, moved=True).drops
    peer.on_query(own.next_query([], NO_PORTS, 506), 506)
    assert not peer.peer_drops(506)


def test_largest_query_and_answer_between_agents_fit_into_one_packet():
    prefix = "2001:2db8:1234:5678:1234:5678:1234:0/112"
    for message in (
        TrafficQuery(prefixes=(prefix,) * MAX_PREFIXES),
        TrafficAnswer(tailscale_ports=(65535,) * MAX_PORTS, unforwarded=(prefix,) * MAX_UNFORWARDED),
    ):
        assert len(msgspec.json.encode(message)) < 1120


def test_every_kind_of_traffic_that_cannot_move_has_a_description():
    settings = config.Config(
        fleet="f", node="a", addresses=(), paths=(), mqtt=config.MqttConfig(brokers=()), keys_file=""
    )
    for code in (*Code, "from-a-later-release"):
        is_known = code in set(Code)
        assert (f"reports {code}" not in findings.describe(settings, finding(code)).text) is is_known
        assert (f"({code})" not in text.describe(UnprotectedAt("a", finding(code)))) is is_known


@pytest.mark.slow
@pytest.mark.parametrize(("code", "answer"), [*ANSWERS.items(), ("from-a-later-release", "partly")])
def test_forecast_for_a_tailscale_outage_names_the_traffic_that_cannot_move(code, answer):
    harness = SurvivalHarness()
    harness.reports["a2"] = {"unprotected": (finding(code),)}
    scenario = harness.run().scenario("overlay")
    [risk] = (entry for entry in scenario.risks if entry.code == code)
    assert scenario.answer == answer
    assert risk.pairs == ("a1--a2", "a2--b1", "a2--c1", "a2--vps")
    assert "a2" in risk.text
    assert code not in [entry.code for entry in harness.scenario("c").risks], "no pair moves when another site fails"


def test_forecast_lists_a_risk_only_once_if_all_nodes_share_it():
    harness = SurvivalHarness()
    for name in harness.sites:
        harness.reports.setdefault(name, {})["unprotected"] = (Unprotected(code=Code.TAILSCALE_SSH_ONLY),)
    [risk] = (entry for entry in harness.run().scenario("overlay").risks if entry.severity is Severity.WARNING)
    assert all(name in risk.text for name in harness.sites)


def test_outage_forecast_names_the_nodes_whose_traffic_was_not_checked():
    harness = SurvivalHarness()
    harness.reports["a2"] = {"unprotected": None}
    assert text.not_checked(["a2"]) in harness.run().survival().notes


class FleetWithSession(ControllerHarness):
    """A fleet in which node a has an open Tailscale SSH session to node b."""

    def receive(self, node, leaf, message):
        if isinstance(message, Report) and node == "a":
            message = msgspec.structs.replace(message, unprotected=(SESSION,))
        super().receive(node, leaf, message)


def test_only_the_pair_with_an_ssh_session_has_a_move_warning():
    fleet = FleetWithSession()
    pairs = EngineSnapshot(fleet.engine, fleet.now).full_view().pairs
    assert {pair.name: [entry.code for entry in pair.move_warnings] for pair in pairs if pair.move_warnings} == {
        "a--b": [Code.TAILSCALE_SESSION]
    }


@pytest.mark.slow
def test_scheduled_drill_skips_a_pair_with_an_open_ssh_session():
    fleet = FleetWithSession()
    fleet.commands.scheduled_drill(fleet.now)
    fleet.run(60)
    states = {entry.pair: entry.state for entry in fleet.engine.drills.views(fleet.now)[0].pairs}
    assert states == {"a--b": "skipped", "a--c": "ok", "b--c": "ok"}


def test_manual_drill_reports_the_ssh_session_that_it_cut():
    fleet = FleetWithSession()
    fleet.commands.drill(DrillRequest(scope="pair", target="a--b"), fleet.now, who="ops")
    fleet.run(30)
    [entry] = fleet.entries("drill")
    assert text.session(UnprotectedAt("a", SESSION)) in entry.outcome
