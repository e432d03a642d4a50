"""Tests rollouts in a fleet whose monitored nodes are off, faulty or unplugged meanwhile."""

from __future__ import annotations

from collections import Counter

import pytest

from vagus_controller.ctl.client import EXIT_UNREACHABLE, CtlError
from vagus_controller.upgrade import batches
from vagus_controller.upgrade.trial import TrialResult
from vagus_lab.offline.upgrading_fleet import NEW, OLD, UpgradingFleet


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


def test_release_that_breaks_only_late_batches_stops_within_one_batch():
    early = [TrialResult.HEALTHY] * 400
    assert not batches.has_turned_bad([TrialResult.UNHEALTHY] * 9 + early + [TrialResult.UNHEALTHY] * 9)
    assert batches.has_turned_bad(early + [TrialResult.UNHEALTHY, TrialResult.VANISHED] * 5)


@pytest.mark.slow
def test_kiosks_with_known_faults_do_not_keep_the_release_from_the_cluster(tmp_path):
    fleet = UpgradingFleet(tmp_path, 4, cluster=1)
    for kiosk in fleet.kiosks[:3]:
        kiosk.fault, kiosk.disk_used = "full-disk", 1.0
    fleet.run(150)
    assert "failed on these nodes" in fleet.roll_out()
    assert (fleet.output[1], fleet.behind) == ("[1/5] kiosk-3", fleet.kiosks[:3])


@pytest.mark.slow
def test_closing_time_during_a_rollout_is_no_bad_release(tmp_path):
    fleet = UpgradingFleet(tmp_path, 10)
    closing = fleet.kiosks[3:]
    fleet.on_tick = lambda: len(fleet.output) > 3 and [kiosk.unplug() for kiosk in closing if kiosk.has_power]
    assert fleet.roll_out() == ""
    assert fleet.upgrades.backlog.waiting(NEW) == [kiosk.name for kiosk in closing]


@pytest.mark.slow
def test_agent_that_dies_after_its_trial_is_rolled_back(tmp_path):
    fleet = UpgradingFleet(tmp_path, 3)
    first, fleet.kiosks[1].fault = fleet.kiosks[0], "crash"
    fleet.after(110, first.stop)
    assert "the rollout has stopped" in fleet.roll_out()
    assert (first.active, first.is_running) == (OLD, True)


@pytest.mark.slow
def test_rollout_survives_a_restart_of_the_controller_during_a_health_check(tmp_path):
    fleet = UpgradingFleet(tmp_path, 1)
    request, away_at = fleet.request, fleet.now + 65

    def unless_away(*arguments):
        if away_at <= fleet.now < away_at + 200:
            raise CtlError("connection refused", EXIT_UNREACHABLE)
        return request(*arguments)

    fleet.request = unless_away
    fleet.after(264, lambda: fleet.start_controller(fleet.saved))
    assert (fleet.roll_out(), fleet.behind) == ("", [])


@pytest.mark.slow
def test_rollback_leaves_the_nodes_that_the_rollout_has_not_reached(tmp_path):
    fleet = UpgradingFleet(tmp_path, 2)
    fleet.kiosks[1].previous = "0.6.0"
    fleet.kiosks[1].boot()
    fleet.kiosks[0].report_s = 1800.0
    assert fleet.roll_out("kiosk-0") == ""
    fleet.roll_out(rollback=True)
    assert [kiosk.active for kiosk in fleet.kiosks] == [OLD, OLD]


@pytest.mark.slow
def test_release_that_cuts_off_returning_kiosks_stops_and_is_reported(tmp_path):
    fleet = UpgradingFleet(tmp_path, 3)
    for kiosk in fleet.kiosks:
        kiosk.fault = "cut-off"
    fleet.kiosks[2].unplug()
    fleet.run(120)
    fleet.upgrades.wait_for([kiosk.name for kiosk in fleet.kiosks], NEW, "")
    fleet.live(560)
    fleet.kiosks[2].boot()
    fleet.live(200)
    assert [kiosk.installs for kiosk in fleet.kiosks] == [1, 1, 0]
    failed = {sent.cause.target for _, sent in fleet.delivered if "failed-upgrade" in sent.faults.values()}
    assert failed == {"kiosk-0", "kiosk-1"}
