"""Tests rollouts in a fleet whose monitored nodes are off, faulty or unplugged meanwhile."""

from __future__ import annotations

from collections import Counter

import pytest

from unit.controller.upgrade.kiosk_harness import NEW, OLD, UpgradingFleet
from vagus_controller.upgrade import batches
from vagus_controller.upgrade.trial import TrialResult


def test_batches_grow_with_the_healthy_nodes():
    results, sizes = Counter(), []
    for _ in range(6):
        sizes.append(batches.batch_size(results, [], 0.0))
        results[TrialResult.HEALTHY] += sizes[-1]
    assert sizes == [1, 2, 6, 18, 20, 20]


def test_sites_take_turns_and_doubtful_nodes_come_last():
    sites = {"a1": "a", "a2": "a", "a3": "a", "b1": "b", "b2": "b"}
    assert batches.batch_order(list(sites), sites, {"a1"}) == ["b1", "a2", "b2", "a3", "a1"]


@pytest.mark.slow
def test_kiosks_that_are_off_hold_up_nobody_and_upgrade_when_they_return(tmp_path):
    fleet = UpgradingFleet(tmp_path, 5, cluster=2)
    off, unplugged = fleet.kiosks[0], fleet.kiosks[2]
    off.unplug()
    fleet.run(20)
    # The controller is always upgraded first, and then knows that kiosk only from its last will.
    fleet.start_controller(fleet.saved)
    fleet.run(120)
    fleet.after(120, unplugged.unplug)
    assert fleet.roll_out() == ""
    assert fleet.behind == [off, unplugged]
    assert "Not reporting: kiosk-0, kiosk-2." in fleet.output[-2]

    fleet.restart_upgrades()
    off.boot()
    unplugged.boot()
    fleet.live(150)
    assert (fleet.behind, fleet.upgrades.backlog.waiting(NEW)) == ([], [])


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "tried"), [("crash", 2), ("cut-off", 3), ("full-disk", 3)])
def test_bad_release_stops_early_and_is_undone(tmp_path, fault, tried):
    fleet = UpgradingFleet(tmp_path, 4)
    for kiosk in fleet.kiosks:
        kiosk.fault = fault
    assert "the rollout has stopped" in fleet.roll_out()
    fleet.live(400)
    assert sum(kiosk.installs for kiosk in fleet.kiosks) == tried
    assert {(kiosk.active, kiosk.is_running) for kiosk in fleet.kiosks} == {(OLD, True)}


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["crash", "full-disk"])
def test_one_failing_kiosk_is_named_and_stops_nothing(tmp_path, fault):
    fleet = UpgradingFleet(tmp_path, 3)
    fleet.kiosks[0].fault = fault
    assert fleet.roll_out() == f"{NEW} failed on these nodes: kiosk-0."
    assert [(node.name, node.active, node.is_running) for node in fleet.behind] == [("kiosk-0", OLD, True)]


@pytest.mark.slow
def test_rollback_also_cancels_the_upgrade_of_a_kiosk_that_is_off(tmp_path):
    fleet = UpgradingFleet(tmp_path, 3)
    fleet.kiosks[0].unplug()
    fleet.run(120)
    assert fleet.roll_out() == ""
    assert fleet.roll_out("kiosk-1", "kiosk-2", rollback=True) == ""
    fleet.kiosks[0].boot()
    fleet.live(200)
    assert (fleet.behind, fleet.upgrades.backlog.lost_upgrades) == (fleet.kiosks, {})


@pytest.mark.slow
def test_card_that_forgets_its_upgrade_is_reported_once_and_left_out(tmp_path):
    fleet = UpgradingFleet(tmp_path, 2)
    assert fleet.roll_out() == ""
    kiosk = fleet.kiosks[0]
    for _ in range(2):
        kiosk.stop()
        kiosk.active, kiosk.previous = OLD, ""
        kiosk.boot()
        fleet.live(300)
        fleet.restart_upgrades()
    assert "lose each upgrade at boot: kiosk-0" in fleet.roll_out()
    assert kiosk.installs == 1
    assert [sent.title for _, sent in fleet.delivered] == ["[home] warning: kiosk-0 has lost its upgrade"]
