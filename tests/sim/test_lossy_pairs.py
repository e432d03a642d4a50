"""Tests in virtual time what the owner hears about lasting packet loss, when pairs have traffic only now and then."""

from __future__ import annotations

import pytest

import wording
from sim.sleeping_fleet import Fleet


def set_loss(fleet, pairs, share):
    for wire in fleet.network.wires:
        if tuple(sorted(wire[:2])) in pairs:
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
    assert "loses packets" in alert
    [incident] = fleet.incidents.latest.values()
    assert all(" ↔ ".join(pair) in incident.title for pair in pairs)
    set_loss(fleet, pairs, 0)
    assert fleet.run(1200, lambda: set(pairs) <= set(fleet.asleep()) and len(fleet.titles()) > 1) < 1200
    assert [wording.RECOVERED in title for title in fleet.titles()] == [False, True]
    assert (fleet.downs(), fleet.on_backup()) == ([], set())


def test_lossy_link_that_fails_gets_an_alert_of_its_own(lossy):
    fleet, (cut, *others) = lossy
    fleet.cut([cut])
    assert fleet.run(200, lambda: len(fleet.titles()) > 1) < 200
    assert f"between {cut[0]} and {cut[1]} is down" in fleet.titles()[1]
    [rest] = (each.title for each in fleet.incidents.latest.values() if each.cause.is_lossy_pairs)
    assert [" ↔ ".join(pair) in rest for pair in (cut, *others)] == [False, True, True]
