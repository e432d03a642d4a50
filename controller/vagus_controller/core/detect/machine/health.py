"""Collects the lasting faults of each node's disks, services, CPU, network, clock and Kubernetes Node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine import services
from vagus_controller.core.detect.machine.clocks import FleetClock
from vagus_controller.core.detect.machine.cpu import CpuWatch, SavedCpu
from vagus_controller.core.detect.machine.disks import NOT_MOUNTED, DiskWatch
from vagus_controller.core.detect.machine.facts import (
    ApiServerDown,
    BusyCpu,
    DnsFailure,
    FailingCheck,
    FullConntrack,
    HealthCode,
    NoCoordination,
    NodePressure,
    StoppedUnit,
    WrongClock,
)
from vagus_controller.core.detect.machine.forecast import DiskForecast, SavedForecast
from vagus_controller.core.detect.machine.rules import NodeRules
from vagus_controller.core.detect.machine.symptoms import CLEAR_S, HOLD_S, Symptom, SymptomTracker
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.records import Severity
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import ActiveServices, LinkState, Report, Service, System

# Symptoms do not count during this many seconds after a boot, while disks are mounted and services start.
_BOOT_S: Final = 180.0
# The limits at which a fault begins and ends: the used share of the conntrack table, and a clock's error in seconds.
_CONNTRACK: Final = 0.9, 0.8
_CLOCK_ERROR_S: Final = 5.0, 3.0
# systemd-timesyncd asks its server at least every 34 minutes, so a clock that is wrong for longer is unsynchronized.
_CLOCK_S: Final = 2400.0
# Existing connections work without the coordination server, so a short outage needs no attention.
_COORDINATION_S: Final = 1800.0
# k3s needs minutes to restart on a Pi.
_API_SERVER_S: Final = 240.0
# A fault counts as the result of another if it began at most this many seconds after it. A disk that stays full must
# not hide every later fault.
EFFECT_WITHIN_S: Final = 1800.0

_ORDER: Final = tuple(HealthCode)
_SERVER_SUBJECTS: Final = {
    HealthCode.COORDINATION: "tailscale",
    HealthCode.API_SERVER: "kubernetes",
    HealthCode.DNS: "dns",
}
_SERVICE_FAULTS: Final = (HealthCode.FAILED_SERVICE, HealthCode.FAILING_CHECK, HealthCode.API_SERVER)
_EFFECTS: Final = {
    HealthCode.FULL_DISK: (*_SERVICE_FAULTS, HealthCode.PRESSURE),
    HealthCode.READ_ONLY: (*_SERVICE_FAULTS, HealthCode.DISK_ERRORS),
    HealthCode.MISSING_MOUNT: _SERVICE_FAULTS,
    HealthCode.LOW_SPACE: (HealthCode.PRESSURE,),
    HealthCode.CONNTRACK: (HealthCode.FAILING_CHECK, HealthCode.API_SERVER, HealthCode.DNS),
    HealthCode.DNS: (HealthCode.FAILING_CHECK, HealthCode.API_SERVER, HealthCode.COORDINATION),
    HealthCode.FAILED_SERVICE: (HealthCode.FAILING_CHECK, HealthCode.API_SERVER),
}


class Surroundings(NamedTuple):
    """What other detectors know about a node.

    `pressures` are the conditions of its Kubernetes Node, or None if they are unknown. `api_error` is why the node
    cannot read the API server. `wall_offset` is the controller's wall clock minus its monotonic time.
    """

    pressures: tuple[str, ...] | None = None
    api_error: str = ""
    has_load_spike: bool = False
    wall_offset: float | None = None


class _SavedHealth(msgspec.Struct, frozen=True):
    cpu: SavedCpu
    disks: dict[str, SavedForecast]


class _NodeHealth:
    def __init__(self) -> None:
        self.tracker = SymptomTracker()
        self.disks = DiskWatch(self.tracker)
        self.units = services.UnitWatch()
        self.cpu = CpuWatch()
        self.has_dropped_fault = False
        self.reported_at: float | None = None
        # The time until which the node's last report counts as current.
        self.valid_until = 0.0
        # The failing checks in the node's last report, and the nodes that have had a failing check of this node.
        self.checks: list[Service] = []
        self.checked_by: set[str] = set()
        # The checks in the node's last report that failed because their peer was unreachable.
        self.blocked_checks: set[str] = set()


class HealthMonitor:
    def __init__(self, rules: tuple[HealthRule, ...] = (), site_of: Callable[[str], str] = lambda _node: "") -> None:
        self._site_of = site_of
        self._nodes: defaultdict[str, _NodeHealth] = defaultdict(_NodeHealth)
        self._clock = FleetClock()
        # The nodes that cannot reach a server that the fleet shares, in the order in which they lost it.
        self._cut_off: defaultdict[HealthCode, dict[str, None]] = defaultdict(dict)
        # Removed nodes whose service checks were failing. They cannot report a recovery, so drop those faults.
        self._removed_checkers: set[str] = set()
        self.reconfigure(rules)

    def reconfigure(self, rules: tuple[HealthRule, ...]) -> None:
        self._rules = rules
        self._rules_cache: dict[tuple[str, str], NodeRules] = {}

    def dump_state(self, now: float) -> bytes:
        """Return what takes long to learn: the usual CPU jobs and the history of the disks."""
        return msgspec.json.encode(
            {
                node: _SavedHealth(
                    health.cpu.save(now),
                    {mount: forecast.save(now) for mount, forecast in health.disks.forecasts.items()},
                )
                for node, health in self._nodes.items()
                if health.reported_at is not None
            }
        )

    def restore(self, state: bytes, now: float) -> str:
        """Restore the result of `dump_state`. If it is corrupt, restore nothing and return the error."""
        try:
            nodes = from_json(state, dict[str, _SavedHealth])
        except msgspec.MsgspecError as error:
            return str(error)
        for node, saved in nodes.items():
            health = self._nodes[node]
            health.cpu.restore(saved.cpu, now)
            health.disks.forecasts = {mount: DiskForecast.restored(each, now) for mount, each in saved.disks.items()}
        return ""

    def open_faults(self) -> Iterator[tuple[str, Symptom, float]]:
        """Yield the faults of all nodes as (node, fault, the time at which it began)."""
        for node, health in self._nodes.items():
            yield from ((node, fault, health.tracker.began_at(fault)) for fault in health.tracker.faults)

    def restore_fault(self, node: str, fault: Symptom, began_at: float) -> None:
        self._nodes[node].tracker.restore(fault, began_at)

    def retain(self, nodes: Collection[str]) -> None:
        """Forget every node that is not in `nodes`. The saved state may include nodes that have left the fleet."""
        for node in self._nodes.keys() - set(nodes):
            del self._nodes[node]
        problems = (fault.problem for _, fault, _ in self.open_faults())
        self._removed_checkers = {each.source for each in problems if isinstance(each, FailingCheck)} - set(nodes)

    def rules(self, node: str) -> NodeRules:
        key = node, self._site_of(node)
        if key not in self._rules_cache:
            self._rules_cache[key] = NodeRules(self._rules, *key)
        return self._rules_cache[key]

    def active_services(self, node: str) -> ActiveServices | None:
        return self._nodes[node].units.active if node in self._nodes else None

    def faults(self, node: str) -> list[Symptom]:
        """Return the node's faults. A fault that can cause others comes before them."""
        faults = self._nodes[node].tracker.faults if node in self._nodes else []
        full = {fault.subject for fault in faults if fault.code is HealthCode.FULL_DISK}
        return sorted(
            (fault for fault in faults if fault.code is not HealthCode.LOW_SPACE or fault.subject not in full),
            key=lambda fault: (fault.severity is not Severity.CRITICAL, _ORDER.index(fault.code), fault.subject),
        )

    def has_dropped_fault(self, node: str) -> bool:
        """Return whether a changed rule has ended a fault at the node's last report."""
        return node in self._nodes and self._nodes[node].has_dropped_fault

    def is_effect(self, node: str, fault: Symptom) -> bool:
        """Return whether another fault of the node has probably caused this one."""
        tracker = self._nodes[node].tracker
        return any(
            fault.code in _EFFECTS.get(cause.code, ())
            and -HOLD_S <= tracker.began_at(fault) - tracker.began_at(cause) <= EFFECT_WITHIN_S
            for cause in tracker.faults
        )

    def on_report(self, node: str, report: Report, disk_used: float | None, around: Surroundings, now: float) -> None:
        """Update the node's faults. `disk_used` is the owner's threshold for disks."""
        health, rules, system = self._nodes[node], self.rules(node), report.system
        # Time without reports counts neither for nor against a symptom.
        step_s = now - health.reported_at if health.reported_at is not None and now <= health.valid_until else 0.0
        health.reported_at, health.valid_until = now, now + max(CLEAR_S, 2 * report.interval_s)
        symptoms = [
            *health.units.symptoms(report, rules.required),
            *self._check_services(node, report, now),
            *self._check_servers(node, report, around, now),
            *self._check_clock(node, report, around, now),
        ]
        if around.pressures:
            symptoms.append(Symptom(HealthCode.PRESSURE, "kubernetes", NodePressure(around.pressures)))
        if system is not None:
            symptoms += health.disks.symptoms(system, disk_used, now, is_refused=report.unwritten is not None)
            symptoms += _check_kernel(health, system, around, step_s, now)
        self._removed_checkers.discard(node)
        health.has_dropped_fault = any(self._is_unwanted(fault, rules) for fault in health.tracker.faults)
        health.tracker.forget(lambda symptom: self._is_unwanted(symptom, rules))
        health.tracker.update(
            (symptom for symptom in symptoms if not rules.ignores(symptom.subject)),
            lambda fault: self._is_unknown(fault, health, now) or _hides(report, around, fault),
            0.0 if system is not None and 0 < system.uptime_s < _BOOT_S else step_s,
            now,
        )

    def _is_unwanted(self, symptom: Symptom, rules: NodeRules) -> bool:
        if isinstance(symptom.problem, FailingCheck) and symptom.problem.source in self._removed_checkers:
            return True
        needs_rule = symptom.code is HealthCode.UNKNOWN_SERVICE or isinstance(symptom.problem, StoppedUnit)
        return rules.ignores(symptom.subject) or (needs_rule and symptom.subject not in rules.required)

    def _is_unknown(self, fault: Symptom, health: _NodeHealth, now: float) -> bool:
        """Return whether the list of services or the check that found the fault has no current result."""
        match fault.problem:
            case StoppedUnit():
                return health.units.active is None
            case FailingCheck(name, source):
                return not self._is_reporting(source, now) or name in self._nodes[source].blocked_checks
        return False

    def _is_reporting(self, node: str, now: float) -> bool:
        return node in self._nodes and now <= self._nodes[node].valid_until

    def _check_services(self, node: str, report: Report, now: float) -> Iterator[Symptom]:
        """Yield the failing checks of the node's services. Many nodes may check one service, which is one fault."""
        health = self._nodes[node]
        health.checks = list(services.failing_checks(report))
        health.blocked_checks = {check.name for check in report.services if not check.ok and check not in health.checks}
        for check in health.checks:
            if self._is_reporting(check.peer, now):
                self._nodes[check.peer].checked_by.add(node)
            else:
                yield services.check_symptom(check, node)
        for source in sorted(health.checked_by):
            checks = self._nodes[source].checks if self._is_reporting(source, now) else []
            yield from (services.check_symptom(check, source) for check in checks if check.peer == node)

    def _check_servers(self, node: str, report: Report, around: Surroundings, now: float) -> Iterator[Symptom]:
        rules = self.rules(node)
        is_offline = _lacks_coordination(report) and not rules.ignores("tailscale")
        if nodes := self._speaks_for(node, HealthCode.COORDINATION, is_offline, now):
            yield Symptom(HealthCode.COORDINATION, "tailscale", NoCoordination(nodes), _COORDINATION_S)
        if nodes := self._speaks_for(node, HealthCode.DNS, _lacks_dns(report) and not rules.ignores("dns"), now):
            yield Symptom(HealthCode.DNS, "dns", DnsFailure(nodes, bool(report.tailscale and report.tailscale.error)))
        has_error = bool(around.api_error) and not rules.ignores("kubernetes")
        if nodes := self._speaks_for(node, HealthCode.API_SERVER, has_error, now):
            yield Symptom(HealthCode.API_SERVER, "kubernetes", ApiServerDown(around.api_error, nodes), _API_SERVER_S)

    def _speaks_for(self, node: str, code: HealthCode, is_affected: bool, now: float) -> tuple[str, ...]:
        """Return all nodes that have lost a shared server if `node` was the first, so that they get one incident."""
        affected = self._cut_off[code]
        if not is_affected:
            affected.pop(node, None)
            return ()
        if node not in affected and self._nodes[node].tracker.is_fault(code, _SERVER_SUBJECTS[code]):
            # Keep this node first in the list, because the open incident belongs to it.
            affected = self._cut_off[code] = {node: None, **affected}
        affected[node] = None
        reporting = (name for name in affected if self._is_reporting(name, now))
        return (node, *reporting) if next(reporting) == node else ()

    def _check_clock(self, node: str, report: Report, around: Surroundings, now: float) -> Iterable[Symptom]:
        error_s = None if report.clock is None else self._clock.error_s(node, report.clock, around.wall_offset, now)
        limit_s = _CLOCK_ERROR_S[self._nodes[node].tracker.is_fault(HealthCode.CLOCK, "clock")]
        if error_s is not None and abs(error_s) >= limit_s:
            yield Symptom(HealthCode.CLOCK, "clock", WrongClock(round(error_s)), _CLOCK_S)


