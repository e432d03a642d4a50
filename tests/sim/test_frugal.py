"""Frugal nodes beside a cluster, with the real controller core and modelled agents."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_controller.core.fleet.frugality import FrugalObstacle, find_obstacle
from vagus_controller.models.profiles import NodeProfile
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_protocol.messages import Tailscale

pytestmark = pytest.mark.slow


class FleetWithMeter(ModelledFleet):
    """The node "meter" has joined with --frugal."""

    def __init__(self, folder, size=4):
        super().__init__(folder, monitor_only=False)
        self.join("pi", "home", monitor_only=False)
        self.kiosk, self.meter = self.join("kiosk", "shop"), self.join("meter", "field")
        self.grow(size)
        self.run(60)

    def _new_agent(self, config, key):
        agent = super()._new_agent(config, key)
        agent.wants_frugal = agent.name == "meter"
        return agent

    def choose(self, **choices):
        self.engine.set_profiles({name: NodeProfile(frugal=frugal) for name, frugal in choices.items()})

    def is_alone(self, agent):
        return agent.is_frugal and not agent.peers and not any(agent.name in a.peers for a in self.agents.values())

    def notified_within(self, seconds):
        self.delivered.clear()
        self.run(seconds)
        return [sent for _, sent in self.delivered]


@pytest.fixture
def fleet(tmp_path):
    return FleetWithMeter(tmp_path)


def change_result(agent, method, **fields):
    original = getattr(agent, method)
    setattr(agent, method, lambda *arguments: replace(original(*arguments), **fields))


def test_a_healthy_frugal_node_raises_nothing_even_across_restarts(fleet):
    fleet.restart_broker()
    fleet.run(100)
    fleet.engine.shut_down(fleet.now)
    fleet.start_controller(fleet.saved)
    fleet.run(200)
    assert fleet.is_alone(fleet.meter)
    assert (fleet.delivered, fleet.view().faults) == ([], ())
    assert [node.name for node in fleet.view().nodes if node.frugal] == ["meter"]


@pytest.mark.parametrize("size", [4, 22])
def test_the_owner_changes_the_choice_without_an_alert(tmp_path, size):
    fleet = FleetWithMeter(tmp_path, size)
    fleet.choose(meter=False, kiosk=True)
    assert fleet.notified_within(90) == []
    assert fleet.is_alone(fleet.kiosk)
    assert (fleet.meter.is_frugal, len(fleet.meter.peers) >= 2, fleet.view().faults) == (False, True, ())


@pytest.mark.parametrize("is_shut_down", [False, True])
def test_a_silent_frugal_node_is_reported_without_a_cause_and_gets_no_witness(fleet, is_shut_down):
    if is_shut_down:
        fleet.meter.stop()
    fleet.meter.has_power = False
    [alert] = fleet.notified_within(180)
    assert "meter is not reporting" in alert.title
    assert "power" in alert.text
    assert fleet.is_alone(fleet.meter)
    fleet.resume("meter")
    assert [sent.what for sent in fleet.notified_within(200)] == ["over"]


def test_reports_lost_while_a_node_becomes_frugal_open_no_incident(fleet):
    fleet.choose(kiosk=True)
    fleet.kiosk.is_running = False
    fleet.run(40)
    assert not fleet.engine.incidents.tracker.briefs(fleet.now)


def test_brief_outages_add_up(fleet):
    for _ in range(3):
        fleet.meter.has_power = False
        fleet.run(110)
        fleet.resume("meter")
        fleet.run(400)
    assert ["keeps dropping out" in sent.title for _, sent in fleet.delivered] == [True]


def test_a_frugal_node_is_no_witness_of_a_silent_node(fleet):
    fleet.kiosk.has_power = fleet.agents["pi"].has_power = False
    for _ in range(30):
        fleet.run(3)
        assert fleet.is_alone(fleet.meter)


@pytest.mark.parametrize(
    ("method", "fields", "words"),
    [
        ("_system", {"temperature_c": 90.0}, "temperature"),
        ("_system", {"active_mean": 25.0, "load1": 25.0}, "load"),
        ("_next_report", {"dns": False}, "dns"),
        ("_next_report", {"tailscale": Tailscale(backend_state="NeedsLogin")}, "tailscale is not working"),
        ("_next_report", {"tailscale": Tailscale(backend_state="", error="timeout")}, "tailscale is not working"),
    ],
)
def test_a_fault_is_notified_and_causes_no_further_reports(fleet, method, fields, words):
    change_result(fleet.meter, method, **fields)
    state = fleet.engine.fleet.nodes["meter"]
    before = state.report.seq
    [alert] = fleet.notified_within(330)
    assert words in alert.title.lower()
    assert state.report.seq - before == 11


def test_a_node_that_fails_over_keeps_its_peers(fleet):
    fleet.choose(pi=True)
    fleet.run(10)
    nodes, entries = fleet.engine.fleet.nodes, fleet.engine.rosters.peers.mesh.entries
    obstacles = [find_obstacle(nodes[name], entries[name]) for name in ("pi", "meter")]
    assert obstacles == [FrugalObstacle.FAILS_OVER, None]
    assert not fleet.agents["pi"].is_frugal
