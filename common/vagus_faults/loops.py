"""Remembers which of a node's restart loops are quick, because those would show again soon after a reboot."""

from __future__ import annotations

from typing import Final

from vagus_protocol.messages import Report
from vagus_protocol.workloads import WorkloadState

# A reboot resets the restart counters. The slowest loop has a restart every 30 minutes, so within this many
# seconds the agent sees the next one, and lists the service as undecided.
_AFTER_BOOT_S: Final = 2100.0
# A loop is quick if the agent has found it within this many seconds of its first restart. After a boot, it gets twice
# as long to show again.
_QUICK_S: Final = 300.0


class LoopWatch:
    """`quick` names the services and containers whose latest loop was quick."""

    def __init__(self) -> None:
        self.quick: set[str] = set()
        self._uptime_s = 0.0

    def observe(self, report: Report) -> None:
        broken = report.workloads.broken if report.workloads is not None else ()
        ages = {each.name: each.lasted_s for each in broken if each.state == WorkloadState.RESTARTING}
        ages |= report.units.restarting_s if report.units is not None else {}
        self._uptime_s = report.system.uptime_s if report.system is not None else 0.0
        if self._uptime_s >= _AFTER_BOOT_S:
            self.quick &= ages.keys()
        self.quick |= {name for name, age_s in ages.items() if 0 < age_s <= _QUICK_S}

    def may_resume(self, name: str) -> bool:
        """Return whether the node has booted too recently to rule out a loop from before the boot."""
        return 0 < self._uptime_s < (2 * _QUICK_S if name in self.quick else _AFTER_BOOT_S)
