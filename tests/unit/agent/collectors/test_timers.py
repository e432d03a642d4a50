"""Tests what the agent reports about a timer, across runs, reboots and jumps of the clock."""

from pathlib import Path

import pytest

from unit.agent.collectors.scripted_bus import ScriptedBus
from unit.agent.collectors.timer_node import DAY, HOUR, NIGHT, TimerNode
from vagus_agent.collectors.systemd_bus import ListedUnit
from vagus_agent.collectors.timer_reading import calendar_gap_s
from vagus_agent.collectors.units import UnitProbe
from vagus_protocol.codec import encode
from vagus_protocol.messages import JobRun, Timer


@pytest.fixture
def node(tmp_path: Path) -> TimerNode:
    return TimerNode(tmp_path)


def test_run_between_two_polls_is_listed(node):
    assert node.poll() == Timer(name="backup.timer", unit="backup.service", next_at=NIGHT)
    timer = node.run_tonight()
    assert (timer.last, timer.next_at) == (JobRun(at=NIGHT, result="succeeded", length_s=5.0), NIGHT + DAY)


def test_waiting_timer_costs_one_call_and_no_write(node):
    node.run_tonight()
    (node.root / "state/timers.json").unlink()
    node.calls = 0
    assert len({node.poll() for _ in range(15)}) == 1
    assert node.calls == 15
    node.poll(HOUR)
    assert not (node.root / "state/timers.json").exists()


def test_failure_outlasts_a_reset_a_power_cut_and_a_further_start(node):
    failed = node.run_tonight(result="exit-code").last
    assert failed.result == "failed"
    node.service["Result"], node.states = "success", {}
    node.restart_agent()
    assert node.poll().last == failed
    node.reboot(60, is_clean=False)
    assert node.poll().last == failed
    node.start()
    assert node.poll().last == failed
    node.end()
    assert node.poll().last.result == "succeeded"


def test_run_that_a_dependency_prevents_stays_skipped_until_the_job_runs(node):
    node.run_tonight()
    node.skip(DAY)
    node.fire()
    assert node.poll().state == "running"
    node.plan()
    assert node.poll().last.result == "skipped"
    # A restart of the timer.
    node.timer["LastTriggerUSecMonotonic"] = 0
    assert node.poll(HOUR).last.result == "skipped"
    node.start()
    node.skip(1)
    node.end()
    assert node.poll().last.result == "succeeded"


def test_timer_that_fires_during_a_run_by_hand_has_skipped_nothing(node):
    node.start()
    node.poll(2 * HOUR)
    node.fire()
    node.skip(5)
    node.end()
    assert node.poll().last.result == "succeeded"


@pytest.mark.parametrize("is_clean", [True, False])
@pytest.mark.parametrize(
    ("off_s", "result"), [(HOUR, "succeeded"), (DAY + HOUR, "missed"), (2 * DAY - 300, "succeeded")]
)
def test_run_is_missed_if_the_node_was_off_and_no_other_follows_soon(node, is_clean, off_s, result):
    node.run_tonight()
    node.reboot(off_s, is_clean=is_clean)
    # The timer waits for the clock.
    node.plan("dead")
    node.poll()
    node.plan()
    assert node.poll().last.result == result
    node.restart_agent()
    assert node.poll().last.result == result
    assert node.run_tonight().last.result == "succeeded"


def test_reboot_during_the_random_delay_misses_the_run(node):
    node.random_s = HOUR
    node.plan()
    node.poll()
    node.poll(2 * HOUR + 600)
    node.reboot(60)
    assert node.poll().last == JobRun(at=NIGHT, result="missed")


def test_persistent_timer_misses_nothing(tmp_path):
    node = TimerNode(tmp_path, Persistent=True)
    node.poll()
    node.reboot(5 * HOUR)
    assert node.poll().last is None


def test_job_that_reboots_the_node_is_not_missed(node):
    node.begin_tonight()
    node.reboot(60)
    assert node.poll().last is None


def test_changed_schedule_misses_nothing(node):
    node.poll()
    node.calendar = "*-*-* 23:00:00 UTC"
    node.reboot(5 * HOUR)
    assert node.poll().last is None