def can_stop_services(verdict: Verdict) -> bool:
    """Return whether a verdict on a machine is about a disk that accepts no writes."""
    is_full = verdict.state == HealthCode.FULL_DISK and verdict.severity is Severity.CRITICAL
    return is_full or verdict.state == HealthCode.READ_ONLY


def _check_kernel(
    health: _NodeHealth, system: System, around: Surroundings, step_s: float, now: float
) -> Iterator[Symptom]:
    used = system.conntrack_used or 0.0
    if used >= _CONNTRACK[health.tracker.is_fault(HealthCode.CONNTRACK, "conntrack")]:
        yield Symptom(HealthCode.CONNTRACK, "conntrack", FullConntrack(used))
    if system.cpu_user is not None and system.cpu_system is not None:
        health.cpu.observe(system.cpu_user + system.cpu_system, step_s, now)
    # A load spike has its own incident, which names the same process.
    if health.cpu.is_unusual and (not around.has_load_spike or health.tracker.is_fault(HealthCode.CPU, "cpu")):
        top = max((*system.busiest, *system.processes), key=lambda process: process.cpu, default=None)
        process = top.name if top is not None and top.cpu >= system.cores / 5 else ""
        yield Symptom(HealthCode.CPU, "cpu", BusyCpu(health.cpu.busy_s, process), 0.0)


