"""Adds the drives and the updates to the reports. Each has its own task, because its helper may be slow."""

from __future__ import annotations

from math import inf
from time import monotonic

from msgspec.structs import replace

from vagus_agent.base.component import Component, run_all
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.upkeep.drives import DriveWatch
from vagus_agent.upkeep.updates import UpdateWatch
from vagus_protocol.messages import Report, Upkeep


class UpkeepProbe(Component):
    def __init__(self, state_dir: str, root: str = "") -> None:
        self.drives, self.updates = DriveWatch(root, state_dir), UpdateWatch(root, state_dir)
        self._sent: object = None
        self._sent_at = -inf

    async def run(self) -> None:
        await run_all(_keep_polling(self.drives), _keep_polling(self.updates))

    def add_to_report(self, report: Report, now: float) -> Report:
        if not self.drives.has_polled:
            return report
        return replace(report, upkeep=Upkeep(drives=tuple(self.drives.drives.values()), updates=self.updates.latest))

    def without_repeats(self, report: Report, receivers: object, now: float) -> Report:
        if self._sent == (report.upkeep, receivers) and now - self._sent_at < periods.SERVICE_LIST_S:
            return replace(report, upkeep=None)
        self._sent, self._sent_at = (report.upkeep, receivers), now
        return report


async def _keep_polling(watch: DriveWatch | UpdateWatch) -> None:
    while True:
        await watch.poll(monotonic())
        await ticks.sleep(periods.UPKEEP_S)
