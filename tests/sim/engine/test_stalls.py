"""Tests the notifications about a machine that gets little work done."""

from __future__ import annotations

from typing import Any

import pytest

from sim.engine.health_harness import Fault, HealthHarness, on_a
from vagus_controller.core.notifications.notification import Notification
from vagus_protocol.messages import DiskIo, Pressure, Process, Units

HOUR = 3600
THRASHING = {"memory_bytes": 1 << 30, "memory_available_bytes": 62 << 20, "cpu_iowait": 0.75, "cpu_system": 0.19}


def card(**fields: Any) -> dict[str, Any]:
    return {"cpu_iowait": 0.7, "disk_io": (DiskIo(device="mmcblk0", busy=1.0, **fields),)}


def waiting(tasks: int, fields: dict[str, Any]) -> Fault:
    return on_a(blocked=tasks, **fields)


def fleet() -> HealthHarness:
    harness = HealthHarness(step_s=60)
    assert harness.live(600) == []
    return harness


def kinds(sent: list[Notification]) -> list[str]:
    return [each.what for each in sent if each.what != "lasts"]


@pytest.mark.parametrize("tasks", [2, 8])
@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        (THRASHING | {"busiest": (Process(name="kswapd0", count=1, cpu=0.7, rss_bytes=0),)}, "memory"),
        (THRASHING | {"memory_available_bytes": 30 << 20}, "memory"),
        ({"psi_memory": Pressure(some=0.8, full=0.6)}, "memory"),
    ],
    ids=["thrashing", "thrashing with low memory", "memory pressure"],
)
def test_stuck_machine_is_one_incident_until_it_recovers(fields: dict[str, Any], cause: str, tasks: int) -> None:
    harness = fleet()
    sent = harness.live(HOUR, waiting(tasks, fields))
    assert cause in sent[0].text + sent[0].title
    # The number of tasks changes, the machine has a better minute, and the controller restarts.
    sent += harness.live(600, waiting(10 - tasks, fields)) + harness.live(60)
    harness.restart()
    sent += harness.live(1200, waiting(10 - tasks, fields))
    assert "over" not in kinds(sent)
    assert {each.incident for each in sent if each.what != "summary"} == {sent[0].incident}
    assert kinds(harness.live(1200)) == ["over"]


@pytest.mark.sampled
@pytest.mark.parametrize("tasks", [2, 11])
@pytest.mark.parametrize("fields", [card(), card(write_bps=2e4, await_s=2.0), card(write_bps=4e5, await_s=12.0)])
def test_card_that_keeps_stalling_is_one_incident_across_a_restart(fields: dict[str, Any], tasks: int) -> None:
    harness, idle = fleet(), on_a(disk_io=(DiskIo(device="mmcblk0", busy=0.01),))
    sent = harness.live(180, waiting(tasks, fields))
    assert [each.title for each in sent] == ["[test] warning: disk /dev/mmcblk0 stalls on a"]
    harness.restart()
    for _ in range(3):
        sent += harness.live(1500, idle) + harness.live(180, waiting(tasks, fields))
    assert [kind for kind in kinds(sent) if kind != "summary"] == ["began"]
    assert kinds(harness.live(2.1 * HOUR, idle)) == ["over"]


def test_backup_that_pauses_while_its_disk_catches_up_is_silent() -> None:
    harness = fleet()
    harness.step_s = 10
    for _ in range(12):
        assert (
            harness.live(40, waiting(3, card())) + harness.live(60, waiting(3, card(write_bps=3e7, await_s=1.0))) == []
        )


def test_stall_is_notified_beside_an_older_fault_and_blocks_no_upgrade() -> None:
    harness, units = fleet(), {"units": Units(failed=("backup.service",))}
    assert kinds(harness.live(600, on_a(**units))) == ["began"]
    [sent] = harness.live(1500, waiting(2, THRASHING | units))
    assert "a is stuck waiting for memory" in sent.title
    assert not any(each.blocks_upgrade for each in harness.view.incidents)


