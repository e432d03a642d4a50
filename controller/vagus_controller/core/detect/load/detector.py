"""Detects load spikes and their causes from the nodes' reports, using a few hundred bytes of memory per node.

This module takes one load sample from each report. `surge.py` decides whether the samples show that a node is much
busier than usual, and `load/causes.py` finds the cause. `progress.py` decides when a spike has become much higher, or
has become the usual load.

A sample is the number of running or blocked tasks. It comes from the first of these values that the report contains:

- the mean number of tasks since the previous report;
- the number of tasks at the time of the report;
- load1, the one-minute load average, from which `load1.py` derives the number of tasks.

A calm node reports less often, and each report then also carries the samples since the previous one.

Some blocked tasks wait for neither a core nor a disk, and appear only in load1. These tasks are included in the sample
once three consecutive updates of load1 have shown them.

A node's usual load is called its baseline. `dump_state` and `restore` keep the baselines across a restart of the
controller. A new node has no baseline, and may already be in a spike. Its baseline is therefore estimated from the
kernel's three load averages.

A stall (see `stall.py`) is reported once. If a spike begins with the stall and names its cause, that spike lasts as
long as the stall. Otherwise it is reported as a machine fault, and its waiting tasks do not count towards a spike.
"""

from __future__ import annotations

import math
from array import array
from dataclasses import dataclass, field
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Config, LoadConfig
from vagus_controller.core.detect.load import causes, stall, text
from vagus_controller.core.detect.load.causes import SpikeContext
from vagus_controller.core.detect.load.facts import SpikeCause, SpikeKind
from vagus_controller.core.detect.load.load1 import Load1
from vagus_controller.core.detect.load.progress import Acceptance, SpikeProgress
from vagus_controller.core.detect.load.stall import Stall
from vagus_controller.core.detect.load.steal import MAX_EPISODE_S, Steal, StolenLoad
from vagus_controller.core.detect.load.surge import Surge
from vagus_controller.core.detect.quorum import members
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import AcceptedLoad, Facts, LoadFacts, Verdict, next_verdict
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.models.records import Severity
from vagus_faults.disk_stalls import stalled_disks
from vagus_protocol.json_text import from_json
from vagus_protocol.load import MIN_CORES
from vagus_protocol.messages import Report, System

# Upper limit for a load sample, in tasks per core. The limit prevents overflows when a report contains absurd values.
_MAX_LEVEL: Final = 1e6
# The number of cores in a Raspberry Pi. A machine with more cores gets a higher spike threshold while its load looks
# like a parallel software build. On a Pi or a smaller machine, the higher threshold would hide small but real spikes.
_PI_CORES: Final = 4
# All services start at once after a boot, which is not a spike. So `_BOOT_TASKS_PER_CORE` tasks per core are ignored
# right after a boot. The number of ignored tasks falls to zero over `_BOOT_S` seconds.
_BOOT_TASKS_PER_CORE: Final = 7.0
_BOOT_S: Final = 180.0
# If a node sends no report for more than this many report intervals, the evidence collected for a spike is discarded.
# The load during that time is unknown.
_GAP_INTERVALS: Final = 5.0
# The text of a "normal" verdict is updated only when the load per core has changed by this much.
_TEXT_UPDATE_STEP: Final = 0.25
# Throttling that is first reported within this many seconds of a spike's start may have begun before the spike.
_SIMULTANEOUS_S: Final = 6.0
# The load average lags, so a task that has ended still appears in it for up to this many seconds.
_LOAD1_LAG_S: Final = 12.0
# A process's usual CPU use is the mean of samples taken every `_PROCESS_SAMPLE_S` seconds. The mean is used once there
# are `_MIN_SAMPLES` samples (five minutes). Later samples change the mean only slowly.
_PROCESS_SAMPLE_S: Final = 10.0
_MIN_SAMPLES: Final = 30
_MAX_SAMPLES: Final = 500
_MAX_PROCESSES: Final = 4
# A spike can report a stall that began at most this many seconds before it. The cause that a spike has within
# `_FIRST_CAUSE_S` seconds is the one in its notification.
_SAME_ONSET_S: Final = 300.0
_FIRST_CAUSE_S: Final = 30.0
# After a spike of this many seconds, the next one with the same cause may not be notified for more than half an hour
# (see `incidents/spikes.py`). It therefore cannot report a stall.
_LONG_SPIKE_S: Final = 600.0
# A spike of this many seconds may be a new workload.
_LASTING_S: Final = 1800.0
# An accepted workload has ended once the average load is below this many tasks per core.
_MIN_WORKLOAD: Final = 0.75


