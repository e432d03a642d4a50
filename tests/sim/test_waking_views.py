"""Tests in virtual time of what an owner reads about pairs that sleep or wake up."""

from __future__ import annotations

import io

from rich.console import Console

from sim.sleeping_fleet import Fleet
from vagus_controller.ctl.why import print_why
from vagus_controller.history.availability import AvailabilityMeter
from vagus_controller.models.views import WhyView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.soak.schedule import TimedFault


def snapshot(fleet):
    return EngineSnapshot(fleet.controller.engine, fleet.controller.process.now)


def why(fleet, pair):
    view, out = snapshot(fleet).pair(pair), io.StringIO()
    answer = WhyView(subject=view.name, verdicts=(), pairs=(view,), ledger=[], events=[])
    print_why(Console(file=out, width=200), answer, snapshot(fleet).full_view())
    return out.getvalue()


def test_why_gives_the_age_of_the_check_and_the_path_of_a_provisional_move():
    fleet = Fleet()
    pair = fleet.cold_pair()
    assert "the overlay was last checked" in why(fleet, pair)
    fleet.links.sessions[frozenset(pair)].stalls = 3
    fleet.links.start_traffic(*pair)
    fleet.run(3)
    assert "is on the backup for now, because the overlay has not answered yet" in why(fleet, pair)
    fleet.run(30)
    assert "is on the overlay, and the backup is ready" in why(fleet, pair)
    assert "last checked" not in why(fleet, pair)


def test_move_before_the_controllers_start_adds_no_traffic_down():
    fleet = Fleet()
    stopped = TimedFault("power-cut", ("vps",), 0, 9999)
    fleet._inject(stopped)
    fleet.run(30)
    pairs = fleet.leaving(fleet.layout.nodes_at("tokyo")) & fleet.leaving(fleet.layout.nodes_at("berlin"))
    fleet.cut(pairs)
    fleet.run(40)
    assert fleet.moved() == pairs
    fleet._repair(stopped)
    fleet.cut(pairs)
    meter, samples = AvailabilityMeter(), []
    for _ in range(80):
        samples.append(meter.sample(fleet.controller.engine, fleet.controller.process.now))
        fleet.run(0.25)
    assert sum(sample.pairs_moved for sample in samples) == len(pairs)
    assert sum(sample.traffic_down_s for sample in samples) == 0


def test_link_that_stays_down_after_a_late_move_is_reported(monkeypatch):
    monkeypatch.setattr("sim.settings.PAUSE_S", 600.0)
    fleet = Fleet(7)
    pair = fleet.cold_pair()
    fleet.controller.command("pause", "fleet")
    fleet.run(5)
    fleet.cut([pair])
    fleet.links.start_traffic(*pair)
    fleet.run(55)
    fleet.controller.command("resume")
    assert (fleet.moved(), fleet.titles()) == (set(), [])
    fleet.run(50)
    assert fleet.moved() == {pair}
    assert fleet.titles() == [f"[sim] warning: the overlay between {pair[0]} and {pair[1]} is down"]


def test_links_of_a_rebooted_node_are_not_slow_because_their_first_replies_were():
    fleet = Fleet(5)
    fault = TimedFault("power-cut", ("pi5",), 0, 9999)
    fleet._inject(fault)
    fleet.run(200)
    fleet._repair(fault)
    fleet.run(10)
    for _ in range(20):
        assert snapshot(fleet).head.summary.startswith("All is well")
        fleet.run(2)
