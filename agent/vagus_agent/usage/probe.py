"""Measures the workloads once a minute, and sooner if the machine's memory changes quickly."""

from __future__ import annotations

from functools import partial
from time import monotonic, time
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.usage.growth import LEVELS, GrowthWatch
from vagus_agent.usage.meter import UsageMeter, rough
from vagus_agent.workloads.probe import WorkloadProbe
from vagus_protocol.messages import MAX_SPAN_S, MAX_USAGE_ROWS, Report, System, Usage, UsageRow
from vagus_protocol.metrics import memory_used
from vagus_protocol.workloads import largest
from vagus_runtime import threads

# The agent wakes up in this period anyway.
_TICK_S: Final = 2.0
_FRUGAL_ROWS: Final = 20
# The names in a report have at most this many characters together, which limits its size.
_MAX_NAMES_LENGTH: Final = 3000


class UsageProbe(Component):
    """`latest` is None until two readings have been taken."""

    def __init__(self, workloads: WorkloadProbe, root: str = "") -> None:
        self.latest: Usage | None = None
        self._workloads = workloads
        self._meter = UsageMeter(root)
        self._growth = GrowthWatch()
        self._wakeup = ticks.Wakeup()
        self._is_frugal = False
        self._measured_at: float | None = None
        self._system: System | None = None
        self._measured_share: float | None = None
        self._sent: object = None

    async def run(self) -> None:
        while True:
            await self._workloads.refresh()
            await self.measure(monotonic())
            await ticks.Wakeup().wait_until(ticks.next_tick(_TICK_S, monotonic() + periods.MIN_USAGE_GAP_S))
            if self.latest is not None:
                # Measure at the full minute, so that a measurement and a point of the charts cover the same time.
                wait_s = -time() % (periods.FRUGAL_USAGE_S if self._is_frugal else periods.USAGE_S)
                await self._wakeup.wait_until(ticks.next_tick(_TICK_S, monotonic() + wait_s))

    async def stop(self) -> None:
        self._meter.close()

    def set_frugal(self, *, frugal: bool) -> None:
        self._is_frugal = frugal

    async def measure(self, now: float) -> None:
        span_s = MAX_SPAN_S + 1 if self._measured_at is None else now - self._measured_at
        total, rows = await threads.run("usage", partial(self._meter.measure, span_s, self._workloads.running()))
        self._measured_at, growth = now, None
        self._wakeup.clear()
        if (system := self._system) and system.memory_bytes and (share := memory_used(system)) is not None:
            self._measured_share, used = share, round(share * system.memory_bytes)
            total = replace(total, memory_bytes=rough(used))
            growth = self._growth.observe(used, system.memory_bytes, {r.name: r.memory_bytes or 0 for r in rows}, now)
        if span_s <= MAX_SPAN_S:
            self.latest = Usage(span_s=round(span_s, 1), total=total, workloads=self._largest(rows), growth=growth)
        else:
            self.latest = None

    def _largest(self, rows: list[UsageRow]) -> tuple[UsageRow, ...]:
        by_name = {row.name: row for row in rows}
        figures = {row.name: (row.cpu, row.memory_bytes, row.written_bps, row.card_bps) for row in rows}
        names = largest(figures, _FRUGAL_ROWS if self._is_frugal else MAX_USAGE_ROWS)
        while sum(map(len, names)) > _MAX_NAMES_LENGTH:
            names.pop()
        return tuple(by_name[name] for name in sorted(names))

    def add_to_report(self, report: Report, now: float) -> Report:
        if report.system is not None:
            self._system, share = report.system, memory_used(report.system)
            if share is not None and abs(share - (self._measured_share or share)) > 2 / LEVELS:
                self._wakeup.set()
        if self.latest is None or self._measured_at is None:
            return report
        return replace(report, usage=replace(self.latest, age_s=round(now - self._measured_at, 1)))

    def without_repeats(self, report: Report, receivers: object, now: float) -> Report:
        before, self._sent = self._sent, (self._measured_at, receivers)
        return replace(report, usage=None) if before == self._sent else report