class _SavedBaseline(msgspec.Struct, array_like=True):
    """What the detector has learned about one node's usual load, saved so that it survives a restart.

    `average` is the node's average load, and `minutes` is the extra load that recurs at each minute of the hour (see
    `Surge`). `spike` is True if a spike was in progress. `steals` counts the recent periods of CPU steal (see
    `Steal.episodes`). `stalls` holds the length and the evidence of each stall. `_NodeLoad` explains the rest.
    """

    average: float
    minutes: bytes
    spike: bool = False
    steals: float = 0.0
    stalls: dict[str, tuple[float, float]] = {}
    covered: tuple[str, ...] = ()
    long_causes: tuple[str, ...] = ()
    progress: SpikeProgress | None = None
    was_accepted: bool = False
    has_workload: bool = False


class _SavedBaselines(msgspec.Struct):
    """The usual load of all nodes, as saved for the controller's next run.

    `at` is the monotonic time of saving. `restore` compares `at` with the current time to detect a reboot.
    """

    at: float
    nodes: dict[str, _SavedBaseline]


@dataclass(slots=True, eq=False)
class _ProcessBaselines:
    """Learns how many cores each monitored process uses while there is no spike."""

    _next_sample_at: float = 0.0
    # Maps each process name to its number of samples and their mean.
    _stats: dict[str, tuple[int, float]] = field(default_factory=dict)

    def learn(self, system: System, now: float) -> None:
        if self._next_sample_at - _PROCESS_SAMPLE_S <= now < self._next_sample_at:
            return
        self._next_sample_at = now + _PROCESS_SAMPLE_S
        for process in system.processes[:_MAX_PROCESSES]:
            count, mean = self._stats.get(process.name, (0, 0.0))
            if count or len(self._stats) < _MAX_PROCESSES:
                count = min(count + 1, _MAX_SAMPLES)
                self._stats[process.name] = (count, mean + (process.cpu - mean) / count)

    @property
    def usual(self) -> dict[str, float]:
        return {name: mean for name, (count, mean) in self._stats.items() if count >= _MIN_SAMPLES}


@dataclass(slots=True, eq=False)
class _RetransmitRate:
    """Computes the TCP retransmission rate from the cumulative counters of resent and sent segments."""

    resent: int | None = None
    sent: int | None = None
    per_s: float | None = None
    share: float | None = None

    def update(self, system: System, step: float) -> None:
        self.per_s = self.share = None
        resent, sent = system.tcp_retransmits, system.tcp_segments
        if resent is not None and self.resent is not None and step > 0.0 and resent >= self.resent:
            self.per_s = (resent - self.resent) / step
            if sent is not None and self.sent is not None and sent > self.sent:
                self.share = min((resent - self.resent) / (sent - self.sent), 1.0)
        self.resent, self.sent = resent, sent


