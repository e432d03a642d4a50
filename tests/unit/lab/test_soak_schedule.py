"""Tests the schedules of `scripts/soak`."""

from __future__ import annotations

import pytest

from vagus_lab.soak import schedule
from vagus_lab.soak.fleet import ONE_HOME, fault_choices

CHOICES = fault_choices(2700)


@pytest.mark.parametrize("seed", range(3))
def test_schedule_has_a_blip_storms_and_calm_periods_and_can_be_replayed(seed):
    faults = schedule.draw(seed, 2700, CHOICES)
    active = "".join(str(sum(fault.start <= at < fault.end for fault in faults)) for at in range(faults[-1].start))
    assert active.startswith("1" * 10 + "0" * 70)
    assert max(active) == "3"
    assert "0" * schedule.CALM_S in active
    assert schedule.parse(schedule.to_text(faults), CHOICES) == faults == schedule.draw(seed, 2700, CHOICES)


def test_home_beside_the_vps_loses_its_line_as_a_whole():
    faults = schedule.draw(0, 2700, fault_choices(2700, ONE_HOME))
    assert {fault.nodes for fault in faults if fault.kind == schedule.LINE_DOWN} == {("pi-a", "pi-b", "pi-c")}
    assert schedule.nodes_with(faults, "uplink-") <= {"vps"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("power-cut:pi-a:-1:5", "expected KIND:NODES:START:SECONDS"),
        ("flood:pi-a:0:5", "the kinds are agent-freeze"),
        ("power-cut:pi-z:0:5", "NODES must be one of"),
        ("power-cut:pi-a:0:50 agent-stop:pi-a:10:5", "cannot overlap with power-cut"),
        ("backup-cut:pi-a:0:5 backup-cut:pi-a:0:5", "cannot overlap with backup-cut"),
    ],
)
def test_bad_schedule_is_explained(text, message):
    with pytest.raises(ValueError, match=message):
        schedule.parse(text, CHOICES)
