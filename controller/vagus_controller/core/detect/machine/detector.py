"""Detects machine problems that an operator should fix, regardless of load.

These are an unwritable disk, undervoltage, heat, network stalls, an unresponsive device, OOM kills, and a disk, memory
or sensor value above its threshold.

Network stalls appear at both ends of a pair, but are attributed to one node: the one on Wi-Fi, or else the one that has
stalls with more peers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from vagus_controller.core.detect.machine import text
from vagus_controller.core.detect.machine.facts import (
    FullDisk,
    High,
    Hot,
    LowMemory,
    OutOfMemory,
    Problem,
    Stalled,
    Throttled,
    Undervoltage,
)
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import RANK, UNKNOWN_S, Facts, Hysteresis, Verdict, follow
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.fleet.oom import SERVICE, OomHistory
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Report, Stalls, System
from vagus_protocol.metrics import MEMORY_USED, SENSORS, memory_used

# Seconds without a symptom before a finding ends, because undervoltage and heat come and go within seconds. A higher
# value merges more episodes into one finding, but ends it later.
_CALM_S: Final = 60.0
# Seconds for which undervoltage must last to be reported. A brief dip is only a disk spinning up.
_DIP_S: Final = 10.0
# Seconds after which heat becomes a warning, because any long job heats a Pi but lasting heat means poor cooling. This
# must be shorter than `_CHURN_S` in `incidents/lifecycle.py`, the time that incidents wait after a restart.
_HOT_S: Final = 240.0
# Minimum number of network stalls per minute that rules out chance.
_STALLS: Final = 4
# A disk counts as full until its usage is this far below the threshold.
_FREED: Final = 0.02
_WARM_S: Final = 60.0
# Seconds for which memory use must stay above its threshold. The finding ends after `_CALM_S` at `_FREED` below it.
_LOW_MEMORY_S: Final = 30.0
# Temperature limit in °C if none is configured. A Raspberry Pi's firmware throttles from here on, and a Pi 5 does not
# report that.
_DEFAULT_LIMIT_C: Final = 80.0

_Finding = tuple[str, Severity, Problem]


class Machines:
    """Tracks machine problems. `verdicts` has an entry for every node that has reported."""

    def __init__(self, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self._thresholds = thresholds
        self.verdicts: dict[str, Verdict] = {}
        self._news: list[Verdict] = []
        # Maps (node, symptom) to the times at which the symptom was first and last reported.
        self._spells: dict[tuple[str, str], tuple[float, float]] = {}
        self._on_wifi: set[str] = set()
        # Network stalls by reporting node and then by peer.
        self._held: dict[str, dict[str, Stalls]] = {}
        self._oom: defaultdict[str, OomHistory] = defaultdict(OomHistory)
        self._low_memory: defaultdict[str, Hysteresis] = defaultdict(lambda: Hysteresis(_LOW_MEMORY_S, _CALM_S))
        # Each node's latest memory figures above the threshold, which the warning shows until it clears.
        self._shortage: dict[str, LowMemory] = {}

    def take_news(self) -> list[Verdict]:
        """Return the machine verdicts that changed since the last call."""
        news, self._news = self._news, []
        return news

    def on_report(self, node: str, report: Report, now: float) -> None:
        system = report.system
        flags = system.throttling if system is not None else None
        calm_s = max(_CALM_S, 2 * report.interval_s)
        found = list(self._memory(node, report, now))
        if report.unwritten is not None:
            found.append(("unwritable-disk", Severity.WARNING, report.unwritten))
        dim_s = self._lasted(node, "undervoltage", flags is not None and flags.undervoltage, calm_s, now)
        if dim_s is not None and dim_s >= _DIP_S:
            found.append(("undervoltage", Severity.WARNING, Undervoltage()))
        # The firmware throttles for both heat and undervoltage, so rule out the latter. The soft temperature limit is
        # ignored, because a Pi 3B+ runs at it all summer.
        slowed = flags is not None and (flags.throttled or flags.frequency_capped) and dim_s is None
        hot_s = self._lasted(node, "heat", slowed, calm_s, now)
        if hot_s is not None:
            severity = Severity.WARNING if hot_s >= _HOT_S else Severity.INFO
            found.append(("thermal-throttling", severity, Throttled(system.temperature_c if system else None)))
        if system is not None and system.wifi:
            self._on_wifi.add(node)
        else:
            self._on_wifi.discard(node)
        stalls = self._stalls(node, report)
        unsteady_s = self._lasted(node, "stalls", bool(stalls), calm_s, now)
        # If both ends of a pair are equally suspect, wait: reports from other peers may soon show which one stalls.
        tied = all(self._rank(node)[:2] == self._rank(peer)[:2] for peer in stalls)
        if stalls and unsteady_s is not None and (not tied or unsteady_s >= _CALM_S):
            severity = Severity.WARNING if unsteady_s >= _HOT_S else Severity.INFO
            found.append(("network-stalls", severity, _stalled(stalls, system.wifi if system is not None else "")))
        if system is not None:
            found += self._beyond(node, system, calm_s, now, hot=hot_s is not None)
            for each in system.unread:
                if each.cause == "hangs" and (each.since_s or 0.0) >= UNKNOWN_S:
                    found.append(("unresponsive-device", Severity.WARNING, each))
        self._judge(node, found, now)

    def _memory(self, node: str, report: Report, now: float) -> Iterator[_Finding]:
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
        limit = self._thresholds.of(node).get("memory_used", MEMORY_USED)
        if used >= limit:
            self._shortage[node] = LowMemory(used, system.memory_available_bytes or 0, limit)
        if self._low_memory[node].update(used >= limit, used < limit - _FREED, now):
            yield "low-memory", Severity.WARNING, self._shortage[node]

    def _beyond(self, node: str, system: System, calm_s: float, now: float, *, hot: bool) -> Iterator[_Finding]:
        """Yield the disks, sensors and temperature that are above their thresholds.

        If `hot` is True, thermal throttling is already reported, so the temperature is skipped.
        """
        limits = self._thresholds.of(node)
        for disk in system.disks if "disk_used" in limits else ():
            limit = limits["disk_used"]
            freed = _FREED if (node, disk.mount) in self._spells else 0.0
            if self._lasted(node, disk.mount, disk.used >= limit - freed, 0.0, now) is not None:
                yield "full-disk", Severity.WARNING, FullDisk(disk.mount, disk.used, limit)
        for sensor in SENSORS if system.sensors else ():
            value, most = system.sensors.get(sensor.name), limits.get(sensor.key, sensor.threshold)
            if value is None or most is None:
                continue
            if (self._lasted(node, sensor.name, value >= most, calm_s, now) or 0.0) >= _WARM_S:
                yield sensor.state, Severity.WARNING, High(sensor, value, most)
        celsius, most, warn_s = system.temperature_c, limits.get("temperature_c"), _WARM_S
        if celsius is None:
            return
        if most is None:
            most, warn_s = system.temperature_limit_c or _DEFAULT_LIMIT_C, _HOT_S
        warm_s = self._lasted(node, "temperature", celsius >= most, calm_s, now)
        if warm_s is not None and warm_s >= _WARM_S and not hot:
            yield "high-temperature", Severity.WARNING if warm_s >= warn_s else Severity.INFO, Hot(celsius, most)

    def _stalls(self, node: str, report: Report) -> dict[str, Stalls]:
        """Record a report's network stalls, and return by peer those attributed to this node instead of the peer."""
        if not report.stalls and not self._held:
            return {}
        held = {each.peer: each for each in report.stalls if each.count >= _STALLS}
        if held:
            self._held[node] = held
        else:
            self._held.pop(node, None)
        return {peer: stalls for peer, stalls in self._around(node).items() if self._rank(node) > self._rank(peer)}

    def _around(self, node: str) -> dict[str, Stalls]:
        """Return the node's network stalls by peer, as reported by either end."""
        return {peer: held[node] for peer, held in self._held.items() if node in held} | self._held.get(node, {})

    def _rank(self, node: str) -> tuple[bool, int, str]:
        return node in self._on_wifi, len(self._around(node)), node

    def on_presence(self, state: NodeState | None, now: float) -> None:
        """Clear a node's findings when its agent says goodbye; without further reports, they would last forever."""
        if state is not None and state.said_goodbye and state.name in self.verdicts:
            self._held.pop(state.name, None)
            self._low_memory.pop(state.name, None)
            self._oom[state.name].agent_left()
            self._judge(state.name, [], now)

    def _lasted(self, node: str, what: str, shown: bool, calm_s: float, now: float) -> float | None:
        """Track an intermittent symptom, and return for how many seconds it has been recurring.

        Return None if it has not been seen within `calm_s`.
        """
        spell = self._spells.pop((node, what), None)
        if spell is not None and now - spell[1] > calm_s:
            spell = None
        if shown:
            spell = (now if spell is None else spell[0], now)
        if spell is None:
            return None
        self._spells[node, what] = spell
        return spell[1] - spell[0]

    def _judge(self, node: str, found: list[_Finding], now: float) -> None:
        """Update the node's machine verdict. The first finding determines its state."""
        state = found[0][0] if found else "well"
        severity = max((each[1] for each in found), key=RANK.index, default=Severity.OK)
        reason = text.describe(each[2] for each in found)
        remedy = next((text.oom_remedy(node, each[2]) for each in found if isinstance(each[2], OutOfMemory)), "")
        facts = Facts(remedy=remedy, problems=tuple(each[0] for each in found if each[1] is not Severity.INFO))
        before = self.verdicts.get(node)
        verdict = self.verdicts[node] = follow(before, "machine", node, state, severity, reason, (), now, facts)
        if verdict is not before:
            self._news.append(verdict)


def _stalled(stalls: dict[str, Stalls], wifi: str) -> Stalled:
    return Stalled(tuple(sorted(stalls)), max(each.longest_s for each in stalls.values()), wifi)


def own_disk(before: Verdict | None, controller: str, problems: Sequence[str], now: float) -> Verdict:
    """Return the verdict on the controller's own disk.

    `problems` explains why data could not be saved, and how to fix that.
    """
    saved = ("saved", Severity.OK, text.SAVED)
    state, severity, reason = ("unsaved", Severity.WARNING, problems[0]) if problems else saved
    return follow(before, "store", controller, state, severity, reason, tuple(problems[1:]), now)
