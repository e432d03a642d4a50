"""Tests what the owner hears about a required job."""

import pytest
from msgspec.structs import replace

from sim.engine.check_harness import LAN, CheckFleet, failing
from sim.engine.health_harness import HEALTHY_UNITS, HealthHarness, on_a
from vagus_controller.config import HealthRule
from vagus_protocol.messages import ActiveServices, CheckOrder, JobRun, Timer

WORKS = Timer(name="backup.timer", unit="backup.service", last=JobRun(at=1, result="succeeded"))
OFF, STUCK = replace(WORKS, state="off"), replace(WORKS, state="stuck")
FAILED, SKIPPED, MISSED = (replace(WORKS, last=JobRun(at=2, result=each)) for each in ("failed", "skipped", "missed"))
either_name = pytest.mark.parametrize("name", ["backup.timer", "backup.service"])


def having(*timers, **fields):
    return on_a(units=replace(HEALTHY_UNITS, **{"timers": timers, "timers_revision": 1, **fields}))


def requiring(name, *others, fault=None):
    harness = HealthHarness(HealthRule(scope="node", target="a", name=name, action="require"), *others, step_s=30)
    assert harness.live(600, fault or having(WORKS)) == []
    return harness


def kinds(notifications):
    return [each.what for each in notifications]


@either_name
@pytest.mark.parametrize("broken", [OFF, STUCK, FAILED, SKIPPED, MISSED, replace(WORKS, state="unscheduled")])
def test_each_fault_is_one_alert_and_one_recovery(name, broken):
    harness = requiring(name)
    [alert] = harness.live(900, having(broken))
    [recovery] = harness.live(900, having(WORKS))
    assert kinds([alert, recovery]) == ["began", "over"]
    assert "backup.service" in alert.title
    assert "no longer failing" in recovery.title


@either_name
def test_job_that_hangs_fails_and_is_switched_off_stays_one_fault(name):
    harness = requiring(name)
    sent = harness.live(300, having(STUCK))
    for fault in (having(FAILED, failed=("backup.service",)), having(FAILED), having(OFF)):
        sent += harness.live(300, fault)
    assert kinds(sent + harness.live(900, having(WORKS))) == ["began", "over"]


@either_name
@pytest.mark.parametrize("broken", [having(OFF), having(FAILED, failed=("backup.service",))])
def test_fault_does_not_end_while_the_list_is_lost_or_the_controller_restarts(name, broken):
    harness = requiring(name)
    assert kinds(harness.live(300, broken)) == ["began"]
    lost = having(timers=None, timers_revision=2)
    sent = harness.live(300, lost)
    harness.restart()
    sent += harness.live(300, lost) + harness.live(300, broken)
    assert set(kinds(sent)) <= {"summary"}


def test_job_that_is_not_required_may_be_off():
    assert HealthHarness(step_s=30).live(900, having(OFF)) == []


def test_deleted_timer_is_a_fault_unless_the_list_is_cut():
    harness = requiring("backup.timer")
    assert harness.live(600, having(omits_timers=True)) == []
    assert kinds(harness.live(300, having())) == ["began"]


def test_agent_without_timers_leaves_the_state_unknown():
    [sent] = requiring("backup.timer", fault=on_a()).live(600, on_a())
    assert list(sent.faults.values()) == ["unknown-service-state"]


def test_leftover_timer_is_no_fault_of_a_required_service():
    harness = requiring("backup.service", fault=having(WORKS, replace(OFF, name="old.timer")))
    assert harness.live(600, having(OFF, active=ActiveServices(running=("backup.service",)))) == []


def test_daemon_that_a_timer_starts_must_still_be_running():
    [sent] = requiring("backup.service").live(300, having(replace(WORKS, starts_daemon=True)))
    assert "is not running" in sent.title


def test_required_timer_outranks_a_pattern_and_the_harmless_units():
    timer = replace(WORKS, name="man-db.timer", unit="man-db.service")
    harness = requiring("man-db.timer", HealthRule(name="man-*.service"), fault=having(timer))
    assert kinds(harness.live(300, having(timer, failed=("man-db.service",)))) == ["began"]


@pytest.mark.parametrize(("timers", "incidents"), [((FAILED,), 2), ((), 1)], ids=["job", "service"])
def test_only_a_failed_service_explains_a_check_that_fails_at_the_same_time(timers, incidents):
    order = CheckOrder(name="Jellyfin", target=f"http://{LAN['a']}:8096/")
    fleet = CheckFleet(order)
    units = replace(HEALTHY_UNITS, timers=timers, timers_revision=1, failed=("backup.service",))
    fleet.live(600, on_a(units=units, services=(failing(order),)))
    assert len(fleet.view.incidents) == incidents


def test_removed_requirement_closes_with_the_title_of_its_fault():
    harness = requiring("backup.timer")
    [alert] = harness.live(900, having())
    harness.engine.reconfigure(replace(harness.config, health=()))
    [closed] = harness.live(900, having())
    assert "is no longer scheduled" in alert.title
    assert "no longer watched: backup.service is no longer scheduled" in closed.title
