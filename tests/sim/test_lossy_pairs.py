"""Tests in virtual time what the owner hears about lasting packet loss, when pairs have traffic only now and then."""

from __future__ import annotations

import pytest

from sim import links
from sim.sleeping_fleet import Fleet
from support import wording
from vagus_controller.core.detect.link.status import DEAD


def set_loss(fleet, pairs, share):
    for wire in fleet.network.wires:
        if tuple(sorted(wire[:2])) in pairs:
            fleet.network.change(wire, loss=share)


def set_overlay_loss(fleet, pair, share):
    for wire in fleet.network.wires:
        if (set(wire[:2]), wire[2]) == (set(pair), "overlay"):
            fleet.network.change(wire, loss=share)


def use(fleet, pairs):
    """Give one pair after another traffic, until the owner could know of its loss."""
    for pair in pairs:
        fleet.links.start_traffic(*pair)
        assert fleet.run(300, lambda pair=pair: any(end.state == "degraded" for end in fleet.ends(pair))) < 300
        fleet.run(10)
        fleet.links.busy.clear()
        fleet.run(70)


@pytest.fixture
def lossy():
    """Return a fleet in which the owner has heard of three lossy pairs of pi3, and those pairs."""
    fleet = Fleet(is_fast=True)
    pairs = [pair for pair in fleet.asleep() if "pi3" in pair][:3]
    set_loss(fleet, pairs, 0.05)
    use(fleet, pairs)
    return fleet, pairs


def test_loss_is_one_incident_that_ends_only_when_the_loss_does(lossy):
    fleet, pairs = lossy
    fleet.run(600)
    [alert] = fleet.titles()
    assert "the overlay and the backup lose packets" in alert
    [incident] = fleet.incidents.latest.values()
    assert all(" ↔ ".join(pair) in incident.title for pair in pairs)
    set_loss(fleet, pairs, 0)
    assert fleet.run(1200, lambda: set(pairs) <= set(fleet.asleep()) and len(fleet.titles()) > 1) < 1200
    assert [wording.RECOVERED in title for title in fleet.titles()] == [False, True]
    assert (fleet.downs(), fleet.on_backup()) == ([], set())


@pytest.mark.parametrize(("loss_s", "messages"), [(30, 0), (150, 2)])
def test_loss_is_reported_only_if_it_outlasts_the_wait(loss_s, messages):
    fleet = Fleet(is_fast=True)
    pair = fleet.cold_pair()
    fleet.links.start_traffic(*pair)
    fleet.run(30)
    set_loss(fleet, [pair], 0.07)
    assert fleet.run(300, lambda: all(end.state == "degraded" for end in fleet.ends(pair))) < 300
    fleet.run(loss_s)
    set_loss(fleet, [pair], 0)
    fleet.run(400)
    assert len(fleet.titles()) == messages


def test_restart_of_the_agents_is_no_recovery(lossy):
    fleet, pairs = lossy
    for node in sorted({node for pair in pairs for node in pair}):
        fleet.agents[node].crash()
        fleet.run(3)
        fleet.agents[node].start()
        fleet.run(20)
    fleet.run(300)
    assert len(fleet.titles()) == 1
    [incident] = (each for each in fleet.incidents.latest.values() if each.cause.is_lossy_pairs)
    assert incident.state == "open"


def test_pair_that_is_not_among_the_busiest_leaves_a_path_with_heavy_loss(monkeypatch):
    monkeypatch.setattr(links, "is_crowded", lambda *_: True)
    fleet = Fleet(is_fast=True)
    pair = fleet.cold_pair()
    fleet.links.start_traffic(*pair)
    fleet.run(30)
    set_overlay_loss(fleet, pair, 0.15)
    assert fleet.run(600, lambda: pair in fleet.moved()) < 150


def test_advice_names_a_node_of_the_only_site_that_all_lossy_pairs_share():
    fleet = Fleet(is_fast=True)
    pairs = [("pi2", "pi8"), ("pi7", "vps")]
    set_loss(fleet, pairs, 0.05)
    for pair in pairs:
        fleet.links.start_traffic(*pair)
    assert fleet.run(400, fleet.titles) < 400
    assert "On pi7, run" in fleet._sent[0].text


