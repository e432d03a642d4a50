"""Detects problems with a node's machine that an operator should fix, whether or not the load is high.

The problems are:

- an unwritable disk, or a device that does not respond;
- undervoltage or overheating;
- processes killed for lack of memory (OOM kills);
- the lasting faults that `health.py` finds, such as a full disk or a failed service;
- memory use or a sensor value above its threshold;
- network stalls, which are repeated brief delays of packets;
- an address that the controller or another node refuses, because it belongs to another device.

Both nodes of a pair see the same network stalls, but only one node is blamed. If only one of them is on Wi-Fi, that
node is blamed. Otherwise the node that has stalls with more peers is blamed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from vagus_controller.core.detect.machine import text
from vagus_controller.core.detect.machine.facts import (
    IGNORED,
    FalseClaim,
    HealthCode,
    HighSensor,
    HighTemperature,
    LowMemory,
    MachineProblem,
    OutOfMemory,
    Stalled,
    Throttled,
    Undervoltage,
)
from vagus_controller.core.detect.machine.health import HealthMonitor, Surroundings
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import UNKNOWN_S, Facts, Hysteresis, Verdict, next_verdict
from vagus_controller.core.fleet.facts import ClaimRefusal
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.fleet.oom import SERVICE, OomHistory
from vagus_controller.models.records import SEVERITY_ORDER, Severity
from vagus_protocol.messages import Report, Stalls, System, Unwritten
from vagus_protocol.metrics import MEMORY_USED, SENSORS, memory_used

# A problem counts as over after this many seconds without its symptom. The wait is needed because undervoltage and heat
# come and go within seconds. A higher value merges more episodes into one problem, but reports the end later.
_CLEAR_AFTER_S: Final = 60.0
# Seconds for which undervoltage must last to be reported. Brief dips, as when a disk spins up, are harmless.
_MIN_UNDERVOLTAGE_S: Final = 10.0
# A node must be hot for this many seconds to cause a warning. Any long job heats a Pi, but lasting heat means poor
# cooling.
#
# Keep this value below `_CHURN_S` in `incidents/lifecycle.py`. After a restart, the controller keeps a heat incident
# open for `_CHURN_S`. With a higher value here, the incident would close before the heat is reported again.
_HOT_S: Final = 240.0
# Network stalls are reported only if there are at least this many per minute. Fewer can happen by chance.
_MIN_STALLS: Final = 4
# Once memory is low, its used fraction must fall this far below the threshold to end the warning.
_CLEAR_MARGIN: Final = 0.02
_WARM_S: Final = 60.0
# Memory use must stay above its threshold for this many seconds to cause a warning. The warning ends when memory use
# has been at least `_CLEAR_MARGIN` below the threshold for `_CLEAR_AFTER_S` seconds.
_LOW_MEMORY_S: Final = 30.0
# Temperature limit in °C if none is configured. A Raspberry Pi's firmware starts to throttle the CPU at this
# temperature. The temperature itself must be checked, because a Pi 5 does not report throttling.
DEFAULT_LIMIT_C: Final = 80.0

_UNWRITABLE: Final = (HealthCode.FULL_DISK, HealthCode.READ_ONLY)
_NOTHING_KNOWN: Final = Surroundings()

_Finding = tuple[str, Severity, MachineProblem]


class MachineDetector:
    """Tracks machine problems. `verdicts` has an entry for every node that has reported."""

    def __init__(self, thresholds: Thresholds = NO_THRESHOLDS, health: HealthMonitor | None = None) -> None:
        self.health = health or HealthMonitor()
        self._stopped: set[str] = set()
        self._thresholds = thresholds
        self.verdicts: dict[str, Verdict] = {}
        self._updates: list[Verdict] = []
        # Maps (node, symptom) to the times at which the symptom was first and last reported.
        self._episodes: dict[tuple[str, str], tuple[float, float]] = {}
        self._on_wifi: set[str] = set()
        # Network stalls by reporting node and then by peer.
        self._stall_reports: dict[str, dict[str, Stalls]] = {}
        self._oom: defaultdict[str, OomHistory] = defaultdict(OomHistory)
        self._low_memory: defaultdict[str, Hysteresis] = defaultdict(lambda: Hysteresis(_LOW_MEMORY_S, _CLEAR_AFTER_S))
        # Each node's memory figures from its last report above the threshold. The warning shows these figures until it
        # ends.
        self._shortage: dict[str, LowMemory] = {}
        # The problems in each node's last report, and the node's claims that others refuse.
        self._findings: dict[str, list[_Finding]] = {}
        self._refusals: Mapping[str, Sequence[ClaimRefusal]] = {}

    def pop_updates(self) -> list[Verdict]:
        """Return the machine verdicts that changed since the last call."""
        updates, self._updates = self._updates, []
        return updates

    def temperature_limit(self, node: str, system: System) -> float:
        """Return the temperature in °C at which the node counts as hot.

        A configured threshold takes precedence over the hardware's own limit.
        """
        return self._thresholds.for_node(node).get("temperature_c", system.temperature_limit_c or DEFAULT_LIMIT_C)

    def on_report(self, node: str, report: Report, now: float, around: Surroundings = _NOTHING_KNOWN) -> None:
        self._stopped.discard(node)
        self.health.on_report(node, report, self._thresholds.for_node(node).get("disk_used"), around, now)
        system = report.system
        flags = system.throttling if system is not None else None
        clear_after_s = max(_CLEAR_AFTER_S, 2 * report.interval_s)
        findings = list(self._check_memory(node, report, now))
        if report.unwritten is not None:
            findings.append(("unwritable-disk", Severity.WARNING, report.unwritten))
        undervoltage_s = self._track_symptom(
            node, "undervoltage", flags is not None and flags.undervoltage, clear_after_s, now
        )
        if undervoltage_s is not None and undervoltage_s >= _MIN_UNDERVOLTAGE_S:
            findings.append(("undervoltage", Severity.WARNING, Undervoltage()))
        # The firmware throttles the CPU for both heat and undervoltage, so blame heat only if the voltage is fine. The
        # `soft_temp_limit` flag is ignored, because a Pi 3B+ reaches that limit routinely in warm weather.
        throttled = flags is not None and (flags.throttled or flags.frequency_capped) and undervoltage_s is None
        hot_s = self._track_symptom(node, "heat", throttled, clear_after_s, now)
        if hot_s is not None:
            severity = Severity.WARNING if hot_s >= _HOT_S else Severity.INFO
            findings.append(("thermal-throttling", severity, Throttled(system.temperature_c if system else None)))
        if system is not None and system.wifi:
            self._on_wifi.add(node)
        else:
            self._on_wifi.discard(node)
        stalls = self._attribute_stalls(node, report)
        stalling_s = self._track_symptom(node, "stalls", bool(stalls), clear_after_s, now)
        # Delayed packets between two nodes can be the fault of either node. If both nodes are equally likely causes,
        # wait before blaming this node. Reports from other peers may soon settle the question.
        tied = all(self._rank(node)[:2] == self._rank(peer)[:2] for peer in stalls)
        if stalls and stalling_s is not None and (not tied or stalling_s >= _CLEAR_AFTER_S):
            severity = Severity.WARNING if stalling_s >= _HOT_S else Severity.INFO
            findings.append(("network-stalls", severity, _stalled(stalls, system.wifi if system is not None else "")))
        if system is not None:
            findings += self._check_thresholds(node, system, clear_after_s, now, hot=hot_s is not None)
            for device in system.unread:
                hangs = device.cause == "hangs" and (device.since_s or 0.0) >= UNKNOWN_S
                if hangs and not self.health.rules(node).ignores(device.what):
                    findings.append(("unresponsive-device", Severity.WARNING, device))
        self._update_verdict(node, findings, now)

    def set_refusals(self, refusals: Mapping[str, Sequence[ClaimRefusal]], now: float) -> None:
        """Update the refused claims. This does not wait for a report, because a refused node may have no broker."""
        before, self._refusals = self._refusals, refusals
        for node in sorted(before.keys() | refusals.keys()):
            if before.get(node) != refusals.get(node):
                self._update_verdict(node, self._findings.get(node, []), now)

    def _check_memory(self, node: str, report: Report, now: float) -> Iterator[_Finding]:
        """Yield the node's recent OOM kills, and a lasting shortage of memory."""
        oom, system = self._oom[node], report.system
        oom.observe(report, now)
        for service in report.services:
            if service.peer in self._oom:
                self._oom[service.peer].track(SERVICE + service.name, now, running=service.ok)
        if oom.is_recent(now):
            yield "out-of-memory", Severity.WARNING, OutOfMemory(oom.kills, tuple(sorted(oom.victims)))
        if system is None or (used := memory_used(system)) is None:
            return
        limit = self._thresholds.for_node(node).get("memory_used", MEMORY_USED)
        if used >= limit:
            self._shortage[node] = LowMemory(used, system.memory_available_bytes or 0, limit)
        if self._low_memory[node].update(used >= limit, used < limit - _CLEAR_MARGIN, now):
            yield "low-memory", Severity.WARNING, self._shortage[node]

    def _check_thresholds(
        self, node: str, system: System, clear_after_s: float, now: float, *, hot: bool
    ) -> Iterator[_Finding]:
        """Yield the sensors and temperature that are above their thresholds.

        If `hot` is True, thermal throttling is already reported, so the temperature is skipped.
        """
        limits = self._thresholds.for_node(node)
        for sensor in SENSORS if system.sensors else ():
            value, threshold = system.sensors.get(sensor.name), limits.get(sensor.key, sensor.threshold)
            if value is None or threshold is None:
                continue
            if (self._track_symptom(node, sensor.name, value >= threshold, clear_after_s, now) or 0.0) >= _WARM_S:
                yield sensor.state, Severity.WARNING, HighSensor(sensor, value, threshold)
        celsius = system.temperature_c
        if celsius is None:
            return
        threshold = self.temperature_limit(node, system)
        warn_s = _WARM_S if "temperature_c" in limits else _HOT_S
        warm_s = self._track_symptom(node, "temperature", celsius >= threshold, clear_after_s, now)
        if warm_s is not None and warm_s >= _WARM_S and not hot:
            yield (
                "high-temperature",
                Severity.WARNING if warm_s >= warn_s else Severity.INFO,
                HighTemperature(celsius, threshold),
            )

    def _attribute_stalls(self, node: str, report: Report) -> dict[str, Stalls]:
        """Record a report's network stalls, and return those that are blamed on this node, keyed by peer."""
        if not report.stalls and not self._stall_reports:
            return {}
        reported = {entry.peer: entry for entry in report.stalls if entry.count >= _MIN_STALLS}
        if reported:
            self._stall_reports[node] = reported
        else:
            self._stall_reports.pop(node, None)
        return {
            peer: stalls for peer, stalls in self._stalls_by_peer(node).items() if self._rank(node) > self._rank(peer)
        }

    def _stalls_by_peer(self, node: str) -> dict[str, Stalls]:
        """Return the repeated packet delays between the node and each of its peers, as reported by either end."""
        return {
            peer: reported[node] for peer, reported in self._stall_reports.items() if node in reported
        } | self._stall_reports.get(node, {})

    def _rank(self, node: str) -> tuple[bool, int, str]:
        return node in self._on_wifi, len(self._stalls_by_peer(node)), node

    def on_presence(self, state: NodeState | None, now: float) -> None:
        """Forget a node's running measurements when its agent shuts down. Its verdict stays until the next report."""
        if state is not None and state.stopped_cleanly and state.name in self.verdicts:
            self._stopped.add(state.name)
            self._stall_reports.pop(state.name, None)
            self._low_memory.pop(state.name, None)
            self._oom[state.name].on_agent_stopped()

    def _track_symptom(self, node: str, symptom: str, present: bool, clear_after_s: float, now: float) -> float | None:
        """Track a symptom that comes and goes, and return the seconds between its first and its latest occurrence.

        If the symptom has been absent for more than `clear_after_s` seconds, forget it and return None.
        """
        episode = self._episodes.pop((node, symptom), None)
        if episode is not None and now - episode[1] > clear_after_s:
            episode = None
        if present:
            episode = (now if episode is None else episode[0], now)
        if episode is None:
            return None
        self._episodes[node, symptom] = episode
        return episode[1] - episode[0]

    def _update_verdict(self, node: str, findings: list[_Finding], now: float) -> None:
        """Update the verdict on the node's machine. Its state is the name of the first problem in `findings`."""
        self._findings[node] = findings
        if refusals := self._refusals.get(node):
            claim = refusals[0].claim
            false_claim = FalseClaim(claim, tuple(each.node for each in refusals if each.claim == claim))
            findings = [("refused-address", Severity.WARNING, false_claim), *findings]
        faults = self.health.faults(node) if node not in self._stopped else []
        if any(fault.code in _UNWRITABLE for fault in faults):
            findings = [finding for finding in findings if not _is_refused_write(finding[2])]
        problems = [finding[0] for finding in findings if finding[1] is not Severity.INFO]
        problems += [fault.id for fault in faults if not self.health.is_effect(node, fault)]
        findings = [*findings, *((fault.code.value, fault.severity, fault.problem) for fault in faults)]
        if faults:
            findings.sort(key=lambda finding: -SEVERITY_ORDER.index(finding[1]))
        state = findings[0][0] if findings else IGNORED if self.health.has_dropped_fault(node) else "well"
        severity = max((finding[1] for finding in findings), key=SEVERITY_ORDER.index, default=Severity.OK)
        reason = text.describe(finding[2] for finding in findings)
        remedy = next(
            (text.oom_remedy(node, finding[2]) for finding in findings if isinstance(finding[2], OutOfMemory)), ""
        )
        facts = Facts(remedy=remedy, problems=tuple(problems))
        previous = self.verdicts.get(node)
        verdict = self.verdicts[node] = next_verdict(previous, "machine", node, state, severity, reason, (), now, facts)
        if verdict is not previous:
            self._updates.append(verdict)


def _is_refused_write(problem: MachineProblem) -> bool:
    return isinstance(problem, Unwritten) and problem.cause in ("ENOSPC", "EROFS")


def _stalled(stalls: dict[str, Stalls], wifi: str) -> Stalled:
    return Stalled(tuple(sorted(stalls)), max(each.longest_s for each in stalls.values()), wifi)


def store_verdict(previous: Verdict | None, controller: str, problems: Sequence[str], now: float) -> Verdict:
    """Return the verdict on the controller's own disk.

    `problems` explains why data could not be saved, and how to fix that.
    """
    saved = ("saved", Severity.OK, text.SAVED)
    state, severity, reason = ("unsaved", Severity.WARNING, problems[0]) if problems else saved
    return next_verdict(previous, "store", controller, state, severity, reason, tuple(problems[1:]), now)