def test_second_stall_is_notified_although_its_spike_is_routine() -> None:
    harness = fleet()
    assert kinds(harness.live(HOUR, waiting(8, THRASHING)) + harness.live(HOUR)) == ["began", "over"]
    assert kinds(harness.live(1800, waiting(8, THRASHING))) == ["began"]


def test_slow_disk_is_notified_after_hours() -> None:
    [sent] = fleet().live(3.2 * HOUR, waiting(2, card(write_bps=5e4, await_s=2.0)))
    assert "a is stuck waiting for a disk" in sent.title


@pytest.mark.parametrize(
    ("fields", "hours"),
    [(card(read_bps=8e6, await_s=0.3), 4), (card(write_bps=2e5, await_s=3.0), 1.5), (THRASHING, 0.2)],
    ids=["backup", "package upgrade", "short of memory for minutes"],
)
def test_job_on_a_slow_card_is_silent(fields: dict[str, Any], hours: float) -> None:
    harness = fleet()
    assert harness.live(hours * HOUR, waiting(3, fields)) + harness.live(600) == []


@pytest.mark.parametrize("tasks", [2, 12])
def test_server_that_loses_its_cpu_is_one_incident_until_it_recovers(tasks: int) -> None:
    harness = fleet()
    sent = harness.live(1.1 * HOUR, on_a(cpu_steal=0.9, runnable=tasks))
    sent += harness.live(HOUR, on_a(cpu_steal=0.9, runnable=14 - tasks))
    assert kinds(sent) == ["began"]
    assert "CPU steal" in sent[0].text
    assert kinds(harness.live(1200)) == ["over"]


@pytest.mark.parametrize(("share", "hours"), [(0.9, 0.75), (0.3, 3)], ids=["short", "ordinary"])
def test_harmless_cpu_steal_is_silent(share: float, hours: float) -> None:
    harness = fleet()
    assert harness.live(hours * HOUR, on_a(cpu_steal=share)) + harness.live(600) == []


def test_queue_behind_cpu_steal_is_silent_for_a_burst_and_one_incident_if_it_lasts() -> None:
    harness, burst = fleet(), on_a(cpu_steal=0.9, runnable=10)
    assert harness.live(120, on_a(cpu_steal=0.9, runnable=5)) + harness.live(600, burst) == []
    [began] = harness.live(600, burst)
    assert "CPU steal" in began.text
    assert kinds(harness.live(HOUR, burst) + harness.live(1200)) == ["over"]


@pytest.mark.parametrize(("load1", "expected"), [(0.5, []), (3.0, ["began"])], ids=["io_uring", "network storage"])
def test_io_pressure_beside_idle_disks_is_a_stall_only_if_tasks_wait(load1: float, expected: list[str]) -> None:
    idle = {"psi_io": Pressure(some=0.99, full=0.97), "disk_io": (DiskIo(device="sda", busy=0.01),), "load1": load1}
    sent = fleet().live(3.2 * HOUR, waiting(1, idle))
    assert kinds(sent) == expected
    assert not any("sda" in each.text for each in sent)


def test_load_that_stays_high_is_not_announced_as_a_recovery() -> None:
    assert kinds(fleet().live(2 * HOUR, on_a(runnable=10))) == ["began"]


def test_new_workload_stays_reported_but_stops_blocking_upgrades() -> None:
    harness, workload = fleet(), on_a(runnable=12, cpu_user=0.95)
    [first] = harness.live(600, workload)
    assert "threshold" not in first.text
    assert [each.blocks_upgrade for each in harness.view.incidents] == [True]
    sent = harness.live(5 * HOUR, workload)
    assert "over" not in kinds(sent)
    assert any("raise the load threshold" in each.text for each in sent)
    assert not any(each.blocks_upgrade for each in harness.view.incidents)