def test_jumps_of_the_clock_change_neither_state_nor_length(node):
    node.begin_tonight()
    node.poll()
    node.wall += 30 * DAY
    assert node.poll(90).state == "running"
    node.wall -= 60 * DAY
    node.end()
    assert node.poll().last == JobRun(at=NIGHT, result="succeeded", length_s=120.0)


def test_run_is_stuck_once_the_next_is_due_and_it_is_unusually_long(node):
    node.begin_tonight()
    assert [node.poll(each * HOUR).state for each in (23, 2)] == ["running", "stuck"]
    node.end()
    node.begin_tonight()
    assert [node.poll(each * HOUR).state for each in (49, 2)] == ["running", "stuck"]


@pytest.mark.parametrize(("base", "limit_s"), [("OnUnitActiveUSec", HOUR), ("OnUnitInactiveUSec", DAY)])
def test_monotonic_timer(tmp_path, base, limit_s):
    node = TimerNode(tmp_path, TimersMonotonic=[(base, HOUR * 1e6, 0)])
    node.calendar = ""
    node.plan("elapsed")
    assert node.poll().state == "unscheduled"
    node.plan()
    node.timer["NextElapseUSecMonotonic"] = (node.now + HOUR) * 1e6
    assert node.poll().next_at == node.wall - 30 + HOUR
    node.fire()
    node.start()
    assert [node.poll(each).state for each in (limit_s - 10, 20)] == ["running", "stuck"]


def test_daemon_that_starts_late_is_never_stuck(tmp_path):
    node = TimerNode(tmp_path, TimersMonotonic=[("OnBootUSec", 60e6, 0)])
    node.calendar, node.service["Type"] = "", "simple"
    node.fire()
    node.start()
    timer = node.poll(30 * DAY)
    assert (timer.state, timer.starts_daemon) == ("running", True)


def test_runs_that_follow_each_other_are_not_one_long_run(node):
    node.begin_tonight()
    node.poll(DAY - 10)
    node.end()
    node.skip(10)
    node.fire()
    node.start()
    timer = node.poll(120)
    assert (timer.state, timer.last.result) == ("running", "unknown")


def test_disabled_timer_is_listed_until_its_file_is_gone(node):
    last = node.run_tonight().last
    node.is_loaded = False
    node.reboot(60)
    node.plan("dead")
    assert (node.poll().state, node.poll().last) == ("off", last)
    node.unit["LoadState"] = "not-found"
    assert node.poll(600) is None


@pytest.mark.parametrize("unit", [{"FragmentPath": "/usr/lib/systemd/system/backup.timer"}, {"LoadState": "masked"}])
def test_timer_of_a_package_is_marked(node, unit):
    node.unit |= unit
    assert node.poll().is_packaged


def test_long_list_is_cut(node):
    node.list_units = lambda *_: [ListedUnit(f"job{n}.timer", "active", "waiting", "/") for n in range(500)]
    assert len(encode(node.watch.poll({}, node.now, node.wall))) < 17_000
    assert node.watch.is_cut


def test_list_is_sent_only_when_it_changes(node):
    probe = UnitProbe(ScriptedBus(), timers=node.watch)

    def sent(now):
        probe.poll(now)
        units = probe.for_report("controller", now)
        return units.timers is not None, units.active is not None

    assert [sent(0), sent(30)] == [(True, True), (False, False)]
    node.plan("dead")
    assert sent(60) == (True, False)


@pytest.mark.parametrize(
    ("calendar", "began_at", "gap_s"),
    [
        (("*-*-* 03:00:00 UTC",), NIGHT + 1, DAY),
        # By hand, just before the schedule.
        (("*-*-* 03:00:00 UTC",), NIGHT - 60, DAY),
        (("Mon..Fri *-*-* 03:00:00 UTC",), NIGHT, 3 * DAY),
        (("*-*-* 03:00:00 UTC", "*-*-* 15:00:00 UTC"), NIGHT, DAY / 2),
        (("2020-01-01",), NIGHT, float("inf")),
    ],
)
@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
def test_calendar_gap(monkeypatch, zone, calendar, began_at, gap_s):
    monkeypatch.setenv("TZ", zone)
    assert calendar_gap_s(calendar, began_at) == gap_s