@dataclass(slots=True, eq=False)
class _NodeLoad:
    """The load detector's state for one node."""

    surge: Surge
    load1: Load1 = field(default_factory=Load1)
    steal: Steal = field(default_factory=Steal)
    stalls: dict[str, Stall] = field(default_factory=dict)
    # The kinds of stall that the current spike reports, and the main causes of the node's long spikes.
    covered: tuple[str, ...] = ()
    long_causes: tuple[str, ...] = ()
    progress: SpikeProgress | None = None
    # Whether the last spike became the usual load, and whether an accepted workload still keeps the cores busy.
    was_accepted: bool = False
    has_workload: bool = False
    processes: _ProcessBaselines = field(default_factory=_ProcessBaselines)
    at: float | None = None
    # The last time at which the reports were consistent with the spike's known cause.
    cause_at: float = -math.inf
    # The node's last reported uptime, or 0.0 if it has not reported any system metrics yet.
    uptime: float = 0.0
    reported_level: float = -1.0
    # The processes that were identified as the cause of the current spike.
    culprits: tuple[str, ...] = ()
    # The causes that have explained the most of the current spike.
    best_causes: tuple[SpikeCause, ...] = ()
    verdict: Verdict | None = None
    # When the firmware began to throttle the processor, or None if it is not throttling.
    throttled_at: float | None = None
    # TCP's counters from the last report, and the retransmission rate derived from them.
    retransmits: _RetransmitRate = field(default_factory=_RetransmitRate)

    @property
    def is_held(self) -> bool:
        """Whether the current spike reports a stall that continues."""
        return any(
            kind in self.covered and (each.is_waiting or each.is_confirmed) for kind, each in self.stalls.items()
        )

    def save(self) -> _SavedBaseline:
        surge = self.surge
        stalls = {kind: (each.length_s, each.evidence) for kind, each in self.stalls.items()}
        return _SavedBaseline(
            surge.average,
            surge.minutes.tobytes(),
            surge.active,
            self.steal.episodes,
            stalls,
            self.covered,
            self.long_causes,
            self.progress,
            self.was_accepted,
            self.has_workload,
        )

    def restore(self, saved: _SavedBaseline) -> None:
        self.steal.episodes, self.covered, self.long_causes = saved.steals, saved.covered, saved.long_causes
        self.stalls = {kind: Stall(*each) for kind, each in saved.stalls.items()}
        self.progress, self.was_accepted, self.has_workload = saved.progress, saved.was_accepted, saved.has_workload

    def follow_spike(self, settings: LoadConfig, step: float, *, is_cpu_work: bool) -> None:
        """Add `step` seconds to the current spike, and end the spike if its load is accepted."""
        surge, self.was_accepted = self.surge, False
        if self.progress is None:
            self.progress = SpikeProgress(settings.enter_per_core, mean=surge.level, peak=surge.level)
        is_stalled = self.is_held or any(each.is_waiting for each in self.stalls.values())
        self.progress.observe(settings, surge.level, surge.average, step, is_cpu_work=is_cpu_work and not is_stalled)
        if not is_stalled and (accepted := self.progress.acceptance(settings, surge.average)):
            reason, level = accepted
            surge.accept(level)
            self.progress, self.was_accepted = None, True
            self.has_workload |= reason is not Acceptance.MODERATE

    def follow_calm(self, system: System, step: float) -> None:
        """Add `step` seconds without a spike."""
        if self.has_workload:
            self.has_workload = self.surge.average * _core_scale(system) >= _MIN_WORKLOAD
        if self.progress is not None:
            self.progress.pause(step)
            if self.progress.is_over:
                self.progress = None

    def on_spike(self, cause: SpikeKind, lasted_s: float) -> None:
        """Note the main cause of a spike that was detected `lasted_s` seconds ago."""
        if cause in self.long_causes:
            return
        if lasted_s <= _FIRST_CAUSE_S:
            onset_s = _SAME_ONSET_S + (MAX_EPISODE_S if cause == "steal" else 0.0)
            older = {kind for kind, each in self.stalls.items() if each.length_s > onset_s}
            self.covered = tuple(sorted({*self.covered, *(set(stall.NAMED_BY.get(cause, ())) - older)}))
        elif lasted_s >= _LONG_SPIKE_S:
            self.long_causes += (cause,)