def _lacks_coordination(report: Report) -> bool:
    """Return whether Tailscale is offline. If all of its links are down too, their incident covers this."""
    tailscale = report.tailscale
    if tailscale is None or not tailscale.offline:
        return False
    return {link.state for link in report.links if link.path == tailscale.path} != {LinkState.DOWN}


def _lacks_dns(report: Report) -> bool:
    """Return whether lookups fail. If all links are down too, their incident covers this."""
    return report.dns is False and {link.state for link in report.links} != {LinkState.DOWN}


def _hides(report: Report, around: Surroundings, fault: Symptom) -> bool:
    """Return whether the report would lack the fault's symptom even if the fault continued."""
    has_unit_error = report.units is not None and bool(report.units.error)
    disks, unread = (report.system.disks, report.system.unread) if report.system is not None else ((), ())
    match fault.code:
        case HealthCode.FAILED_SERVICE:
            return has_unit_error
        case HealthCode.MISSING_MOUNT if has_unit_error:
            return all(disk.mount != fault.subject for disk in disks)
        case HealthCode.DNS:
            return not report.dns
        case HealthCode.COORDINATION:
            state = report.tailscale
            return state is not None and (state.offline or bool(state.error) or state.backend_state != "Running")
        case HealthCode.API_SERVER:
            return bool(around.api_error)
        case HealthCode.PRESSURE:
            return around.pressures is None
    return any(entry.what == fault.subject and entry.cause not in NOT_MOUNTED for entry in unread)
