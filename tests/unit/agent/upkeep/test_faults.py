"""Tests that the faults of drives and updates end as recoveries only with evidence."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_faults.observation import Observation
from vagus_faults.specs.upkeep import SPECS
from vagus_protocol.messages import Drive, Report, Updates, Upkeep

GOOD = Drive(device="/dev/sda", id="1", is_healthy=True, life_used=0.89, bad_sectors=40)
FAULTY = {
    "failing-disk": replace(GOOD, is_healthy=False),
    "disk-temperature": replace(GOOD, is_healthy=False, warnings=0x2),
    "rising-bad-sectors": replace(GOOD, bad_sectors_before=8),
    "worn-ssd": replace(GOOD, life_used=0.9),
}
ROWS = {spec.code: spec for spec in SPECS}


def observe(upkeep, faults=(), **limits):
    unused = dict.fromkeys(("around", "rules", "trends", "fleet", "refusals"))
    report = replace(Report.empty("a"), upkeep=upkeep)
    return Observation(report=report, now=0.0, limits=limits, faults=dict(faults), **unused)


def codes(seen):
    return [spec.code for spec in SPECS if any(spec.find(seen))]


@pytest.mark.parametrize("code", FAULTY)
def test_drive_fault_stays_open_without_its_figure_and_is_closed_with_its_drive(code):
    def outcome(upkeep):
        seen, spec = observe(upkeep, {(code, GOOD.device): FAULTY[code]}), ROWS[code]
        assert codes(seen) == []
        return "closed" if spec.is_removed(seen, GOOD.device) else "open" if spec.is_hidden(seen, GOOD.device) else "ok"

    assert codes(observe(Upkeep(drives=(FAULTY[code],)))) == [code]
    silent, partial = Drive(device=GOOD.device, gap="no-data"), Drive(device=GOOD.device, id="1", temperature_c=30)
    assert [outcome(each) for each in (None, Upkeep(drives=(silent,)), Upkeep(drives=(partial,)))] == ["open"] * 3
    assert [outcome(each) for each in (Upkeep(), Upkeep(drives=(replace(GOOD, id="2"),)))] == ["closed"] * 2
    assert outcome(Upkeep(drives=(GOOD,))) == "ok"


def test_updates_are_overdue_only_with_a_threshold_and_stay_so_while_apt_fails():
    waiting = Upkeep(updates=Updates(pending=3, pending_s=14 * 86_400.0, reboot_s=15 * 86_400.0))
    assert codes(observe(waiting)) == []
    assert codes(observe(waiting, update_age_days=15)) == ["overdue-reboot"]
    assert codes(observe(waiting, update_age_days=14)) == ["overdue-updates", "overdue-reboot"]
    assert ROWS["overdue-updates"].is_hidden(observe(Upkeep(updates=Updates(gap="error"))), "updates")