class LoadDetector:
    """Detects load spikes on all nodes.

    `verdicts` has an entry for every node that has reported. `causes` holds the causes of each current spike.
    """

    def __init__(self, config: Config, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self.verdicts: dict[str, Verdict] = {}
        self._thresholds = thresholds
        self.causes: dict[str, tuple[SpikeCause, ...]] = {}
        self._config = config
        self._updates: list[Verdict] = []
        self._series: dict[str, _NodeLoad] = {}
        # Each node's usual load, as saved by the controller's previous run. A node's entry is used and removed when the
        # node first reports system metrics.
        self._restored: dict[str, _SavedBaseline] = {}
        # True if a spike has begun, has become much higher, or was accepted, since the last `dump_state`.
        self.has_unsaved_news = False

    def dump_state(self, now: float) -> bytes:
        self.has_unsaved_news = False
        nodes = {name: series.save() for name, series in self._series.items() if series.uptime}
        return msgspec.json.encode(_SavedBaselines(now, self._restored | nodes))

    def restore(self, saved: bytes, now: float) -> str:
        """Restore the baselines from `saved`, which `dump_state` returned in a previous run.

        Return "" on success. If the data is corrupt, restore nothing and return the error.
        """
        try:
            state = from_json(saved, _SavedBaselines)
        except msgspec.MsgspecError as error:
            return str(error)
        self._restored = state.nodes
        if now < state.at:
            # The controller's machine has rebooted, which reset the monotonic clock. `minutes` records load that
            # recurs every hour, indexed by monotonic time. The indexes are wrong after the reset, so discard the data.
            for baseline in self._restored.values():
                baseline.minutes = b""
        return ""

    def reconfigure(self, config: Config) -> None:
        """Apply new thresholds. A spike in progress is kept, and the new thresholds decide when it ends."""
        self._config = config
        for series in self._series.values():
            series.surge.reconfigure(config.load)

    @property
    def calm_load(self) -> float:
        """The load per core up to which no sample counts towards a spike, on any node."""
        limits = (each.limits.get("load_per_core", math.inf) for each in self._config.thresholds)
        return min((self._config.load.enter_per_core, *limits))

    def stalls(self, node: str) -> dict[str, float]:
        """Return the length in seconds of each stall by its kind, or 0 if it is unconfirmed or a spike reports it."""
        if (series := self._series.get(node)) is None:
            return {}
        return {
            kind: each.length_s if each.is_confirmed and kind not in series.covered else 0.0
            for kind, each in series.stalls.items()
        }

    def reports_thrashing(self, node: str) -> bool:
        """Return whether the node is thrashing, and its spike says so."""
        series = self._series.get(node)
        return series is not None and "memory" in series.covered and "memory" in series.stalls

    def explains_busy_cpu(self, node: str) -> bool:
        """Return whether the node has a spike, or a workload that was reported as one and then accepted."""
        series = self._series.get(node)
        return series is not None and (series.surge.active or series.has_workload)

    def pop_updates(self) -> list[Verdict]:
        """Return the load verdicts that changed since the last call."""
        updates, self._updates = self._updates, []
        return updates

    def on_report(self, node: str, report: Report, now: float) -> Verdict:
        """Process a report, and return the node's load verdict.

        The verdict's state is "normal" or "spike", or "unknown" if the report has no system metrics.
        """
        return self._set_verdict(node, self._evaluate(node, report, now))

    def on_presence(self, state: NodeState | None, now: float) -> None:
        """Mark a node's load as unknown if its agent shuts down during a spike."""
        series = self._series.get(state.name) if state is not None and state.stopped_cleanly else None
        if state is not None and series is not None and series.surge.active:
            self._set_verdict(state.name, self._mark_unknown(series, state.name, "stopped", now))

    def _set_verdict(self, node: str, verdict: Verdict) -> Verdict:
        if verdict is not (previous := self.verdicts.get(node)):
            if previous is None or previous.state != "spike":
                self.has_unsaved_news |= verdict.state == "spike"
            else:
                facts = verdict.facts
                self.has_unsaved_news |= isinstance(facts, AcceptedLoad) or facts.problems != previous.facts.problems
            self.verdicts[node] = verdict
            self._updates.append(verdict)
        return verdict

    def _evaluate(self, node: str, report: Report, now: float) -> Verdict:
        series = self._series.get(node)
        system = report.system
        if series is None:
            series = self._series[node] = _NodeLoad(Surge(self._config.load, 0.0))
        if system is None:
            return self._mark_unknown(series, node, "no-figures", now)
        if not series.uptime:
            if node in self._restored:
                series.restore(self._restored[node])
            series.surge = self._create_surge(node, system)
            series.surge.active |= series.is_held
        elif series.at is None and series.progress is not None and not series.progress.paused_s:
            # The agent was stopped during a spike. A load that is still high continues that spike.
            excess = _level(_active_tasks(system), system) - series.surge.average
            series.surge.active = system.uptime_s >= series.uptime and excess > self._settings(node).exit_per_core
        previous_at, series.at = series.at, now
        step = 0.0 if previous_at is None else now - previous_at
        held_s = report.samples[0].age_s if report.samples else 0.0
        rebooted, series.uptime = system.uptime_s < series.uptime, system.uptime_s
        if (
            previous_at is None
            or step < 0.0
            or step - held_s > _GAP_INTERVALS * max(report.interval_s, 1.0)
            or rebooted
        ):
            step = 0.0
            series.surge.reset()
            series.load1.reset()
        series.retransmits.update(system, step)
        stall.observe(series.stalls, system, step)
        report_s = step
        for sample in report.samples:
            if sample.age_s < step:
                earlier = replace(system, active_mean=sample.active_mean, load1=sample.load1)
                self._sample(series, node, report, earlier, step - sample.age_s, now - sample.age_s)
                step = sample.age_s
        if self._sample(series, node, report, system, step, now):
            is_cpu_work = causes.is_cpu_work(self.causes.get(node, ()), system)
            is_cpu_work = is_cpu_work and not causes.is_etcd_slow(report, self._election_s(report))
            series.follow_spike(self._settings(node), report_s, is_cpu_work=is_cpu_work)
        else:
            series.follow_calm(system, report_s)
        if not causes.is_throttled(system):
            series.throttled_at = None
        elif series.throttled_at is None:
            series.throttled_at = now
        if series.surge.started_at is None:
            series.processes.learn(system, now)
        if series.surge.active:
            series.verdict = self._spike_verdict(series, node, report, system, now)
            series.reported_level = -1.0
        else:
            self.causes.pop(node, None)
            series.culprits = series.covered = series.best_causes = ()
            level, usual = _per_core(series.surge, system)
            if series.reported_level < 0.0 or abs(level - series.reported_level) >= _TEXT_UPDATE_STEP:
                series.reported_level = level
                reason = text.normal(level, usual)
                facts = AcceptedLoad() if series.was_accepted else Facts()
                series.verdict = next_verdict(
                    series.verdict, "load", node, "normal", Severity.OK, reason, (), now, facts
                )
        assert series.verdict is not None
        return series.verdict

    def _mark_unknown(
        self, series: _NodeLoad, node: str, cause: Literal["stopped", "no-figures"], now: float
    ) -> Verdict:
        series.surge.active, series.covered = False, ()
        series.surge.reset()
        series.load1.reset()
        series.at = None
        series.reported_level = -1.0
        self.causes.pop(node, None)
        series.verdict = next_verdict(
            series.verdict, "load", node, "unknown", Severity.UNKNOWN, text.UNKNOWN[cause], (), now
        )
        return series.verdict

    def _create_surge(self, node: str, system: System) -> Surge:
        """Create a node's spike detector, starting from the node's saved usual load or else from an estimate."""
        saved = self._restored.pop(node, None)
        if saved is None:
            return Surge(self._config.load, _level(_estimate_baseline(system), system))
        surge = Surge(self._config.load, saved.average)
        if len(saved.minutes) == len(surge.minutes.tobytes()):
            surge.minutes = array("f", saved.minutes)
        # Continue a spike that was reported before the restart, if the load is still high.
        # One low sample does not end a long spike.
        is_lasting = saved.progress is not None and saved.progress.length_s >= _LASTING_S
        tasks = _level(max(_active_tasks(system), system.load1 if is_lasting else 0.0), system)
        surge.active = saved.spike and tasks - surge.average > self._settings(node).exit_per_core
        return surge

    def _election_s(self, report: Report) -> float:
        """Return the election timeout of the node's etcd member."""
        own = [report.etcd] if report.etcd is not None else []
        listed = own[0].members if own else ()
        return members.slowest_timers(self._config.failover.quality, listed, members.reported_timers(own)).election_s

    def _settings(self, node: str) -> LoadConfig:
        settings, enter = self._config.load, self._thresholds.for_node(node).get("load_per_core")
        if enter is None:
            return settings
        leave = settings.exit_per_core * enter / settings.enter_per_core
        return replace(settings, enter_per_core=enter, exit_per_core=leave)

    def _sample(self, series: _NodeLoad, node: str, report: Report, system: System, step: float, now: float) -> bool:
        """Pass a report's load to the node's spike detector, and return whether there is a spike."""
        load1, surge = series.load1, series.surge
        covered_s = load1.update(system.load1, now)
        if system.runnable is None and system.active_mean is None:
            # The report has only load1, which changes less often than reports arrive. Take one sample for each update
            # of load1. The sample covers the time since the previous update.
            tasks, step = load1.tasks, covered_s
            if step == 0.0 and not surge.active:
                surge.level = _level(tasks, system)
                return False
        else:
            tasks = max(_active_tasks(system), min(load1.recent))
        boot_allowance = _BOOT_TASKS_PER_CORE * max(0.0, 1.0 - system.uptime_s / _BOOT_S)
        settings, level = self._settings(node), _level(tasks, system)
        queued = series.steal.update(system, tasks, surge.average * max(system.cores, MIN_CORES), step, now)
        if series.steal.backlog > queued and not causes.busy_processes(system, _context(series, system, now)):
            queued = series.steal.backlog
        # If an operator has set the threshold, apply it exactly and make no exception for harmless load.
        can_excuse = not surge.active and self._thresholds.for_node(node).get("load_per_core") is None
        benign = (
            (queued > 0.0 or level > settings.enter_per_core)
            and can_excuse
            and causes.is_benign(report, system, _context(series, system, now), self._election_s(report))
        )
        queued *= benign
        is_stalled = bool(series.stalls or stalled_disks(system))
        if can_excuse and is_stalled and not causes.does_harm(report, self._election_s(report)):
            queued = max(queued, _stalled_tasks(series, system, tasks))
        excused, builds = boot_allowance + _level(queued, system), benign and system.cores > _PI_CORES
        return surge.update(settings, level, step, now, excused=excused, builds=builds, holds=series.is_held)

    def _spike_verdict(self, series: _NodeLoad, node: str, report: Report, system: System, now: float) -> Verdict:
        surge, progress = series.surge, series.progress
        assert progress is not None
        started_at = surge.started_at if surge.started_at is not None else now
        level, usual = _per_core(surge, system)
        context = _context(series, system, started_at)
        found = causes.find_causes(report, system, context)
        known_kinds = {cause.kind for cause in self.causes.get(node, found)}
        # While a spike fades, its cause can wrongly appear to be plain CPU load. It can also appear to be blocked
        # tasks, because the load average lags. So a new "cpu", "blocked" or "io" cause replaces the known cause only
        # after `_LOAD1_LAG_S` seconds.
        doubtful = all(cause.kind in ("cpu", "blocked", "io") and cause.kind not in known_kinds for cause in found)
        ending = surge.level <= surge.average + self._settings(node).exit_per_core and not series.is_held
        if ending or not doubtful:
            series.cause_at = now
        if ending or (doubtful and now - series.cause_at < _LOAD1_LAG_S):
            found = [cause._replace(cores=()) for cause in self.causes.get(node, found)]
        culprits = tuple(name for cause in found for name in cause.processes)
        if culprits:
            series.culprits = culprits
        elif series.culprits and found[-1].kind == "cpu":
            # Keep blaming the process that caused the spike, even if it now uses less CPU or is no longer reported.
            found[-1] = SpikeCause("process", processes=series.culprits)
        self.causes[node] = tuple(found)
        if not ending and causes.weight(found) > causes.weight(series.best_causes):
            series.best_causes = tuple(found)
        previous = series.verdict
        lasted_s = now - previous.since if previous is not None and previous.state == "spike" else 0.0
        series.on_spike(found[0].kind, lasted_s)
        # The busiest process of a thrashing machine is the kernel's kswapd, or a victim.
        is_thrashing = found[0].kind == "memory" and "memory" in series.stalls
        evidence = text.evidence(system, causes.impaired_links(report))
        reason = (
            text.subsiding(level, system.cores, series.best_causes)
            if ending
            else text.spike(level, usual, system.cores, found)
        )
        if ending and previous is not None:
            is_stolen = isinstance(previous.facts, StolenLoad)
        else:
            is_stolen = series.steal.may_explain(level * system.cores, now) and self._is_only_queue(
                node, report, system, context
            )
        facts = (StolenLoad if is_stolen else LoadFacts)(
            brief=text.describe(found[0]),
            remedy=text.remedy(node, found[0], stalled_disks(system)),
            load=level * system.cores,
            kinds=tuple(cause.kind for cause in found),
            takers=() if is_thrashing else culprits or series.culprits,
            weight=0.0 if ending else causes.weight(found),
            subsiding=ending,
            is_lasting=progress.length_s >= _LASTING_S,
            per_core=progress.peak * _core_scale(system),
            problems=progress.codes,
        )
        return next_verdict(series.verdict, "load", node, "spike", Severity.WARNING, reason, evidence, now, facts)

    def _is_only_queue(self, node: str, report: Report, system: System, context: SpikeContext) -> bool:
        """Return whether the node's tasks only wait for the CPU, without a busy process or an operator's threshold."""
        if "load_per_core" in self._thresholds.for_node(node) or causes.busy_processes(system, context):
            return False
        return causes.is_benign(report, system, context, self._election_s(report))


def _context(series: _NodeLoad, system: System, started_at: float) -> SpikeContext:
    hung, since = max(0.0, min(series.load1.recent) - _active_tasks(system)), series.throttled_at
    return SpikeContext(
        throttled_later=since is not None and since - started_at > _SIMULTANEOUS_S,
        retransmits=series.retransmits.per_s,
        retransmit_share=series.retransmits.share,
        usual=series.processes.usual,
        hung=hung if system.runnable is not None else 0.0,
    )


def _stalled_tasks(series: _NodeLoad, system: System, tasks: float) -> float:
    """Return how many of the `tasks` wait because of a stall that is reported as a machine fault."""
    confirmed = {kind for kind, each in series.stalls.items() if each.is_confirmed}
    if "steal" in confirmed:
        return tasks
    return max(tasks - (system.runnable or 0), 0.0) if confirmed or stalled_disks(system) else 0.0


def _active_tasks(system: System) -> float:
    """Return the number of running or blocked tasks: the mean since the last report, or else the current count."""
    mean = system.active_mean
    return mean if mean is not None else float((system.runnable or 0) + (system.blocked or 0))


def _level(tasks: float, system: System) -> float:
    return min(tasks / max(system.cores, MIN_CORES), _MAX_LEVEL)


def _core_scale(system: System) -> float:
    return max(system.cores, MIN_CORES) / system.cores


def _per_core(surge: Surge, system: System) -> tuple[float, float]:
    """Return the current load and the usual load, both in tasks per real core.

    The values in `surge` assume at least `MIN_CORES` cores, so they are scaled up for a machine with fewer cores.
    """
    scale = _core_scale(system)
    return surge.level * scale, surge.usual * scale


def _estimate_baseline(system: System) -> float:
    """Estimate the node's usual number of tasks, allowing for a load that may have risen recently.

    Suppose that the load rose by N tasks t seconds ago. The load averages follow slowly. load15 is still N · exp(-t /
    900 s) below the current load, and load5 is N · exp(-t / 300 s) below it. These two differences determine N, and the
    result is the current load minus N.
    """
    tasks = _active_tasks(system) if system.runnable is not None or system.active_mean is not None else system.load1
    missing_15, missing_5 = tasks - system.load15, tasks - system.load5
    if missing_15 <= 0.0:
        return tasks
    # `ratio` grows with the time since the load rose, and reaches e² after 15 minutes. Limit `ratio` to e², because an
    # older rise cannot be distinguished from the usual load.
    ratio = missing_15 / missing_5 if missing_5 > 0.0 else 1.0
    return max(0.0, tasks - missing_15 * min(max(ratio, 1.0), math.exp(2.0)) ** 0.5)
