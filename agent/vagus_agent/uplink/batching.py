"""Decides when a node is calm, and may hold its reports back.

A calm node only counts its tasks in each report interval. It sends these samples in one batch with its next full
report, so the controller's load detector sees the same series as before.

A node is calm if the leading controller accepts batches, the load is too low to count towards a spike, and nothing but
measurements has changed for `SETTLE_S`. Any change ends the hold in the same interval.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import inf
from typing import Final, NamedTuple

from vagus_agent.base.schedule import periods
from vagus_agent.links.link import LinkMonitor
from vagus_agent.uplink.report import ReportSchedule, quorum_fields
from vagus_protocol.load import LOAD1_DECAY, MIN_CORES
from vagus_protocol.messages import MAX_LOAD_SAMPLES, Etcd, LinkState, LoadSample, System

# Seconds for which a node reports normally after a change. The controller needs 20 s of reports to end a spike.
SETTLE_S: Final = 30.0
# One high load sample is usually noise, and causes only a report. A second one within this many seconds is a change.
_REPEAT_S: Final = 7.0
# A round-trip time has changed if it has risen or fallen both by this factor and by this many seconds.
_RTT_FACTOR, _RTT_S = 1.5, 0.03
_UNSTEADY: Final = (LinkState.SUSPECT, LinkState.DEGRADED)


class ReportTiming(NamedTuple):
    """The fields of a `Report` that depend on when it is sent."""

    interval_s: float
    hold_s: float
    samples: tuple[LoadSample, ...]


class ReportBatcher:
    """Call `observe` in every report interval. While `is_holding`, pass a load sample to `hold`.

    Unless the sample was held, read all metrics and call `plan`. After sending a report, call `record_sent`.
    """

    def __init__(self) -> None:
        self._schedule = ReportSchedule()
        self._calm_load: float | None = None
        self._state: object = None
        self._rtts: Sequence[float | None] = ()
        self._changed_at = self._loaded_at = self._held_until = -inf
        self._hold_s = 0.0
        self._is_requested = False
        self._load1: float | None = None
        # The time, the number of tasks and load1 of each sample that is held back.
        self._samples: list[tuple[float, float, float]] = []

    def observe(
        self, calm_load: float | None, links: Sequence[LinkMonitor], etcd: Etcd | None, other: object, now: float
    ) -> None:
        """Look for changes. `calm_load` comes from the controller, and `other` is any further state to compare."""
        self._calm_load = calm_load
        state = calm_load, [_link_state(link, now) for link in links], quorum_fields(etcd), other
        rtts = [link.round_trip.smoothed for link in links]
        if state != self._state or any(map(_has_shifted, self._rtts, rtts)) or _is_unsteady(links, etcd):
            self._state, self._rtts, self._changed_at = state, rtts, now

    def is_calm(self, now: float) -> bool:
        return self._calm_load is not None and now - self._changed_at >= SETTLE_S and now > self._loaded_at

    def is_holding(self, now: float) -> bool:
        return now < self._held_until and self.is_calm(now) and len(self._samples) < MAX_LOAD_SAMPLES

    def end_hold(self) -> None:
        self._held_until = -inf

    def request_report(self) -> None:
        """Make the next call of `plan` return a report."""
        self.end_hold()
        self._is_requested = True

    def hold(self, system: System, now: float) -> bool:
        """Keep a load sample for the next report. Return False if the load must be reported now instead."""
        if self._is_loaded(system):
            return False
        self._load1 = system.load1
        self._samples.append((now, system.active_mean or 0.0, system.load1))
        return True

    def plan(
        self, base_s: float, system: System, etcd: Etcd | None, now: float, *, fixed: bool = False
    ) -> ReportTiming | None:
        """Return the timing of a report that is due now, or None. If `fixed`, the next one is never held back."""
        self._observe_machine(system, now)
        interval_s = self._schedule.poll(base_s, system, etcd, now, force=self._hold_s > 0 or self._is_requested)
        self._is_requested = False
        self._hold_s, self._held_until = 0.0, -inf
        if interval_s is None:
            return None
        if self.is_calm(now) and not fixed:
            self._hold_s = max(periods.CALM_REPORT_S - interval_s, 0.0)
            interval_s = max(periods.CALM_REPORT_S, interval_s)
            self._held_until = now + interval_s - base_s / 2
        return ReportTiming(interval_s, round(self._hold_s, 2), self._pop_samples(now))

    def _pop_samples(self, now: float) -> tuple[LoadSample, ...]:
        samples = tuple(LoadSample(round(now - at, 2), round(tasks, 2), load1) for at, tasks, load1 in self._samples)
        self._samples.clear()
        return samples

    def record_sent(self, size: int, system: System, etcd: Etcd | None, now: float) -> None:
        self._schedule.record_sent(size, system, etcd, now)

    def _observe_machine(self, system: System, now: float) -> None:
        if self._is_loaded(system):
            if now - self._loaded_at <= _REPEAT_S:
                self._changed_at = now
            self._loaded_at = now
        self._load1 = system.load1
        # These flags come and go within seconds, and the controller measures for how long they recur.
        flags = system.throttling
        if flags is not None and (flags.undervoltage or flags.throttled or flags.frequency_capped):
            self._changed_at = now

    def _is_loaded(self, system: System) -> bool:
        tasks, load1 = system.active_mean or 0.0, system.load1
        # Some blocked tasks appear only in load1. Its latest step shows how many tasks the kernel has counted.
        previous = load1 if self._load1 is None else self._load1
        counted = (load1 - previous * LOAD1_DECAY) / (1 - LOAD1_DECAY)
        return self._calm_load is not None and max(tasks, counted) > self._calm_load * max(system.cores, MIN_CORES)


class FrugalBatcher(ReportBatcher):
    """Holds reports back whatever the load is, so that a busy machine uses no more data than an idle one.

    Any other change causes a single early report.
    """

    def __init__(self) -> None:
        super().__init__()
        self._reported_at = self._earliest_at = -inf

    def end_hold(self) -> None:
        self._earliest_at = self._held_until = -inf

    def is_calm(self, now: float) -> bool:
        return True

    def is_holding(self, now: float) -> bool:
        return now < (self._earliest_at if self._changed_at > self._reported_at else self._held_until)

    def plan(
        self, base_s: float, system: System, etcd: Etcd | None, now: float, *, fixed: bool = False
    ) -> ReportTiming | None:
        if self.is_holding(now):
            return None
        early_s, interval_s = (max(seconds, base_s) for seconds in periods.FRUGAL_REPORT)
        self._reported_at = now
        self._earliest_at, self._held_until = now + early_s - base_s / 2, now + interval_s - base_s / 2
        return ReportTiming(interval_s, interval_s - early_s, self._pop_samples(now)[-MAX_LOAD_SAMPLES:])

    def _is_loaded(self, system: System) -> bool:
        return False


def _link_state(link: LinkMonitor, now: float) -> tuple[object, ...]:
    # No move depends on a monitored pair, so its probe interval and the peer's passing doubts can wait.
    return (
        link.state,
        link.peer_state is LinkState.DOWN if link.is_monitored else link.peer_state,
        link.listing,
        link.has_traffic and link.state is LinkState.DOWN,
        link.blocked_ports,
        None if link.is_monitored else link.schedule.idle_interval,
        link.large_lost_s(now) is None,
        link.pings.answered_s is None,
    )


def _has_shifted(before: float | None, after: float | None) -> bool:
    if before is None or after is None or abs(after - before) < _RTT_S:
        return False
    return max(before, after) >= _RTT_FACTOR * min(before, after)


def _is_unsteady(links: Iterable[LinkMonitor], etcd: Etcd | None) -> bool:
    """Return whether a problem is under way that the controller judges by fresh measurements."""
    if etcd is not None and etcd.answering and (etcd.read_error or etcd.age_s > etcd.patience_s):
        return True
    return any(link.state in _UNSTEADY and not link.is_monitored for link in links)