def test_lossy_link_that_fails_gets_an_alert_of_its_own(lossy):
    fleet, (cut, *others) = lossy
    fleet.cut([cut])
    assert fleet.run(200, lambda: len(fleet.titles()) > 1) < 200
    assert f"between {cut[0]} and {cut[1]} is down" in fleet.titles()[1]
    [rest] = (each.title for each in fleet.incidents.latest.values() if each.cause.is_lossy_pairs)
    assert [" ↔ ".join(pair) in rest for pair in (cut, *others)] == [False, True, True]


def cut_for(fleet, pair, seconds):
    fleet.cut([pair])
    fleet.run(seconds)
    for wire in fleet.network.wires:
        fleet.network.change(wire, cut=False)


@pytest.mark.parametrize(
    ("before_s", "down_s", "after_s", "problem"),
    [(150, 4, 0, "lost packets"), (50, 4, 150, "lost packets"), (150, 90, 0, "was down")],
)
def test_loss_is_stored_as_an_outage_only_if_the_outage_lasted(before_s, down_s, after_s, problem):
    fleet = Fleet(layout="large-two-homes:named:", is_fast=True)
    pair = fleet.cold_pair()
    fleet.links.start_traffic(*pair)
    fleet.run(30)
    set_loss(fleet, [pair], 0.07)
    fleet.run(before_s)
    cut_for(fleet, pair, down_s)
    fleet.run(after_s)
    set_loss(fleet, [pair], 0)
    incidents = fleet.incidents.latest.values()
    fleet.run(400, lambda: all(each.state != "open" for each in incidents))
    [stored] = (each for each in incidents if each.state == "over")
    assert fleet.downs()
    assert f"between {pair[0]} and {pair[1]} {problem}" in stored.title
    assert (stored.cause.state in DEAD) == (problem == "was down")


@pytest.mark.parametrize("loss_after_s", [0, 300])
def test_lossy_link_recovers_after_a_brief_outage_only_when_the_loss_ends(loss_after_s):
    fleet = Fleet(layout="large-two-homes:named:", is_fast=True)
    pair = fleet.cold_pair()
    fleet.links.start_traffic(*pair)
    fleet.run(30)
    set_overlay_loss(fleet, pair, 0.07)
    assert fleet.run(400, fleet.titles) < 400
    cut_for(fleet, pair, 4)
    assert fleet.downs()
    fleet.run(loss_after_s)
    assert len(fleet.titles()) == 1
    set_overlay_loss(fleet, pair, 0)
    assert fleet.run(300, lambda: len(fleet.titles()) > 1 and not fleet.on_backup()) < 300
    assert [wording.RECOVERED in title for title in fleet.titles()] == [False, True]


def test_brief_outage_does_not_make_a_clean_link_lossy():
    fleet = Fleet(layout="large-two-homes:named:", is_fast=True)
    pair = fleet.cold_pair()
    fleet.links.start_traffic(*pair)
    fleet.run(30)
    cut_for(fleet, pair, 4)
    assert fleet.moved() == {pair}
    fleet.run(90)
    assert "degraded" not in {change.new for change in fleet.changes}
    assert (fleet.on_backup(), fleet.titles()) == (set(), [])


def test_brief_outage_of_one_of_several_lossy_pairs_is_a_blip(lossy):
    fleet, (cut, *_) = lossy
    fleet.links.start_traffic(*cut)
    fleet.run(20)
    # The outage must last until its incident is announced.
    cut_for(fleet, cut, 15)
    fleet.run(150)
    assert len(fleet.titles()) == 1
    [outage] = (each for each in fleet.incidents.latest.values() if each.cause.state == "down")
    assert outage.duration_s < 75


def test_loss_that_singles_out_two_sites_stays_one_incident():
    fleet = Fleet(is_fast=True)
    pairs = [pair for pair in fleet.pairs if {fleet.layout.sites[node] for node in pair} == {"tokyo", "austin"}]
    set_loss(fleet, pairs[::4], 0.07)
    for pair in pairs:
        fleet.links.start_traffic(*pair)
    assert fleet.run(300, fleet.titles) < 300
    for wire in fleet.network.wires:
        if tuple(sorted(wire[:2])) in pairs and wire[2] == "overlay":
            fleet.network.change(wire, loss=0.07)
    assert fleet.run(300, lambda: "between sites austin and tokyo" in fleet.titles()[-1]) < 300
    set_loss(fleet, pairs, 0)
    assert fleet.run(600, lambda: wording.RECOVERED in fleet.titles()[-1]) < 600
    assert [each.cause.target for each in fleet.incidents.latest.values() if each.state != "merged"] == [
        "austin--tokyo"
    ]
