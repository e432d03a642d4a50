"""A node with a real `Backfill`, whose line to the archive a test can cut."""

from __future__ import annotations

from collections import deque

import pytest

from vagus_agent.uplink.backfill import Backfill
from vagus_controller.core.fleet.rare_parts import Measurement
from vagus_lab.offline.messages import report, system
from vagus_protocol.messages import ControllerPresence, Units, Usage, UsageRow

MIB = 1 << 20


def leader(session="one", interval_s=10.0):
    return ControllerPresence(v=1, controller="c", session=session, online=True, late_interval_s=interval_s)


class Line:
    """A node that reports every 10 s. Its monotonic clock has nothing to do with the controller's."""

    def __init__(self, harness):
        self.harness, self.backfill, self.now = harness, Backfill(), 777.0
        self.leader, self.cpu, self.failed, self.batches = leader(), 0.1, (), []
        self.workloads = ["a.service"]

    def run(self, seconds, *, arrives=True, notices=True):
        harness = self.harness
        for _ in range(seconds // 10):
            self.now, harness.now, harness.wall = self.now + 10, harness.now + 10, harness.wall + 10
            rows = tuple(UsageRow(name, self.cpu, 100 * MIB, 1024) for name in self.workloads)
            usage = Usage(age_s=self.now % 60, span_s=60, total=UsageRow("", 1.0, 500 * MIB, 4096), workloads=rows)
            machine, units = system(cores=1, load1=harness.load), Units(failed=self.failed)
            heard = self.leader if arrives or not notices else None
            self.backfill.observe(report("a", system=machine, usage=usage, units=units), heard, 1, self.now)
            late = self.backfill.next_batch(self.now)
            if arrives:
                harness.report("a")
                self.batches += [late] * (late is not None)
                parts = (usage if usage.age_s < 10 else None, late)
                arrivals = deque(Measurement("a", harness.now, each) for each in parts if each)
                harness.archive.collect_arrivals(arrivals, harness.now, harness.wall)
            harness.archive.collect(harness.fleet.nodes, harness.now, harness.wall)
            if harness.wall % 60 < 10 or late:
                harness.archive.write_pending()
        harness.archive.write_pending()

    def cpu_chart(self, start, end):
        history = self.harness.archive.usage_history("a", int(start), int(end), 60)
        return history.cpu[0].mean


@pytest.fixture
def line(make_harness):
    line = Line(make_harness("a"))
    line.run(300)
    return line
