"""Tests which changes of a disk's counters are a stall."""

from __future__ import annotations

import pytest

from vagus_agent.collectors.disk_stalls import DiskStalls

# The completed writes, and the milliseconds of waiting and of being busy, in an interval of 2 s.
QUICK, IDLE, STUCK = (50, 0, 0), (0, 0, 0), (0, 0, 2000)
CASES = {
    "several requests wait": ([QUICK, (9, 0, 1000), STUCK, STUCK, (9, 22_000, 500)], 5.5),
    "slow card": ([(12, 1200, 1200), (6, 600, 1600), STUCK, STUCK, STUCK, (9, 8400, 1400)], 7.5),
    "large copy": ([(90, 60_000, 2000)] * 5, None),
    "burst after a pause": ([QUICK, IDLE, (90, 60_000, 2000)], None),
    "idle disk that is called busy": ([QUICK, STUCK, STUCK, (9, 20, 2000)], None),
    "waking from standby": ([QUICK, *[IDLE] * 40, STUCK, STUCK, (9, 5000, 1000)], None),
    "counters start again": ([(50, 9000, 1000), QUICK, STUCK, (-100, -9000, -3000)], None),
}


@pytest.mark.parametrize(("intervals", "expected"), CASES.values(), ids=CASES)
def test_length_of_a_stall(intervals: list[tuple[int, int, int]], expected: float | None) -> None:
    stalls = DiskStalls()
    for index in range(len(intervals) + 1):
        writes, wait_ms, busy_ms = map(sum, zip(IDLE, *intervals[:index], strict=True))
        stalls.observe(f"8 0 sda x\n\n8 0 sda 0 0 0 0 {writes} 0 0 {wait_ms} 1 {busy_ms} 0", ["sda"], 2.0 * index)
    assert stalls.latest_s("sda", 2.0 * len(intervals)) == expected
